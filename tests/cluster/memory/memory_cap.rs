//! Default meshes whose nodes the kernel kills if they exceed a cap. Here it is a cache, whose load is
//! drawn from `KEYVAL_SEED`. The tests need the right to create control groups below their own.

mod compressed;

use std::collections::VecDeque;
use std::fs;
use std::io;
use std::os::unix::fs::PermissionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, binary, until};
use crate::number_from_environment;
use crate::values::noise;

const CAP: usize = 512 << 20;
const NODES: usize = 3;

/// Each phase writes as much as the cap, in values of another size.
const PHASES: usize = 20;
const BATCH_BYTES: usize = 256 << 10;
const MAX_SURVIVORS: usize = 4_000;
const PATIENCE: Duration = Duration::from_secs(120);

/// One control group for each node.
struct Caps {
    parent: PathBuf,
    is_version_1: bool,
}

impl Caps {
    fn create(cap: usize) -> io::Result<Self> {
        let own = fs::read_to_string("/proc/self/cgroup")?;
        let group = |marker: &str| own.lines().find_map(|line| Some(line.split_once(marker)?.1));
        let caps = match (group(":memory:"), group("0::")) {
            (Some(path), _) => Self { parent: format!("/sys/fs/cgroup/memory{path}").into(), is_version_1: true },
            (None, Some(path)) => Self { parent: format!("/sys/fs/cgroup{path}").into(), is_version_1: false },
            (None, None) => return Err(io::Error::other("this process has no control group")),
        };
        for node in 0..NODES {
            fs::create_dir(caps.group(node))?;
            let limit = if caps.is_version_1 { "memory.limit_in_bytes" } else { "memory.max" };
            fs::write(caps.group(node).join(limit), cap.to_string())?;
            // Version 2 has this file only on a machine that can swap.
            let swap = if caps.is_version_1 { "memory.swappiness" } else { "memory.swap.max" };
            let _ = fs::write(caps.group(node).join(swap), "0");
        }
        Ok(caps)
    }

    /// None, and the test is skipped, where no control group can be created.
    fn create_or_skip(cap: usize) -> Option<Self> {
        let skip = |error: &io::Error| {
            assert!(std::env::var("CI").as_deref() != Ok("true"), "CI requires control groups: {error}");
            eprintln!("skipped: no control group can be created here: {error}");
        };
        Self::create(cap).inspect_err(skip).ok()
    }

    /// Starts a mesh with one node in each group.
    fn start(&self, policy: &str) -> Mesh {
        let plan = Plan::of(NODES, 2).on_disk().with("KEYVAL__ARCHIVE__MODE", "behind");
        let mut mesh = Mesh::without_nodes(plan.with("KEYVAL__MEMORY__POLICY", policy));
        mesh.binary = Self::launcher(mesh.folder());
        for node in 0..NODES {
            mesh.add_with(0, &[("GROUP", self.group(node).to_str().expect("UTF-8"))]);
            until("the node has joined", PATIENCE, || mesh.roster_size(0) == Some(node + 1));
        }
        mesh.until_well(0, NODES, PATIENCE);
        mesh
    }

    fn group(&self, node: usize) -> PathBuf {
        self.parent.join(format!("keyval-test-{}-{node}", std::process::id()))
    }

    /// Writes a program that runs keyval in the group that `GROUP` names.
    fn launcher(folder: &Path) -> PathBuf {
        let path = folder.join("capped");
        let script = format!("#!/bin/sh\necho $$ >\"$GROUP/cgroup.procs\" && exec '{}' \"$@\"\n", binary());
        fs::write(&path, script).expect("written");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o755)).expect("executable");
        path
    }

    fn kills(&self, node: usize) -> u64 {
        let file = if self.is_version_1 { "memory.oom_control" } else { "memory.events" };
        let text = fs::read_to_string(self.group(node).join(file)).expect("the group's events");
        text.lines().find_map(|line| line.strip_prefix("oom_kill ")?.parse().ok()).expect("a count of kills")
    }
}

impl Drop for Caps {
    fn drop(&mut self) {
        (0..NODES).for_each(|node| drop(fs::remove_dir(self.group(node))));
    }
}

/// The application.
struct Load {
    random: ChaCha8Rng,
    next_key: u64,
    /// Old keys that stay in use.
    survivors: VecDeque<String>,
    /// The keys of this phase.
    recent: Vec<String>,
    refusals: usize,
}

impl Load {
    fn new(seed: u64) -> Self {
        let random = ChaCha8Rng::seed_from_u64(seed);
        Self { random, next_key: 0, survivors: VecDeque::new(), recent: Vec::new(), refusals: 0 }
    }

    /// A write of any type, with a value of about this size.
    fn write(&mut self, size: usize) -> String {
        let is_small = self.random.gen_bool(0.2);
        let size =
            if is_small { self.random.gen_range(1..300) } else { self.random.gen_range(size * 3 / 4..size * 5 / 4) };
        let value = noise(self.random.r#gen(), size);
        self.next_key += 1;
        let number = self.next_key;
        let key = format!("key:{number}");
        // A collection gets a few dozen elements.
        let collection = number / 1_000;
        let ttl = self.random.gen_range(100..60_000);
        let line = match self.random.gen_range(0..30) {
            0 => format!("HSET hash:{collection} {number} {value}"),
            1 => format!("RPUSH list:{collection} {value}"),
            2 => format!("SADD set:{collection} {value}"),
            3 => format!("ZADD zset:{collection} {number} {value}"),
            4 => format!("XADD stream:{collection} * field {value}"),
            5 => format!("BF.ADD filter:{collection} {number}"),
            6 => format!("HSETEX {key} PX {ttl} FIELDS 2 a {value} b 1"),
            7 => format!(r#"JSON.SET {key} $ {{"id":{number},"text":"{value}"}}"#),
            8 => format!("PUBLISH news {value}"),
            9..13 => format!("SET {key} {value} PX {ttl}"),
            _ => format!("SET {key} {value}"),
        };
        if self.random.gen_bool(0.03) {
            if self.survivors.len() == MAX_SURVIVORS {
                self.survivors.swap_remove_back(self.random.gen_range(0..MAX_SURVIVORS));
            }
            self.survivors.push_back(key);
        } else {
            self.recent.push(key);
        }
        line
    }

    /// Writes until this many bytes are acknowledged.
    fn run(&mut self, mesh: &Mesh, node: usize, size: usize, bytes: usize) {
        let mut client = Client::connect(&mesh.nodes[node].client, PATIENCE).expect("a connection");
        let mut acknowledged = 0;
        while acknowledged < bytes {
            let mut lines = Vec::new();
            while lines.iter().map(String::len).sum::<usize>() < BATCH_BYTES {
                lines.push(self.write(size));
            }
            let touched = self.survivors.len().min(20);
            self.survivors.rotate_left(touched);
            lines.extend(self.survivors.iter().take(touched).map(|key| format!("TOUCH {key}")));
            acknowledged += self.send(&mut client, &lines);
        }
    }

    fn delete_most(&mut self, mesh: &Mesh, node: usize) {
        let mut client = Client::connect(&mesh.nodes[node].client, PATIENCE).expect("a connection");
        self.recent.shuffle(&mut self.random);
        let lines: Vec<String> =
            self.recent.iter().skip(self.recent.len() / 5).map(|key| format!("DEL {key}")).collect();
        for batch in lines.chunks(1_000) {
            self.send(&mut client, batch);
        }
    }

    /// Returns the length of the commands that succeeded.
    fn send(&mut self, client: &mut Client, lines: &[String]) -> usize {
        client.send_lines(lines).expect("the node reads");
        let mut acknowledged = 0;
        for line in lines {
            match client.reply().expect("the node replies") {
                Reply::Error(error) if error.starts_with("OOM") => self.refusals += 1,
                Reply::Error(error) => {
                    let is_failover = ["TRYAGAIN", "UNCERTAIN", "CLUSTERDOWN"].iter().any(|it| error.starts_with(it));
                    assert!(is_failover, "{line:.40}: {error}");
                }
                _ => acknowledged += line.len(),
            }
        }
        assert!(self.refusals < 1_000, "a cache evicts, and does not refuse");
        acknowledged
    }
}

/// Clients that make a node hold something for them, and never read.
fn stuck_clients(mesh: &Mesh, node: usize) -> Vec<Client> {
    let value = "v".repeat(200_000);
    let lines = |first: &[&str], then: &str, times: usize| -> Vec<String> {
        first.iter().copied().chain(std::iter::repeat_n(then, times)).map(String::from).collect()
    };
    let scripts = [
        lines(&["SUBSCRIBE news"], "", 0),
        lines(&["PSUBSCRIBE *"], "", 0),
        lines(&["MONITOR"], "", 0),
        lines(&["HELLO 3", "CLIENT TRACKING ON BCAST"], "", 0),
        lines(&[&format!("SET large {value}")], "GET large", 5_000),
        lines(&["MULTI"], &format!("SET queued {value}"), 100),
        lines(&["BLPOP never 0"], &format!("SET behind {value}"), 100),
    ];
    let connect = || Client::connect(&mesh.nodes[node].client, Duration::from_secs(1)).expect("a connection");
    let mut clients = Vec::new();
    // The node may stop reading from such a client, or close it.
    for script in scripts {
        let mut client = connect();
        let _ = client.send_lines(&script);
        clients.push(client);
    }
    let mut unfinished = connect();
    let _ = unfinished.raw(format!("*3\r\n$3\r\nSET\r\n$1\r\nk\r\n$30000000\r\n{}", value.repeat(100)).as_bytes());
    clients.push(unfinished);
    clients
}

#[test]
#[ignore = "alone: make test-long"]
fn a_cache_stays_within_a_real_memory_cap_and_keeps_most_of_its_limit_in_data() {
    let Some(caps) = Caps::create_or_skip(CAP) else { return };
    let seed = number_from_environment("KEYVAL_SEED", 1);
    let mut mesh = caps.start("allkeys-lru");
    let limit = mesh.info(0, "memory", "maxmemory");
    assert!((CAP as u64 / 3..CAP as u64).contains(&limit), "the limit follows from the cap: {limit}");

    let mut load = Load::new(seed);
    let failover = load.random.gen_range(5..PHASES - 5);
    for phase in 0..PHASES {
        let size =
            *[1_500, 2_500, 4_000, 6_000, 9_000, 13_000, 24_000, 70_000].choose(&mut load.random).expect("a size");
        let head = mesh.holders(0, "large")[0];
        let node = (head + load.random.gen_range(1..NODES)) % NODES;
        let _stuck: Vec<_> = (0..NODES).map(|node| stuck_clients(&mesh, node)).collect();
        load.recent.clear();
        load.run(&mesh, node, size, CAP / 2);
        if phase == failover {
            mesh.kill(head);
            mesh.ended(head);
        }
        load.run(&mesh, node, size, CAP / 2);
        let data = mesh.info(node, "memory", "used_memory_dataset");
        if phase == failover {
            mesh.restart(head);
            until("the node is back", PATIENCE, || mesh.ask(head, &["PING"]).is_ok() && mesh.is_well(head));
        } else if phase + 1 < PHASES && load.random.gen_bool(0.3) {
            load.delete_most(&mesh, node);
        }
        let resident: Vec<_> = (0..NODES).map(|node| mesh.info(node, "memory", "used_memory_rss") >> 20).collect();
        eprintln!(
            "seed {seed}, phase {phase}: values of {size} B, {} MiB of data, {resident:?} MiB resident",
            data >> 20
        );
        assert_eq!((0..NODES).map(|node| caps.kills(node)).sum::<u64>(), 0, "seed {seed}, phase {phase}");
    }

    let data: Vec<_> = (0..NODES).map(|node| mesh.info(node, "memory", "used_memory_dataset")).collect();
    eprintln!("{data:?} bytes of data with a limit of {limit}; {} refusals", load.refusals);
    assert!(data.iter().filter(|data| **data >= limit * 2 / 3).count() >= 2, "seed {seed}: {data:?} of {limit}");
}
