//! Backups to an object store. The test starts moto, an S3-compatible server written in Python.

use std::io::{self, Read, Write};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::path::Path;
use std::process::{Child, Command, Stdio};
use std::sync::{Arc, Mutex};
use std::time::Duration;
use std::{env, fs, thread};

use rustix::process::{Pid, Signal, kill_process};

use crate::copying::backup::{fill, json, mesh, verify};
use crate::mesh::{binary, until};

/// Names the server's program, which is then required. Otherwise `moto_server` is looked up in `PATH`.
const PROGRAM: &str = "KEYVAL_MOTO";
const PLACE: &str = "s3://backups/mesh/monday";
const PATIENCE: Duration = Duration::from_secs(60);

pub struct Store {
    process: Child,
    address: String,
}

impl Store {
    /// `None` if the server is not installed.
    pub fn start() -> Option<Self> {
        let free = TcpListener::bind("127.0.0.1:0").and_then(|listener| listener.local_addr()).expect("a free port");
        let program = env::var(PROGRAM).unwrap_or_else(|_| "moto_server".into());
        let mut command = Command::new(program);
        command.args(["-H", "127.0.0.1", "-p", &free.port().to_string()]).stdout(Stdio::null()).stderr(Stdio::null());
        let process = match command.spawn() {
            Ok(process) => process,
            Err(error) => {
                let is_needed = env::var_os(PROGRAM).is_some() || env::var("CI").is_ok_and(|value| value == "true");
                assert!(!is_needed, "cannot start moto_server, which CI or {PROGRAM} requires: {error}");
                // Unlike `eprintln!`, this is not captured by the test harness.
                let _ = io::stderr().write_all(b"skipped: needs moto_server (pip install 'moto[server]')\n");
                return None;
            }
        };
        let store = Self { process, address: free.to_string() };
        until("there is a bucket", PATIENCE, || store.make_bucket().is_ok_and(|reply| reply.contains("200 OK")));
        Some(store)
    }

    /// Lets the store take one request at a time. S3 checks the condition of a write and stores the object in one step, whereas
    /// moto's threads may run another write in between.
    pub fn with_atomic_writes(mut self) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").expect("a free port");
        let server = std::mem::replace(&mut self.address, listener.local_addr().expect("an address").to_string());
        let server = Arc::new(Mutex::new(server));
        thread::spawn(move || {
            for client in listener.incoming().flatten() {
                let server = Arc::clone(&server);
                thread::spawn(move || relay_request(client, &server));
            }
        });
        self
    }

    fn make_bucket(&self) -> io::Result<String> {
        let mut stream = TcpStream::connect(&self.address)?;
        stream.set_read_timeout(Some(Duration::from_secs(5)))?;
        write!(
            stream,
            "PUT /backups HTTP/1.1\r\nHost: {}\r\nContent-Length: 0\r\nConnection: close\r\n\r\n",
            self.address
        )?;
        let mut reply = String::new();
        stream.read_to_string(&mut reply)?;
        Ok(reply)
    }

    /// The variables that lead to this store.
    pub fn environment(&self) -> [(&'static str, String); 3] {
        [
            ("AWS_ENDPOINT_URL", format!("http://{}", self.address)),
            ("AWS_ACCESS_KEY_ID", "anybody".into()),
            ("AWS_SECRET_ACCESS_KEY", "anything".into()),
        ]
    }

    /// A `keyval` command that uses this store, and `staging` for its temporary files.
    fn keyval(&self, staging: &Path, arguments: &[&str]) -> Command {
        let mut command = Command::new(binary());
        command.args(arguments).env_clear().envs(self.environment()).env("TMPDIR", staging);
        command
    }

    fn signal(&self, which: Signal) {
        kill_process(Pid::from_child(&self.process), which).expect("it is ours");
    }
}

/// Holds the lock from a request's first byte until the server closes the connection, which it does after each response.
fn relay_request(mut client: TcpStream, server: &Mutex<String>) -> io::Result<u64> {
    if client.peek(&mut [0])? == 0 {
        return Ok(0);
    }
    let address = server.lock().expect("no relay panics");
    let mut upstream = TcpStream::connect(&*address)?;
    let (mut from, mut to) = (client.try_clone()?, upstream.try_clone()?);
    thread::spawn(move || io::copy(&mut from, &mut to).and_then(|_| to.shutdown(Shutdown::Write)));
    let copied = io::copy(&mut upstream, &mut client);
    client.shutdown(Shutdown::Both).and(copied)
}

impl Drop for Store {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Whether a direct subfolder of `folder` contains a file called `name`.
fn find(folder: &Path, name: &str) -> bool {
    fs::read_dir(folder).expect("a folder").flatten().any(|found| found.path().join(name).exists())
}

#[test]
fn an_interrupted_backup_to_an_object_store_resumes_and_restores() {
    let Some(store) = Store::start() else { return };
    let staging = tempfile::tempdir().expect("a folder");
    let keyval = |arguments: &[&str]| store.keyval(staging.path(), arguments);
    let mesh = mesh(3);
    // More than one part of a multipart upload.
    fill(&mesh, 20_000, 1_000);
    let at = mesh.nodes[1].client.as_str();
    let back_up = ["ctl", "backup", PLACE, "--json", "--at", at];

    // Freeze the store once the copy has begun, and kill the backup when it is complete locally but not uploaded.
    let mut interrupted = keyval(&back_up).stdout(Stdio::null()).spawn().expect("it starts");
    until("the copy has begun", PATIENCE, || find(staging.path(), "ranges.data"));
    store.signal(Signal::STOP);
    until("the copy is whole", PATIENCE, || find(staging.path(), "manifest.json"));
    interrupted.kill().expect("it waits for the store");
    interrupted.wait().expect("it is ours");
    store.signal(Signal::CONT);

    let early = keyval(&["restore", PLACE, "--at", at]).output().expect("it starts");
    assert!(!early.status.success(), "an incomplete upload cannot be restored");
    let (held, made) = (verify(&mesh), json(&mut keyval(&back_up)));
    assert_eq!((&made["digest"], &made["keys"]), (&held["digest"], &held["keys"]));
    let again = keyval(&back_up).output().expect("it starts");
    assert!(String::from_utf8_lossy(&again.stderr).contains("BackupExists"), "{again:?}");

    mesh.ask(0, &["FLUSHALL"]).expect("a reply");
    let restored = json(&mut keyval(&["restore", PLACE, "--json", "--at", at]));
    assert_eq!((&restored["digest"], &verify(&mesh)["digest"]), (&made["digest"], &made["digest"]));
    assert_eq!(fs::read_dir(staging.path()).expect("a folder").count(), 0, "no temporary file is left");
}
