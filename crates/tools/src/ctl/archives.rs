//! `keyval ctl verify --archive`: has all nodes read their whole archives in parallel, and reports any corruption.

use std::thread;

use keyval_client::{Client, ClientError};
use keyval_messages::status::{ArchiveCheck, Nodes};
use keyval_os::output::table;
use serde::Serialize;

use super::VERIFY_TIMEOUT;

/// The result of checking one node's archive.
#[derive(Debug, Serialize)]
pub(super) struct Checked {
    name: String,
    #[serde(flatten)]
    found: Option<ArchiveCheck>,
    /// Why the node gave no result.
    #[serde(skip_serializing_if = "Option::is_none")]
    silent: Option<String>,
}

impl Checked {
    /// Whether the node replied and found no corruption.
    pub(super) fn is_healthy(&self) -> bool {
        self.found.as_ref().is_some_and(|found| found.damaged.is_empty())
    }
}

/// Has every drone check its archive, in parallel.
///
/// # Errors
/// When the roster cannot be fetched.
pub(super) fn check(client: &mut Client, password: Option<&str>) -> Result<Vec<Checked>, ClientError> {
    let roster: Nodes = client.json(&["MESH", "NODES"])?;
    let drones = roster.nodes.iter().filter(|node| node.role == "drone");
    Ok(thread::scope(|scope| {
        let ask = |address: &str| {
            Client::connect(address, password, VERIFY_TIMEOUT)?.json::<ArchiveCheck>(&["MESH", "CHECK"])
        };
        let asked: Vec<_> = drones.map(|node| (node, scope.spawn(move || ask(&node.client)))).collect();
        let heard = asked.into_iter().map(|(node, answer)| {
            let answer = answer.join().expect("asking does not panic");
            let silent = answer.as_ref().err().map(ToString::to_string);
            Checked { name: node.name.clone(), found: answer.ok(), silent }
        });
        heard.collect()
    }))
}

/// Formats the results for a terminal.
pub(super) fn render(nodes: &[Checked]) -> String {
    let mut rows = vec![["node", "ranges", "bytes", "archive"].map(str::to_owned).to_vec()];
    for node in nodes {
        let row = |ranges: String, bytes: String, what: String| vec![node.name.clone(), ranges, bytes, what];
        rows.push(match (&node.found, &node.silent) {
            (Some(found), _) if !found.archives => row("-".into(), "-".into(), "none (archive.mode = off)".into()),
            (Some(found), _) => {
                let damaged = match found.damaged.len() {
                    0 => "undamaged".to_owned(),
                    count => format!("DAMAGED: {count} ranges, rewritten from memory"),
                };
                row(found.ranges.to_string(), found.bytes.to_string(), damaged)
            }
            (None, why) => row("-".into(), "-".into(), format!("SILENT: {}", why.as_deref().unwrap_or_default())),
        });
    }
    let damaged = nodes.iter().filter_map(|node| Some((node, node.found.as_ref()?)));
    let damaged = damaged.flat_map(|(node, found)| found.damaged.iter().map(move |damage| (node, damage)));
    let lines = damaged.map(|(node, damage)| format!("{}: range {}: {}", node.name, damage.range, damage.what));
    std::iter::once(table(&rows)).chain(lines).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use keyval_messages::status::ArchiveDamage;

    use super::*;

    #[test]
    fn damaged_and_unresponsive_nodes_are_listed() {
        let damage = ArchiveDamage { range: 7, what: "its checksum is wrong".into() };
        let well = ArchiveCheck { archives: true, ranges: 12, bytes: 4096, damaged: Vec::new() };
        let damaged = ArchiveCheck { damaged: vec![damage], ..well.clone() };
        let node = |name: &str, found: Option<ArchiveCheck>| Checked {
            name: name.into(),
            silent: found.is_none().then(|| "no answer in time".into()),
            found,
        };
        let nodes = [node("a", Some(well)), node("b", Some(damaged)), node("c", None)];
        assert_eq!(nodes.iter().map(Checked::is_healthy).collect::<Vec<_>>(), [true, false, false]);
        let text = render(&nodes);
        for part in ["undamaged", "DAMAGED: 1", "b: range 7: its checksum is wrong", "SILENT: no answer in time"] {
            assert!(text.contains(part), "{part} in {text}");
        }
    }
}
