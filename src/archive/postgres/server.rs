//! A PostgreSQL server for tests, of the machine's own packages, in a directory of its own.

use std::io::{self, Write};
use std::net::TcpListener;
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::PathBuf;
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// If this variable is set, tests fail without PostgreSQL instead of being skipped.
const NEEDED: &str = "KEYVAL_POSTGRES";

const HOST: &str = "127.0.0.1";

/// How long it may take to start.
const PATIENCE: Duration = Duration::from_secs(30);

/// A server that ends with its owner.
pub struct Server {
    directory: TempDir,
    programs: PathBuf,
    /// The server never runs as root.
    user: Option<(u32, u32)>,
    port: u16,
    process: Option<Child>,
}

impl Server {
    /// None where PostgreSQL is not installed.
    pub fn start() -> Option<Self> {
        let Some(programs) = programs() else {
            let is_needed = env::var_os(NEEDED).is_some() || env::var("CI").is_ok_and(|value| value == "true");
            assert!(!is_needed, "PostgreSQL is not installed, but CI or {NEEDED} requires it");
            // Unlike `eprintln!`, this is not captured by the test harness.
            let _ = io::stderr().write_all(b"skipped: needs PostgreSQL (apt-get install postgresql)\n");
            return None;
        };
        let directory = tempfile::tempdir().expect("a directory");
        let user = number("postgres", "-u").zip(number("postgres", "-g")).filter(|_| number("", "-u") == Some(0));
        if let Some((id, group)) = user {
            chown(directory.path(), Some(id), Some(group)).expect("root may");
        }
        let port = TcpListener::bind("127.0.0.1:0").and_then(|door| door.local_addr()).expect("a free port").port();
        let mut server = Self { directory, programs, user, port, process: None };
        let made = server
            .command("initdb")
            .args(["-U", "keyval", "-A", "trust", "--no-sync", "-E", "UTF8", "--no-locale"])
            .output();
        let made = made.expect("it is installed");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        server.certify();
        server.go_on();
        Some(server)
    }

    /// The server and its database, as errors name it.
    pub fn place(&self) -> String {
        format!("{HOST}:{}/postgres", self.port)
    }

    /// Where it is.
    pub fn url(&self) -> String {
        format!("postgres://keyval@{}", self.place())
    }

    /// The same, for who wants to be sure of it.
    pub fn encrypted_url(&self) -> String {
        format!("{}?sslmode=require", self.url())
    }

    /// What says that it is itself: nobody trusts it who is not told to.
    pub fn certificate(&self) -> PathBuf {
        self.directory.path().join("data/server.crt")
    }

    /// Lays a certificate and its key where the server looks for them.
    fn certify(&self) {
        let certified = rcgen::generate_simple_self_signed([HOST.to_owned()]).expect("a good name");
        let certificate = self.certificate();
        let key = certificate.with_extension("key");
        for (path, text) in [(certificate, certified.cert.pem()), (key, certified.signing_key.serialize_pem())] {
            fs::write(&path, text).expect("room");
            fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("it is ours");
            if let Some((id, group)) = self.user {
                chown(&path, Some(id), Some(group)).expect("root may");
            }
        }
    }

    /// Ends it at once, as a power cut would.
    pub fn stop(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        // It ends its own processes when it is told to, and not when it is killed.
        let _ = kill_process(Pid::from_child(&process), Signal::QUIT);
        process.wait().expect("it is ours");
    }

    /// Starts it again, with what it has.
    pub fn go_on(&mut self) {
        let log = fs::File::create(self.directory.path().with_extension("log")).expect("room for a log");
        let port = self.port.to_string();
        let mut command = self.command("postgres");
        command.args(["-l", "-h", HOST, "-k", "", "-p", &port]).stdout(Stdio::null()).stderr(log);
        self.process = Some(command.spawn().expect("it is installed"));
        let begun = Instant::now();
        let is_ready = || {
            let mut ask = Command::new(self.programs.join("pg_isready"));
            ask.args(["-q", "-h", HOST, "-p", &port]).status().is_ok_and(|answer| answer.success())
        };
        while !is_ready() {
            assert!(begun.elapsed() < PATIENCE, "PostgreSQL does not start");
            thread::sleep(Duration::from_millis(20)); // not a guess: between two looks
        }
    }

    fn command(&self, program: &str) -> Command {
        let mut command = Command::new(self.programs.join(program));
        command.arg("-D").arg(self.directory.path().join("data")).current_dir(self.directory.path());
        if let Some((id, group)) = self.user {
            command.uid(id).gid(group);
        }
        command
    }
}

impl Drop for Server {
    fn drop(&mut self) {
        self.stop();
        let _ = fs::remove_file(self.directory.path().with_extension("log"));
    }
}

/// Where Debian's packages put what a server needs, the newest version first; or where the path has it.
fn programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut places: Vec<PathBuf> = versions.map(|version| version.path().join("bin")).collect();
    places.sort_by(|one, other| other.cmp(one));
    places.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
    let is_whole = |place: &PathBuf| ["initdb", "postgres", "pg_isready"].iter().all(|name| place.join(name).exists());
    places.into_iter().find(is_whole)
}

/// The number of a user, or of whoever runs this.
fn number(user: &str, which: &str) -> Option<u32> {
    let arguments = [which, user];
    let told = Command::new("id").args(arguments.iter().filter(|it| !it.is_empty())).output().ok()?;
    String::from_utf8(told.stdout).ok()?.trim().parse().ok()
}
