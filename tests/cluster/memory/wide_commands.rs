//! No command, and no client that stops reading, takes a node far beyond `client.memory_limit`.

use std::fs;
use std::time::Duration;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until};
use crate::values::job;
use crate::wide::{Family, SCRIPT, families};

const PATIENCE: Duration = Duration::from_secs(180);

/// The values of each family take 40 MB, which is five times the limit.
const COUNT: usize = 10_000;
const VALUE_BYTES: usize = 4_000;

/// How much the resident memory of a node may grow during one command. That includes its backlog, and pages that it has not reused.
const MAX_GROWTH_MIB: u64 = 32;

/// Tells whether a command has changed the data of any family.
const PROBES: &str = "DBSIZE|STRLEN string|STRLEN k1|TTL string|HLEN hash|HSTRLEN hash 1|HPEXPIRETIME hash FIELDS 1 1|LLEN list|\
    SCARD set|ZCARD zset|ZCARD geo|XLEN stream|XINFO GROUPS stream|JSON.ARRLEN json $.list|JSON.GET json $.list[0]|BF.CARD bloom";

fn start(spread: &str, compress: &str) -> Mesh {
    let plan = Plan::of(3, 2).with_spread(spread).with("KEYVAL__MEMORY__COMPRESS", compress);
    let plan = plan.with("KEYVAL__PLACEMENT__FOLLOW_CLIENTS", "false").with("KEYVAL__MESH__RANGES", "64");
    let mesh = Mesh::of(plan.with("KEYVAL__CLIENT__MEMORY_LIMIT", "8MiB").with("KEYVAL__FAILURE_TIMEOUT", "5s"));
    mesh.until_settled(0, PATIENCE);
    mesh
}

/// The node that has no copy in a packed mesh, so that it must forward.
fn connect(mesh: &Mesh) -> Client {
    let node = (0..3).find(|node| !mesh.holders(0, "hash").contains(node)).expect("three nodes have two copies");
    Client::connect(&mesh.nodes[node].client, PATIENCE).expect("a connection")
}

fn send(client: &mut Client, line: &str) {
    client.send(&line.split(' ').collect::<Vec<_>>()).expect("the node reads");
}

fn call_all(client: &mut Client, lines: &[impl AsRef<str>]) -> Vec<Reply> {
    let mut replies = Vec::new();
    for batch in lines.chunks(100) {
        batch.iter().for_each(|line| send(client, line.as_ref()));
        replies
            .extend(batch.iter().map(|line| client.reply().unwrap_or_else(|it| panic!("{:.60}: {it}", line.as_ref()))));
    }
    replies
}

fn probe(client: &mut Client) -> Vec<Reply> {
    call_all(client, &PROBES.split('|').collect::<Vec<_>>())
}

fn load(client: &mut Client, family: &Family) {
    let lines: Vec<String> =
        ["FLUSHALL".into()].into_iter().chain(family.setup(COUNT, |it| job(it, VALUE_BYTES))).collect();
    assert_eq!(call_all(client, &lines).into_iter().find(|reply| matches!(reply, Reply::Error(_))), None);
}

fn is_refusal(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(why) if why.contains("memory_limit"))
}

/// By how many MiB the resident memory of any node grows at most, while `work` runs.
fn growth(mesh: &Mesh, work: impl FnOnce()) -> u64 {
    let peaks = || -> Vec<u64> {
        let peak = |status: String| status.split("VmHWM:").nth(1)?.split_whitespace().next()?.parse::<u64>().ok();
        let statuses = mesh.nodes.iter().map(|node| fs::read_to_string(format!("/proc/{}/status", node.pid)));
        statuses.map(|status| peak(status.expect("the node runs")).expect("a peak") >> 10).collect()
    };
    mesh.nodes
        .iter()
        .for_each(|node| fs::write(format!("/proc/{}/clear_refs", node.pid), "5").expect("the peak is reset"));
    let before = peaks();
    work();
    peaks().iter().zip(before).map(|(after, before)| after.saturating_sub(before)).max().expect("a node")
}

/// Runs the chosen samples alone, in a transaction and in a script.
fn assert_bounded(mesh: &Mesh, is_chosen: impl Fn(&str) -> bool) {
    let client = &mut connect(mesh);
    let mut faults = Vec::new();
    for family in families() {
        let mut loaded = Vec::new();
        for sample in family.samples.iter().filter(|sample| is_chosen(sample.text)) {
            let line = sample.line(COUNT);
            let in_script = format!("EVAL {SCRIPT} 0 {}", sample.line(COUNT.min(1_400)));
            for lines in [vec![&line[..]], vec!["MULTI", &line, "EXEC"], vec![&in_script]] {
                // A small command leaves enough data for the next one.
                if loaded.is_empty() || !sample.is_small && probe(client) != loaded {
                    load(client, &family);
                    loaded = probe(client);
                }
                let before = probe(client);
                let mut reply = Reply::Null;
                let mebibytes = growth(mesh, || reply = call_all(client, &lines).pop().expect("a reply"));
                let is_refused = is_refusal(&reply);
                // A copy of the data counts toward `memory.max`.
                let has_copied = !is_refused && (sample.text.split(' ').any(|it| it == "new" || it == "MOVE"));
                let limit = MAX_GROWTH_MIB + if has_copied { (COUNT * VALUE_BYTES) as u64 >> 20 } else { 0 };
                if mebibytes > limit || is_refused && (sample.is_small || probe(client) != before) {
                    faults
                        .push(format!("{} after {:.5}: {mebibytes} MiB, refused: {is_refused}", sample.text, lines[0]));
                    eprintln!("{}", faults.last().expect("it was just added"));
                }
            }
        }
    }
    assert_eq!(faults, [""; 0]);
}

#[test]
fn wide_commands_on_compressed_collections_are_refused_without_effect() {
    assert_bounded(&start("never", "always"), |text| {
        ["HEXPIRE ", "HGETDEL", "HLEN", "SUNIONSTORE"].iter().any(|it| text.starts_with(it))
    });
}

#[test]
fn wide_commands_across_shards_are_refused_without_effect() {
    let mesh = start("always", "always");
    assert_bounded(&mesh, |text| text.starts_with("ZUNIONSTORE") || text.starts_with("MGET"));
    let client = &mut connect(&mesh);
    load(client, &families()[0]);
    let before = probe(client);
    for command in ["APPEND k% v", "GETDEL k%"] {
        let commands = (1..=COUNT).map(|number| command.replace('%', &number.to_string()));
        let lines: Vec<String> = ["MULTI".into()].into_iter().chain(commands).chain(["EXEC".into()]).collect();
        let mebibytes = growth(&mesh, || assert!(is_refusal(&call_all(client, &lines)[COUNT + 1]), "{command}"));
        assert!(mebibytes <= MAX_GROWTH_MIB, "{command}: {mebibytes} MiB");
        assert_eq!(probe(client), before);
    }
}

#[test]
fn a_bit_can_be_set_in_a_string_that_is_too_long_to_split() {
    let mesh = start("never", "off");
    let lines = [format!("SET bits {}", "0".repeat(3 << 20)), "SETBIT bits 7 1".into(), "GETRANGE bits 0 1".into()];
    assert_eq!(call_all(&mut connect(&mesh), &lines)[1..], [Reply::Integer(0), Reply::Bulk("10".into())]);
}

#[test]
fn of_twenty_wide_writes_at_once_each_is_refused_or_has_its_reply() {
    const TAKEN: usize = 400;
    let mesh = start("never", "always");
    let client = &mut connect(&mesh);
    load(client, &families()[2]);
    let mut clients: Vec<Client> = (0..20).map(|_| connect(&mesh)).collect();
    let mut popped = 0;
    let mebibytes = growth(&mesh, || {
        clients.iter_mut().for_each(|client| send(client, &format!("LPOP list {TAKEN}")));
        for reply in clients.iter_mut().map(|client| client.reply().expect("a reply")) {
            popped += if is_refusal(&reply) { 0 } else { TAKEN };
        }
    });
    assert!(mebibytes <= MAX_GROWTH_MIB && popped > 0, "{mebibytes} MiB, {popped} popped");
    assert_eq!(call_all(client, &["LLEN list"]), [Reply::Integer((COUNT - popped) as i64)]);
}

#[test]
fn clients_that_stop_reading_share_the_limit() {
    let mesh = start("never", "off");
    let client = &mut connect(&mesh);
    let name = "k".repeat(VALUE_BYTES);
    call_all(client, &[format!("SET short {:.900}", name)]);
    for (stuck, load) in [
        ("MONITOR".to_owned(), format!("EXISTS {name}%")),
        ("SUBSCRIBE news".to_owned(), format!("PUBLISH news {name}")),
        ("PSUBSCRIBE n*".to_owned(), format!("PUBLISH news {name}")),
        ("HELLO 3\nCLIENT TRACKING ON BCAST".to_owned(), format!("SET {name}% v PX 1")),
        (format!("MGET{}\n", " short".repeat(500)).repeat(40) + "PING", "PING".to_owned()),
    ] {
        let evicted = || (0..3).map(|node| mesh.info(node, "stats", "evicted_clients")).sum::<u64>();
        let evicted_before = evicted();
        let mut clients: Vec<Client> = (0..20).map(|_| connect(&mesh)).collect();
        let mebibytes = growth(&mesh, || {
            clients.iter_mut().for_each(|client| stuck.lines().for_each(|line| send(client, line)));
            until("a client is disconnected", PATIENCE, || {
                call_all(client, &(0..200).map(|it| load.replace('%', &it.to_string())).collect::<Vec<_>>());
                evicted() > evicted_before
            });
        });
        assert!(mebibytes <= MAX_GROWTH_MIB, "{stuck:.20}: {mebibytes} MiB");
    }
}

#[test]
#[ignore = "slow: make test-long"]
fn no_command_outgrows_a_packed_mesh_with_plain_data() {
    assert_bounded(&start("never", "off"), |_| true);
}

#[test]
#[ignore = "slow: make test-long"]
fn no_command_outgrows_a_packed_mesh_with_compressed_data() {
    assert_bounded(&start("never", "always"), |_| true);
}

#[test]
#[ignore = "slow: make test-long"]
fn no_command_outgrows_a_spread_mesh_with_plain_data() {
    assert_bounded(&start("always", "off"), |_| true);
}

#[test]
#[ignore = "slow: make test-long"]
fn no_command_outgrows_a_spread_mesh_with_compressed_data() {
    assert_bounded(&start("always", "always"), |_| true);
}
