//! Many connections on one thread, each of which always has one request outstanding.

use std::collections::VecDeque;
use std::io;

use super::connect;
use crate::client::{Client, Reply};
use crate::commands::cross_range::send;
use crate::mesh::Mesh;

/// Connections that are spread evenly over the nodes.
pub struct Crowd(Vec<Client>);

struct Outstanding {
    client: Client,
    number: usize,
    replies: usize,
}

impl Crowd {
    pub fn connect(mesh: &Mesh, clients: usize) -> Self {
        keyval_os::limits::raise_open_file_limit();
        Self((0..clients).map(|number| connect(mesh, number % mesh.nodes.len())).collect())
    }

    /// Sends the commands that `request` gives for 0, 1, 2 and so on, until it gives none. `on_reply` gets the number of each request,
    /// and the reply to its last command. A connection that fails is not used again.
    pub fn run(self, request: impl Fn(usize) -> Option<String>, mut on_reply: impl FnMut(usize, io::Result<Reply>)) {
        let (mut idle, mut outstanding, mut next) = (self.0, VecDeque::new(), 0);
        loop {
            for mut client in idle.drain(..) {
                let Some(lines) = request(next) else { break };
                match send(&mut client, &lines) {
                    Ok(()) => {
                        outstanding.push_back(Outstanding { client, number: next, replies: lines.split(';').count() })
                    }
                    Err(error) => on_reply(next, Err(error)),
                }
                next += 1;
            }
            let Some(Outstanding { mut client, number, replies }) = outstanding.pop_front() else { return };
            let last = (0..replies).try_fold(Reply::Null, |_, _| client.reply());
            idle.extend(last.is_ok().then_some(client));
            on_reply(number, last);
        }
    }

    /// Sends the same commands `count` times, and returns the last reply of each time. None may be an error.
    pub fn repeat(self, lines: &str, count: usize) -> Vec<Reply> {
        let mut replies = Vec::new();
        let on_reply = |_, reply: io::Result<Reply>| match reply.expect("a reply") {
            Reply::Error(error) => panic!("{lines}: {error}"),
            reply => replies.push(reply),
        };
        self.run(|number| (number < count).then(|| lines.to_owned()), on_reply);
        replies
    }
}
