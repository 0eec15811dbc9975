//! Compares scripts and functions on the cluster ports with those on the primaries of a Valkey cluster.
//!
//! The two divide the slots differently. So a command with keys goes to the node that has them, and
//! one without goes to every primary, whose replies are combined as a cluster client does.

use std::io::{Read, Write};
use std::time::{Duration, Instant};

use crate::mesh::{Mesh, free_address};
use crate::resp::{Connection, Value, parse};
use crate::valkey::Valkey;
use crate::{NODES, quoted_command};

const LIBRARY: &str = "FUNCTION LOAD \"#!lua name=cache\n\
    local function flush(_, args) \
      local keys = redis.call('keys', args[1]) \
      for _, key in ipairs(keys) do redis.call('del', key) end \
      return #keys \
    end \
    redis.register_function{function_name = 'flush', callback = flush, flags = {'allow-cross-slot-keys'}} \
    redis.register_function('bump', function(keys) return redis.call('incr', keys[1]) end)\"";

/// The way in which WordPress's object cache flushes a prefix.
const FLUSH_PREFIX: &str = "EVAL \"local cursor, count = 0, 0 \
    repeat \
      local page = redis.call('SCAN', cursor, 'MATCH', ARGV[1]) \
      cursor = tonumber(page[1]) \
      for _, key in ipairs(page[2]) do count = count + redis.call('DEL', key) end \
    until cursor == 0 \
    return count\" 0 wp:*";

const LIST_KEYS: &str = "EVAL \"return redis.call('keys', '*')\" 0";

enum Case {
    OnItsNode(&'static str),
    /// The numbers are added up, and the other replies are sorted.
    OnEveryNode(&'static str),
}

use Case::{OnEveryNode, OnItsNode};

const CASES: &[Case] = &[
    OnEveryNode("EVAL \"return #redis.call('keys', '*')\" 0"),
    OnEveryNode("EVAL_RO \"return redis.call('dbsize')\" 0"),
    OnEveryNode(LIST_KEYS),
    OnEveryNode(
        "EVAL \"local key = redis.call('randomkey') \
        return (not key or redis.call('exists', key) == 1) and 1 or 0\" 0",
    ),
    OnItsNode("EVAL \"return redis.call('incrby', KEYS[1], ARGV[1])\" 1 counter 5"),
    OnItsNode("FCALL bump 1 counter"),
    OnItsNode("EVAL \"redis.call('set', KEYS[1] .. ':undeclared', 1) return 1\" 1 {tag}a"),
    OnItsNode("EVAL \"return redis.call('mget', KEYS[1], KEYS[2])\" 2 {tag}a {tag}a:undeclared"),
    OnItsNode("EVAL \"return 1\" 2 a b"),
    OnItsNode("FCALL bump 2 a b"),
    OnEveryNode(FLUSH_PREFIX),
    OnEveryNode(LIST_KEYS),
    OnEveryNode("FCALL flush 0 other:1*"),
    OnEveryNode(LIST_KEYS),
    OnEveryNode("EVAL \"local count = redis.call('dbsize') redis.call('flushdb') return count\" 0"),
    OnEveryNode("DBSIZE"),
];

fn call<S: Read + Write>(connection: &mut Connection<S>, line: &str) -> Value {
    connection.pipeline(&[quoted_command(line)]).remove(0)
}

fn on_its_node<S: Read + Write>(primaries: &mut [Connection<S>], line: &str) -> Value {
    let mut replies = primaries.iter_mut().map(|primary| call(primary, line));
    replies.find(|reply| !reply.is_error() || !reply.bytes().starts_with(b"MOVED")).expect("some node has the slot")
}

fn results<S: Read + Write>(primaries: &mut [Connection<S>]) -> Vec<String> {
    for primary in primaries.iter_mut() {
        assert!(!call(primary, &LIBRARY.replace("LOAD", "LOAD REPLACE")).is_error());
    }
    for key in (0..120).flat_map(|number| [format!("wp:{number}"), format!("other:{number}")]) {
        assert!(!on_its_node(primaries, &format!("SET {key} v")).is_error());
    }
    let run = |case: &Case| match case {
        OnItsNode(line) => format!("{line}: {:?}", on_its_node(primaries, line)),
        OnEveryNode(line) => {
            let leaves = primaries.iter_mut().flat_map(|primary| call(primary, line).leaves());
            let (numbers, mut others): (Vec<_>, Vec<_>) = leaves.partition(|leaf| parse::<u64>(leaf).is_some());
            others.sort();
            let sum: u64 = numbers.iter().filter_map(|number| parse::<u64>(number)).sum();
            format!("{line}: {sum} {}", String::from_utf8_lossy(&others.join(&b' ')))
        }
    };
    CASES.iter().map(run).collect()
}

pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let deadline = Instant::now() + Duration::from_secs(60);
    while !condition() {
        assert!(Instant::now() < deadline, "timed out until {what}");
        std::thread::sleep(Duration::from_millis(100)); // polling interval
    }
}

fn valkey_cluster() -> Option<Vec<Valkey>> {
    let port = || free_address().rsplit(':').next().expect("a port").to_owned();
    let mut nodes: Vec<Valkey> = Vec::new();
    for slots in ["0 5000", "5001 11000", "11001 16383"] {
        let [port, bus] = [port(), port()];
        let mut node = Valkey::start_in_cluster([&port, &bus])?;
        assert!(!node.connection.call(&format!("CLUSTER ADDSLOTSRANGE {slots}")).is_error());
        for earlier in &mut nodes {
            assert!(!earlier.connection.call(&format!("CLUSTER MEET 127.0.0.1 {port} {bus}")).is_error());
        }
        nodes.push(node);
    }
    let is_ready = |node: &mut Valkey| node.connection.call("CLUSTER INFO").bytes().starts_with(b"cluster_state:ok");
    wait_until("the Valkey cluster is ready", || nodes.iter_mut().all(is_ready));
    Some(nodes)
}

#[test]
fn scripts_and_functions_see_the_keys_of_their_node_as_in_a_valkey_cluster() {
    let Some(cluster) = valkey_cluster() else { return };
    let expected = results(&mut cluster.iter().map(Valkey::connect).collect::<Vec<_>>());
    let compare = |mesh: &Mesh| {
        for (ours, theirs) in results(&mut mesh.cluster_ports()).iter().zip(&expected) {
            assert_eq!(ours, theirs);
        }
    };
    compare(&Mesh::start_packed(NODES));
    let spread = Mesh::start(NODES);
    compare(&spread);
    // The keys of a group belong to the nodes of their slots, wherever they are stored.
    assert!(!spread.connect(0).call("MESH GROUP ADD others PREFIX other:").is_error());
    wait_until("the group has its keys", || {
        let report: serde_json::Value =
            serde_json::from_slice(spread.connect(0).call("MESH GROUP LIST").bytes()).unwrap();
        report["groups"][0]["state"] == "settled"
    });
    compare(&spread);
}
