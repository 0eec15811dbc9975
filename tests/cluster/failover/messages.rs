//! A subscriber that stays connected gets every message, although a head dies or a link breaks.

use std::ops::RangeInclusive;
use std::time::Duration;

use crate::client::Client;
use crate::mesh::{Mesh, Plan, until};
use crate::placement::pinned::{ask, connect, expect, show};
use crate::proxy::LinkState;

const TIMEOUT: Duration = Duration::from_secs(60);
const CUT: LinkState = LinkState { cut: true, delay: Duration::ZERO };

/// A mesh with keyspace events, and the head, the tail and the third node of the key `{k}`.
fn start(spread: &str) -> (Mesh, [usize; 3]) {
    let mesh = Mesh::of(Plan::of(3, 2).with_spread(spread).with_faults(1).with_fixed_heads().without_learning());
    mesh.until_settled(0, TIMEOUT);
    let [head, tail] = mesh.holders(0, "{k}")[..] else { panic!("the key has two replicas") };
    expect(&mut connect(&mesh.nodes[head].client, 0), &[("CONFIG SET notify-keyspace-events E$", "OK")]);
    (mesh, [head, tail, 3 - head - tail])
}

fn subscribe(mesh: &Mesh, node: usize, channel: &str) -> Client {
    let mut client = connect(&mesh.nodes[node].client, 0);
    assert_eq!(ask(&mut client, &format!("SUBSCRIBE {channel}")), format!("[subscribe {channel} 1]"));
    client
}

/// Sets and publishes the name `{k}N` for each number, in a transaction of its own.
fn write(client: &mut Client, numbers: RangeInclusive<usize>) {
    for number in numbers {
        let lines = ["MULTI", "SET {k}# 1", "PUBLISH written {k}#", "EXEC"];
        client.send_lines(&lines.map(|line| line.replace('#', &number.to_string()))).unwrap();
        let replies = lines.map(|_| show(client.reply().unwrap()));
        assert!(replies[3].starts_with("[OK "), "{replies:?}");
    }
}

fn expect_names(subscriber: &mut Client, channel: &str, numbers: RangeInclusive<usize>) {
    for number in numbers {
        assert_eq!(show(subscriber.reply().unwrap()), format!("[message {channel} {{k}}{number}]"));
    }
}

#[test]
fn the_next_head_delivers_what_a_dead_head_has_not_and_disconnects_nobody() {
    for spread in ["auto", "always"] {
        let (mesh, [head, tail, third]) = start(spread);
        let channels = ["written", "__keyevent@0__:set"];
        let mut subscribers = [tail, third].map(|node| channels.map(|channel| subscribe(&mesh, node, channel)));
        let mut plain = subscribe(&mesh, third, "plain");
        let writer = &mut connect(&mesh.nodes[tail].client, 0);
        write(writer, 1..=10);
        mesh.proxy.as_ref().unwrap().set(head, third, CUT);
        write(writer, 11..=20);
        mesh.kill(head);
        write(writer, 21..=30);

        for (subscriber, channel) in subscribers.iter_mut().flatten().zip(channels.into_iter().cycle()) {
            expect_names(subscriber, channel, 1..=30);
        }
        expect(writer, &[("PUBLISH plain later", "1")]);
        assert_eq!(show(plain.reply().unwrap()), "[message plain later]");
    }
}

#[test]
fn the_messages_of_a_broken_link_arrive_on_the_next_connection() {
    let (mesh, [head, _, third]) = start("auto");
    let [mut written, mut plain] = ["written", "plain"].map(|channel| subscribe(&mesh, third, channel));
    let writer = &mut connect(&mesh.nodes[head].client, 0);
    write(writer, 1..=10);
    let proxy = mesh.proxy.as_ref().unwrap();
    proxy.set(head, third, CUT);
    write(writer, 11..=20);
    expect(writer, &[("PUBLISH plain {k}1", "1")]);
    proxy.break_links(head, third);
    until("the subscriber no longer counts", TIMEOUT, || ask(writer, "PUBSUB NUMSUB plain") == "[plain 0]");
    write(writer, 21..=30);
    proxy.heal();
    write(writer, 31..=40);
    expect_names(&mut written, "written", 1..=40);
    expect_names(&mut plain, "plain", 1..=1);
}
