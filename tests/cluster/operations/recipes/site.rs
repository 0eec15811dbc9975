//! A mesh with TLS, a password and a continuous backup, and the shell of its operator.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::{Command, Output};
use std::time::Duration;

use keyval_client::{Client, ClientError};
use keyval_messages::client::Reply;
use serde_json::Value;
use tempfile::TempDir;

use crate::copying::rdb::contents::{Contents, contents_of};
use crate::copying::rdb::data::run;
use crate::mesh::{Mesh, Plan, binary, until, until_every};
use crate::operations::{PATIENCE, wall_ms};
use crate::security::certificates::{Authority, Identity};

const MANUAL: &str = include_str!("../../../../docs/backups.md");
const PASSWORD: &str = "a-password-for-the-test";
const POLL: Duration = Duration::from_millis(200);

pub const FLUSH: &str = "Someone ran FLUSHALL";
pub const DELETION: &str = "Someone deleted keys";
pub const DEPLOYMENT: &str = "A deployment wrote bad data";
pub const LOST_MESH: &str = "The mesh is lost";

/// The script of a recipe, with only the example's time and id replaced. Its last line is the
/// only one that changes anything.
pub fn recipe(heading: &str, time: &str, mesh: &str) -> String {
    let (_, section) = MANUAL.split_once(&format!("\n### {heading}\n")).expect("the manual has the heading");
    let script = section.split("```").nth(1).and_then(|block| block.strip_prefix("sh\n")).expect("a script").trim();
    let (shown, last) = script.rsplit_once('\n').unwrap_or(("", script));
    let only_shows =
        |line: &str| ["keyval ctl flushed ", "keyval ctl backup list "].iter().any(|it| line.starts_with(it));
    assert!(shown.lines().all(only_shows) && last.starts_with("keyval restore ") && !last.contains(['&', ';']));
    script.replace("2026-03-01 14:29:59", time).replace("OLD-ID", mesh)
}

/// All that a recovery may change.
#[derive(Clone, Debug, PartialEq)]
pub struct State {
    /// With the libraries.
    pub keys: Contents,
    /// The definition and aliases of each index, by database and name.
    pub indexes: BTreeMap<String, String>,
    pub users: Reply,
    pub settings: Value,
}

pub struct Site {
    pub mesh: Mesh,
    plan: Plan,
    authority: Authority,
    identity: Identity,
    folder: TempDir,
}

impl Site {
    pub fn start(plan: Plan) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        ["backups", "bin"].iter().for_each(|name| fs::create_dir(folder.path().join(name)).expect("a folder"));
        symlink(binary(), folder.path().join("bin/keyval")).expect("a link");
        let authority = Authority::new("ca");
        let identity = authority.node("node");
        let target = folder.path().join("backups").display().to_string();
        let backup = [("SCHEDULE", "@yearly"), ("TARGET", &target), ("CONTINUOUS", "true")];
        let plan = backup.iter().fold(plan, |plan, (key, value)| plan.with(&format!("KEYVAL__BACKUP__{key}"), value));
        let plan = plan.with("KEYVAL__CLIENT__PASSWORD", PASSWORD);
        let mut site = Self { mesh: Mesh::without_nodes(plan.clone()), plan, authority, identity, folder };
        site.add_nodes();
        site
    }

    fn add_nodes(&mut self) {
        for count in 1..=self.plan.nodes {
            self.mesh.add_with(0, &self.authority.settings(&self.identity));
            self.until_serving(count);
        }
    }

    /// Replaces the mesh with a new one from the same files. Returns the id of the old one.
    pub fn reinstall(&mut self) -> String {
        let id = self.json(&["MESH", "STATUS"])["mesh"].as_str().expect("an id").to_owned();
        self.mesh.kill_all();
        self.mesh = Mesh::without_nodes(self.plan.clone());
        self.add_nodes();
        id
    }

    /// Kills all nodes, which have no archive, and starts them again.
    pub fn lose_all_copies(&mut self) {
        self.mesh.kill_all();
        (0..self.plan.nodes).for_each(|node| self.mesh.restart(node));
        self.until_serving(self.plan.nodes);
    }

    fn until_serving(&self, nodes: usize) {
        until_every(POLL, "the mesh serves", PATIENCE, || {
            let Ok(mut client) = self.try_connect() else { return false };
            let status: Value = client.json(&["MESH", "STATUS"]).unwrap_or_default();
            let is_still = status["progress"].is_null() && status["ranges"]["loading"] == 0;
            status["nodes"]["up"] == nodes && is_still && client.call(&["DEL", "absent"]).is_ok()
        });
    }

    fn try_connect(&self) -> Result<Client, ClientError> {
        let connector = self.authority.connector(None);
        Client::connect_with(Some(&connector), &self.mesh.nodes[0].client, Some(PASSWORD), PATIENCE)
    }

    pub fn connect(&self) -> Client {
        self.try_connect().expect("a connection")
    }

    /// Runs one command a line, beginning in database 0.
    pub fn run(&self, script: &str) {
        run(&mut self.connect(), script);
    }

    pub fn json(&self, command: &[&str]) -> Value {
        self.connect().json(command).expect("JSON")
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub fn shell(&self, script: &str) -> Command {
        let mut command = Command::new("bash");
        command.args(["-e", "-c", script]).current_dir(self.folder.path()).env("TMPDIR", self.folder.path());
        command.env("PATH", format!("{}:{}", self.path("bin").display(), std::env::var("PATH").unwrap_or_default()));
        command.env("KEYVAL_AT", &self.mesh.nodes[0].client).env("KEYVAL_TLS_CA", &self.authority.file);
        command.env("KEYVAL_CLIENT_PASSWORD", PASSWORD);
        command
    }

    /// Returns all output.
    #[track_caller]
    pub fn expect(&self, code: i32, script: &str) -> String {
        let Output { status, stdout, stderr } = self.shell(script).output().expect("it starts");
        let output = String::from_utf8_lossy(&[stdout, stderr].concat()).into_owned();
        assert_eq!(status.code(), Some(code), "{script}: {output}");
        output
    }

    /// Waits until the log has all writes so far. Returns a time after that cut, and well before the next write.
    pub fn await_log(&self) -> String {
        let id = self.json(&["MESH", "STATUS"])["mesh"].clone();
        // A cut has the libraries, users and settings from just before it began.
        let start_ms = wall_ms() + 250;
        until_every(POLL, "the log has the present", PATIENCE, || {
            let output = self.shell("exec keyval ctl backup list backups --json").output().expect("it starts");
            let listing: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
            let log = listing["logs"].as_array().into_iter().flatten().find(|log| log["mesh"] == id);
            let spans = log.and_then(|log| log["spans"].as_array()).into_iter().flatten();
            spans.into_iter().any(|span| span["to_ms"].as_u64() > Some(start_ms))
        });
        let time_ms = wall_ms() + 1;
        until("no cut of that time can begin", PATIENCE, || wall_ms() > time_ms + 250);
        time_ms.to_string()
    }

    pub fn state(&self) -> State {
        let client = &mut self.connect();
        let Ok(Reply::Array(listed)) = client.call(&["MESH", "INDEXES"]) else { panic!("no indexes") };
        let index = |entry: Reply| match &entry {
            Reply::Array(fields) => match &fields[1] {
                Reply::Array(arguments) => (format!("{:?} {:?}", fields[0], arguments[0]), format!("{entry:?}")),
                other => panic!("{other:?}"),
            },
            other => panic!("{other:?}"),
        };
        let mut settings: Value = client.json(&["MESH", "SETTINGS"]).expect("JSON");
        // A parameter that was set back to its default is still listed.
        let names = ["CONFIG", "GET", "hz", "timeout", "maxmemory", "backup.keep", "backup.schedule"];
        settings["parameters"] = format!("{:?}", client.call(&names).expect("a reply")).into();
        State {
            indexes: listed.into_iter().map(index).collect(),
            users: client.call(&["ACL", "LIST"]).expect("a reply"),
            settings,
            keys: contents_of(client, &[0, 2]),
        }
    }
}

/// The command that a restore has printed for undoing it.
pub fn undo_command(output: &str) -> Option<&str> {
    output.lines().find_map(|line| line.split_once("undo it with: ")).map(|(_, command)| command)
}

/// Loads a library whose functions return this number.
pub fn load_library(client: &mut Client, name: &str, functions: &[&str], number: u64) -> Result<Reply, ClientError> {
    let register = |function: &&str| format!("redis.register_function('{function}', function() return {number} end)\n");
    let source = format!("#!lua name={name}\n{}", functions.iter().map(register).collect::<String>());
    client.call(&["FUNCTION", "LOAD", "REPLACE", &source])
}
