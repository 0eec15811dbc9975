//! `keyval ctl recover`: restores a commander after most voters and their data directories are permanently lost. It lists the
//! survivors' dictionary versions, and has one survivor take over with its version.

use std::thread;
use std::time::{Duration, Instant};

use keyval_client::{Client, ClientError};
use keyval_messages::status::{NodeStatus, Nodes, OrderDone, Status};
use keyval_os::output::table;
use serde::Serialize;

use super::{ORDER_TIMEOUT, POLL_INTERVAL};

/// How long a node may take to report its status.
const STATUS_TIMEOUT: Duration = Duration::from_secs(3);

/// The pause before `MESH TAKEOVER` is sent again.
const RETRY_PAUSE: Duration = Duration::from_secs(1);

/// A node of the roster, and the state that it reports.
#[derive(Debug, Serialize)]
pub(super) struct Survivor {
    name: String,
    id: String,
    client: String,
    /// The version of the node's dictionary, and the newest Raft term that it knows.
    version: Option<u64>,
    term: Option<u64>,
    /// The commander, according to this node.
    commander: Option<String>,
    /// Why the node did not reply. Such a node is considered lost.
    silent: Option<String>,
}

impl Survivor {
    fn of(node: &NodeStatus, answer: Result<Status, ClientError>) -> Self {
        let answer = answer.map_err(|error| error.to_string()).and_then(|status| {
            let stranger = || format!("its address now belongs to {}", status.me.name);
            if status.me.id == node.id { Ok(status) } else { Err(stranger()) }
        });
        let known = answer.as_ref().ok();
        Self {
            name: node.name.clone(),
            id: node.id.clone(),
            client: node.client.clone(),
            version: known.map(|status| status.version),
            term: known.map(|status| status.term),
            commander: known.and_then(|status| status.commander.as_ref().map(|commander| commander.name.clone())),
            silent: answer.err(),
        }
    }
}

/// Queries all nodes in one node's roster, in parallel.
///
/// # Errors
/// When the roster cannot be fetched.
pub(super) fn list(client: &mut Client, password: Option<&str>) -> Result<Vec<Survivor>, ClientError> {
    let roster: Nodes = client.json(&["MESH", "NODES"])?;
    let ask = |address: &str| Client::connect(address, password, STATUS_TIMEOUT)?.json::<Status>(&["MESH", "STATUS"]);
    Ok(thread::scope(|scope| {
        let asked: Vec<_> = roster.nodes.iter().map(|node| (node, scope.spawn(move || ask(&node.client)))).collect();
        let heard = asked.into_iter().map(|(node, answer)| (node, answer.join().expect("asking does not panic")));
        heard.map(|(node, answer)| Survivor::of(node, answer)).collect()
    }))
}

/// Has a node with this dictionary version take over, and drops the nodes that do not reply from the roster.
///
/// # Errors
/// When no node has that version, a node has a newer one, a commander exists, or the node does not take over.
pub(super) fn take_over(version: u64, client: &mut Client, password: Option<&str>) -> Result<OrderDone, ClientError> {
    let survivors = list(client, password)?;
    let refused = |why: String| Err(ClientError::Refused(why));
    if let Some(one) = survivors.iter().find(|one| one.commander.is_some()) {
        let commander = one.commander.as_deref().unwrap_or_default();
        return refused(format!(
            "{commander} is the commander, according to {}: there is nothing to recover",
            one.name
        ));
    }
    let Some(chosen) = survivors.iter().max_by_key(|one| (one.version, one.term)).filter(|one| one.version.is_some())
    else {
        return refused("no surviving node has a copy of the dictionary".into());
    };
    if chosen.version != Some(version) {
        let newest = chosen.version.unwrap_or_default();
        return refused(format!("the newest surviving version is {newest}, on {}", chosen.name));
    }
    let mut door = Client::connect(&chosen.client, password, ORDER_TIMEOUT)?;
    let (mut done, started) = (OrderDone { lines: Vec::new() }, Instant::now());
    while door.json::<Status>(&["MESH", "STATUS"])?.commander.is_none_or(|commander| commander.id != chosen.id) {
        if started.elapsed() > ORDER_TIMEOUT {
            return refused(format!(
                "{} has not taken over; run `keyval ctl watch --once` on that node to see why",
                chosen.name
            ));
        }
        // The command is repeated, because the node accepts it only after there has been no commander for a while.
        match door.json(&["MESH", "TAKEOVER", &version.to_string()]) {
            Ok(said) => done = said,
            // A refusal after an accepted attempt is harmless: taking over changes the node's dictionary version before it becomes
            // the commander.
            Err(ClientError::Refused(_)) if !done.lines.is_empty() => {}
            Err(error) => return Err(error),
        }
        thread::sleep(RETRY_PAUSE); // deliberate delay: before a retry
    }
    for lost in survivors.iter().filter(|one| one.silent.is_some()) {
        done.lines.extend(drop_lost(&mut door, lost)?);
    }
    Ok(done)
}

/// Drops a lost node, retrying until the new commander has itself noticed that the node is down.
fn drop_lost(commander: &mut Client, lost: &Survivor) -> Result<Vec<String>, ClientError> {
    let started = Instant::now();
    loop {
        match commander.json::<OrderDone>(&["MESH", "DROP", &lost.id]) {
            Ok(done) => return Ok(done.lines),
            Err(ClientError::Refused(_)) if started.elapsed() < ORDER_TIMEOUT => thread::sleep(POLL_INTERVAL), // deliberate delay: before a retry
            Err(error) => return Err(error),
        }
    }
}

/// Formats the survivors for a terminal.
pub(super) fn render(survivors: &[Survivor]) -> String {
    let mut rows = vec![["node", "version", "term", ""].map(str::to_owned).to_vec()];
    let number = |number: Option<u64>| number.map_or("-".to_owned(), |number| number.to_string());
    rows.extend(survivors.iter().map(|one| {
        let state = match (&one.silent, &one.commander) {
            (Some(why), _) => format!("SILENT: {why}"),
            (None, Some(commander)) => format!("follows {commander}"),
            (None, None) => "knows no commander".to_owned(),
        };
        vec![one.name.clone(), number(one.version), number(one.term), state]
    }));
    let newest = survivors.iter().filter_map(|one| one.version).max();
    let advice = match newest {
        Some(_) if survivors.iter().any(|one| one.commander.is_some()) => {
            "The mesh has a commander: there is nothing to recover.".to_owned()
        }
        Some(newest) => format!(
            "If the silent nodes and their data are permanently lost, run: keyval ctl recover --use {newest}\n\
             This drops them, and data that only they held is lost. If a node can be restarted, restart it instead."
        ),
        None => "No surviving node has a copy of the dictionary.".to_owned(),
    };
    format!("{}\n{advice}", table(&rows))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn survivor(name: &str, version: Option<u64>, commander: Option<&str>) -> Survivor {
        Survivor {
            name: name.into(),
            id: name.into(),
            client: "h:1".into(),
            version,
            term: version.map(|_| 3),
            commander: commander.map(Into::into),
            silent: version.is_none().then(|| "no answer in time".into()),
        }
    }

    #[test]
    fn the_newest_version_that_is_left_is_proposed() {
        let text = render(&[survivor("a", Some(17), None), survivor("b", Some(19), None), survivor("c", None, None)]);
        for part in ["SILENT: no answer in time", "knows no commander", "--use 19"] {
            assert!(text.contains(part), "{part} in {text}");
        }
        let text = render(&[survivor("a", Some(17), Some("b")), survivor("c", None, None)]);
        assert!(text.contains("follows b") && text.contains("there is nothing to recover"), "{text}");
    }
}
