//! Many clients that wait for the same keys.

use std::cell::RefCell;
use std::time::Instant;

use super::bystander::{alongside, with_bystander};
use super::crowd::Crowd;
use super::{PATIENCE, Size, connect, counter, texts, write_all};
use crate::client::Reply;
use crate::commands::cross_range::{expect, pipeline};
use crate::mesh::{Mesh, until};

const LOCK_OPERATIONS: &str = "keyval_lock_operations_total";

/// The counters that must not grow, per transaction, with the number of clients.
const COSTS: [&str; 3] = [LOCK_OPERATIONS, "keyval_transaction_requests_total", "keyval_cross_range_restarts_total"];

const ADD_JOB: &str = "
    local id = redis.call('INCR', KEYS[1])
    redis.call('HSET', KEYS[2], id, 'data')
    redis.call('LPUSH', KEYS[3], id)
    redis.call('XADD', KEYS[4], '*', 'job', id)
    return id";

/// The loop depends on a value that the script has read, so it starts only once the keys are locked.
const HOLD_KEYS: &str = "
    redis.call('INCRBY', KEYS[1], 1000000)
    if redis.call('GET', KEYS[2]) == 'hold' then
        while true do end
    end";

/// Workers repeat a blocking pop on three empty queues. After each has timed out at least twice, jobs are pushed.
///
/// The mesh must not have run a transaction before, whose clean-up could still count as lock operations.
pub fn idle_workers(mesh: &Mesh, size: Size) {
    let (workers, jobs) = (size.pick(60, 2_000), size.pick(20, 100));
    let pop = format!("BRPOP q1 q2 q3 {}", size.pick("0.2", "2"));
    let mut pushed: Vec<String> = (0..jobs).map(|job| format!("q{} job{job}", 1 + job % 3)).collect();
    let (locks_before, taken) = (counter(mesh, LOCK_OPERATIONS), RefCell::new(Vec::new()));
    let (began, mut pushed_at) = (Instant::now(), None::<Instant>);
    let on_reply = |number: usize, reply: std::io::Result<Reply>| {
        match reply.expect("a reply") {
            Reply::Null => {}
            job => taken.borrow_mut().push(texts(&job).join(" ")),
        }
        if pushed_at.is_none() && number >= 2 * workers && began.elapsed() > size.counter_lag() {
            assert_eq!(counter(mesh, LOCK_OPERATIONS), locks_before, "idle workers cause lock operations");
            write_all(&mut connect(mesh, 0), pushed.iter().map(|job| format!("LPUSH {job}")));
            pushed_at = Some(Instant::now());
        }
        let is_late = pushed_at.is_some_and(|at| at.elapsed() > PATIENCE);
        assert!(!is_late, "{} of {jobs} jobs were taken", taken.borrow().len());
    };
    with_bystander(mesh, &format!("{workers} workers idle, then take {jobs} jobs"), || {
        Crowd::connect(mesh, workers).run(|_| (taken.borrow().len() < jobs).then(|| pop.clone()), on_reply);
    });
    let mut taken = taken.into_inner();
    taken.sort();
    pushed.sort();
    assert_eq!(taken, pushed);
    expect(&mut connect(mesh, 0), &[("EXISTS q1 q2 q3", "0")]);
}

/// Sidekiq's enqueue, from few clients and then from many.
pub fn hot_queue(mesh: &Mesh, size: Size) {
    // Each client runs many transactions, so that the conflicts of the simultaneous start do not dominate.
    let runs = size.pick([(10, 300), (100, 2_000)], [(10, 20_000), (500, 20_000)]);
    let read_costs = || {
        std::thread::sleep(size.counter_lag()); // deliberate delay: the workers publish their counters periodically
        COSTS.map(|name| counter(mesh, name))
    };
    let mut totals = read_costs();
    let [few, many] = runs.map(|(clients, transactions)| {
        enqueue(mesh, clients, transactions);
        let before = std::mem::replace(&mut totals, read_costs());
        [0, 1, 2].map(|index| (totals[index] - before[index]) / transactions as f64)
    });
    eprintln!("{COSTS:?} per transaction: {few:.3?} with few clients, {many:.3?} with many");
    assert!(few[0] > 0.0 && few[1] > 0.0, "locks and requests are counted: {few:?}");
    for ((name, few), many) in COSTS.into_iter().zip(few).zip(many) {
        // Which transactions meet depends on scheduling, so equal costs differ slightly between two runs.
        assert!(many <= few * 1.05 + 0.02, "{name} per transaction: {few:.3} with few clients, {many:.3} with many");
    }
}

fn enqueue(mesh: &Mesh, clients: usize, transactions: usize) {
    let crowd = Crowd::connect(mesh, clients);
    let replies = with_bystander(mesh, &format!("{transactions} hot transactions from {clients} clients"), || {
        crowd.repeat("MULTI;SADD queues a;LPUSH queue:a x;EXEC", transactions)
    });

    // Only the transaction that made the list's first element has added the set's member.
    let mut results: Vec<Vec<String>> = replies.iter().map(texts).collect();
    results.sort_by_key(|result| result[1].parse::<usize>().expect("a length"));
    for (length, result) in (1..).zip(results) {
        assert_eq!(result, [usize::from(length == 1).to_string(), length.to_string()]);
    }
    let left = format!("[a] {transactions} 1 1");
    expect(&mut connect(mesh, 0), &[("SMEMBERS queues;LLEN queue:a;DEL queues;DEL queue:a", &left)]);
}

/// Fifty clients add jobs with one script, as BullMQ does.
pub fn hot_script(mesh: &Mesh, size: Size) {
    let calls = size.pick(150, 20_000);
    let load = |node| connect(mesh, node).ask(&["SCRIPT", "LOAD", ADD_JOB]).expect("a reply").text().expect("a SHA-1");
    let [sha, ..] = [0, 1, 2].map(load);
    let replies = with_bystander(mesh, &format!("{calls} scripts on four keys from 50 clients"), || {
        Crowd::connect(mesh, 50).repeat(&format!("EVALSHA {sha} 4 jobs:id jobs:data jobs:wait jobs:events"), calls)
    });
    let mut ids = texts(&Reply::Array(replies));
    ids.sort_by_key(|id| std::cmp::Reverse(id.parse::<usize>().expect("an id")));
    let newest_first: Vec<String> = (1..=calls).rev().map(|id| id.to_string()).collect();
    assert!(ids == newest_first, "each call gets an id of its own");
    let client = &mut connect(mesh, 1);
    let list = texts(&client.ask(&["LRANGE", "jobs:wait", "0", "-1"]).expect("a reply"));
    assert!(list == newest_first, "the list has the ids in the order in which they were made");
    expect(client, &[("GET jobs:id;HLEN jobs:data;XLEN jobs:events", &format!("{calls} {calls} {calls}"))]);
}

/// A script holds a key until its time limit, which at full size is far longer than `client.park`. Others keep writing that key.
pub fn held_key(mesh: &Mesh, size: Size) {
    const DELAYED: &str = "keyval_cross_range_delayed_commands_total";
    let client = &mut connect(mesh, 0);
    expect(client, &[(&format!("CONFIG SET lua-time-limit {};SET b hold", size.pick(500, 5_000)), "OK OK")]);
    let delayed_before = counter(mesh, DELAYED);
    let writer = |node: usize, lines: &'static str| {
        let mut client = connect(mesh, node);
        move |is_running: &dyn Fn() -> bool| {
            let mut writes = 0;
            while is_running() {
                let reply = pipeline(&mut client, lines);
                assert!(!reply.contains(char::is_alphabetic), "{lines}: {reply}");
                writes += 1;
            }
            writes
        }
    };
    let hold = || client.ask(&["EVAL", HOLD_KEYS, "2", "a", "b"]).expect("a reply");
    let (plain, (transactions, reply)) = with_bystander(mesh, "a script holds a key that others write", || {
        alongside(writer(1, "INCR a"), || alongside(writer(2, "MULTI;INCR a;INCR c;EXEC"), hold))
    });
    assert!(matches!(&reply, Reply::Error(text) if text.contains("rolled back")), "{reply:?}");
    until("a write is counted as delayed", PATIENCE, || counter(mesh, DELAYED) > delayed_before);
    let counts = format!("{} {transactions}", plain + transactions);
    expect(client, &[("INCRBY a 0;INCRBY c 0", &counts), ("CONFIG SET lua-time-limit 5000", "OK")]);
}
