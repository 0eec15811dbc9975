//! A node is killed in the middle of a large `RENAME`, while many clients run transactions on a hot queue.

use std::collections::BTreeSet;
use std::io;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Instant;

use super::bystander::alongside;
use super::crowd::Crowd;
use super::large_values::{assert_is_board, fill_board};
use super::{PATIENCE, Size, connect, texts};
use crate::client::{Client, Reply};
use crate::commands::cross_range::{expect, send, show, try_pipeline};
use crate::mesh::{Mesh, until};

/// The node that is killed.
#[derive(Clone, Copy, Debug)]
pub enum Victim {
    HeadOf(&'static str),
    /// The node whose client has sent the `RENAME`.
    Coordinator,
}

/// What a reply promises about its write.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Outcome {
    Applied,
    NotApplied,
    Unknown,
}

impl Outcome {
    fn of(reply: io::Result<Reply>) -> Self {
        match reply {
            Ok(Reply::Error(error)) => match error.split(' ').next() {
                Some("TRYAGAIN" | "CLUSTERDOWN") => Self::NotApplied,
                Some("UNCERTAIN") => Self::Unknown,
                _ => panic!("a failover does not explain {error}"),
            },
            Ok(_) => Self::Applied,
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => panic!("a living node did not reply"),
            Err(_) => Self::Unknown,
        }
    }

    fn allows(self, is_applied: bool) -> bool {
        self != if is_applied { Self::NotApplied } else { Self::Applied }
    }
}

pub fn rename_and_hot_queue(size: Size, victim: Victim) {
    let mesh = size.mesh();
    let members = fill_board(&mut connect(&mesh, 0), size);
    let (killed, coordinator) = match victim {
        Victim::HeadOf(key) => (mesh.holders(0, key)[0], (mesh.holders(0, key)[0] + 1) % 3),
        Victim::Coordinator => (2, 2),
    };
    let (clients, acknowledged) = (size.pick(12, 500), AtomicUsize::new(0));
    let crowd = Crowd::connect(&mesh, clients);
    let wait_for_progress = || {
        let goal = acknowledged.load(Ordering::Relaxed) + 2 * clients;
        until("more transactions are acknowledged", PATIENCE, || acknowledged.load(Ordering::Relaxed) >= goal);
    };
    let (transactions, rename) = alongside(
        |is_running| enqueue(crowd, is_running, &acknowledged),
        || {
            wait_for_progress();
            let rename = kill_during_rename(&mesh, coordinator, killed);
            wait_for_progress();
            rename
        },
    );
    let failed = transactions.iter().filter(|(_, outcome)| *outcome != Outcome::Applied).count();
    eprintln!("{victim:?} killed: RENAME is {rename:?}; {failed} of {} transactions failed", transactions.len());
    let survivor = &mut connect(&mesh, mesh.others(killed)[0]);
    audit_rename(survivor, rename, members);
    audit_queue(survivor, &transactions);
}

/// Each transaction adds its number to a set and to a list. Returns the outcome of each number.
fn enqueue(crowd: Crowd, is_running: &dyn Fn() -> bool, acknowledged: &AtomicUsize) -> Vec<(usize, Outcome)> {
    let mut outcomes = Vec::new();
    let request = |number| is_running().then(|| format!("MULTI;SADD queues {number};LPUSH queue:a {number};EXEC"));
    crowd.run(request, |number, reply| {
        let outcome = Outcome::of(reply);
        acknowledged.fetch_add(usize::from(outcome == Outcome::Applied), Ordering::Relaxed);
        outcomes.push((number, outcome));
    });
    outcomes
}

/// Renames `board` to `renamed` to learn how long that takes, and kills the node halfway through renaming it back.
fn kill_during_rename(mesh: &Mesh, coordinator: usize, killed: usize) -> Outcome {
    let (client, began) = (&mut connect(mesh, coordinator), Instant::now());
    expect(client, &[("RENAME board renamed", "OK")]);
    let elapsed = began.elapsed();
    send(client, "RENAME renamed board").expect("the node reads");
    std::thread::sleep(elapsed / 2); // deliberate delay: it places the fault, and any instant must be survived
    mesh.kill(killed);
    let outcome = Outcome::of(client.reply());
    eprintln!("RENAME took {elapsed:.2?}, and {:.2?} with the kill", began.elapsed() - elapsed);
    outcome
}

/// The results of a read-only transaction, once its ranges are served again.
fn read_atomically(client: &mut Client, reads: &str) -> Vec<Reply> {
    let mut results = Vec::new();
    until("the keys can be read", PATIENCE, || {
        let reply = try_pipeline(client, &format!("MULTI;{reads};EXEC")).expect("replies").pop();
        if let Some(Reply::Array(replies)) = reply {
            results = replies;
        }
        !results.is_empty()
    });
    results
}

fn audit_rename(client: &mut Client, outcome: Outcome, members: usize) {
    let sizes = show(&read_atomically(client, "ZCARD renamed;ZCARD board"));
    let is_applied = sizes == format!("0 {members}");
    assert!(is_applied || sizes == format!("{members} 0"), "the source and the destination have {sizes} members");
    assert!(outcome.allows(is_applied), "RENAME is {outcome:?}, but its keys have {sizes} members");
    assert_is_board(client, if is_applied { "board" } else { "renamed" }, members);

    // Neither key stays locked, and no member of an abandoned copy shows up in a new set.
    let sizes = if is_applied { format!("1 1 1 {}", members + 1) } else { format!("1 1 {} 1", members + 1) };
    expect(client, &[("ZADD renamed 0 new;ZADD board 0 new;ZCARD renamed;ZCARD board", &sizes)]);
}

fn audit_queue(client: &mut Client, outcomes: &[(usize, Outcome)]) {
    let results = read_atomically(client, "SMEMBERS queues;LRANGE queue:a 0 -1");
    let (set, mut list) = (BTreeSet::from_iter(texts(&results[0])), texts(&results[1]));
    list.sort();
    assert!(set.iter().eq(&list), "a transaction is torn or repeated: {} members, {} elements", set.len(), list.len());
    for (number, outcome) in outcomes {
        let is_applied = set.contains(&number.to_string());
        assert!(outcome.allows(is_applied), "transaction {number} is {outcome:?}, but applied: {is_applied}");
    }
}
