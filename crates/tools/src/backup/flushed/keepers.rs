//! Asks the nodes what they keep of recent flushes, and downloads it.

use std::thread;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_messages::flushes::{FlushEvent, FlushList, KeptFlush};
use keyval_messages::follow::FollowReply;
use keyval_messages::ownership::MemberState;
use keyval_messages::status::{NodeStatus, Nodes, Status};
use keyval_wire::codec;

use crate::backup::connection::Connection;
use crate::backup::folder::Data;
use crate::backup::{Failure, json};

/// A node, and the flushes that it remembers.
pub struct Keeper {
    pub name: String,
    pub connection: Connection,
    pub list: FlushList,
}

/// Asks every node. The second result names those that cannot tell.
pub fn ask_all(connection: &mut Connection) -> Result<(Vec<Keeper>, Vec<String>), Failure> {
    let roster: Nodes = json(connection, "NODES")?;
    let own = json::<Status>(connection, "STATUS")?.me.id;
    let at = connection.address().to_owned();
    let password = connection.connect_options().password.clone();
    let ask = |node: &NodeStatus| {
        // The announced address of the given node may not be reachable from here.
        let address = if node.id == own { at.as_str() } else { &node.client };
        let mut connection = Connection::new(address, password.as_deref());
        let reply = connection.call(&["MESH", "FLUSHED", "LIST"]);
        (connection, reply)
    };
    // Each node that cannot be reached takes a timeout.
    let answers: Vec<_> = thread::scope(|scope| {
        let threads: Vec<_> = roster.nodes.iter().map(|node| scope.spawn(|| ask(node))).collect();
        threads.into_iter().map(|thread| thread.join().expect("asking does not panic")).collect()
    });
    let mut keepers = Vec::new();
    let mut missing = Vec::new();
    for (node, (connection, reply)) in roster.nodes.into_iter().zip(answers) {
        match reply {
            Ok(Reply::Bulk(text)) => {
                let mut list: FlushList =
                    serde_json::from_slice(&text).map_err(|error| Failure::BadReply(error.to_string()))?;
                // A node that is cut off from the others does not know that it was removed from its chains.
                if node.state == MemberState::Suspect.to_string() {
                    list.complete_since_ms.fill(None);
                    list.spans.iter_mut().flatten().for_each(|span| span.is_cut_off |= span.to_ms.is_none());
                }
                keepers.push(Keeper { name: node.name, connection, list });
            }
            Ok(other) => return Err(Failure::BadReply(format!("{other:?}"))),
            Err(error) if node.id == own => return Err(error.into()),
            Err(error) => missing.push(format!("{} was not asked: {error}", node.name)),
        }
    }
    Ok((keepers, missing))
}

impl Keeper {
    /// The flush commands that the node has received. A node up to release 0.5.0 tells none.
    pub fn commands(&mut self) -> Vec<FlushEvent> {
        match self.connection.call(&["MESH", "FLUSHED", "COMMANDS"]) {
            Ok(Reply::Bulk(text)) => serde_json::from_slice(&text).unwrap_or_default(),
            _ => Vec::new(),
        }
    }

    /// Replaces the flush's range in `data`. Returns false if the node has not sent all of it.
    pub fn download(&mut self, KeptFlush { worker, flush }: KeptFlush, data: &mut Data) -> Result<bool, Failure> {
        let command = format!("MESH FLUSHED READ {worker} {} {}", flush.range, flush.id);
        let command: Vec<Bytes> = command.split(' ').map(|word| Bytes::copy_from_slice(word.as_bytes())).collect();
        let mut position = Vec::new();
        loop {
            let Ok(Reply::Bulk(page)) = self.connection.call(&[&command[..], &position[..]].concat()) else {
                return Ok(false);
            };
            let page: FollowReply = codec::decode(&page).map_err(|error| Failure::BadReply(error.to_string()))?;
            data.add(flush.range, &page)?;
            let Some(after) = page.place.after else { return Ok(true) };
            position = vec![Bytes::from(if page.place.in_elements { "ELEMENT" } else { "KEY" }), after];
        }
    }
}
