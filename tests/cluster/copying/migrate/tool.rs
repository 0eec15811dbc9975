//! Runs `keyval migrate` or `keyval mirror` with `--json`, and reads what it prints.

use std::fs::{self, File};
use std::process::{Child, Command, Stdio};

use rustix::process::{Pid, Signal, kill_process};
use serde_json::Value;

use crate::copying::rdb::TIMEOUT;
use crate::mesh::{binary, until};

/// A run, which is killed on drop.
pub struct Tool {
    child: Child,
    folder: tempfile::TempDir,
}

impl Tool {
    pub fn start(from: &str, at: &str, flags: &[&str]) -> Self {
        Self::spawn(&["migrate", "--json", "--from", from, "--at", at], flags)
    }

    pub fn spawn(arguments: &[&str], flags: &[&str]) -> Self {
        let folder = tempfile::tempdir().expect("a folder");
        let [stdout, stderr] = ["stdout", "stderr"].map(|name| File::create(folder.path().join(name)).expect("a file"));
        let mut command = Command::new(binary());
        command.args(arguments).args(flags);
        Self {
            child: command.stdin(Stdio::null()).stdout(stdout).stderr(stderr).spawn().expect("keyval starts"),
            folder,
        }
    }

    /// Returns once the snapshot is loaded.
    pub fn follow(from: &str, at: &str, flags: &[&str]) -> Self {
        let mut tool = Self::start(from, at, flags);
        tool.until("it follows", |line| line["phase"] == "following");
        tool
    }

    fn read(&self, name: &str) -> String {
        fs::read_to_string(self.folder.path().join(name)).expect("text")
    }

    pub fn stderr(&self) -> String {
        self.read("stderr")
    }

    pub fn lines(&self) -> Vec<Value> {
        let stdout = self.read("stdout");
        let complete = stdout.split_inclusive('\n').filter(|line| line.ends_with('\n'));
        complete.map(|line| serde_json::from_str(line).expect("a line of JSON")).collect()
    }

    pub fn last(&self) -> Value {
        self.lines().pop().unwrap_or_default()
    }

    /// Waits for the last line to meet a condition.
    pub fn until(&mut self, what: &str, condition: impl Fn(&Value) -> bool) {
        until(what, TIMEOUT, || {
            assert!(self.child.try_wait().expect("a child").is_none(), "it has exited: {}", self.stderr());
            condition(&self.last())
        });
    }

    /// Waits until it has followed this many further writes.
    pub fn until_more_writes(&mut self, count: u64) {
        let goal = self.last()["commands"].as_u64().expect("a count") + count;
        self.until("it follows more writes", |line| line["commands"].as_u64() >= Some(goal));
    }

    pub fn signal(&self, signal: Signal) {
        kill_process(Pid::from_child(&self.child), signal).expect("the process exists");
    }

    fn exit_code(&mut self) -> Option<i32> {
        until("it exits", TIMEOUT, || self.child.try_wait().expect("a child").is_some());
        self.child.wait().expect("a child").code()
    }

    #[track_caller]
    pub fn cut_over(self) -> Self {
        self.signal(Signal::USR1);
        let tool = self.succeeds();
        assert_eq!(tool.last()["live"], true);
        tool
    }

    #[track_caller]
    pub fn succeeds(mut self) -> Self {
        assert_eq!(self.exit_code(), Some(0), "{}{}", self.read("stdout"), self.stderr());
        self
    }

    #[track_caller]
    pub fn fails_with(mut self, text: &str) -> Self {
        assert_eq!(self.exit_code(), Some(1), "{}", self.stderr());
        assert!(self.stderr().contains(text), "no `{text}` in {}", self.stderr());
        self
    }

    pub fn has_restarted(&self) -> bool {
        self.stderr().contains("starting the copy again")
    }
}

impl Drop for Tool {
    fn drop(&mut self) {
        if std::thread::panicking() {
            eprintln!("the tool: {}\n{}", self.last(), self.stderr());
        }
        let _ = self.child.kill();
        let _ = self.child.wait();
    }
}
