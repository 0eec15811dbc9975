//! Nodes, links and disks that fail halfway. Most claims are tested on a packed and on a spread mesh.

mod disks;
mod flapping;
mod links;
mod nodes;
mod pops;
mod repairs;
mod reports;

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::sync::{Arc, Mutex};
use std::thread::JoinHandle;
use std::time::Duration;

use serde_json::Value;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, until};
use crate::proxy::LinkState;

const TIMEOUT: Duration = Duration::from_secs(40);

/// A client has recovered once this many writes in a row have succeeded. They go to all shards.
const RECOVERED: u64 = 50;

/// Makes two tests of a function that takes the value of `placement.spread`.
macro_rules! packed_and_spread {
    ($claim:ident) => {
        mod $claim {
            #[test]
            fn packed() {
                super::$claim("auto");
            }

            #[test]
            #[ignore = "slow: make test-long"]
            fn spread() {
                super::$claim("always");
            }
        }
    };
}
use packed_and_spread;

/// A client that keeps writing values which need several packets.
struct Writer {
    progress: Arc<Progress>,
    thread: Option<JoinHandle<()>>,
}

#[derive(Default)]
struct Progress {
    is_stopped: AtomicBool,
    successes_in_a_row: AtomicU64,
    errors: Mutex<Vec<String>>,
}

impl Writer {
    fn start(mut client: Client) -> Self {
        let progress = Arc::new(Progress::default());
        let shared = progress.clone();
        let thread = std::thread::spawn(move || {
            let value = "v".repeat(2_000);
            for key in (0..100).cycle().take_while(|_| !shared.is_stopped.load(Ordering::Relaxed)) {
                match client.ask(&["SET", &format!("key:{key}"), &value]) {
                    Ok(Reply::Simple(_)) => _ = shared.successes_in_a_row.fetch_add(1, Ordering::Relaxed),
                    failure => {
                        shared.successes_in_a_row.store(0, Ordering::Relaxed);
                        shared.errors.lock().unwrap().push(format!("{failure:?}"));
                    }
                }
                std::thread::sleep(Duration::from_millis(5)); // deliberate delay: a light load
            }
        });
        Self { progress, thread: Some(thread) }
    }

    /// Waits until writes that begin from now on succeed.
    fn until_served(&self) {
        self.progress.successes_in_a_row.store(0, Ordering::Relaxed);
        until("writes succeed", TIMEOUT, || self.progress.successes_in_a_row.load(Ordering::Relaxed) >= RECOVERED);
    }

    fn errors(&self) -> Vec<String> {
        self.progress.errors.lock().unwrap().clone()
    }
}

impl Drop for Writer {
    fn drop(&mut self) {
        self.progress.is_stopped.store(true, Ordering::Relaxed);
        let _ = self.thread.take().map(JoinHandle::join);
    }
}

/// The reply of a node to a `MESH` command that shows something. Null if there is none.
fn view(mesh: &Mesh, node: usize, view: &str) -> Value {
    let reply = mesh.ask(node, &["MESH", view]).ok().and_then(|reply| reply.text());
    reply.and_then(|text| serde_json::from_str(&text).ok()).unwrap_or_default()
}

/// Holds back everything that one node sends to another, until the proxy is healed.
fn cut(mesh: &Mesh, from: usize, to: usize) {
    mesh.proxy.as_ref().expect("the mesh has a proxy").set(from, to, LinkState { cut: true, ..LinkState::default() });
}

fn heal(mesh: &Mesh) {
    mesh.proxy.as_ref().expect("the mesh has a proxy").heal();
}

/// The entry of a node in the reply to `MESH NODES`.
fn entry<'a>(nodes: &'a Value, name: &str) -> &'a Value {
    nodes["nodes"].as_array().into_iter().flatten().find(|node| node["name"] == name).unwrap_or(&Value::Null)
}

/// Whether a node holds nothing, and the others have two copies of every range.
fn is_replaced(nodes: &Value, name: &str) -> bool {
    let total = |field: &str| -> u64 {
        nodes["nodes"].as_array().into_iter().flatten().filter_map(|node| node[field].as_u64()).sum()
    };
    entry(nodes, name)["holds"] == 0 && total("holds") == 2 * total("heads")
}

/// Whether a status has a problem with this code, whose text contains all these parts.
fn has_problem(status: &Value, code: &str, parts: &[&str]) -> bool {
    let mut problems = status["problems"].as_array().into_iter().flatten();
    problems.any(|problem| problem["code"] == code && contains_all(&problem["what"], parts))
}

/// Whether one incident in the reply to `MESH INCIDENTS` mentions all these parts.
fn has_incident(incidents: &Value, parts: &[&str]) -> bool {
    incidents["incidents"].as_array().into_iter().flatten().any(|incident| contains_all(incident, parts))
}

fn contains_all(value: &Value, parts: &[&str]) -> bool {
    let text = value.to_string();
    parts.iter().all(|part| text.contains(part))
}
