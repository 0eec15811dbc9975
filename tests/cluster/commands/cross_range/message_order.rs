//! The messages of one connection keep their order, whichever nodes they leave from.

use super::*;
use crate::proxy::LinkState;

/// Publishes its argument from the head of its key.
const SCRIPT: &str = "redis.call('SET',KEYS[1],1)return(redis.call('PUBLISH','news',ARGV[1]))";

/// For each node, a key whose range it heads.
fn keys_by_head(mesh: &Mesh) -> [String; 3] {
    [0, 1, 2].map(|node| {
        let mut keys = (0..1000).map(|number| format!("{{{number}}}"));
        keys.find(|key| mesh.holders(0, key)[0] == node).expect("every node heads a range")
    })
}

fn subscribe(mesh: &Mesh, node: usize) -> Client {
    let mut subscriber = connect(mesh, node);
    expect(&mut subscriber, &[("SUBSCRIBE news", "[subscribe news 1]")]);
    subscriber
}

/// Sends one pipeline, with each `#` replaced by the number of its message, and expects the messages in that order.
fn expect_order(client: &mut Client, subscribers: &mut [Client], commands: &[&str]) {
    let numbered = commands.iter().enumerate().map(|(number, lines)| lines.replace('#', &number.to_string()));
    let replies = pipeline(client, &numbered.collect::<Vec<_>>().join(";"));
    assert!(["ERR", "TRYAGAIN", "UNCERTAIN", "NOSCRIPT"].iter().all(|code| !replies.contains(code)), "{replies}");
    for subscriber in subscribers {
        for (number, lines) in commands.iter().enumerate() {
            assert_eq!(receive(subscriber), format!("[message news {number}]"), "{lines}");
        }
    }
}

fn transaction(key: &str) -> String {
    format!("MULTI;SET {key} 1;PUBLISH news #;EXEC")
}

#[test]
fn no_message_overtakes_an_earlier_one_on_a_slow_link() {
    let mesh = start_apart(plan(3, 2).with_faults(1));
    let (keys, client) = (keys_by_head(&mesh), &mut connect(&mesh, 0));
    let sha = pipeline(client, &format!("SCRIPT LOAD \"{SCRIPT}\""));
    let library = "#!lua name=news\\nredis.register_function('tell',function(k,a)redis.call('PUBLISH','news',a[1])end)";
    expect(client, &[(&format!("FUNCTION LOAD \"{library}\""), "news")]);
    let kinds = [
        "PUBLISH news #".to_owned(),
        transaction(&keys[1]),
        format!("EVALSHA {sha} 1 {} #", keys[2]),
        format!("FCALL tell 1 {} #", keys[1]),
        format!("EVAL \"return(redis.call(unpack(ARGV)))\" 1 {} PUBLISH news #", keys[0]),
        format!("MULTI;SET {} 1;SET {} 1;PUBLISH news #;EXEC", keys[1], keys[0]),
    ];
    let pairs = kinds.iter().flat_map(|first| kinds.iter().flat_map(move |second| [first.as_str(), second.as_str()]));
    let (commands, mut subscribers) = (pairs.collect::<Vec<_>>(), [0, 1, 2].map(|node| subscribe(&mesh, node)));
    let proxy = mesh.proxy.as_ref().expect("this mesh has one");
    for (from, to) in [(0, 2), (1, 2), (2, 1)] {
        proxy.set(from, to, LinkState { cut: false, delay: Duration::from_millis(30) });
        expect_order(client, &mut subscribers, &commands);
        proxy.heal();
    }
}

#[test]
fn pipelined_scripts_for_different_ranges_publish_in_order() {
    for mesh in [(1, 1), (3, 2)].into_iter().map(|(nodes, copies)| start_apart(plan(nodes, copies))) {
        let mut subscribers: Vec<Client> = (0..mesh.nodes.len()).map(|node| subscribe(&mesh, node)).collect();
        let client = &mut connect(&mesh, 0);
        let sha = pipeline(client, &format!("SCRIPT LOAD \"{SCRIPT}\""));
        // Only commands in RESP can run from their raw bytes. Each key comes twice, so that some do.
        let command = |number: usize| {
            let arguments =
                ["EVALSHA".into(), sha.clone(), "1".into(), format!("{{{}}}", number / 2), number.to_string()];
            let encoded = arguments.map(|argument| format!("${}\r\n{argument}\r\n", argument.len()));
            format!("*5\r\n{}", encoded.concat())
        };
        client.raw((0..400).map(command).collect::<String>().as_bytes()).expect("the node reads");
        for number in 0..400 {
            assert_eq!(receive(client), subscribers.len().to_string());
            subscribers.iter_mut().for_each(|it| assert_eq!(receive(it), format!("[message news {number}]")));
        }
    }
}

#[test]
fn a_frozen_node_with_a_subscriber_causes_no_error() {
    let mesh = three_nodes();
    let has_replica_on_frozen = |key: &String| mesh.holders(0, key).contains(&2);
    let mut keys = (0..1000).map(|number| format!("{{{number}}}"));
    let key = keys.find(|key| !has_replica_on_frozen(key)).expect("a range of the other two nodes");
    let (mut subscribers, _frozen) = ([0, 1].map(|node| subscribe(&mesh, node)), subscribe(&mesh, 2));
    let (client, transaction) = (&mut connect(&mesh, 1 - mesh.holders(0, &key)[0]), transaction(&key));
    mesh.pause(2);
    expect_order(client, &mut subscribers, &["PUBLISH news #", transaction.as_str()].repeat(20));
    mesh.resume(2);
}
