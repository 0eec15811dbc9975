//! Runs the locally installed PostgreSQL in a temporary directory, for tests.

#![allow(dead_code, reason = "the unit tests and the process tests each use a part")]

use std::io::{self, Write};
use std::net::{TcpListener, TcpStream};
use std::os::unix::fs::{PermissionsExt, chown};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};
use std::{env, fs, thread};

use ::postgres::types::FromSqlOwned;
use ::postgres::{Client, NoTls};
use rustix::process::{Pid, Signal, kill_process};
use tempfile::TempDir;

/// If this variable is set, tests fail without PostgreSQL instead of being skipped.
const REQUIRED_VARIABLE: &str = "KEYVAL_POSTGRES";

const HOST: &str = "127.0.0.1";

/// How long the server may take to start.
const START_TIMEOUT: Duration = Duration::from_secs(30);

/// A server that is stopped on drop.
pub struct Server {
    directory: TempDir,
    programs: PathBuf,
    /// The user and group ids to run the server as, if the tests run as root, which PostgreSQL refuses.
    user: Option<(u32, u32)>,
    port: u16,
    process: Option<Child>,
}

impl Server {
    /// Starts a server. `None` if PostgreSQL is not installed.
    pub fn start() -> Option<Self> {
        let Some(programs) = programs() else {
            skip("postgresql");
            return None;
        };
        let directory = tempfile::tempdir().expect("a directory");
        let user = number("postgres", "-u").zip(number("postgres", "-g")).filter(|_| number("", "-u") == Some(0));
        if let Some((id, group)) = user {
            chown(directory.path(), Some(id), Some(group)).expect("root can change the owner");
        }
        let mut server = Self { directory, programs, user, port: 0, process: None };
        let made = server
            .command("initdb")
            .args(["-U", "keyval", "-A", "trust", "--no-sync", "-E", "UTF8", "--no-locale"])
            .output();
        let made = made.expect("it is installed");
        assert!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
        let certified = rcgen::generate_simple_self_signed([HOST.to_owned()]).expect("a valid name");
        server.write_file("server.crt", &certified.cert.pem());
        server.write_file("server.key", &certified.signing_key.serialize_pem());
        server.write_file("postgresql.auto.conf", "ssl = on\n");
        // Another process may take a free port before the server binds it.
        let has_started = (0..3).any(|_| {
            server.port = free_port();
            server.launch()
        });
        assert!(has_started, "PostgreSQL exits at its start");
        Some(server)
    }

    /// The server and its database, as errors name it.
    pub fn place(&self) -> String {
        format!("{HOST}:{}/postgres", self.port)
    }

    /// The connection URL.
    pub fn url(&self) -> String {
        format!("postgres://keyval@{}", self.place())
    }

    /// A connection URL that requires TLS.
    pub fn encrypted_url(&self) -> String {
        format!("{}?sslmode=require", self.url())
    }

    /// The server's self-signed certificate, which clients must be told to trust.
    pub fn certificate(&self) -> PathBuf {
        self.directory.path().join("data/server.crt")
    }

    pub fn port(&self) -> u16 {
        self.port
    }

    pub fn socket_directory(&self) -> &Path {
        self.directory.path()
    }

    /// A connection of the superuser.
    pub fn client(&self) -> Client {
        let config =
            format!("host={} port={} user=keyval dbname=postgres", self.socket_directory().display(), self.port);
        Client::connect(&config, NoTls).expect("the server runs")
    }

    pub fn execute(&self, statements: &str) {
        self.client().batch_execute(statements).unwrap_or_else(|error| panic!("{statements}: {error:?}"));
    }

    /// The single value that a query returns.
    pub fn value<T: FromSqlOwned>(&self, query: &str) -> T {
        self.client().query_one(query, &[]).unwrap_or_else(|error| panic!("{query}: {error:?}")).get(0)
    }

    /// Runs PL/pgSQL statements before each `INSERT` into `keyval_keys`.
    pub fn before_each_put(&self, body: &str) {
        self.execute(&format!(
            "CREATE FUNCTION hook() RETURNS trigger LANGUAGE plpgsql AS $$ BEGIN {body}; RETURN NULL; END $$;
             CREATE TRIGGER hook BEFORE INSERT ON keyval_keys EXECUTE FUNCTION hook()"
        ));
    }

    /// Loads the output of `pg_dump`.
    pub fn load(&self, dump: &Path) {
        let mut psql = Command::new(self.programs.join("psql"));
        let output = psql.args(["-X", "-v", "ON_ERROR_STOP=1", "-d", &self.url(), "-f"]).arg(dump).output();
        let output = output.expect("psql is installed");
        assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    }

    /// Writes a file into the data directory and returns its path.
    pub fn write_file(&self, name: &str, text: &str) -> PathBuf {
        let path = self.directory.path().join("data").join(name);
        fs::write(&path, text).expect("a writable directory");
        fs::set_permissions(&path, fs::Permissions::from_mode(0o600)).expect("an own file");
        if let Some((id, group)) = self.user {
            chown(&path, Some(id), Some(group)).expect("root can change the owner");
        }
        path
    }

    /// Creates a standby that receives nothing from now on.
    pub fn create_lagging_standby(&self) {
        let mut command = self.unprivileged(&self.programs.join("pg_basebackup"));
        let status = command.args(["-D", "standby", "--checkpoint=fast", "--no-sync", "-d", &self.url()]).status();
        assert!(status.expect("pg_basebackup is installed").success());
    }

    /// Replaces the server by the standby from `create_lagging_standby`, at the same address.
    pub fn promote_standby(&mut self) {
        self.stop();
        let [data, standby, failed] = ["data", "standby", "failed"].map(|name| self.directory.path().join(name));
        fs::rename(&data, failed).and_then(|()| fs::rename(standby, &data)).expect("a standby exists");
        self.resume();
    }

    /// Starts PgBouncer in front of the server. Consecutive transactions get a server connection without any session
    /// state. Returns `None` if PgBouncer is not installed.
    pub fn start_bouncer(&self, pool_mode: &str) -> Option<Bouncer> {
        let program = Path::new("/usr/sbin/pgbouncer");
        if !program.exists() {
            skip("pgbouncer");
            return None;
        }
        let (port, server_port) = (free_port(), self.port);
        let settings = format!(
            "[databases]\npostgres = host={HOST} port={server_port} user=keyval\n\
             [pgbouncer]\nlisten_addr = {HOST}\nlisten_port = {port}\nunix_socket_dir =\nauth_type = any\n\
             pool_mode = {pool_mode}\ndefault_pool_size = 2\nserver_reset_query_always = 1\n"
        );
        let process = self.unprivileged(program).arg("-q").arg(self.write_file("pgbouncer.ini", &settings)).spawn();
        let url = format!("postgres://keyval@{HOST}:{port}/postgres");
        let bouncer = Bouncer { process: process.expect("PgBouncer starts"), url };
        wait_until("PgBouncer listens", || TcpStream::connect((HOST, port)).is_ok());
        Some(bouncer)
    }

    pub fn restart(&mut self) {
        self.stop();
        self.resume();
    }

    /// Stops the server immediately, as a power loss would.
    pub fn stop(&mut self) {
        let Some(mut process) = self.process.take() else { return };
        // Use a signal that PostgreSQL handles: SIGKILL would leave its child processes running.
        let _ = kill_process(Pid::from_child(&process), Signal::QUIT);
        process.wait().expect("the process is our child");
    }

    /// Starts the stopped server on its existing data.
    pub fn resume(&mut self) {
        assert!(self.launch(), "PostgreSQL exits at its start");
    }

    /// Starts the process, and waits until it accepts connections. Returns false if it exits instead.
    fn launch(&mut self) -> bool {
        let log = fs::File::create(self.directory.path().with_extension("log")).expect("room for a log");
        let port = self.port.to_string();
        let mut command = self.command("postgres");
        command.args(["-h", HOST, "-p", &port, "-k"]).arg(self.socket_directory()).stdout(Stdio::null()).stderr(log);
        let process = self.process.insert(command.spawn().expect("it is installed"));
        let mut has_exited = false;
        wait_until("PostgreSQL accepts connections", || {
            has_exited = process.try_wait().is_ok_and(|status| status.is_some());
            // On the port, another test's server might answer.
            let mut ask = Command::new(self.programs.join("pg_isready"));
            ask.args(["-q", "-p", &port, "-h"]).arg(self.directory.path());
            has_exited || ask.status().is_ok_and(|answer| answer.success())
        });
        self.process.take_if(|_| has_exited);
        !has_exited
    }

    fn command(&self, program: &str) -> Command {
        let mut command = self.unprivileged(&self.programs.join(program));
        command.arg("-D").arg(self.directory.path().join("data"));
        command
    }

    fn unprivileged(&self, program: &Path) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.directory.path());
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

/// A PgBouncer that is stopped on drop.
pub struct Bouncer {
    process: Child,
    pub url: String,
}

impl Drop for Bouncer {
    fn drop(&mut self) {
        let _ = self.process.kill();
        let _ = self.process.wait();
    }
}

/// Polls until the condition holds, and panics if it does not in time.
pub fn wait_until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < START_TIMEOUT, "timed out waiting until {what}");
        thread::sleep(Duration::from_millis(20)); // polling interval
    }
}

/// Text of this length that does not compress.
pub fn incompressible(seed: u64, length: usize) -> String {
    let hash = |index: usize| twox_hash::XxHash3_64::oneshot_with_seed(seed, &index.to_le_bytes());
    (0..length).map(|index| char::from(b'0' + (hash(index) % 75) as u8)).collect()
}

pub fn free_port() -> u16 {
    TcpListener::bind((HOST, 0)).and_then(|listener| listener.local_addr()).expect("a free port").port()
}

fn skip(package: &str) {
    let is_needed = env::var_os(REQUIRED_VARIABLE).is_some() || env::var("CI").is_ok_and(|value| value == "true");
    assert!(!is_needed, "{package} is not installed, but CI or {REQUIRED_VARIABLE} requires it");
    // Unlike `eprintln!`, this is not captured by the test harness.
    let _ = writeln!(io::stderr(), "skipped: needs {package} (apt-get install {package})");
}

/// The directory of the server's programs: that of the newest Debian package, or else one on `PATH`.
fn programs() -> Option<PathBuf> {
    let versions = fs::read_dir("/usr/lib/postgresql").into_iter().flatten().flatten();
    let mut places: Vec<PathBuf> = versions.map(|version| version.path().join("bin")).collect();
    places.sort_by(|one, other| other.cmp(one));
    places.extend(env::split_paths(&env::var_os("PATH").unwrap_or_default()));
    let is_whole = |place: &PathBuf| ["initdb", "postgres", "pg_isready"].iter().all(|name| place.join(name).exists());
    places.into_iter().find(is_whole)
}

/// Looks up a numeric id of the given user, or of the current one.
fn number(user: &str, which: &str) -> Option<u32> {
    let arguments = [which, user];
    let told = Command::new("id").args(arguments.iter().filter(|it| !it.is_empty())).output().ok()?;
    String::from_utf8(told.stdout).ok()?.trim().parse().ok()
}
