//! The common hash, set and list commands allocate only when the storage grows.

use bytes::BytesMut;
use keyval_engine::commands::transaction::exec_call;
use keyval_engine::commands::{Args, Call, ChangeLog, ReplyWriter, Txn};
use keyval_engine::keyspace::Keyspace;
use keyval_resp::Protocol;
use keyval_types::Now;

#[derive(Default)]
struct Engine {
    keyspace: Keyspace,
    log: ChangeLog,
    output: BytesMut,
}

impl Engine {
    /// Executes and commits a command. Returns the number of allocations.
    fn run(&mut self, line: &str) -> u64 {
        let arguments: Vec<_> = line.split(' ').map(str::as_bytes).collect();
        let call = Call::new(Args(&arguments)).or_else(|| exec_call(Args(&arguments))).expect("a data command");
        self.output.clear();
        let allocations = allocation_counter::measure(|| {
            let mut reply = ReplyWriter::encoding(&mut self.output, Protocol::Resp2, usize::MAX);
            let mut txn = Txn::new(&mut self.keyspace, &mut self.log, Now::default());
            assert_eq!(call.run(&mut txn, &mut reply), Ok(()));
            self.log.apply(&mut self.keyspace, drop);
            self.log.finish(drop);
        });
        allocations.count_total
    }
}

#[test]
fn common_hash_and_set_commands_rarely_allocate() {
    const ROUNDS: u64 = 200;
    for size in [10, 2_000] {
        let mut engine = Engine::default();
        for index in 0..size {
            engine.run(&format!("HSET h e{index} 1"));
            engine.run(&format!("SADD s e{index}"));
        }
        let lines = ["HSET h e1 #", "HGET h e1", "HINCRBY h e2 1", "SADD s new#", "SISMEMBER s e1", "SPOP s"];
        let mut totals = lines.map(|line| (line, 0));
        for round in 0..ROUNDS {
            for (line, total) in &mut totals {
                *total += engine.run(&line.replace('#', &round.to_string()));
            }
        }
        assert!(totals.iter().all(|(_, total)| *total < ROUNDS / 4), "with {size} elements: {totals:?}");
    }
}

#[test]
fn pushes_and_pops_on_a_large_list_rarely_allocate() {
    const ROUNDS: u64 = 5_000;
    let mut engine = Engine::default();
    for line in ["LPUSH l value", "RPUSH l value", "RPOP l", "LPOP l"] {
        let total: u64 = (0..ROUNDS).map(|_| engine.run(line)).sum();
        assert!(total < ROUNDS / 10, "{line}: {total}");
    }
}

#[test]
fn renewing_an_expiry_allocates_nothing() {
    let mut engine = Engine::default();
    engine.run("SET key value");
    engine.run("EXPIRE key 10");
    assert_eq!(engine.run("EXPIRE key 20"), 0);
    assert_eq!(engine.keyspace.peek(b"key").and_then(|entry| entry.expires_ms), Some(20_000));
}

#[test]
fn a_short_transaction_allocates_only_its_reply() {
    let (mut engine, line) = (Engine::default(), "EXEC n 0 2 INCR n 3 EXPIRE n 60");
    engine.run(line);
    engine.run(line);
    assert_eq!(engine.run(line), 1);
    assert_eq!(engine.output, b"*2\r\n:3\r\n:1\r\n"[..]);
}
