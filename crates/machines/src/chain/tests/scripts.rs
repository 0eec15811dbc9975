//! Long scripts, which borrow the keyspace of their range.

use super::*;
use crate::store::{ScriptJob, kill_request};

/// Increments `k`, and then needs more memory than a worker allows.
const LONG: &str = "local n = redis.call('incr', ARGV[1]) string.rep('x', 2e7) for i = 1, 1e3 do end return n";

fn key() -> String {
    (0..).map(|key: u32| key.to_string()).find(|key| RangeId::of_key(key.as_bytes(), 16) == R).expect("a key")
}

impl World {
    fn store_at(&mut self, id: NodeId) -> &mut Store {
        &mut self.nodes.get_mut(&id).expect("a node").store
    }

    fn send_words(&mut self, words: impl IntoIterator<Item = Bytes>) -> u64 {
        self.tickets += 1;
        let request = Request { range: R, words: words.into_iter().collect(), write: true, session: self.tickets };
        self.tell(A, Input::Batch { ticket: self.tickets - 1, from: A, requests: vec![request] });
        self.tickets - 1
    }

    /// Sets the key to 1, starts a long script at `A`, and then delivers all frames.
    fn start_long_script(&mut self) -> (u64, ScriptJob) {
        self.store_at(A).allow_script_jobs(|| Duration::ZERO);
        self.ask(A, &format!("SET {} 1", key()));
        let ticket = self.send_words(["EVAL".into(), LONG.into(), "0".into(), key().into()]);
        self.deliver();
        (ticket, self.store_at(A).take_script_job().expect("a job"))
    }

    fn finish_job(&mut self, mut job: ScriptJob) {
        job.run();
        self.tell(A, Input::ScriptFinished(Box::new(job)));
        self.deliver();
    }
}

fn replied(number: i64) -> Option<Outcome> {
    Some(Outcome::Replied(Reply::Integer(number)))
}

#[test]
fn commands_wait_behind_a_long_script_which_is_one_write() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    let (script, job) = world.start_long_script();
    let (before, behind) = (world.see(A).applied.sequence, world.ask(A, &format!("INCR {}", key())));
    assert_eq!((world.outcome(script), world.outcome(behind)), (None, None));
    world.finish_job(job);
    assert_eq!((world.outcome(script).cloned(), world.outcome(behind).cloned()), (replied(2), replied(3)));
    assert_eq!(world.see(A).applied.sequence, before.next().next());
    world.equal(&[A, B]);
}

#[test]
fn a_killed_script_is_rolled_back() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    let (script, job) = world.start_long_script();
    let kill = world.send_words(kill_request().iter().cloned());
    assert!(world.ok(kill));
    world.finish_job(job);
    assert!(matches!(world.outcome(script), Some(Outcome::Replied(Reply::Error(text))) if text.contains("killed")));
    assert_eq!(world.read(A, &key()).as_deref(), Some("1"));
    world.equal(&[A, B]);
}

#[test]
fn a_script_whose_head_is_replaced_is_not_applied() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    let (script, job) = world.start_long_script();
    world.serving(&[B]);
    world.adopt_all();
    assert!(world.see(A).heads, "the change waits for the keyspace");
    world.finish_job(job);
    assert!(matches!(world.outcome(script), Some(Outcome::NotApplied(NotApplied::NotHead(_)))));
    world.advance(2_000);
    world.lease_all();
    assert_eq!(world.read(B, &key()).as_deref(), Some("1"));
}

#[test]
fn a_joiner_gets_no_copy_while_the_keyspace_is_lent() {
    let mut world = World::with_limits(2, 2, unhurried()).chained(&[A]);
    // More than a chunk, so that the joiner needs a copy and not just the backlog.
    world.overwrite(100, 100);
    world.commit_join(B);
    world.adopt(A);
    world.adopt(B);
    world.lease_all();
    let (script, job) = world.start_long_script();
    assert!(!world.see(B).whole);
    world.finish_job(job);
    assert_eq!(world.outcome(script).cloned(), replied(2));
    world.equal(&[A, B]);
}

#[test]
fn a_script_that_outlasts_the_leases_is_rolled_back() {
    let mut world = World::chain_of(&[A, B], 2, 2);
    let (script, job) = world.start_long_script();
    world.advance(600_000);
    world.finish_job(job);
    assert_eq!(world.outcome(script), Some(&held()));
    world.equal(&[A, B]);
}
