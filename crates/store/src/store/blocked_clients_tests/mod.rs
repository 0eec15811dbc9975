//! What blocked clients get, and how many requests reach the heads for it. Only `Participant` requests take locks.

mod node;

use std::collections::BTreeMap;

use keyval_dictionary::spread::Spread;

use self::node::Node;

const POP: &str = "BRPOP a b c 2";

fn push(node: &mut Node, key: &str, count: usize) {
    node.run(&format!("LPUSH {key} {}", (0..count).map(|it| it.to_string()).collect::<Vec<_>>().join(" ")));
}

fn served(node: &Node) -> Vec<u64> {
    node.results.keys().copied().collect()
}

#[test]
fn idle_workers_take_no_locks_and_their_number_adds_no_requests() {
    let [few, many] = [10, 2_000].map(|count| {
        let mut node = Node::new();
        for _ in 0..5 {
            let clients = node.block(0, count, POP);
            node.pass(2_000);
            assert!(clients.iter().all(|client| node.is_confirmed(*client)));
            clients.into_iter().for_each(|client| node.leave(client));
        }
        assert_eq!((node.count("TXN"), node.count("LEAVE")), (0, 0));
        node.requests
    });
    assert_eq!(few, many);
}

#[test]
fn a_job_costs_the_same_however_many_workers_are_idle() {
    let [few, many] = [10, 2_000].map(|count| {
        let mut node = Node::new();
        let clients = node.block(0, count, POP);
        node.requests.clear();
        ["a", "c", "b", "c"].into_iter().for_each(|key| push(&mut node, key, 1));
        push(&mut node, "b", 5);
        assert_eq!(served(&node), clients[..9]);
        node.requests
    });
    assert_eq!(few, many);
}

#[test]
fn a_burst_of_jobs_is_taken_in_groups() {
    let mut node = Node::new();
    let clients = node.block(0, 2_000, POP);
    push(&mut node, "a", 100);
    assert_eq!(served(&node), clients[..100]);
    assert!(node.count("TXN") < 50, "{:?}", node.requests);
}

#[test]
fn a_busy_queue_needs_no_look_for_each_pop() {
    let mut node = Node::new();
    push(&mut node, "b", 200);
    node.block(0, 1, POP);
    node.requests.clear();
    (0..100).for_each(|_| _ = node.block(0, 1, POP));
    assert_eq!((node.results.len(), node.count("JOIN")), (101, 0));
}

#[test]
fn a_client_that_comes_before_the_dictionary_gets_an_answer() {
    let mut node = Node::joining();
    let client = node.block(0, 1, POP)[0];
    node.pass(2_000);
    assert_eq!(node.results[&client], "CLUSTERDOWN");

    node.found_mesh(Spread::Always);
    let client = node.block(0, 1, POP)[0];
    push(&mut node, "b", 1);
    assert_eq!(node.results[&client], "b 0");
}

#[test]
fn keys_are_tried_in_the_order_of_the_command() {
    let mut node = Node::new();
    ["a", "b", "c"].into_iter().for_each(|key| push(&mut node, key, 1));
    (0..3).for_each(|_| _ = node.block(0, 1, "BLPOP c a b 0"));
    assert_eq!(node.results.values().collect::<Vec<_>>(), ["c 0", "a 0", "b 0"]);
}

#[test]
fn the_clients_of_all_coordinators_and_of_the_head_are_served_in_the_order_of_their_arrival() {
    let mut node = Node::new();
    let mut clients = Vec::new();
    for worker in [Some(0), Some(0), Some(0), Some(1), None, Some(0), Some(1), Some(1)] {
        clients.push(match worker {
            Some(worker) => node.start(worker, POP),
            None => node.start_at_head("BRPOP a 0"),
        });
        node.deliver();
        node.pass(1);
    }
    for count in 1..=clients.len() {
        push(&mut node, "a", 1);
        assert_eq!(served(&node), clients[..count]);
    }
}

#[test]
fn ten_workers_on_one_node_get_ten_times_the_jobs_of_one_on_another() {
    let mut node = Node::new();
    let mut workers = BTreeMap::new();
    for worker in [0; 10].into_iter().chain([1]) {
        workers.insert(node.block(worker, 1, POP)[0], worker);
        node.pass(1);
    }
    let mut jobs = [0, 0];
    for _ in 0..110 {
        push(&mut node, "c", 1);
        let (client, _) = node.results.pop_first().expect("a client gets the job");
        let worker = workers[&client];
        jobs[worker] += 1;
        node.pass(1);
        workers.insert(node.block(worker, 1, POP)[0], worker);
    }
    assert_eq!(jobs, [100, 10]);
}

#[test]
fn a_registration_without_clients_holds_up_nobody() {
    let mut node = Node::new();
    let gone = node.block(0, 1, POP)[0];
    node.leave(gone);
    let waiting = node.block(1, 1, POP);
    push(&mut node, "a", 1);
    assert_eq!(served(&node), waiting);

    node.pass(10_000);
    node.requests.clear();
    node.pass(10_000);
    assert!(node.requests.is_empty(), "{:?}", node.requests);
}

#[test]
fn a_client_that_leaves_when_woken_passes_its_element_on() {
    let mut node = Node::new();
    let clients = node.block(0, 3, POP);
    node.deserts = true;
    push(&mut node, "c", 1);
    assert_eq!(served(&node), [clients[1]]);
}

#[test]
fn heads_that_forget_their_waiters_cost_no_locks_and_no_wake_up() {
    let mut node = Node::new();
    let clients = node.block(0, 100, POP);
    node.drop_waiters();
    assert_eq!(node.count("TXN"), 0);
    push(&mut node, "b", 1);
    assert_eq!(served(&node), clients[..1]);
}

#[test]
fn only_a_look_after_its_arrival_lets_a_client_time_out() {
    let mut node = Node::new();
    node.block(0, 1, POP);
    let client = node.block(0, 1, "BRPOP a b c 0.01")[0];
    assert!(!node.is_confirmed(client));
    node.pass(5);
    assert!(node.is_confirmed(client));
    assert_eq!(node.count("TXN"), 0);
}

#[test]
fn a_wrong_type_fails_a_new_command_and_not_one_that_waits() {
    let mut node = Node::new();
    node.block(0, 1, POP);
    node.run("SET b text");
    let late = node.block(0, 1, POP)[0];
    node.pass(500);
    assert_eq!(node.results, [(late, "WRONGTYPE".to_owned())].into());
}

#[test]
fn malformed_arguments_are_refused_without_a_request() {
    let mut node = Node::new();
    for line in ["BLMPOP 0 2 a b UP", "BLMOVE a b UP LEFT 0", "XREAD BLOCK 0 STREAMS a b x 0"] {
        let client = node.block(0, 1, line)[0];
        assert_eq!(node.results[&client], "ERR", "{line}");
    }
    assert!(node.requests.is_empty());
}

#[test]
fn an_entry_wakes_all_readers_that_came_before_it() {
    let mut node = Node::new();
    node.run("XADD a 1 f v");
    let readers = node.block(0, 2_000, "XREAD BLOCK 0 STREAMS a b $ $");
    assert!(node.results.is_empty() && node.count("TXN") == 0 && node.count("JOIN") < 10, "{:?}", node.requests);
    node.run("XADD a 2 f v");
    node.block(0, 1, "XREAD BLOCK 0 STREAMS a b $ $");
    assert_eq!(served(&node), readers);
}

#[test]
fn a_group_gets_its_consumer_without_locks_and_each_entry_wakes_one() {
    let mut node = Node::new();
    ["a", "b"].into_iter().for_each(|key| _ = node.run_on(2, &format!("XGROUP CREATE {key} g $ MKSTREAM")));
    let readers = node.block(0, 10, "XREADGROUP GROUP g me COUNT 1 BLOCK 0 STREAMS a b > >");
    assert_eq!(node.count("TXN"), 0);
    assert_eq!(node.run_on(2, "XGROUP CREATECONSUMER b g me"), "Integer(0)");
    node.run("XADD b 1 f v");
    assert_eq!(served(&node), readers[..1]);
}

#[test]
fn a_command_may_wait_on_hundreds_of_keys() {
    let mut node = Node::new();
    let keys: Vec<String> = (0..500).map(|number| format!("q{number}")).collect();
    let clients = node.block(0, 20, &format!("BZPOPMIN {} 0", keys.join(" ")));
    // Each key gets one look for the first client, and one for all that arrive while that look is under way.
    assert_eq!((node.count("JOIN"), node.count("TXN")), (2 * 500, 0));
    node.run("ZADD q499 1 x 2 y");
    assert_eq!(served(&node), clients[..2]);
}

#[test]
fn pops_within_a_shard_take_no_locks() {
    let mut node = Node::packed();
    let clients = node.block(0, 3, POP);
    let mover = node.block(1, 1, "BLMOVE d c LEFT LEFT 0");
    push(&mut node, "b", 2);
    push(&mut node, "d", 1);
    assert_eq!(served(&node), [clients, mover].concat());
    assert_eq!(node.results.values().collect::<Vec<_>>(), ["b 0", "b 1", "c 0", "0"]);
    assert_eq!(node.count("TXN"), 0);
}
