//! Starts the servers under test, pinned to the server cores and in a temporary directory. They exit with this process.

use std::fs::{self, OpenOptions};
use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use rand::Rng;
use rand::rngs::OsRng;
use serde::de::DeserializeOwned;

use super::machine::{self, Cores};
use keyval_client::Client;
use keyval_local::layout::fresh_name;
use keyval_local::layout::{self, NodeInfo, NodePlan};
use keyval_local::nodes::{self, Running};
use keyval_local::ready;
use keyval_messages::client::Reply;
use keyval_messages::status::{Nodes, Status};

/// How long a server may take to start, or a mesh to spread its ranges at the default pace.
const READY_TIMEOUT: Duration = Duration::from_secs(120);

/// A mesh is ready once nothing has moved for this long.
pub(super) const QUIET_PERIOD: Duration = Duration::from_millis(1_500);

/// How long nodes may take to exit after SIGTERM.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);

/// The range from which ports are drawn.
const PORTS: std::ops::Range<u16> = 10_000..20_000;

/// The connection limit that every server is given.
pub(super) const CLIENTS: usize = 11_000;

/// A temporary directory.
pub(super) struct Folder(PathBuf);

impl Folder {
    pub(super) fn new() -> Result<Self, String> {
        let path = std::env::temp_dir().join(format!("keyval-bench-{}", fresh_name()));
        fs::create_dir_all(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(Self(path))
    }

    pub(super) fn path(&self) -> &Path {
        &self.0
    }
}

impl Drop for Folder {
    fn drop(&mut self) {
        let _ = fs::remove_dir_all(&self.0);
    }
}

/// Processes whose time is counted.
#[derive(Clone, Debug, Default)]
pub(super) struct Cpu(pub(super) Vec<u32>);

impl Cpu {
    /// The total CPU time of the processes.
    pub(super) fn spent(&self) -> Result<Duration, String> {
        self.0.iter().map(|pid| machine::cpu_of(*pid)).sum()
    }

    /// The total resident memory of the processes, in bytes.
    pub(super) fn memory(&self) -> Result<u64, String> {
        self.0.iter().map(|pid| machine::memory_of(*pid)).sum()
    }
}

/// A running server, or several that form one system.
pub(super) struct Peer {
    pub(super) name: String,
    pub(super) version: String,
    /// The client address of each node.
    pub(super) addresses: Vec<String>,
    pub(super) cpu: Cpu,
    /// Stops the processes when it is dropped.
    _running: Keeper,
}

enum Keeper {
    Mesh {
        _running: KeyvalNodes,
    },
    OtherProcess {
        _children: Vec<OtherProcess>,
    },
    /// A [`Mesh`] has the processes.
    Borrowed,
}

/// keyval nodes. They get SIGTERM before SIGKILL, because a node writes its PGO profile (`make dist`) only on a clean exit.
struct KeyvalNodes(Box<Running>);

impl Drop for KeyvalNodes {
    fn drop(&mut self) {
        self.0.terminate();
        let _ = until(EXIT_TIMEOUT, || {
            self.0.ended();
            if self.0.is_empty() { Ok(()) } else { Err("still running".into()) }
        });
    }
}

/// A process of another program.
struct OtherProcess(Child);

impl Drop for OtherProcess {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// The setting that meshes get unless the environment has another value. A packed mesh would leave a node without keys.
const SPREAD: (&str, &str) = ("placement.spread", "always");

/// Meshes get this unless a part has another value, because most loads have values that would compress to nothing.
const NO_COMPRESSION: (&str, &str) = ("memory.compress", "off");

/// Whether a keyval binary refuses that setting.
fn predates_compression(program: &Path) -> bool {
    let help = Command::new(program).args(["ctl", "config", "set", "--help"]).output();
    !help.is_ok_and(|help| String::from_utf8_lossy(&help.stdout).contains(NO_COMPRESSION.0))
}

/// Whether a keyval binary is a release without shards, which is always spread and refuses the setting.
fn predates_shards(program: &Path) -> bool {
    let output = Command::new(program).arg("--version").output().map(|output| output.stdout).unwrap_or_default();
    ["keyval 0.1.", "keyval 0.2.", "keyval 0.3."].iter().any(|version| output.starts_with(version.as_bytes()))
}

/// A keyval mesh.
pub(super) struct Mesh {
    pub(super) nodes: Vec<NodePlan>,
    pub(super) described: Vec<NodeInfo>,
    copies: u8,
    running: KeyvalNodes,
}

impl Mesh {
    /// Lays out a mesh and starts some or all of its nodes, with these settings. Persistence is off unless they turn it on, as
    /// it is for the other servers.
    pub(super) fn start(
        folder: &Folder,
        (all, first): (u16, usize),
        copies: u8,
        settings: &[(&str, &str)],
        cores: &Cores,
    ) -> Result<Self, String> {
        Self::of_nodes(Self::lay_out(folder, all, settings)?, first, copies, cores)
    }

    /// Starts all nodes of a mesh from `program`, or from this binary.
    pub(super) fn of_program(
        program: Option<&Path>,
        folder: &Folder,
        (count, copies): (u16, u8),
        settings: &[(&str, &str)],
        cores: &Cores,
    ) -> Result<Self, String> {
        let mut nodes = Self::lay_out(folder, count, settings)?;
        let refuses_spread = program.is_some_and(predates_shards);
        let refuses_compression = program.is_some_and(predates_compression);
        for node in &mut nodes {
            node.program = program.map(Path::to_owned);
            node.settings.retain(|(key, _)| !refuses_spread || key != SPREAD.0);
            node.settings.retain(|(key, _)| !refuses_compression || key != NO_COMPRESSION.0);
        }
        Self::of_nodes(nodes, usize::from(count), copies, cores)
    }

    /// Gives `all` nodes their ports, directories and settings.
    pub(super) fn lay_out(folder: &Folder, all: u16, settings: &[(&str, &str)]) -> Result<Vec<NodePlan>, String> {
        let free = (0..100).map(|_| OsRng.gen_range(PORTS)).find(|port| layout::is_free(*port, all));
        let mut nodes = layout::lay_out(all, free.ok_or("cannot find free ports")?, &folder.path().join(fresh_name()))?;
        let own = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        let spread = std::env::var_os("KEYVAL__PLACEMENT__SPREAD").is_none().then_some(SPREAD);
        let settings = [&[("archive.mode", "off"), NO_COMPRESSION], spread.as_slice(), settings].concat();
        nodes.iter_mut().for_each(|node| node.settings = settings.iter().map(own).collect());
        Ok(nodes)
    }

    /// Starts the `first` of these nodes. A mesh that spreads grows to that size, as those of users do.
    pub(super) fn of_nodes(nodes: Vec<NodePlan>, first: usize, copies: u8, cores: &Cores) -> Result<Self, String> {
        let spread = nodes[0].settings.iter().rfind(|(key, _)| key == SPREAD.0);
        let is_spread = spread.is_some_and(|(_, value)| value == SPREAD.1);
        let founders = first.min(if is_spread { usize::from(copies).max(2) } else { 3 });
        let running = on(&cores.server, || nodes::start(&nodes[..founders], Some(copies)))?;
        let mut mesh = Self { described: running.described(), nodes, copies, running: KeyvalNodes(Box::new(running)) };
        mesh.until_ready()?;
        mesh.grow_to(first, cores)?;
        Ok(mesh)
    }

    /// Starts further nodes, each once the mesh has given the last one its share.
    pub(super) fn grow_to(&mut self, count: usize, cores: &Cores) -> Result<(), String> {
        for size in self.described.len() + 1..=count {
            on(&cores.server, || self.running.0.restart_stopped(&self.nodes[..size], Some(self.copies)))?;
            self.described = self.running.0.described();
            self.until_ready()?;
        }
        Ok(())
    }

    /// The running nodes, for cluster-aware clients.
    pub(super) fn by_cluster_ports(&self) -> Peer {
        let addresses = self.described.iter().map(|node| node.cluster.clone()).collect();
        Peer { name: "keyval".into(), version: own_version(), addresses, cpu: self.cpu(), _running: Keeper::Borrowed }
    }

    /// Restarts the nodes whose processes have exited.
    pub(super) fn restart_exited(&mut self) -> Result<(), String> {
        let running = &mut self.running.0;
        running.ended();
        running.restart_stopped(&self.nodes, Some(self.copies))?;
        running.update_pids(&mut self.described);
        Ok(())
    }

    /// Waits until the running nodes see each other and serve all ranges, and no range moves. Returns when the last change was seen.
    pub(super) fn until_ready(&mut self) -> Result<Instant, String> {
        let log = self.nodes[0].log.display().to_string();
        let (mut version, mut since) = (0, Instant::now());
        until(READY_TIMEOUT, || {
            if let Some(missing) = ready::missing(&mut self.described, None) {
                return Err(missing);
            }
            let status = status(&self.described[0].client)?;
            let moving = status.ranges.loading + status.ranges.leaving;
            if status.version != version || moving > 0 || status.progress.is_some() || self.has_idle_drone()? {
                (version, since) = (status.version, Instant::now());
            }
            // The next step of a rebalance follows within a few heartbeats.
            if since.elapsed() > QUIET_PERIOD || self.described.len() == 1 {
                Ok(())
            } else {
                Err("ranges are still moving".into())
            }
        })
        .map_err(|why| format!("the mesh is not ready after {} s: {why}; {log}", READY_TIMEOUT.as_secs()))?;
        Ok(since)
    }

    /// Whether a drone beyond the third has yet to get ranges. A packed mesh takes a few seconds to spread for it.
    fn has_idle_drone(&self) -> Result<bool, String> {
        if self.described.len() <= 3 {
            return Ok(false);
        }
        Ok(json::<Nodes>(&self.described[0].client, "NODES")?.nodes.iter().any(|node| node.heads == 0))
    }

    pub(super) fn cpu(&self) -> Cpu {
        Cpu(self.described.iter().map(|node| node.pid).collect())
    }
}

/// Starts one node with these settings, from `program` or from this binary.
pub(super) fn alone(
    program: Option<&Path>,
    folder: &Folder,
    settings: &[(&str, &str)],
    cores: &Cores,
) -> Result<Peer, String> {
    let clients = CLIENTS.to_string();
    let settings = [&[("client.max_clients", clients.as_str())], settings].concat();
    Mesh::of_program(program, folder, (1, 1), &settings, cores).map(by_client_port)
}

/// Wraps a mesh, with the addresses that clients are to use.
pub(super) fn of_mesh(mesh: Mesh, addresses: Vec<String>) -> Peer {
    let (name, version) = match &mesh.nodes[0].program {
        Some(program) => ("baseline", program.display().to_string()),
        None => ("keyval", own_version()),
    };
    Peer { name: name.into(), version, addresses, cpu: mesh.cpu(), _running: Keeper::Mesh { _running: mesh.running } }
}

/// Wraps a mesh, for clients that know only the first node's client port.
pub(super) fn by_client_port(mesh: Mesh) -> Peer {
    let addresses = vec![mesh.described[0].client.clone()];
    of_mesh(mesh, addresses)
}

/// This binary's version, and how it was built unless it is a plain release build.
pub(super) fn own_version() -> String {
    let version = env!("CARGO_PKG_VERSION");
    let build = option_env!("KEYVAL_BUILT_BY").or(cfg!(debug_assertions).then_some("debug build"));
    build.map_or(version.into(), |build| format!("{version} ({build})"))
}

/// The server of "redis" or "valkey": the program that `KEYVAL_REDIS` or `KEYVAL_VALKEY` names, or else the one on the `PATH`.
pub(super) fn find_server(name: &str) -> Result<Option<PathBuf>, String> {
    let variable = format!("KEYVAL_{}", name.to_uppercase());
    let Some(named) = std::env::var_os(&variable).filter(|named| !named.is_empty()).map(PathBuf::from) else {
        return Ok(machine::find(&format!("{name}-server")));
    };
    let found = if named.is_file() { Some(named.clone()) } else { named.to_str().and_then(machine::find) };
    found.map(Some).ok_or_else(|| format!("{variable} names {}, which is not a program", named.display()))
}

/// How to install a program that is missing.
pub(super) fn install_hint(program: &str) -> String {
    let (name, version) = match program {
        "valkey-server" => ("valkey", "9.1"),
        "redis-server" => ("redis", "8.8"),
        _ => return "Install it on the PATH".to_owned(),
    };
    format!(
        "Run `micromamba create -p $PWD/target/{name} -c conda-forge {program}={version}` and set KEYVAL_{}=$PWD/target/{name}/bin/{program}",
        name.to_uppercase()
    )
}

/// Starts Redis or Valkey without persistence. None if it is not installed.
pub(super) fn redis(name: &str, folder: &Folder, more: &[&str], cores: &Cores) -> Result<Option<Peer>, String> {
    let Some(program) = find_server(name)? else { return Ok(None) };
    let port = free_port()?;
    let dir = folder.path().join(format!("{name}-{port}"));
    fs::create_dir_all(&dir).map_err(|error| format!("{}: {error}", dir.display()))?;
    let (dir, port, clients) = (dir.display().to_string(), port.to_string(), CLIENTS.to_string());
    let mut arguments = vec!["--port", &port, "--bind", "127.0.0.1", "--dir", &dir, "--save", "", "--appendonly", "no"];
    arguments.extend(["--maxclients", &clients, "--loglevel", "warning", "--tcp-backlog", "4096"]);
    arguments.extend(more);
    let child = start(&program, &arguments, folder, cores)?;
    let address = format!("127.0.0.1:{port}");
    until(READY_TIMEOUT, || ask(&address, &["PING"]).map(drop))?;
    let version = field(&text(ask(&address, &["INFO", "server"])?), &format!("{name}_version"));
    let cpu = Cpu(vec![child.0.id()]);
    Ok(Some(Peer {
        name: name.into(),
        version,
        addresses: vec![address],
        cpu,
        _running: Keeper::OtherProcess { _children: vec![child] },
    }))
}

/// Starts an echo server with fixed request and reply lengths.
pub(super) fn echo(request: usize, reply: usize, folder: &Folder, cores: &Cores) -> Result<Peer, String> {
    bare("echo", &length_flags((request, reply)), folder, cores)
}

/// Starts `count` relays, each of which replies once another has received the request.
pub(super) fn relays(count: usize, lengths: (usize, usize), folder: &Folder, cores: &Cores) -> Result<Peer, String> {
    let (mut all, mut before) = (Vec::new(), Vec::new());
    for _ in 0..count {
        let at = format!("127.0.0.1:{}", free_port()?);
        let more = [&length_flags(lengths)[..], &[format!("--peer-at={at}")], &before].concat();
        all.push(bare("relay", &more, folder, cores)?);
        before.push(format!("--peer={at}"));
    }
    Ok(together("relay", all))
}

/// Starts a sink, which receives `bytes` bytes into fresh memory, once.
pub(super) fn sink(bytes: usize, folder: &Folder, cores: &Cores) -> Result<Peer, String> {
    bare("sink", &[format!("--bytes={bytes}")], folder, cores)
}

/// The flags that give an echo server or relay the lengths of requests and replies.
fn length_flags((request, reply): (usize, usize)) -> [String; 2] {
    [format!("--request={request}"), format!("--reply={reply}")]
}

/// Starts one of the baseline servers: echo, relay or sink.
fn bare(name: &str, more: &[String], folder: &Folder, cores: &Cores) -> Result<Peer, String> {
    let me = std::env::current_exe().map_err(|error| format!("cannot find the keyval executable: {error}"))?;
    let address = format!("127.0.0.1:{}", free_port()?);
    let arguments: Vec<&str> =
        ["bench", name, "--at", &address].into_iter().chain(more.iter().map(String::as_str)).collect();
    let child = start(&me, &arguments, folder, cores)?;
    until(READY_TIMEOUT, || std::net::TcpStream::connect(&address).map(drop).map_err(|error| error.to_string()))?;
    let cpu = Cpu(vec![child.0.id()]);
    Ok(Peer {
        name: name.into(),
        version: String::new(),
        addresses: vec![address],
        cpu,
        _running: Keeper::OtherProcess { _children: vec![child] },
    })
}

/// Starts an etcd cluster. None if it is not installed.
pub(super) fn etcd(members: usize, folder: &Folder, cores: &Cores) -> Result<Option<Peer>, String> {
    let Some(program) = machine::find("etcd") else { return Ok(None) };
    let ports = (0..members).map(|_| Ok((free_port()?, free_port()?))).collect::<Result<Vec<_>, String>>()?;
    let members: Vec<String> =
        ports.iter().enumerate().map(|(place, (_, peer))| format!("m{place}=http://127.0.0.1:{peer}")).collect();
    let members = members.join(",");
    let mut children = Vec::new();
    for (place, (client, peer)) in ports.iter().enumerate() {
        let (client, peer) = (format!("http://127.0.0.1:{client}"), format!("http://127.0.0.1:{peer}"));
        let (name, dir) = (format!("m{place}"), folder.path().join(format!("etcd-{place}")).display().to_string());
        let arguments = [
            ["--name", &name, "--data-dir", &dir, "--initial-cluster", &members, "--logger", "zap"],
            [
                "--listen-client-urls",
                &client,
                "--advertise-client-urls",
                &client,
                "--listen-peer-urls",
                &peer,
                "--initial-advertise-peer-urls",
                &peer,
            ],
        ];
        children.push(start(&program, &arguments.concat(), folder, cores)?);
    }
    let addresses: Vec<String> = ports.iter().map(|(client, _)| format!("127.0.0.1:{client}")).collect();
    until(READY_TIMEOUT, || addresses.iter().try_for_each(|address| super::http::get(address, "/health").map(drop)))?;
    let version = super::http::get(&addresses[0], "/version")?;
    let version = serde_json::from_str::<serde_json::Value>(&version).ok();
    let version = version.and_then(|version| Some(version["etcdserver"].as_str()?.to_owned())).unwrap_or_default();
    let cpu = Cpu(children.iter().map(|child| child.0.id()).collect());
    Ok(Some(Peer {
        name: "etcd".into(),
        version,
        addresses,
        cpu,
        _running: Keeper::OtherProcess { _children: children },
    }))
}

/// Several peers that serve together.
pub(super) fn together(name: &str, peers: Vec<Peer>) -> Peer {
    let mut all = Peer {
        name: name.into(),
        version: peers.first().map(|peer| peer.version.clone()).unwrap_or_default(),
        addresses: Vec::new(),
        cpu: Cpu::default(),
        _running: Keeper::OtherProcess { _children: Vec::new() },
    };
    for peer in peers {
        all.addresses.extend(peer.addresses);
        all.cpu.0.extend(peer.cpu.0);
        if let (Keeper::OtherProcess { _children: kept }, Keeper::OtherProcess { _children: more }) =
            (&mut all._running, peer._running)
        {
            kept.extend(more);
        }
    }
    all
}

/// Runs a program through `keyval-lab bench`, so that it exits with this process even after a crash. Its output goes to the log.
pub(super) fn tied_command(program: &Path, arguments: &[&str], log: &Path) -> std::io::Result<Command> {
    let log = OpenOptions::new().create(true).append(true).open(log)?;
    let mut command = Command::new(std::env::current_exe()?);
    command.args(["bench", "tied", &std::process::id().to_string(), "--"]).arg(program).args(arguments);
    command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log);
    Ok(command)
}

fn tied(program: &Path, arguments: &[&str], log: &Path) -> Result<OtherProcess, String> {
    let child = tied_command(program, arguments, log).and_then(|mut command| command.spawn());
    child.map(OtherProcess).map_err(|error| format!("{} cannot be started: {error}", program.display()))
}

/// Runs a program to completion. If it fails or exceeds the time limit, the error includes its output.
pub(super) fn run(program: &Path, arguments: &[&str], folder: &Folder, limit: Duration) -> Result<(), String> {
    let log = folder.path().join(fresh_name());
    let (mut running, mut ended) = (tied(program, arguments, &log)?, None);
    let waited = until(limit, || {
        ended = running.0.try_wait().map_err(|error| error.to_string())?;
        ended.map(drop).ok_or_else(|| format!("did not exit within {} s", limit.as_secs()))
    });
    if ended.is_some_and(|status| status.success()) {
        return Ok(());
    }
    let (why, said) = (waited.err().unwrap_or("failed".into()), fs::read_to_string(&log).unwrap_or_default());
    Err(format!("{} {} {why}: {said}", program.display(), arguments.join(" ")))
}

/// Starts a program on the servers' cores.
fn start(program: &Path, arguments: &[&str], folder: &Folder, cores: &Cores) -> Result<OtherProcess, String> {
    on(&cores.server, || tied(program, arguments, &folder.path().join("log")))
}

/// Runs `act` pinned to these cores. Processes that it starts stay there.
pub(super) fn on<T>(cores: &[usize], act: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    let before = machine::allowed()?;
    machine::pin(cores)?;
    let done = act();
    machine::pin(&before)?;
    done
}

/// Sends one command. An error reply becomes an error.
pub(super) fn ask(address: &str, arguments: &[&str]) -> Result<Reply, String> {
    let mut client = Client::connect(address, None, Duration::from_secs(10)).map_err(|error| error.to_string())?;
    client.call(arguments).map_err(|error| error.to_string())
}

/// How a node sees its mesh.
pub(super) fn status(address: &str) -> Result<Status, String> {
    json(address, "STATUS")
}

/// The number of a mesh's shards.
pub(super) fn shards(address: &str) -> Result<usize, String> {
    let total = json::<serde_json::Value>(address, "STATUS")?["shards"]["total"].as_u64();
    total.map(|total| total as usize).ok_or_else(|| "the status has no shards".to_owned())
}

/// The JSON reply to a `MESH` subcommand.
pub(super) fn json<T: DeserializeOwned>(address: &str, what: &str) -> Result<T, String> {
    serde_json::from_str(&text(ask(address, &["MESH", what])?)).map_err(|error| error.to_string())
}

/// The text of a reply.
pub(super) fn text(reply: Reply) -> String {
    match reply {
        Reply::Bulk(bytes) => String::from_utf8_lossy(&bytes).into_owned(),
        Reply::Verbatim(text) => text,
        other => format!("{other:?}"),
    }
}

/// A field of INFO.
pub(super) fn field(info: &str, name: &str) -> String {
    let value = info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    value.unwrap_or_default().trim().to_owned()
}

/// Retries until `attempt` succeeds or the time limit passes.
pub(super) fn until(limit: Duration, attempt: impl FnMut() -> Result<(), String>) -> Result<(), String> {
    until_every(Duration::from_millis(20), limit, attempt)
}

/// Like `until`, with a given pause between attempts, for polls that would disturb a measurement.
pub(super) fn until_every(
    pause: Duration,
    limit: Duration,
    mut attempt: impl FnMut() -> Result<(), String>,
) -> Result<(), String> {
    let began = Instant::now();
    loop {
        match attempt() {
            Ok(()) => return Ok(()),
            Err(why) if began.elapsed() > limit => return Err(why),
            Err(_) => std::thread::sleep(pause), // polling interval
        }
    }
}

fn free_port() -> Result<u16, String> {
    // Redis Cluster's bus uses the port 10,000 higher.
    let is_free =
        |port: &u16| [*port, *port + 10_000].iter().all(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
    (0..100).map(|_| OsRng.gen_range(PORTS)).find(is_free).ok_or_else(|| "cannot find free ports".to_owned())
}
