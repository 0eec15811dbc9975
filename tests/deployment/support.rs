//! Running programs, waiting for conditions and reading YAML.

use std::env;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus};
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};
use serde::Deserialize;
use serde_json::Value;

pub const BINARY: &str = env!("CARGO_BIN_EXE_keyval");

const DEADLINE: Duration = Duration::from_secs(90);

pub fn in_checkout(path: &str) -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join(path)
}

/// Whether a program starts. If it does not, the test is skipped, or fails with `CI=true`.
pub fn is_installed(program: &str, hint: &str) -> bool {
    let is_installed = Command::new(program).arg("--help").output().is_ok();
    if !is_installed {
        assert!(env::var("CI").as_deref() != Ok("true"), "{program} is missing: {hint}");
        eprintln!("skipped, because {program} is missing: {hint}");
    }
    is_installed
}

/// The standard output of a command that succeeds, or everything that it printed if it fails.
pub fn try_run(command: &mut Command) -> Result<String, String> {
    let output = command.output().unwrap_or_else(|error| panic!("{command:?}: {error}"));
    let stdout = String::from_utf8_lossy(&output.stdout).into_owned();
    if output.status.success() { Ok(stdout) } else { Err(stdout + &String::from_utf8_lossy(&output.stderr)) }
}

pub fn run(command: &mut Command) -> String {
    try_run(command).unwrap_or_else(|output| panic!("{command:?} failed:\n{output}"))
}

#[track_caller]
pub fn until(what: &str, mut condition: impl FnMut() -> bool) {
    let start = Instant::now();
    while !condition() {
        assert!(start.elapsed() < DEADLINE, "not within {DEADLINE:?}: {what}");
        std::thread::sleep(Duration::from_millis(100)); // polling interval
    }
}

/// Waits until no other test runs a mesh. Debug builds that share the cores would miss heartbeats.
pub fn take_turn() -> MutexGuard<'static, ()> {
    static TURN: Mutex<()> = Mutex::new(());
    TURN.lock().unwrap_or_else(PoisonError::into_inner)
}

pub fn parse_yaml(text: &str) -> Vec<Value> {
    serde_yaml_ng::Deserializer::from_str(text).map(|document| Value::deserialize(document).expect("YAML")).collect()
}

pub fn items(list: &Value) -> &[Value] {
    list.as_array().map_or(&[], Vec::as_slice)
}

#[track_caller]
pub fn text(value: &Value) -> &str {
    value.as_str().unwrap_or_else(|| panic!("{value} is not a string"))
}

/// A child process that is killed on drop.
pub struct Process(Child);

impl Process {
    pub fn spawn(command: &mut Command) -> Self {
        Self(command.spawn().expect("the program starts"))
    }

    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.0.try_wait().expect("a child process")
    }

    pub fn terminate(&mut self) {
        assert_eq!(self.exit_status(), None, "the process has already exited");
        kill_process(Pid::from_child(&self.0), Signal::TERM).expect("a child process");
    }

    pub fn wait(&mut self) -> ExitStatus {
        until("the process exits", || self.exit_status().is_some());
        self.exit_status().expect("it has exited")
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = self.0.kill();
        let _ = self.0.wait();
    }
}
