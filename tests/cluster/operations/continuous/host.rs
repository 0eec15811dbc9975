//! A mesh with backups on a host whose clock can be wrong, and whose backup directory can be swapped.

use std::fs::{self, File};
use std::os::unix::fs::symlink;
use std::path::PathBuf;
use std::process::Output;

use keyval_os::clock::{CAN_RUN_FAST, LEAD_VARIABLE};
use tempfile::TempDir;

use super::*;

pub struct Host {
    pub mesh: Mesh,
    folder: TempDir,
}

impl Host {
    /// The backups go to `backups`, which is a link to the directory `first`.
    pub fn start(plan: Plan, schedule: &str, lead_seconds: u64) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let path = |name: &str| folder.path().join(name).display().to_string();
        fs::create_dir(path("first")).expect("a folder");
        symlink("first", path("backups")).expect("a link");
        set_lead(folder.path().join("lead"), lead_seconds);
        let plan = continuous(plan, schedule, &path("backups")).with(LEAD_VARIABLE, &path("lead"));
        Self { mesh: start(plan.with("KEYVAL__BACKUP__KEEP", "3")), folder }
    }

    pub fn at(&self) -> &str {
        &self.mesh.nodes[0].client
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.folder.path().join(name)
    }

    pub fn set_lead(&self, seconds: u64) {
        set_lead(self.path("lead"), seconds);
    }

    pub fn now_ms(&self) -> u64 {
        wall_ms() + fs::metadata(self.path("lead")).expect("a file").len() * 1_000
    }

    /// The log starts again in the directory `second`, as if a node with its own disk had taken over.
    pub fn move_backups(&self) {
        fs::create_dir(self.path("second")).expect("a folder");
        symlink("second", self.path("link")).expect("a link");
        fs::rename(self.path("link"), self.path("backups")).expect("it is replaced");
    }

    /// A program that runs on this host, in the directory that has `backups`.
    pub fn command(&self, program: &str) -> Command {
        let mut command = Command::new(program);
        command.current_dir(self.folder.path()).env(LEAD_VARIABLE, self.path("lead")).env("KEYVAL_AT", self.at());
        command
    }

    /// Runs the binary with `--json`. The error is its standard error.
    pub fn keyval(&self, line: &str) -> Result<Value, String> {
        let output = self.command(binary()).args(line.split_whitespace()).arg("--json").output();
        match output.expect("it starts") {
            Output { status, stdout, .. } if status.success() => Ok(serde_json::from_slice(&stdout).expect("JSON")),
            Output { stderr, .. } => Err(String::from_utf8_lossy(&stderr).into_owned()),
        }
    }

    /// Waits until the log has all writes so far. Returns a time after that cut, and well before the next write.
    pub fn await_log(&self) -> u64 {
        let start_ms = self.now_ms();
        until_every(Duration::from_millis(100), "the log has the present", PATIENCE, || {
            let spans = spans(&self.keyval("ctl backup list backups").unwrap_or_default());
            spans.last().is_some_and(|span| (start_ms + 1..=self.now_ms()).contains(&span.1))
        });
        let time_ms = self.now_ms() + 1;
        until("no cut of that time can begin", PATIENCE, || self.now_ms() > time_ms + 250);
        time_ms
    }
}

fn set_lead(path: PathBuf, seconds: u64) {
    let file = File::options().create(true).truncate(false).write(true).open(path).expect("a file");
    assert!(seconds == 0 || can_set_clock(), "this binary's clock cannot be set");
    file.set_len(seconds).expect("it is resized");
}

/// A release build's clock cannot be set, and another binary may be one.
pub fn can_set_clock() -> bool {
    CAN_RUN_FAST && std::env::var_os("KEYVAL_BINARY").is_none()
}
