//! Starts real Redis and Valkey servers on loopback.

use std::net::TcpListener;
use std::path::{Path, PathBuf};
use std::process::{Child, Command};
use std::{env, fs};

use keyval_client::Client;

use super::{TIMEOUT, connect};
use crate::mesh::until;

/// An installed server.
#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Program {
    Redis7,
    Redis8,
    Valkey,
}

impl Program {
    /// None if the server is missing and the test may be skipped.
    pub fn find(self) -> Option<PathBuf> {
        let (variable, name, version) = match self {
            Self::Redis7 => ("KEYVAL_REDIS_7", "redis-server", "7.0"),
            Self::Redis8 => ("KEYVAL_REDIS", "redis-server", "8.8"),
            Self::Valkey => ("KEYVAL_VALKEY", "valkey-server", "9.1"),
        };
        let path = env::var_os(variable).map_or_else(|| name.into(), PathBuf::from);
        let output = Command::new(&path).arg("--version").output();
        if output.is_ok_and(|output| String::from_utf8_lossy(&output.stdout).contains(&format!("v={version}."))) {
            return Some(path);
        }
        let hint = format!("install {name} {version}, or set {variable} to its path");
        assert!(env::var_os(variable).is_none() && env::var("CI").as_deref() != Ok("true"), "{hint}");
        eprintln!("skipped: {hint}");
        None
    }
}

/// A running server, which is stopped on drop.
pub struct Server {
    pub address: String,
    child: Child,
    folder: tempfile::TempDir,
}

impl Server {
    /// Starts a server, with the keys of `dump` if there is one. Returns its log if it exits instead.
    pub fn start(program: &Path, dump: Option<&Path>, options: &[&str]) -> Result<Self, String> {
        let folder = tempfile::tempdir().expect("a folder");
        if let Some(dump) = dump {
            fs::copy(dump, folder.path().join("dump.rdb")).expect("the dump exists");
        }
        let address = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a free port");
        let child = Command::new(program)
            .args(["--bind", "127.0.0.1", "--port", &address.port().to_string(), "--save", "", "--logfile", "log"])
            .args(options)
            .current_dir(folder.path())
            .spawn()
            .expect("the server starts");
        let mut server = Self { address: address.to_string(), child, folder };
        let is_ready = |server: &Self| server.log().contains("Ready to accept connections");
        until("the server is ready or has exited", TIMEOUT, || {
            is_ready(&server) || server.child.try_wait().expect("a child").is_some()
        });
        if is_ready(&server) { Ok(server) } else { Err(server.log()) }
    }

    pub fn client(&self) -> Client {
        connect(&self.address)
    }

    /// Makes the server write its dump, and returns the path.
    pub fn save(&self) -> PathBuf {
        self.client().call(&["SAVE"]).expect("the server saves");
        self.folder().join("dump.rdb")
    }

    pub fn folder(&self) -> &Path {
        self.folder.path()
    }

    fn log(&self) -> String {
        String::from_utf8_lossy(&fs::read(self.folder().join("log")).unwrap_or_default()).into_owned()
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
