//! Runs a container's command and environment as a local process, with a loopback address and a root folder of its own.

use std::collections::BTreeMap;
use std::fs::{self, File};
use std::net::TcpStream;
use std::path::{Path, PathBuf};
use std::process::{self, Command, Stdio};
use std::time::Duration;

use keyval_client::Client;
use serde_json::Value;
use tempfile::TempDir;

use crate::support::{BINARY, Process, items, text, try_run, until};

pub type Environment = BTreeMap<String, String>;

/// The containers, by number, that a host name leads to.
pub type Resolver<'a> = &'a dyn Fn(&str) -> Vec<usize>;

/// Added to every port, to stay clear of a node that runs on this machine.
const PORT_OFFSET: u16 = 12_000;

const PORTS: [(&str, u16); 4] = [("CLIENT", 6234), ("CLUSTER", 7234), ("CONSOLE", 8234), ("PEER", 16234)];

const KEYS: usize = 200;

pub struct Container {
    number: usize,
    command: Vec<String>,
    environment: Environment,
    process: Option<Process>,
    root: TempDir,
}

/// Includes the process id, so that test runs on one machine do not meet.
fn address(number: usize, port: u16) -> String {
    let [.., high, low] = process::id().to_be_bytes();
    format!("127.{}.{low}.{}:{}", high % 254 + 1, number + 1, port + PORT_OFFSET)
}

fn resolve(addresses: &str, resolver: Resolver<'_>) -> String {
    let resolved = addresses.split(',').flat_map(|name| {
        let (host, port) = name.rsplit_once(':').expect("host:port");
        resolver(host).into_iter().map(|number| address(number, port.parse().expect("a port")))
    });
    resolved.collect::<Vec<_>>().join(",")
}

impl Container {
    /// Moves the environment's paths below the container's root, and replaces its host names with loopback addresses.
    pub fn new(number: usize, command: Vec<String>, mut environment: Environment, resolver: Resolver<'_>) -> Self {
        let root = tempfile::tempdir().expect("a folder");
        for (name, value) in &mut environment {
            if name.ends_with("__ANNOUNCE") || name.ends_with("__JOIN") {
                *value = resolve(value, resolver);
            } else if value.starts_with('/') {
                *value = format!("{}{value}", root.path().display());
            }
        }
        environment.extend(PORTS.map(|(name, port)| (format!("KEYVAL__{name}__LISTEN"), address(number, port))));
        environment.insert("KEYVAL_AT".into(), address(number, 6234));
        environment.insert("KEYVAL__MESH__RANGES".into(), "16".into());
        environment.insert("PATH".into(), Path::new(BINARY).parent().expect("a folder").display().to_string());
        Self { number, command, environment, process: None, root }
    }

    /// Where an absolute path of the container is on this machine.
    pub fn path(&self, path: &str) -> PathBuf {
        self.root.path().join(path.trim_start_matches('/'))
    }

    pub fn address(&self, port: u16) -> String {
        address(self.number, port)
    }

    pub fn accepts_connections(&self, port: u16) -> bool {
        TcpStream::connect(self.address(port)).is_ok()
    }

    fn command(&self, arguments: &[impl AsRef<str>]) -> Command {
        let mut command = Command::new(arguments[0].as_ref());
        command.args(arguments[1..].iter().map(AsRef::as_ref)).env_clear().envs(&self.environment).stdin(Stdio::null());
        command
    }

    /// Runs a command in the container.
    pub fn exec(&self, arguments: &[&str]) -> Result<String, String> {
        try_run(&mut self.command(arguments))
    }

    pub fn start(&mut self) {
        self.kill();
        let log = File::create(self.path("log")).expect("a log file");
        self.process = Some(Process::spawn(self.command(&self.command).stderr(log)));
    }

    pub fn kill(&mut self) {
        self.process = None;
    }

    pub fn process(&mut self) -> &mut Process {
        self.process.as_mut().expect("the container was started")
    }

    /// Stops the container with SIGTERM, which must succeed.
    pub fn stop(&mut self) {
        self.process().terminate();
        assert!(self.process().wait().success());
    }

    /// The log since the last start.
    pub fn log(&self) -> String {
        fs::read_to_string(self.path("log")).unwrap_or_default()
    }

    /// The names on the roster, if the mesh is healthy and no range is moving.
    pub fn settled_roster(&self) -> Option<Vec<String>> {
        self.exec(&["keyval", "ctl", "rolling", "--check"]).ok()?;
        let reply: Value = serde_json::from_str(&self.exec(&["keyval", "ctl", "--json", "nodes"]).ok()?).ok()?;
        Some(items(&reply["nodes"]).iter().map(|node| text(&node["name"]).to_owned()).collect())
    }

    #[track_caller]
    pub fn wait_for_roster(&self, names: &[&str]) {
        until(&format!("the roster is {names:?}"), || self.settled_roster().is_some_and(|roster| roster == names));
    }

    /// Waits until the node idles after a drain.
    #[track_caller]
    pub fn wait_until_idle(&mut self) {
        until("the drained node idles", || self.log().contains("stays out of the mesh"));
        assert_eq!(self.process().exit_status(), None);
        assert!(!self.accepts_connections(6234) && !self.accepts_connections(16234));
    }

    pub fn client(&self) -> Client {
        let password = self.environment.get("KEYVAL__CLIENT__PASSWORD").map(String::as_str);
        Client::connect(&self.address(6234), password, Duration::from_secs(30)).expect("a connection")
    }

    pub fn write_keys(&self) {
        let mut client = self.client();
        for key in (0..KEYS).map(|number| format!("key:{number}")) {
            until("the key is written", || client.call(&["SET", &key, &key]).is_ok());
        }
    }

    #[track_caller]
    pub fn assert_has_keys(&self) {
        let mut client = self.client();
        for key in (0..KEYS).map(|number| format!("key:{number}")) {
            until("the key is served", || client.call(&["GET", &key]).is_ok());
            assert_eq!(client.text(&["GET", &key]).ok(), Some(key));
        }
    }
}

impl Drop for Container {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("--- the log of container {}\n{}", self.number, self.log());
        }
    }
}
