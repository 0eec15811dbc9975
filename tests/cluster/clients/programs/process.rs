//! Starts the programs of `tests/programs`, and stops them together with their workers.

use std::io::{self, Write};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, ExitStatus, Stdio};
use std::{env, fs, thread};

use rustix::process::{Pid, Signal, kill_process_group};
use tempfile::NamedTempFile;

use super::PATIENCE;
use crate::mesh::until;

/// Names the folder of the installed libraries, which must then be complete.
const INSTALLED: &str = "KEYVAL_PROGRAMS";

pub fn sources() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/programs")
}

/// A program whose libraries are installed.
pub struct Program {
    path: PathBuf,
}

impl Program {
    /// None if the libraries are missing and the test may be skipped.
    pub fn find(file: &str) -> Option<Self> {
        let path = sources().join(file);
        let check = Command::new(sources().join("run.sh")).arg("--check").arg(&path).output().expect("run.sh starts");
        if check.status.success() {
            return Some(Self { path });
        }
        let advice = String::from_utf8_lossy(&check.stderr);
        let is_required = env::var_os(INSTALLED).is_some() || env::var("CI").is_ok_and(|value| value == "true");
        assert!(!is_required, "cannot run {file}, which CI or {INSTALLED} requires: {advice}");
        // Unlike `eprintln!`, this is not captured by the test harness.
        let _ = write!(io::stderr(), "skipped {file}: {advice}");
        None
    }

    pub fn start(&self, arguments: &[&str], environment: &[(&str, &str)], folder: &Path) -> Process {
        let [output, errors] = [(); 2].map(|()| NamedTempFile::new().expect("a temporary file"));
        let child = Command::new(sources().join("run.sh"))
            .arg(&self.path)
            .args(arguments)
            .envs(environment.iter().copied())
            .current_dir(folder)
            .stdin(Stdio::piped())
            .stdout(output.reopen().expect("a second handle"))
            .stderr(errors.reopen().expect("a second handle"))
            .process_group(0)
            .spawn()
            .expect("run.sh starts");
        Process { name: format!("{} {}", self.path.display(), arguments.join(" ")), child, output, errors }
    }
}

/// A running program. Its process group is killed on drop, and its last output is shown if the test has failed.
pub struct Process {
    name: String,
    child: Child,
    output: NamedTempFile,
    errors: NamedTempFile,
}

impl Process {
    pub fn send_line(&mut self, line: &str) {
        writeln!(self.child.stdin.as_mut().expect("an open pipe"), "{line}").expect("the program reads its input");
    }

    /// The standard output so far.
    pub fn output(&self) -> Vec<String> {
        complete_lines(self.output.path())
    }

    /// The standard error so far.
    pub fn errors(&self) -> Vec<String> {
        complete_lines(self.errors.path())
    }

    pub fn exit_status(&mut self) -> Option<ExitStatus> {
        self.child.try_wait().expect("a child process")
    }

    /// Closes the input, waits for a successful exit, and returns the standard output.
    pub fn finish(mut self) -> Vec<String> {
        drop(self.child.stdin.take());
        until("the program exits", PATIENCE, || self.exit_status().is_some());
        let status = self.exit_status().expect("it has exited");
        assert!(status.success(), "{}: {status}", self.name);
        self.output()
    }

    pub fn print_last_lines(&self) {
        for (stream, file) in [("output", &self.output), ("errors", &self.errors)] {
            let lines = complete_lines(file.path());
            eprintln!("--- {stream} of {} ---\n{}", self.name, lines[lines.len().saturating_sub(40)..].join("\n"));
        }
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        let _ = kill_process_group(Pid::from_child(&self.child), Signal::KILL);
        let _ = self.child.wait();
        if thread::panicking() {
            self.print_last_lines();
        }
    }
}

/// The lines of a file that another process is writing, without an unfinished last one.
pub fn complete_lines(path: &Path) -> Vec<String> {
    let bytes = fs::read(path).unwrap_or_default();
    let text = String::from_utf8_lossy(&bytes);
    text.split_inclusive('\n').filter_map(|line| line.strip_suffix('\n')).map(str::to_owned).collect()
}
