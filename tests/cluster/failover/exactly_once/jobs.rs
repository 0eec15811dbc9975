//! Producers pipeline a job and then its id. Consumers on another node pop the id, and must find the job.

use super::crowd::{self, Connection, Failures, Progress, Worker, describe};
use crate::mesh::Mesh;

/// The queue that every second pair uses. The others have one each, so that their consumers never lag behind.
pub const SHARED_QUEUE: &str = "queue";

/// A producer and a consumer, which pops as many ids as the producer pushes.
struct Pair {
    producer: Connection,
    consumer: Connection,
    number: usize,
    depth: usize,
    produced: usize,
}

/// Runs `pairs` with `depth` jobs in a pipeline during `faults`. Producers and consumers are on different ones of `homes`.
pub fn run(
    mesh: &mut Mesh,
    homes: [usize; 2],
    (pairs, depth): (usize, usize),
    faults: impl FnOnce(&mut Mesh, &Progress),
) {
    let pair = |number: usize| {
        let [producer, consumer] = [0, 1].map(|side| Connection::open(mesh, homes[(number / 2 + side) % 2], 0));
        Pair { producer, consumer, number, depth, produced: 0 }
    };
    let mut pairs: Vec<Pair> = (0..pairs).map(pair).collect();
    crowd::run(&mut pairs, |progress| faults(mesh, progress));
    for pattern in ["job:*", "queue*"] {
        assert_eq!(pairs[0].consumer.ask(format!("KEYS {pattern}")).as_deref(), Ok("[]"), "no job and no id is left");
    }
}

impl Worker for Pair {
    fn round(&mut self) -> Result<(), Failures> {
        let queue =
            if self.number.is_multiple_of(2) { SHARED_QUEUE.to_owned() } else { format!("queue:{}", self.number) };
        let ids = (self.produced..self.produced + self.depth).map(|job| format!("{}:{job}", self.number));
        let lines: Vec<String> =
            ids.flat_map(|id| [format!("SET job:{id} {id}"), format!("LPUSH {queue} {id}")]).collect();
        self.produced += self.depth;
        self.producer.send(&lines)?;
        // The consumer does not wait for the producer's replies: it takes each id as soon as the queue has it.
        let mut failures = (0..self.depth).try_for_each(|_| self.consume(&queue)).err().unwrap_or_default();
        for line in &lines {
            let reply = self.producer.receive()?;
            if reply.starts_with('-') {
                failures.push(describe(line, &reply, "no error"));
            }
        }
        if failures.is_empty() { Ok(()) } else { Err(failures) }
    }
}

impl Pair {
    /// Taking the job deletes it, so an id that is delivered twice has no job either.
    fn consume(&mut self, queue: &str) -> Result<(), Failures> {
        let pop = format!("BRPOP {queue} 40");
        let reply = self.consumer.ask(pop.clone())?;
        let id = reply.strip_prefix(&format!("[{queue} ")).and_then(|rest| rest.strip_suffix(']'));
        let id = id.ok_or_else(|| vec![describe(&pop, &reply, "an id")])?;
        self.consumer.expect(vec![(format!("GETDEL job:{id}"), id.to_owned())])
    }
}
