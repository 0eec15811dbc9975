//! A pipeline gets the replies of its commands run one by one, whichever route each command takes.

use std::collections::BTreeMap;
use std::thread;
use std::time::Duration;

use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan};

/// Predicts the replies, assuming that no other client writes the same keys.
#[derive(Default)]
struct Model(BTreeMap<String, String>);

impl Model {
    fn answer(&mut self, arguments: &[String]) -> Reply {
        let held = |keys: &BTreeMap<String, String>, key: &str| keys.get(key).cloned().map_or(Reply::Null, Reply::Bulk);
        let key = arguments[1].clone();
        match &*arguments[0] {
            "GET" => held(&self.0, &key),
            "MGET" => Reply::Array(arguments[1..].iter().map(|key| held(&self.0, key)).collect()),
            "SET" => {
                self.0.insert(key, arguments[2].clone());
                Reply::Simple("OK".into())
            }
            "SETEX" => {
                self.0.insert(key, arguments[3].clone());
                Reply::Simple("OK".into())
            }
            "INCR" => self.add(key, 1),
            "INCRBY" => self.add(key, arguments[2].parse().expect("a number")),
            "DEL" => Reply::Integer(arguments[1..].iter().filter_map(|key| self.0.remove(key)).count() as i64),
            "MSET" => {
                self.0.extend(arguments[1..].chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())));
                Reply::Simple("OK".into())
            }
            "SETNX" => {
                let is_new = !self.0.contains_key(&key);
                self.0.entry(key).or_insert_with(|| arguments[2].clone());
                Reply::Integer(is_new.into())
            }
            "GETSET" => self.0.insert(key, arguments[2].clone()).map_or(Reply::Null, Reply::Bulk),
            "GETEX" => held(&self.0, &key),
            "STRLEN" => Reply::Integer(self.0.get(&key).map_or(0, String::len) as i64),
            "ECHO" => Reply::Bulk(key),
            "SELECT" => Reply::Simple("OK".into()),
            "APPEND" => {
                let held = self.0.entry(key).or_default();
                held.push_str(&arguments[2]);
                Reply::Integer(held.len() as i64)
            }
            other => panic!("{other} is not among them"),
        }
    }

    /// Increments a key. As in Redis, only canonical integers count, so `00` is an error.
    fn add(&mut self, key: String, more: i64) -> Reply {
        let held = self.0.get(&key).map_or("0", String::as_str);
        let Some(number) = held.parse::<i64>().ok().filter(|number| number.to_string() == held) else {
            return Reply::Error("ERR value is not an integer or out of range".into());
        };
        self.0.insert(key, (number + more).to_string());
        Reply::Integer(number + more)
    }
}

fn command(random: &mut ChaCha8Rng, keys: &[String]) -> Vec<String> {
    let (key, number) = (keys.choose(random).expect("some").clone(), random.gen_range(1..1_000).to_string());
    let value = if random.gen_bool(0.8) { number.clone() } else { format!("v{number}") };
    // The sizes include values that are shared instead of copied, and one that only the general parser handles.
    let (other, long) =
        (keys.choose(random).expect("some"), "x".repeat(*[1_000, 5_000, 17_000].choose(random).expect("some")));
    let arguments: Vec<&str> = match random.gen_range(0..25) {
        0..4 => vec!["GET", &key],
        4..7 => vec!["SET", &key, &value],
        7 => vec!["SET", &key, &value, "EX", "1000"],
        8 => vec!["SETEX", &key, "1000", &value],
        9..11 => vec!["INCR", &key],
        11 => vec!["INCRBY", &key, &number],
        12 => vec!["DEL", &key],
        13 => vec!["APPEND", &key, "0"],
        14 => vec!["DEL", &key, other],
        15 => vec!["MSET", &key, &value, other, &number],
        16 => vec!["SETNX", &key, &value],
        17 => vec!["GETSET", &key, &value],
        18 => vec!["GETEX", &key, "EX", "1000"],
        19 => vec!["STRLEN", &key],
        20 => vec!["ECHO", &value],
        21 => vec!["SELECT", "0"],
        22 if random.gen_bool(0.2) => vec!["SET", &key, &long],
        _ => {
            let count = random.gen_range(1..40);
            let all = (0..count).map(|_| &**keys.choose(random).expect("some"));
            return std::iter::once("MGET").chain(all).map(str::to_owned).collect();
        }
    };
    arguments.into_iter().map(str::to_owned).collect()
}

fn encode(commands: &[Vec<String>]) -> String {
    let parts = commands.iter().flat_map(|arguments| {
        let arguments = arguments.iter().map(|argument| format!("${}\r\n{argument}\r\n", argument.len()));
        std::iter::once(format!("*{}\r\n", arguments.len())).chain(arguments)
    });
    parts.collect()
}

/// Sends random pipelines, each split at a random byte, and compares the replies with the model.
fn play(mut client: Client, keys: &[String], seed: u64) {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut model = Model::default();
    for round in 0..400 {
        let commands: Vec<Vec<String>> = (0..random.gen_range(1..60)).map(|_| command(&mut random, keys)).collect();
        let bytes = encode(&commands);
        let (front, behind) = bytes.split_at(random.gen_range(0..bytes.len()));
        client.raw(front.as_bytes()).expect("sent");
        client.raw(behind.as_bytes()).expect("sent");
        for arguments in &commands {
            let actual = client.reply().expect("a reply");
            assert_eq!(actual, model.answer(arguments), "seed {seed}, round {round}: {arguments:?} of {commands:?}");
        }
    }
}

/// Runs the comparison on the client port and on the cluster port of the first node.
fn play_at(mesh: &Mesh, seed: u64) {
    let keys = |prefix: &str| (0..30).map(|key| format!("{prefix}:{key}")).collect::<Vec<_>>();
    play(mesh.client(0), &keys("any"), seed);
    // On the cluster port, all keys of a command must be in one slot that this node heads.
    mesh.until_settled(0, Duration::from_secs(60));
    let slot = (0..).map(|tag| keys(&format!("{{{tag}}}"))).find(|keys| mesh.holders(0, &keys[0])[0] == 0);
    let mut connection = Client::connect(&mesh.nodes[0].cluster, Duration::from_secs(3)).expect("a connection");
    let crossed = connection.ask(&["MGET", "{a}1", "{b}1"]).expect("a reply");
    assert!(matches!(&crossed, Reply::Error(text) if text.starts_with("CROSSSLOT ")), "{crossed:?}");
    play(connection, &slot.expect("it heads some"), seed);
}

#[test]
fn pipelines_of_all_kinds_are_answered_in_order() {
    play_at(&Mesh::of(Plan::of(1, 1).with("KEYVAL__ARCHIVE__MODE", "off")), 1);
    let mesh = Mesh::of(Plan::of(3, 2).spread().with("KEYVAL__REPLICATION__READ_ANY", "true"));
    mesh.until_well(0, 3, Duration::from_secs(30));
    play_at(&mesh, 2);
}

/// Single commands of different clients are batched, so that their keys are prefetched together.
#[test]
fn many_clients_with_one_command_each_get_correct_replies() {
    let mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__ARCHIVE__MODE", "behind"));
    let (mut random, mut model) = (ChaCha8Rng::seed_from_u64(3), Model::default());
    let mut clients: Vec<_> = (0..60).map(|number| (mesh.client(0), [format!("of:{number}")])).collect();
    for round in 0..200 {
        let commands: Vec<_> = clients.iter().map(|(_, keys)| command(&mut random, keys)).collect();
        for ((client, _), arguments) in clients.iter_mut().zip(&commands) {
            client.send(&arguments.iter().map(String::as_str).collect::<Vec<_>>()).expect("sent");
        }
        for ((client, _), arguments) in clients.iter_mut().zip(&commands) {
            assert_eq!(client.reply().expect("a reply"), model.answer(arguments), "round {round}: {arguments:?}");
        }
    }
}

/// Most client libraries pipeline this way. The data far exceeds the kernel's socket buffers.
#[test]
#[ignore = "slow: make test-long"]
fn a_client_that_sends_everything_before_reading_gets_all_replies() {
    let mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__ARCHIVE__MODE", "off"));
    let mut client = Client::connect(&mesh.nodes[0].client, Duration::from_secs(20)).expect("a connection");
    let value = |number: usize| format!("{number:10}").repeat(if number.is_multiple_of(5_000) { 300_000 } else { 100 });
    for number in 0..30_000 {
        client.send(&["SET", "k", &value(number)]).expect("sent");
        client.send(&["GET", "k"]).expect("sent");
    }
    client.end().expect("sent");
    for number in 0..30_000 {
        assert_eq!(client.reply().expect("a reply"), Reply::Simple("OK".into()));
        assert!(client.reply().expect("a reply") == Reply::Bulk(value(number)), "{number}");
    }
}

/// Sends the commands of `clients` clients to a node concurrently, and asserts that none gets an error.
fn all_at_once(mesh: &Mesh, node: usize, clients: usize, commands: impl Fn(usize) -> Vec<Vec<String>> + Sync) {
    let connect = |_| Client::connect(&mesh.nodes[node].client, Duration::from_secs(30)).expect("a connection");
    let (clients, commands): (Vec<Client>, _) = ((0..clients).map(connect).collect(), &commands);
    thread::scope(|scope| {
        for (number, mut client) in clients.into_iter().enumerate() {
            scope.spawn(move || {
                let commands = commands(number);
                client.raw(encode(&commands).as_bytes()).expect("sent");
                for _ in &commands {
                    let reply = client.reply().expect("a reply");
                    assert!(!matches!(reply, Reply::Error(_)), "{reply:?}");
                }
            });
        }
    });
}

#[test]
#[ignore = "alone: make test-long"]
fn a_healthy_mesh_refuses_no_command_of_a_burst() {
    // Long timeouts, so that nothing is refused merely because the machine is slow.
    let plan =
        Plan::of(2, 2).with_fixed_heads().with("KEYVAL__CLIENT__PARK", "20s").with("KEYVAL__FAILURE_TIMEOUT", "3s");
    let plan = plan.with("KEYVAL__MESH__RANGES", "64").with("KEYVAL__REPLICATION__READ_ANY", "true");
    let mesh = Mesh::of(plan.with("KEYVAL__ARCHIVE__MODE", "off"));
    mesh.until_well(0, 2, Duration::from_secs(30));
    mesh.until_settled(0, Duration::from_secs(30));
    let (head, value) = (mesh.holders(0, "hot")[0], "v".repeat(4 << 20));
    let set = |key: String| vec![vec!["SET".to_owned(), key.clone(), value.clone()], vec!["STRLEN".to_owned(), key]];
    // More data than a link can drain meanwhile, and more than one range may queue.
    all_at_once(&mesh, head, 48, |number| set(format!("large:{number}")));
    all_at_once(&mesh, 1 - head, 24, |_| set("{hot}large".to_owned()));
    // More commands than a range may queue. The CPU bound fails if the queue is rescanned for each command.
    let hot = [["GET", "hot"].map(str::to_owned).to_vec(), ["SET", "hot", "1"].map(str::to_owned).to_vec()];
    let [direct, forwarded] = [head, 1 - head].map(|node| {
        let before = mesh.cpu();
        all_at_once(&mesh, node, 100, |_| hot.iter().cycle().take(256).cloned().collect());
        mesh.cpu() - before
    });
    eprintln!("{direct:?} at the head, {forwarded:?} forwarded");
    assert!(forwarded < 15 * direct.max(Duration::from_millis(50)), "{direct:?} at the head, {forwarded:?} forwarded");
}

#[test]
#[ignore = "slow: make test-long"]
fn pipelines_in_flight_between_workers_are_answered_after_the_node_is_paused() {
    const DEPTH: usize = 16;
    let plan = Plan::of(1, 1).spread().with("KEYVAL__ARCHIVE__MODE", "off");
    let mesh = Mesh::of(plan.with("KEYVAL__NODE__WORKERS", "3").with("KEYVAL__CLIENT__PARK", "100ms"));
    let pipeline: Vec<String> = (10..10 + DEPTH).map(|key| format!("*2\r\n$4\r\nINCR\r\n$3\r\nk{key}\r\n")).collect();
    let (pipeline, mut clients) = (pipeline.concat().repeat(50), [(); 24].map(|()| mesh.client(0)));
    for _ in 0..4 {
        clients.iter_mut().for_each(|client| client.raw(pipeline.as_bytes()).expect("sent"));
        mesh.pause(0);
        thread::sleep(Duration::from_millis(1_100)); // deliberate delay: client deadlines are checked once a second
        mesh.resume(0);
        for client in &mut clients {
            (0..50 * DEPTH).for_each(|_| drop(client.reply().expect("a reply or an error")));
        }
    }
}
