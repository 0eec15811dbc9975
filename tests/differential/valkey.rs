//! Starts the reference server: a standalone Valkey or Redis on a private Unix socket.

use std::io::{BufRead, BufReader};
use std::os::unix::net::UnixStream;
use std::path::PathBuf;
use std::process::{self, Child, Command, Stdio};
use std::sync::atomic::{AtomicU32, Ordering};
use std::time::Duration;
use std::{env, fs};

use super::resp::Connection;

/// The commands that keyval has from Redis, and Valkey lacks.
#[allow(dead_code, reason = "not every test that shares this file lists commands")]
pub const REDIS_ONLY: [&str; 8] = ["delex", "digest", "increx", "xackdel", "xcfgset", "xdelex", "xidmprecord", "xnack"];

/// A running server, which is stopped on drop.
pub struct Valkey {
    pub connection: Connection<UnixStream>,
    process: Process,
}

struct Process {
    child: Child,
    folder: PathBuf,
}

impl Valkey {
    /// Starts `KEYVAL_VALKEY`, or else `valkey-server`. None if Valkey 9.1 is not installed and the test may be skipped.
    pub fn start() -> Option<Self> {
        program("KEYVAL_VALKEY", "valkey-server", "9.1").map(Self::spawn)
    }

    /// Likewise starts Redis 8.8: `KEYVAL_REDIS`, or else `redis-server`.
    pub fn start_redis() -> Option<Self> {
        program("KEYVAL_REDIS", "redis-server", "8.8").map(Self::spawn)
    }

    /// Likewise starts a node of a Valkey cluster, with these ports for clients and for its bus.
    #[allow(dead_code, reason = "tests/commands shares this file")]
    pub fn start_in_cluster([port, bus]: [&str; 2]) -> Option<Self> {
        let options = ["--cluster-enabled", "yes", "--bind", "127.0.0.1", "--port", port, "--cluster-port", bus];
        program("KEYVAL_VALKEY", "valkey-server", "9.1").map(|program| Self::spawn_with(program, &options))
    }

    fn spawn(program: PathBuf) -> Self {
        Self::spawn_with(program, &[])
    }

    fn spawn_with(program: PathBuf, options: &[&str]) -> Self {
        static STARTED: AtomicU32 = AtomicU32::new(0);
        let name = format!("keyval-valkey-{}-{}", process::id(), STARTED.fetch_add(1, Ordering::Relaxed));
        let folder = env::temp_dir().join(name);
        fs::create_dir_all(&folder).expect("a temporary folder");
        let child = Command::new(program)
            .args(["--port", "0", "--unixsocket", "socket", "--save", ""])
            .args(["--locale-collate", "C"])
            // A blocked command times out only when the event loop runs.
            .args(["--hz", "500"])
            // A template that asks for an endless reply ends the connection instead of filling the machine's memory.
            .args(["--client-output-buffer-limit", "normal 256mb 0 0"])
            .args(options)
            .current_dir(&folder)
            .stdout(Stdio::piped())
            .spawn()
            .expect("the server starts");
        let mut process = Process { child, folder };
        let log = BufReader::new(process.child.stdout.as_mut().expect("a pipe"));
        let is_ready = log.lines().map_while(Result::ok).any(|line| line.contains("Ready to accept connections"));
        assert!(is_ready, "the server exited during startup");
        Self { connection: process.connect(), process }
    }

    /// Opens another connection.
    #[allow(dead_code, reason = "tests/commands shares this file and has one connection")]
    pub fn connect(&self) -> Connection<UnixStream> {
        self.process.connect()
    }
}

impl Process {
    fn connect(&self) -> Connection<UnixStream> {
        let stream = UnixStream::connect(self.folder.join("socket")).expect("the server listens");
        stream.set_read_timeout(Some(Duration::from_secs(60))).expect("a timeout");
        Connection::new(stream)
    }
}

fn program(variable: &str, name: &str, release: &str) -> Option<PathBuf> {
    let chosen = env::var_os(variable);
    let is_required = chosen.is_some() || env::var("CI").is_ok_and(|value| value == "true");
    let program = PathBuf::from(chosen.unwrap_or_else(|| name.into()));
    let version = Command::new(&program).arg("--version").output();
    if version.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains(&format!("v={release}."))) {
        return Some(program);
    }
    assert!(!is_required, "{} is missing or is not {name} {release}", program.display());
    eprintln!("skipped: install {name} {release}, or set {variable} to its path");
    None
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
        let _ = fs::remove_dir_all(&self.folder);
    }
}
