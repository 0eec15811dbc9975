//! A blocking pop outlasts a stall of its head, on every route.

use std::thread;
use std::time::Duration;

use super::{TIMEOUT, cut, heal, packed_and_spread};
use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan};

/// Shorter than a node that is cut off keeps its clients.
const STALL: Duration = Duration::from_secs(8);

packed_and_spread!(no_job_is_lost_while_the_head_hears_nothing);

fn contains(reply: &Reply, job: &str) -> bool {
    match reply {
        Reply::Bulk(text) => text == job,
        Reply::Array(items) => items.iter().any(|item| contains(item, job)),
        _ => false,
    }
}

fn no_job_is_lost_while_the_head_hears_nothing(spread: &str) {
    let mesh = Mesh::of(Plan::of(3, 2).with_spread(spread).with_fixed_heads().without_learning().with_faults(1));
    mesh.until_settled(0, TIMEOUT);
    // An ordinary reply of this size is not kept for a resend.
    let large = "j".repeat(2 << 20);
    let cases = [
        ("RPUSH {q}0 JOB", "BRPOP {q}0 0", "job"),
        ("RPUSH {q}1 JOB", "BRPOP {q}1 0", "job"),
        ("RPUSH {q}2 JOB", "BLPOP {q}2 60", &large),
        ("RPUSH {q}3 JOB", "BLMOVE {q}3 {q}done LEFT RIGHT 0", "job"),
        ("RPUSH {q}4 JOB", "BLMPOP 0 1 {q}4 LEFT", "job"),
        ("RPUSH {q}5 JOB", "BRPOP {q}5 urgent other 0", "job"),
        ("RPUSH {q}6 JOB", "BRPOP urgent other {q}6 0", "job"),
        ("ZADD {q}7 1 JOB", "BZPOPMIN {q}7 0", "job"),
        ("XADD {q}8 * field JOB", "XREADGROUP GROUP workers one BLOCK 0 STREAMS {q}8 >", "job"),
    ];
    let head = mesh.holders(0, "{q}")[0];
    let connect = || Client::connect(&mesh.nodes[head].client, TIMEOUT).unwrap();
    let mut producer = connect();
    producer.ask(&["XGROUP", "CREATE", "{q}8", "workers", "0", "MKSTREAM"]).unwrap();
    for (push, _, job) in cases {
        let push: Vec<&str> = push.split(' ').map(|word| if word == "JOB" { job } else { word }).collect();
        assert!(!matches!(producer.ask(&push).unwrap(), Reply::Error(_)));
    }

    let mut consumers = cases.map(|_| connect());
    consumers[0] = Client::connect(&mesh.nodes[head].cluster, TIMEOUT).unwrap();
    mesh.others(head).into_iter().for_each(|other| cut(&mesh, other, head));
    for (consumer, (_, pop, _)) in consumers.iter_mut().zip(cases) {
        consumer.send(&pop.split(' ').collect::<Vec<_>>()).unwrap();
    }
    thread::sleep(STALL); // deliberate delay: the length of the fault
    heal(&mesh);
    for (consumer, (_, pop, job)) in consumers.iter_mut().zip(cases) {
        let mut reply = consumer.reply().unwrap();
        // The cluster port redirects a command that it has not sent.
        if matches!(&reply, Reply::Error(text) if text.starts_with("MOVED")) {
            reply = producer.ask(&pop.split(' ').collect::<Vec<_>>()).unwrap();
        }
        assert!(contains(&reply, job), "{pop}: {:.200}", format!("{reply:?}"));
    }
}
