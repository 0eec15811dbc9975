//! Compares the cluster ports and replica ports with the primaries and replicas of a Valkey cluster that has the same slot map.

use std::collections::BTreeSet;
use std::net::TcpStream;

use crate::cluster_port::wait_until;
use crate::mesh::{Mesh, free_address};
use crate::resp::{Command, Connection, Value, command, display, parse};
use crate::valkey::Valkey;
use crate::{NODES, quoted_command};

/// Every argument of a command with keys is this, which is a key, a number and a member alike.
const KEY: &str = "1";

/// The commands that need other arguments, so that they have a key or do not block for long.
const SAMPLES: &[&str] = &[
    "BLMOVE 1 1 LEFT LEFT 0.01",
    "BLMPOP 0.01 1 1 LEFT",
    "BLPOP 1 0.01",
    "BRPOP 1 0.01",
    "BRPOPLPUSH 1 1 0.01",
    "BZMPOP 0.01 1 1 MIN",
    "BZPOPMAX 1 0.01",
    "BZPOPMIN 1 0.01",
    "EVAL return(1) 1 1",
    "EVAL_RO return(1) 1 1",
    "EVALSHA 0000000000000000000000000000000000000000 1 1",
    "EVALSHA_RO 0000000000000000000000000000000000000000 1 1",
    "FCALL missing 1 1",
    "FCALL_RO missing 1 1",
    "MOVE 1 0",
    "MSET 1 1",
    "MSETEX 1 1 1",
    "SUNSUBSCRIBE 1",
    "XREAD BLOCK 10 STREAMS 1 $",
    "XREADGROUP GROUP g c STREAMS 1 >",
];

/// The commands without keys that write, or that a client sends to every primary.
const KEYLESS: &[&str] = &[
    "DBSIZE",
    "KEYS key:*",
    "SCAN 0 MATCH key:* COUNT 100000",
    "CLUSTER COUNTKEYSINSLOT 2592",
    "CLUSTER GETKEYSINSLOT 2592 5",
    "EVAL return(#redis.call('keys','*')) 0",
    "PING",
    "WAIT 1 0",
    "FUNCTION LOAD \"#!lua name=lib\nredis.register_function('f', function() return 1 end)\"",
    "FUNCTION LOAD \"#!lua name=lib\nredis.register_function('f', function() return 1 end)\"",
    "FUNCTION LOAD \"#!lua name=lib\nredis.register_function('f', function() return 2 end)\"",
    "FCALL f 0",
    "FUNCTION KILL",
    "FUNCTION DELETE lib",
    "FUNCTION DELETE lib",
    "FUNCTION RESTORE invalid",
    "FUNCTION FLUSH",
    "SCRIPT LOAD return(1)",
    "SCRIPT EXISTS 3f4bc5a9e4c8e1b8b1e6b7a0e1f1f1f1f1f1f1f1",
    "SCRIPT KILL",
    "SCRIPT FLUSH",
    // An error quotes this in place of any password.
    "ACL SETUSER user on >(redacted) >new",
    "ACL SETUSER user <(redacted)",
    "ACL SETUSER user <(redacted)",
    "ACL DELUSER user",
    "ACL DELUSER user",
    "CONFIG SET maxmemory-samples 5",
    "CONFIG RESETSTAT",
    "CLIENT SETNAME name",
    "CLIENT SETINFO LIB-NAME redis-py",
    "SLOWLOG RESET",
    "COMMANDLOG RESET slow",
    "LATENCY RESET",
    "MEMORY PURGE",
    "DBSIZE",
    "FLUSHDB",
    "RANDOMKEY",
    "FLUSHALL",
    "DBSIZE",
];

/// The other such commands, whose replies describe a process or its files.
const OF_THE_PROCESS: &str = "acl|save commandlog|get commandlog|len config|rewrite function|stats info latency|doctor \
    latency|graph latency|histogram latency|history latency|latest memory|doctor memory|malloc-stats memory|stats slowlog|get slowlog|len \
    swapdb waitaof cluster|slot-stats client|capa";

/// The allowed differences: the commands, the beginning of the case's name, and the reason.
const DIFFERENCES: &[(&str, &str, &str)] = &[
    ("eval evalsha fcall", "reading replica", "a script that may write runs at its primary"),
    ("fcall", "replica", "a function without keys that may write is refused as FCALL_RO refuses it"),
    ("pfcount", "reading replica in a script", "it stores no cached count, so a read-only script may call it"),
    ("ssubscribe", "right primary in MULTI", "Valkey refuses only this subscription in a transaction"),
    ("ssubscribe", "replica in MULTI", "likewise"),
    ("ssubscribe", "reading replica in MULTI", "likewise"),
    ("msetex", "wrong", "Valkey 9.1 does not find its keys, so it redirects nothing"),
    ("msetex", "replica", "likewise"),
    ("msetex", "reading replica", "likewise"),
    ("wait", "replica", "the error leaves out a remark on writable replicas"),
];

/// Both refuse a write in a read-only script of a replica, but Valkey gives the second reason.
const SCRIPT_REFUSALS: [&str; 2] = [
    "-ERR Write commands are not allowed from read-only scripts.",
    "-ERR Attempted to access a non local key in a cluster node",
];

/// The endpoints of one cluster: the primaries, and then their replicas.
struct Cluster(Vec<String>);

impl Cluster {
    fn connect(&self, endpoint: usize) -> Connection<TcpStream> {
        Mesh::connect_to(&self.0[endpoint])
    }

    /// A reply, with the number of an endpoint in place of its address. The keys of a listing are sorted.
    fn show(&self, command: &Command, reply: &Value) -> String {
        let mut leaves: Vec<String> =
            reply.leaves().iter().map(|it| String::from_utf8_lossy(it).into_owned()).collect();
        if matches!(&command[0][..], b"KEYS" | b"SCAN") {
            leaves.sort();
        }
        let text = format!("{}{}", if reply.is_error() { "-" } else { "" }, leaves.join(" "));
        self.0.iter().enumerate().fold(text, |text, (number, address)| text.replace(address, &number.to_string()))
    }

    /// Sends a command to the primary of its key. Returns that primary.
    fn send_to_owner(&self, line: &str) -> usize {
        (0..NODES).find(|primary| !self.connect(*primary).call(line).is_error()).expect("a primary has the slot")
    }

    fn await_replicas(&self) {
        (0..NODES).for_each(|primary| assert!(!self.connect(primary).call("WAIT 1 0").is_error()));
    }
}

/// The reply of one endpoint.
struct Outcome {
    command: String,
    case: String,
    reply: String,
}

/// A command alone, in a transaction, and in a script.
fn forms(plain: &Command, eval: &str) -> [(&'static str, Vec<Command>); 3] {
    let script = [command(&format!("{eval} return(redis.pcall(unpack(ARGV))) 1 {KEY}")), plain.clone()].concat();
    [
        ("", vec![plain.clone()]),
        (" in MULTI", vec![command("MULTI"), plain.clone(), command("EXEC")]),
        (" in a script", vec![script]),
    ]
}

fn with_keys(cluster: &Cluster, commands: &[(String, Command)]) -> Vec<Outcome> {
    let right = cluster.send_to_owner(&format!("DEL {KEY}"));
    let wrong = (right + 1) % NODES;
    let mut cleaner = cluster.connect(right);
    let endpoints = [
        ("right primary", right, "PING"),
        ("wrong primary", wrong, "READONLY"),
        ("replica", NODES + right, "PING"),
        ("reading replica", NODES + right, "READONLY"),
        ("wrong replica", NODES + wrong, "READONLY"),
    ];
    let mut outcomes = Vec::new();
    for (role, endpoint, first) in endpoints {
        let mut connection = cluster.connect(endpoint);
        for (name, plain) in commands {
            for (form, lines) in forms(plain, if endpoint < NODES { "EVAL" } else { "EVAL_RO" }) {
                connection.call(first);
                let replies: Vec<String> =
                    connection.pipeline(&lines).iter().map(|it| cluster.show(plain, it)).collect();
                outcomes.push(Outcome {
                    command: name.clone(),
                    case: format!("{role}{form}"),
                    reply: replies.join(", "),
                });
                connection.call("RESET");
                if endpoint == right {
                    cleaner.call(&format!("DEL {KEY}"));
                }
            }
        }
        cleaner.pipeline(&[format!("SET {KEY} v"), format!("DEL {KEY}"), "WAIT 1 0".into()].map(|it| command(&it)));
    }
    outcomes
}

fn without_keys(cluster: &Cluster) -> Vec<Outcome> {
    (0..NODES).for_each(|primary| _ = cluster.connect(primary).call("FLUSHALL"));
    (0..60).for_each(|number| _ = cluster.send_to_owner(&format!("SET key:{number} v")));
    let mut connections: Vec<_> = (0..2 * NODES).map(|endpoint| cluster.connect(endpoint)).collect();
    let mut outcomes = Vec::new();
    for line in KEYLESS {
        let arguments = quoted_command(line);
        // A client changes users, scripts and settings on the primaries. Those of a Valkey replica would stay as they are.
        let endpoints = if line.starts_with("ACL") { NODES } else { 2 * NODES };
        // The replicas see what the last command has left.
        connections[..NODES].iter_mut().for_each(|primary| _ = primary.call("WAIT 1 0"));
        for endpoint in (0..endpoints).rev() {
            let reply = connections[endpoint].pipeline(std::slice::from_ref(&arguments)).remove(0);
            let case = format!("{} {}", if endpoint < NODES { "primary" } else { "replica" }, endpoint % NODES);
            outcomes.push(Outcome { command: name_of(line), case, reply: cluster.show(&arguments, &reply) });
        }
    }
    outcomes
}

/// The commands on all keys, in transactions. Each primary is flushed while those before it are empty and those after it are not.
fn without_keys_in_transactions(cluster: &Cluster) -> Vec<Outcome> {
    let mut outcomes = Vec::new();
    for flush in ["FLUSHDB", "FLUSHALL"] {
        (0..60).for_each(|number| _ = cluster.send_to_owner(&format!("SET key:{number} v")));
        cluster.await_replicas();
        for endpoint in (0..2 * NODES).rev() {
            let mut connection = cluster.connect(endpoint);
            for line in ["DBSIZE", "KEYS key:*", "SCAN 0 COUNT 100000", flush, "DBSIZE"] {
                let lines = ["MULTI", line, "EXEC"].map(command);
                let replies: Vec<_> =
                    connection.pipeline(&lines).iter().map(|it| cluster.show(&lines[1], it)).collect();
                let case = format!("endpoint {endpoint} in MULTI");
                outcomes.push(Outcome { command: name_of(line), case, reply: replies.join(", ") });
            }
        }
    }
    outcomes
}

/// What a subscriber on each endpoint receives, and how the endpoints count those.
fn messages(cluster: &Cluster) -> Vec<Outcome> {
    let endpoints = 0..2 * NODES;
    endpoints.clone().for_each(|it| _ = cluster.connect(it).call("CONFIG SET notify-keyspace-events E$"));
    cluster.await_replicas();
    let mut subscribers: Vec<_> = endpoints.clone().map(|endpoint| cluster.connect(endpoint)).collect();
    for subscriber in &mut subscribers {
        subscriber.pipeline(&["SUBSCRIBE __keyevent@0__:set", "SUBSCRIBE news"].map(command));
    }
    let mut outcomes = Vec::new();
    for (endpoint, line) in endpoints.flat_map(|it| ["PUBSUB NUMSUB news", "PUBLISH news hello"].map(|line| (it, line)))
    {
        let reply = cluster.show(&command(line), &cluster.connect(endpoint).call(line));
        outcomes.push(Outcome { command: name_of(line), case: format!("endpoint {endpoint}"), reply });
    }
    let owners: Vec<usize> = (0..60).map(|number| cluster.send_to_owner(&format!("SET key:{number} v"))).collect();
    let ping = command("PING");
    for (endpoint, subscriber) in subscribers.iter_mut().enumerate() {
        let count = 2 * NODES + owners.iter().filter(|owner| **owner == endpoint % NODES).count();
        let mut received = Vec::new();
        wait_until(&format!("{} has sent {count} messages", cluster.0[endpoint]), || {
            subscriber.send(std::slice::from_ref(&ping));
            let messages = std::iter::repeat_with(|| cluster.show(&ping, &subscriber.receive(&ping)));
            received.extend(messages.take_while(|message| !message.starts_with("pong")));
            received.len() >= count
        });
        received.sort();
        outcomes.push(Outcome {
            command: "subscribe".into(),
            case: format!("endpoint {endpoint}"),
            reply: received.join(", "),
        });
    }
    outcomes
}

/// A command's name in the table.
fn name_of(line: &str) -> String {
    let words: Vec<&str> = line.split(' ').collect();
    let containers = "ACL CLIENT CLUSTER COMMANDLOG CONFIG FUNCTION LATENCY MEMORY PUBSUB SCRIPT SLOWLOG";
    words[..if containers.split(' ').any(|it| it == words[0]) { 2 } else { 1 }].join("|").to_lowercase()
}

fn table(cluster: &Cluster) -> Vec<Value> {
    let all = cluster.connect(0).call("COMMAND");
    let with_subcommands = |entry: &Value| [std::slice::from_ref(entry), entry.items()[9].items()].concat();
    all.items().iter().flat_map(with_subcommands).collect()
}

/// A sample of each command with keys that both have. Panics if a command that needs one in [`KEYLESS`] lacks it.
fn samples(ours: &Cluster, theirs: &Cluster) -> Vec<(String, Command)> {
    let name = |entry: &Value| String::from_utf8_lossy(entry.items()[0].bytes()).into_owned();
    let known: BTreeSet<String> = table(ours).iter().map(name).collect();
    let mut samples = Vec::new();
    let mut missing = Vec::new();
    for entry in table(theirs).iter().filter(|entry| known.contains(&name(entry))) {
        let name = name(entry);
        let fields = entry.items();
        if fields[8].items().is_empty() {
            let writes = fields[2].leaves().contains(&b"write".to_vec());
            let is_for_all = fields[7].leaves().iter().any(|tip| tip.starts_with(b"request_policy:"));
            let is_covered =
                KEYLESS.iter().any(|it| name_of(it) == name) || OF_THE_PROCESS.split_whitespace().any(|it| it == name);
            missing.extend(((writes || is_for_all) && !is_covered).then_some(name));
            continue;
        }
        let mut arguments = command(&name.replace('|', " "));
        arguments.resize(parse::<i64>(fields[1].bytes()).expect("an arity").unsigned_abs() as usize, KEY.into());
        let given = SAMPLES.iter().find(|line| name_of(line) == name);
        samples.push((name, given.map_or(arguments, |line| command(line))));
    }
    assert!(missing.is_empty(), "no sample of {missing:?}");
    samples.sort();
    samples
}

/// The mesh's endpoints, and the slots of each primary as arguments of `CLUSTER ADDSLOTSRANGE`.
fn slot_map(mesh: &Mesh) -> Option<(Cluster, Vec<String>)> {
    let text = |value: &Value| String::from_utf8_lossy(value.bytes()).into_owned();
    let address = |node: &Value| format!("{}:{}", text(&node.items()[0]), text(&node.items()[1]));
    let mut pairs: Vec<[String; 2]> = Vec::new();
    let mut slots = vec![String::new(); NODES];
    for run in mesh.cluster_ports()[0].call("CLUSTER SLOTS").items() {
        let [first, last, primary, replica] = run.items() else { return None };
        let pair = [primary, replica].map(address);
        if !pairs.contains(&pair) {
            pairs.push(pair.clone());
        }
        slots[pairs.iter().position(|it| *it == pair)?] += &format!(" {} {}", text(first), text(last));
    }
    let endpoints = [0, 1].into_iter().flat_map(|role| pairs.iter().map(move |pair| pair[role].clone())).collect();
    (pairs.len() == NODES).then_some((Cluster(endpoints), slots))
}

fn valkey_cluster(slots: &[String]) -> Option<(Vec<Valkey>, Cluster)> {
    let port = || free_address().rsplit(':').next().expect("a port").to_owned();
    let mut nodes: Vec<Valkey> = Vec::new();
    let mut endpoints = Vec::new();
    for number in 0..2 * NODES {
        let [port, bus] = [port(), port()];
        let mut node = Valkey::start_in_cluster([&port, &bus])?;
        let mut lines = vec![
            "CONFIG SET repl-diskless-sync-delay 0".to_owned(),
            format!("CLUSTER SET-CONFIG-EPOCH {}", number + 1),
        ];
        lines.extend(slots.get(number).map(|slots| format!("CLUSTER ADDSLOTSRANGE{slots}")));
        lines.iter().for_each(|line| assert!(!node.connection.call(line).is_error(), "{line}"));
        for earlier in &mut nodes {
            assert!(!earlier.connection.call(&format!("CLUSTER MEET 127.0.0.1 {port} {bus}")).is_error());
        }
        nodes.push(node);
        endpoints.push(format!("127.0.0.1:{port}"));
    }
    for primary in 0..NODES {
        let replicate =
            [command("CLUSTER REPLICATE"), nodes[primary].connection.call("CLUSTER MYID").leaves()].concat();
        let replica = &mut nodes[NODES + primary].connection;
        wait_until(&display(&replicate), || !replica.pipeline(std::slice::from_ref(&replicate))[0].is_error());
    }
    let reports =
        |node: &mut Valkey, line, state| String::from_utf8_lossy(node.connection.call(line).bytes()).contains(state);
    wait_until("the Valkey cluster is ready", || {
        nodes.iter_mut().all(|node| reports(node, "CLUSTER INFO", "cluster_state:ok"))
            && nodes.iter_mut().all(|node| node.connection.call("CLUSTER LINKS").items().len() == 2 * (2 * NODES - 1))
            && nodes[..NODES].iter_mut().all(|node| reports(node, "INFO", "state=online"))
    });
    Some((nodes, Cluster(endpoints)))
}

#[test]
fn each_endpoint_replies_like_that_of_a_valkey_cluster_before_and_after_a_spread() {
    let mesh = Mesh::start_with_copies(NODES, 2, "never").like_valkey();
    wait_until("each primary has slots and a replica", || slot_map(&mesh).is_some());
    let (ours, slots) = slot_map(&mesh).expect("a slot map");
    let Some((_nodes, theirs)) = valkey_cluster(&slots) else { return };
    let commands = samples(&ours, &theirs);
    let run = |cluster| {
        let keyless = [without_keys, without_keys_in_transactions, messages];
        with_keys(cluster, &commands).into_iter().chain(keyless.into_iter().flat_map(move |part| part(cluster)))
    };
    let expected: Vec<Outcome> = run(&theirs).collect();
    let compare = |layout: &str| {
        let mut unused: Vec<_> = DIFFERENCES.iter().collect();
        let mut report = String::new();
        for (Outcome { command, case, reply }, valkey) in run(&ours).zip(&expected).filter(|(a, b)| a.reply != b.reply)
        {
            let applies = |(names, start, _): &(&str, &str, &str)| {
                names.split_whitespace().any(|name| name == command) && case.starts_with(start)
            };
            unused.retain(|difference| !applies(difference));
            if !DIFFERENCES.iter().any(applies) && [&reply, &valkey.reply] != SCRIPT_REFUSALS {
                report += &format!("{command} at {case}: {reply} | Valkey: {}\n", valkey.reply);
            }
        }
        assert!(report.is_empty() && unused.is_empty(), "{layout}:\n{report}no longer different: {unused:?}");
    };
    compare("packed");
    assert!(!mesh.connect(0).call("MESH CONFIGURE placement.spread always").is_error());
    let is_packed = mesh.layout_probe();
    wait_until("the mesh is spread", || is_packed() == Some(false));
    assert_eq!(slot_map(&mesh).expect("a slot map").1, slots);
    compare("spread");
}
