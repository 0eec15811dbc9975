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
use keyval_local::layout::{self, Node, NodeInfo};
use keyval_local::nodes::{self, Running};
use keyval_local::ready;
use keyval_messages::client::Reply;
use keyval_messages::status::Status;

/// How long a server may take until it answers, and a mesh until it is ready: its ranges are spread at a pace that spares clients.
const READY: Duration = Duration::from_secs(120);

/// So long nothing has moved in a mesh that is ready.
pub(super) const STILL: Duration = Duration::from_millis(1_500);

/// How long nodes may take to end when they are asked to.
const FAREWELL: Duration = Duration::from_secs(10);

/// From where ports are drawn.
const PORTS: std::ops::Range<u16> = 10_000..20_000;

/// How many clients every server is to bear.
pub(super) const CLIENTS: usize = 11_000;

/// A folder that goes away.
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
    /// What they have spent together.
    pub(super) fn spent(&self) -> Result<Duration, String> {
        self.0.iter().map(|pid| machine::cpu_of(*pid)).sum()
    }

    /// Their resident memory together, in bytes.
    pub(super) fn memory(&self) -> Result<u64, String> {
        self.0.iter().map(|pid| machine::memory_of(*pid)).sum()
    }
}

/// A server that runs, or several that serve together.
pub(super) struct Peer {
    pub(super) name: String,
    pub(super) version: String,
    /// Doors of all its nodes.
    pub(super) doors: Vec<String>,
    pub(super) cpu: Cpu,
    /// Ends with this.
    _running: Keeper,
}

enum Keeper {
    Mesh { _running: Ours },
    Others { _children: Vec<Others> },
}

/// Nodes that are asked to end before they are killed: only then does one that is trained write down what it has seen (`make dist`).
struct Ours(Box<Running>);

impl Drop for Ours {
    fn drop(&mut self) {
        self.0.ask_to_end();
        let _ = until(FAREWELL, || {
            self.0.ended();
            if self.0.is_empty() { Ok(()) } else { Err("still running".into()) }
        });
    }
}

/// A process of another program.
struct Others(Child);

impl Drop for Others {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}

/// A mesh of our own.
pub(super) struct Mesh {
    pub(super) nodes: Vec<Node>,
    pub(super) described: Vec<NodeInfo>,
    copies: u8,
    running: Ours,
}

impl Mesh {
    /// So many nodes laid out, of which the first so many are started. All have these settings, and keep nothing on a disk unless
    /// these say so, as their peers do not either.
    pub(super) fn start(
        folder: &Folder,
        (all, first): (u16, usize),
        copies: u8,
        settings: &[(&str, &str)],
        cores: &Cores,
    ) -> Result<Self, String> {
        let free = (0..100).map(|_| OsRng.gen_range(PORTS)).find(|port| layout::is_free(*port, all));
        let mut nodes = layout::lay_out(all, free.ok_or("cannot find free ports")?, &folder.path().join(fresh_name()))?;
        let own = |(key, value): &(&str, &str)| ((*key).to_owned(), (*value).to_owned());
        let settings = [&[("archive.mode", "off")], settings].concat();
        nodes.iter_mut().for_each(|node| node.settings = settings.iter().map(own).collect());
        let running = on(&cores.server, || nodes::start(&nodes[..first], Some(copies)))?;
        let mut mesh = Self { described: running.described(), nodes, copies, running: Ours(Box::new(running)) };
        mesh.until_ready()?;
        Ok(mesh)
    }

    /// Restarts the nodes whose processes have exited.
    pub(super) fn restart_exited(&mut self) -> Result<(), String> {
        let running = &mut self.running.0;
        running.ended();
        running.start_again(&self.nodes, Some(self.copies))?;
        running.number(&mut self.described);
        Ok(())
    }

    /// Waits until the running nodes see each other and serve all ranges, and no range moves. Returns when the last change was seen.
    pub(super) fn until_ready(&mut self) -> Result<Instant, String> {
        let log = self.nodes[0].log.display().to_string();
        let (mut version, mut since) = (0, Instant::now());
        until(READY, || {
            if let Some(missing) = ready::missing(&mut self.described, None) {
                return Err(missing);
            }
            let status = status(&self.described[0].client)?;
            let moving = status.ranges.loading + status.ranges.leaving;
            if status.version != version || moving > 0 || status.progress.is_some() {
                (version, since) = (status.version, Instant::now());
            }
            // A new plan follows what it waits for within some beacons.
            if since.elapsed() > STILL || self.described.len() == 1 {
                Ok(())
            } else {
                Err("ranges are still moving".into())
            }
        })
        .map_err(|why| format!("the mesh is not ready after {} s: {why}; {log}", READY.as_secs()))?;
        Ok(since)
    }

    pub(super) fn cpu(&self) -> Cpu {
        Cpu(self.described.iter().map(|node| node.pid).collect())
    }
}

/// keyval: one node, so many workers, one copy.
pub(super) fn keyval(folder: &Folder, workers: usize, cores: &Cores) -> Result<Peer, String> {
    alone(folder, &[("node.workers", &workers.to_string())], cores)
}

/// The same with settings of its own.
pub(super) fn alone(folder: &Folder, settings: &[(&str, &str)], cores: &Cores) -> Result<Peer, String> {
    let clients = CLIENTS.to_string();
    let settings = [&[("client.max_clients", clients.as_str())], settings].concat();
    let mesh = Mesh::start(folder, (1, 1), 1, &settings, cores)?;
    let doors = vec![mesh.described[0].client.clone()];
    Ok(of_mesh(mesh, doors))
}

/// A mesh as a peer, with the doors that clients are to use.
pub(super) fn of_mesh(mesh: Mesh, doors: Vec<String>) -> Peer {
    Peer {
        name: "keyval".into(),
        version: own_version(),
        doors,
        cpu: mesh.cpu(),
        _running: Keeper::Mesh { _running: mesh.running },
    }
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

/// Redis, or what has grown from it, without persistence; none where it is not installed.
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
    let door = format!("127.0.0.1:{port}");
    until(READY, || ask(&door, &["PING"]).map(drop))?;
    let version = field(&text(ask(&door, &["INFO", "server"])?), &format!("{name}_version"));
    let cpu = Cpu(vec![child.0.id()]);
    Ok(Some(Peer {
        name: name.into(),
        version,
        doors: vec![door],
        cpu,
        _running: Keeper::Others { _children: vec![child] },
    }))
}

/// The bare echo: answers requests of one length with replies of another.
pub(super) fn echo(request: usize, reply: usize, folder: &Folder, cores: &Cores) -> Result<Peer, String> {
    bare("echo", &told((request, reply)), folder, cores)
}

/// So many relays: echoes that answer when another of them has had the request.
pub(super) fn relays(count: usize, lengths: (usize, usize), folder: &Folder, cores: &Cores) -> Result<Peer, String> {
    let (mut all, mut before) = (Vec::new(), Vec::new());
    for _ in 0..count {
        let at = format!("127.0.0.1:{}", free_port()?);
        let more = [&told(lengths)[..], &[format!("--peer-at={at}")], &before].concat();
        all.push(bare("relay", &more, folder, cores)?);
        before.push(format!("--peer={at}"));
    }
    Ok(together("relay", all))
}

/// The sink: takes so many bytes into new memory, once.
pub(super) fn sink(bytes: usize, folder: &Folder, cores: &Cores) -> Result<Peer, String> {
    bare("sink", &[format!("--bytes={bytes}")], folder, cores)
}

/// How echoes and relays are told the lengths of requests and replies.
fn told((request, reply): (usize, usize)) -> [String; 2] {
    [format!("--request={request}"), format!("--reply={reply}")]
}

/// One of our own servers that do nothing.
fn bare(name: &str, more: &[String], folder: &Folder, cores: &Cores) -> Result<Peer, String> {
    let me = std::env::current_exe().map_err(|error| format!("cannot find the keyval executable: {error}"))?;
    let door = format!("127.0.0.1:{}", free_port()?);
    let arguments: Vec<&str> =
        ["bench", name, "--at", &door].into_iter().chain(more.iter().map(String::as_str)).collect();
    let child = start(&me, &arguments, folder, cores)?;
    until(READY, || std::net::TcpStream::connect(&door).map(drop).map_err(|error| error.to_string()))?;
    let cpu = Cpu(vec![child.0.id()]);
    Ok(Peer {
        name: name.into(),
        version: String::new(),
        doors: vec![door],
        cpu,
        _running: Keeper::Others { _children: vec![child] },
    })
}

/// etcd, so many members; none where it is not installed.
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
    let doors: Vec<String> = ports.iter().map(|(client, _)| format!("127.0.0.1:{client}")).collect();
    until(READY, || doors.iter().try_for_each(|door| super::http::get(door, "/health").map(drop)))?;
    let version = super::http::get(&doors[0], "/version")?;
    let version = serde_json::from_str::<serde_json::Value>(&version).ok();
    let version = version.and_then(|version| Some(version["etcdserver"].as_str()?.to_owned())).unwrap_or_default();
    let cpu = Cpu(children.iter().map(|child| child.0.id()).collect());
    Ok(Some(Peer { name: "etcd".into(), version, doors, cpu, _running: Keeper::Others { _children: children } }))
}

/// Several peers that serve together.
pub(super) fn together(name: &str, peers: Vec<Peer>) -> Peer {
    let mut all = Peer {
        name: name.into(),
        version: peers.first().map(|peer| peer.version.clone()).unwrap_or_default(),
        doors: Vec::new(),
        cpu: Cpu::default(),
        _running: Keeper::Others { _children: Vec::new() },
    };
    for peer in peers {
        all.doors.extend(peer.doors);
        all.cpu.0.extend(peer.cpu.0);
        if let (Keeper::Others { _children: kept }, Keeper::Others { _children: more }) =
            (&mut all._running, peer._running)
        {
            kept.extend(more);
        }
    }
    all
}

/// Starts a program by way of ourselves, so that it ends with us however we end. What it says is appended to the log.
fn tied(program: &Path, arguments: &[&str], log: &Path) -> Result<Others, String> {
    let spawn = || {
        let log = OpenOptions::new().create(true).append(true).open(log)?;
        let mut command = Command::new(std::env::current_exe()?);
        command.args(["bench", "tied", &std::process::id().to_string(), "--"]).arg(program).args(arguments);
        command.stdin(Stdio::null()).stdout(log.try_clone()?).stderr(log).spawn()
    };
    spawn().map(Others).map_err(|error| format!("{} cannot be started: {error}", program.display()))
}

/// Runs such to its end. One that fails, or takes longer than the limit, is an error with all that it has said.
pub(super) fn run(program: &str, arguments: &[&str], folder: &Folder, limit: Duration) -> Result<(), String> {
    let log = folder.path().join(fresh_name());
    let (mut running, mut ended) = (tied(Path::new(program), arguments, &log)?, None);
    let waited = until(limit, || {
        ended = running.0.try_wait().map_err(|error| error.to_string())?;
        ended.map(drop).ok_or_else(|| format!("did not exit within {} s", limit.as_secs()))
    });
    if ended.is_some_and(|status| status.success()) {
        return Ok(());
    }
    let (why, said) = (waited.err().unwrap_or("failed".into()), fs::read_to_string(&log).unwrap_or_default());
    Err(format!("{program} {} {why}: {said}", arguments.join(" ")))
}

/// Starts such on the servers' cores.
fn start(program: &Path, arguments: &[&str], folder: &Folder, cores: &Cores) -> Result<Others, String> {
    on(&cores.server, || tied(program, arguments, &folder.path().join("log")))
}

/// Does something on these cores; what is started there stays there.
pub(super) fn on<T>(cores: &[usize], act: impl FnOnce() -> Result<T, String>) -> Result<T, String> {
    let before = machine::allowed()?;
    machine::pin(cores)?;
    let done = act();
    machine::pin(&before)?;
    done
}

/// One command at a door; an error reply is an error.
pub(super) fn ask(door: &str, words: &[&str]) -> Result<Reply, String> {
    let mut client = Client::connect(door, None, Duration::from_secs(10)).map_err(|error| error.to_string())?;
    client.call(words).map_err(|error| error.to_string())
}

/// How a node sees its mesh.
pub(super) fn status(door: &str) -> Result<Status, String> {
    json(door, "STATUS")
}

/// What MESH says of something.
pub(super) fn json<T: DeserializeOwned>(door: &str, what: &str) -> Result<T, String> {
    serde_json::from_str(&text(ask(door, &["MESH", what])?)).map_err(|error| error.to_string())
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

/// Looks again and again until something succeeds.
pub(super) fn until(limit: Duration, attempt: impl FnMut() -> Result<(), String>) -> Result<(), String> {
    until_every(Duration::from_millis(20), limit, attempt)
}

/// The same, with so much between two looks: for what is felt by those who are looked at.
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
            Err(_) => std::thread::sleep(pause), // between looks
        }
    }
}

fn free_port() -> Result<u16, String> {
    // The bus of a Redis Cluster lies 10,000 above.
    let is_free =
        |port: &u16| [*port, *port + 10_000].iter().all(|port| TcpListener::bind(("127.0.0.1", *port)).is_ok());
    (0..100).map(|_| OsRng.gen_range(PORTS)).find(is_free).ok_or_else(|| "cannot find free ports".to_owned())
}
