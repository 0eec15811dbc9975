//! Long scripts, which borrow the keyspace of their range.

use super::*;
use crate::store::{ScriptJob, kill_request};

/// A script that increments the key in `ARGV[1]`, and then needs more memory than is allowed on a worker's thread.
const LONG: &str = "local n = redis.call('incr', ARGV[1]) string.rep('x', 2e7) for i = 1, 1e3 do end return n";

fn key() -> String {
    (0..).map(|key: u32| key.to_string()).find(|key| RangeId::of_key(key.as_bytes(), 16) == R).expect("a key")
}

impl TestMesh {
    pub(super) fn store_at(&mut self, id: NodeId) -> &mut Store {
        &mut self.nodes.get_mut(&id).expect("a node").store
    }

    fn send_words(&mut self, words: impl IntoIterator<Item = Bytes>) -> u64 {
        self.tickets += 1;
        let request =
            RangeRequest { session: self.tickets, ..RangeRequest::command(R, words.into_iter().collect(), true) };
        self.step(A, Input::Batch { ticket: self.tickets - 1, from: A, requests: vec![request] });
        self.tickets - 1
    }

    /// Sets the key to 1, starts a long script at `A`, and then delivers all frames.
    fn start_long_script(&mut self) -> (u64, ScriptJob) {
        self.store_at(A).allow_script_jobs(|| Duration::ZERO);
        self.submit(A, &format!("SET {} 1", key()));
        let ticket = self.send_words(["EVAL".into(), LONG.into(), "0".into(), key().into()]);
        self.deliver();
        (ticket, self.store_at(A).take_script_job().expect("a job"))
    }

    pub(super) fn finish_job(&mut self, mut job: ScriptJob) {
        job.run();
        self.step(A, Input::ScriptFinished(Box::new(job)));
        self.deliver();
    }
}

fn replied(number: i64) -> Option<Outcome> {
    Some(Outcome::Replied(Reply::Integer(number)))
}

#[test]
fn commands_wait_behind_a_long_script_which_is_one_write() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let (script, job) = mesh.start_long_script();
    let (before, behind) = (mesh.inspect(A).applied.sequence, mesh.submit(A, &format!("INCR {}", key())));
    assert_eq!((mesh.outcome(script), mesh.outcome(behind)), (None, None));
    mesh.finish_job(job);
    assert_eq!((mesh.outcome(script).cloned(), mesh.outcome(behind).cloned()), (replied(2), replied(3)));
    assert_eq!(mesh.inspect(A).applied.sequence, before.next().next());
    mesh.assert_equal(&[A, B]);
}

#[test]
fn a_killed_script_is_rolled_back() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let (script, job) = mesh.start_long_script();
    let kill = mesh.send_words(kill_request().iter().cloned());
    assert!(mesh.ok(kill));
    mesh.finish_job(job);
    assert!(matches!(mesh.outcome(script), Some(Outcome::Replied(Reply::Error(text))) if text.contains("killed")));
    assert_eq!(mesh.read(A, &key()).as_deref(), Some("1"));
    mesh.assert_equal(&[A, B]);
}

#[test]
fn a_script_whose_head_is_replaced_is_not_applied() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let (script, job) = mesh.start_long_script();
    mesh.serving(&[B]);
    mesh.adopt_all();
    assert!(mesh.inspect(A).heads, "the change waits for the keyspace");
    mesh.finish_job(job);
    assert!(matches!(mesh.outcome(script), Some(Outcome::NotApplied(NotApplied::NotHead(_)))));
    mesh.advance(2_000);
    mesh.lease_all();
    assert_eq!(mesh.read(B, &key()).as_deref(), Some("1"));
}

#[test]
fn a_joiner_gets_no_copy_while_the_keyspace_is_lent() {
    let mut mesh = TestMesh::with_limits(2, 2, unthrottled()).chained(&[A]);
    // More than a chunk of data, so that the joining replica needs a full copy and not just the backlog.
    mesh.overwrite(100, 100);
    mesh.commit_join(B);
    mesh.adopt(A);
    mesh.adopt(B);
    mesh.lease_all();
    let (script, job) = mesh.start_long_script();
    assert!(!mesh.inspect(B).whole);
    mesh.finish_job(job);
    assert_eq!(mesh.outcome(script).cloned(), replied(2));
    mesh.assert_equal(&[A, B]);
}

#[test]
fn a_script_that_outlasts_the_leases_is_rolled_back() {
    let mut mesh = TestMesh::chain_of(&[A, B], 2, 2);
    let (script, job) = mesh.start_long_script();
    mesh.advance(600_000);
    mesh.finish_job(job);
    assert_eq!(mesh.outcome(script), Some(&held()));
    mesh.assert_equal(&[A, B]);
}
