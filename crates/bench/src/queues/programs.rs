//! Runs the producers and workers of tests/programs, which must be below the current directory.
//!
//! A producer adds a job for each line of its input. A worker appends a line to the file `done` for each job that it has finished.

use std::fmt::Display;
use std::fs;
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Child, ChildStdin, Stdio};
use std::time::Duration;

use rustix::process::{Pid, Signal, kill_process_group};

use crate::machine::Cores;
use crate::servers::{self, Folder};
use keyval_local::layout::fresh_name;

const PROGRAMS: &str = "tests/programs";

/// How long the check for a program's libraries may take.
const CHECK_TIMEOUT: Duration = Duration::from_secs(30);

/// The resolution of a round's duration.
const POLL_INTERVAL: Duration = Duration::from_millis(10);

/// A job queue.
pub(super) struct Library {
    pub(super) name: &'static str,
    /// Relative to [`PROGRAMS`].
    file: &'static str,
    /// The jobs of a round, which take a few seconds.
    pub(super) jobs: usize,
    /// The command that installs the library.
    install: &'static str,
}

const INSTALL_JAVASCRIPT: &str = "tests/programs/install.sh javascript";
const INSTALL_PYTHON: &str = "tests/programs/install.sh python";

pub(super) const LIBRARIES: [Library; 4] = [
    Library { name: "BullMQ", file: "javascript/bullmq_failover.js", jobs: 2_000, install: INSTALL_JAVASCRIPT },
    Library { name: "Sidekiq", file: "ruby/sidekiq_roles.rb", jobs: 3_000, install: "apt-get install ruby-sidekiq" },
    Library { name: "Celery", file: "python/celery_failover.py", jobs: 600, install: INSTALL_PYTHON },
    Library { name: "RQ", file: "python/rq_failover.py", jobs: 75, install: INSTALL_PYTHON },
];

/// How to install a library. `None` if `name` is not one of them.
pub(crate) fn install_hint(name: &str) -> Option<String> {
    let install = LIBRARIES.iter().find(|library| library.name == name)?.install;
    Some(format!("Run `{install}`, and then the benchmark, in a checkout of keyval"))
}

/// The program of an installed library.
pub(super) struct Program {
    launcher: PathBuf,
    file: String,
    cores: Vec<usize>,
}

/// A running worker, with the folder that it shares with its producers.
pub(super) struct Worker {
    address: String,
    folder: PathBuf,
    _processes: ProcessGroup,
}

/// A running producer.
pub(super) struct Producer {
    pub(super) input: ChildStdin,
    _processes: ProcessGroup,
}

/// A process and those that it forks. Dropping this kills them.
struct ProcessGroup(Child);

impl Drop for ProcessGroup {
    fn drop(&mut self) {
        // The leader has not been waited for, so its id cannot have been reused.
        let _ = kill_process_group(Pid::from_child(&self.0), Signal::KILL);
        let _ = self.0.wait();
    }
}

impl Program {
    /// `None` if the program or its libraries are missing.
    pub(super) fn find(library: &Library, folder: &Folder, cores: &Cores) -> Option<Self> {
        let programs = fs::canonicalize(PROGRAMS).ok()?;
        let (launcher, file) = (programs.join("run.sh"), programs.join(library.file).display().to_string());
        servers::run(&launcher, &["--check", &file], folder, CHECK_TIMEOUT).ok()?;
        Some(Self { launcher, file, cores: cores.client.clone() })
    }

    pub(super) fn start_worker(&self, address: &str, parent: &Folder) -> Result<Worker, String> {
        let folder = parent.path().join(fresh_name());
        let created = fs::create_dir(&folder).and_then(|()| fs::write(folder.join("done"), ""));
        created.map_err(|error| format!("{}: {error}", folder.display()))?;
        let processes = self.start("work", address, &folder)?;
        Ok(Worker { address: address.to_owned(), folder, _processes: processes })
    }

    /// Starts a producer of jobs for `worker`.
    pub(super) fn start_producer(&self, worker: &Worker) -> Result<Producer, String> {
        let mut processes = self.start("enqueue", &worker.address, &worker.folder)?;
        let input = processes.0.stdin.take().expect("the input is piped");
        Ok(Producer { input, _processes: processes })
    }

    fn start(&self, role: &str, address: &str, folder: &Path) -> Result<ProcessGroup, String> {
        let spawn = || {
            let mut command = servers::tied_command(&self.launcher, &[&self.file, role], &folder.join("log"))?;
            command.env("REDIS_URL", format!("redis://{address}")).current_dir(folder).process_group(0);
            command.stdin(Stdio::piped()).stdout(Stdio::null()).spawn()
        };
        let failed = |error: std::io::Error| format!("{} cannot be started: {error}", self.file);
        servers::on(&self.cores, || spawn().map(ProcessGroup).map_err(failed))
    }
}

impl Worker {
    /// The number of jobs that the worker has finished since it started.
    pub(super) fn finished(&self) -> Result<usize, String> {
        let path = self.folder.join("done");
        let lines = fs::read(&path).map_err(|error| format!("{}: {error}", path.display()))?;
        Ok(memchr::memchr_iter(b'\n', &lines).count())
    }

    /// Waits until at least `jobs` are finished, and returns how many are.
    pub(super) fn wait_for(&self, jobs: usize, limit: Duration) -> Result<usize, String> {
        let mut finished = 0;
        let waited = servers::until_every(POLL_INTERVAL, limit, || {
            finished = self.finished()?;
            if finished >= jobs { Ok(()) } else { Err(format!("only {finished} of {jobs} jobs are done")) }
        });
        waited.map_err(|why| self.with_log(why))?;
        Ok(finished)
    }

    /// An error, with the last lines of the error output of the worker and its producers.
    pub(super) fn with_log(&self, error: impl Display) -> String {
        let log = fs::read_to_string(self.folder.join("log")).unwrap_or_default();
        let lines: Vec<&str> = log.lines().collect();
        format!("{error}\n{}", lines[lines.len().saturating_sub(10)..].join("\n"))
    }
}
