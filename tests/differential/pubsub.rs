//! Pub/sub and client tracking: dialogues of three clients, each on another node, in both protocols.

use std::io::{Read, Write};

use crate::NODES;
use crate::mesh::Mesh;
use crate::resp::{Command, Connection, Value, command};
use crate::valkey::Valkey;

/// Each line starts with its client. `;` separates the commands of a pipeline, and `$0` is the ID of client 0.
const DIALOGUES: &str = include_str!("pubsub_cases.txt");

/// Everything that arrives before the reply to a `PING`.
fn drain<S: Read + Write>(connection: &mut Connection<S>) -> Vec<Value> {
    let ping = command("PING drained");
    connection.send(std::slice::from_ref(&ping));
    let is_pong = |value: &Value| value.leaves().last().is_some_and(|leaf| leaf == b"drained");
    std::iter::repeat_with(|| connection.receive(&ping)).take_while(|value| !is_pong(value)).collect()
}

/// The clients of one server, with their IDs.
struct Clients<S>(Vec<Connection<S>>, Vec<String>);

impl<S: Read + Write> Clients<S> {
    fn new(connect: impl Fn(usize) -> Connection<S>, resp3: bool) -> Self {
        // `REDIRECT` needs two clients of one node.
        let mut connections: Vec<_> = (0..=NODES).map(|client| connect(client % NODES)).collect();
        connections.iter_mut().for_each(|connection| connection.reset(resp3));
        let id = |connection: &mut Connection<S>| String::from_utf8_lossy(connection.call("CLIENT ID").bytes()).into();
        let ids = connections.iter_mut().map(id).collect();
        Self(connections, ids)
    }

    fn send(&mut self, client: usize, pipeline: &str) {
        let commands: Vec<Command> = pipeline.replace("$0", &self.1[0]).split("; ").map(command).collect();
        self.0[client].send(&commands);
    }
}

#[test]
fn dialogues_of_subscribers_and_tracking_clients_go_as_in_valkey() {
    let Some(valkey) = Valkey::start() else { return };
    let mesh = Mesh::start(NODES);
    for (dialogue, resp3) in DIALOGUES.split("\n\n").flat_map(|dialogue| [(dialogue, false), (dialogue, true)]) {
        let mut ours = Clients::new(|node| mesh.connect(node), resp3);
        let mut theirs = Clients::new(|_| valkey.connect(), resp3);
        for line in dialogue.lines().filter(|line| !line.starts_with('#')) {
            let (sender, pipeline) = line.split_once(' ').expect("a client and commands");
            let sender = sender.parse().expect("the number of a client");
            ours.send(sender, pipeline);
            theirs.send(sender, pipeline);
            for client in std::iter::once(sender).chain((0..=NODES).filter(|client| *client != sender)) {
                let context = format!("client {client} after `{line}`, RESP{}", 2 + u8::from(resp3));
                eprintln!("{context}");
                for expected in drain(&mut theirs.0[client]) {
                    assert_eq!(ours.0[client].receive(&command(pipeline)), expected, "{context}");
                }
                assert_eq!(drain(&mut ours.0[client]), [], "{context}");
            }
        }
    }
}

/// A worker caches `k`, and then takes a job that was queued after `k` had changed.
#[test]
fn an_invalidation_precedes_a_job_that_was_queued_after_its_write() {
    for mesh in [Mesh::start_packed(NODES), Mesh::start(NODES)] {
        for round in 0..60 {
            let mut worker = mesh.connect(round % NODES);
            let mut producer = mesh.connect(round / NODES % NODES);
            worker.reset(true);
            worker.call("CLIENT TRACKING ON");
            worker.send(&[command(&format!("GET k{round}"))]);
            drain(&mut worker);
            let pop = command(&format!("BLPOP jobs{round} 0"));
            worker.send(std::slice::from_ref(&pop));
            let writes = [format!("SET k{round} new"), format!("LPUSH jobs{round} job")];
            producer.pipeline(&writes.map(|line| command(&line)));
            // A head that moves causes null invalidations too.
            let mut invalidations = Vec::new();
            let job = loop {
                let value = worker.receive(&pop);
                if value.leaves()[0].to_vec() != b"invalidate" {
                    break value;
                }
                invalidations.push(value);
            };
            assert_eq!(job.leaves()[0].to_vec(), format!("jobs{round}").into_bytes(), "round {round}");
            let key = format!("k{round}").into_bytes();
            let naming_key = invalidations.iter().filter(|it| it.leaves().iter().any(|leaf| leaf.to_vec() == key));
            assert!(!invalidations.is_empty() && naming_key.count() <= 1, "round {round}: {invalidations:?}");
        }
    }
}
