//! Describes the machine, pins processes to cores, and reads their CPU time and memory use.

use std::fs;
use std::path::Path;
use std::time::Duration;

use rustix::thread::{CpuSet, sched_getaffinity, sched_setaffinity};
use rustix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

/// The cores of the servers and of the load generator.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Cores {
    /// The cores that all servers share.
    pub(super) server: Vec<usize>,
    /// One core for each thread of the load generator.
    pub(super) client: Vec<usize>,
}

impl Cores {
    /// Gives the servers the last `server` cores, and the client up to four others. With one core, they share it.
    pub(super) fn split(server: usize) -> Result<Self, String> {
        let all = allowed()?;
        if all.len() < 2 {
            return Ok(Self { server: all.clone(), client: all });
        }
        let (client, server) = all.split_at(all.len() - server.clamp(1, all.len() - 1));
        Ok(Self { server: server.to_vec(), client: client.iter().take(4).copied().collect() })
    }
}

/// The cores this process may use.
pub(super) fn allowed() -> Result<Vec<usize>, String> {
    let set = sched_getaffinity(None).map_err(|error| format!("cannot read the CPU affinity: {error}"))?;
    Ok((0..CpuSet::MAX_CPU).filter(|core| set.is_set(*core)).collect())
}

/// Pins this thread, and the threads and processes that it later starts, to these cores.
pub(super) fn pin(cores: &[usize]) -> Result<(), String> {
    let mut set = CpuSet::new();
    cores.iter().for_each(|core| set.set(*core));
    sched_setaffinity(None, &set).map_err(|error| format!("cannot pin to cores {cores:?}: {error}"))
}

/// The CPU time of this process.
pub(super) fn own_cpu() -> Duration {
    let spent = clock_gettime(ClockId::ProcessCPUTime);
    Duration::new(spent.tv_sec.unsigned_abs(), spent.tv_nsec as u32)
}

/// The user and system time of a process and its children, such as those that Redis forks to rewrite its append-only file.
pub(super) fn cpu_of(pid: u32) -> Result<Duration, String> {
    let running = fs::read_to_string(format!("/proc/{pid}/task/{pid}/children")).unwrap_or_default();
    let running: Duration = running.split_whitespace().filter_map(|child| cpu_of(child.parse().ok()?).ok()).sum();
    // The first figure is exact but lacks the threads that have exited. The second is rounded down.
    let own = cpu_of_threads(pid)?.max(cpu_in_stat(pid, OWN_TIMES)?);
    Ok(own + running + cpu_in_stat(pid, TIMES_OF_EXITED_CHILDREN)?)
}

/// The position of `utime` in /proc/PID/stat, counted from the field after the name.
const OWN_TIMES: usize = 11;
/// The position of `cutime`.
const TIMES_OF_EXITED_CHILDREN: usize = 13;

/// The sum of a user time in /proc/PID/stat and the system time that follows it.
fn cpu_in_stat(pid: u32, position: usize) -> Result<Duration, String> {
    /// The unit of times in /proc.
    const TICK: Duration = Duration::from_millis(10);
    let path = format!("/proc/{pid}/stat");
    let text = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    // The name may contain spaces.
    let fields = text.rsplit(')').next().unwrap_or_default().split_whitespace().skip(position).take(2);
    let ticks: Result<u32, _> = fields.map(str::parse::<u32>).sum();
    ticks.map(|ticks| TICK * ticks).map_err(|error| format!("{path}: {error}"))
}

/// The time of a process's running threads, in nanoseconds as the scheduler counts them.
fn cpu_of_threads(pid: u32) -> Result<Duration, String> {
    let tasks = format!("/proc/{pid}/task");
    let failed = |error| format!("{tasks}: {error}");
    let mut sum = Duration::ZERO;
    for task in fs::read_dir(&tasks).map_err(failed)? {
        // The thread may have just exited.
        let Ok(text) = fs::read_to_string(task.map_err(failed)?.path().join("schedstat")) else { continue };
        let spent = text.split(' ').next().and_then(|word| word.parse().ok());
        sum += Duration::from_nanos(spent.ok_or_else(|| format!("{tasks}: cannot parse schedstat {text:?}"))?);
    }
    Ok(sum)
}

/// The resident memory of a process, in bytes.
pub(super) fn memory_of(pid: u32) -> Result<u64, String> {
    let path = format!("/proc/{pid}/status");
    let text = fs::read_to_string(&path).map_err(|error| format!("{path}: {error}"))?;
    let line = text.lines().find_map(|line| line.strip_prefix("VmRSS:"));
    let kib = line.and_then(|line| line.trim().trim_end_matches(" kB").parse::<u64>().ok());
    kib.map(|kib| kib << 10).ok_or_else(|| format!("{path}: no VmRSS"))
}

/// The hardware and kernel of a run.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(super) struct Machine {
    pub(super) cpu: String,
    pub(super) cores: usize,
    pub(super) memory_gib: f64,
    pub(super) kernel: String,
    /// The one-minute load average before the run.
    pub(super) load: String,
}

impl Machine {
    pub(super) fn look() -> Result<Self, String> {
        let read = |path: &str| fs::read_to_string(path).unwrap_or_default();
        let field = |text: &str, name: &str| {
            let value = text.lines().find_map(|line| line.strip_prefix(name)?.split_once(':'));
            value.map_or("unknown".to_owned(), |(_, value)| value.trim().to_owned())
        };
        let memory = field(&read("/proc/meminfo"), "MemTotal");
        let kib: f64 = memory.trim_end_matches(" kB").parse().unwrap_or_default();
        Ok(Self {
            cpu: field(&read("/proc/cpuinfo"), "model name"),
            cores: allowed()?.len(),
            memory_gib: kib / f64::from(1 << 20),
            kernel: read("/proc/sys/kernel/osrelease").trim().to_owned(),
            load: read("/proc/loadavg").split(' ').next().unwrap_or_default().to_owned(),
        })
    }
}

/// The path of a program, if it is installed.
pub(super) fn find(program: &str) -> Option<std::path::PathBuf> {
    let paths = std::env::var_os("PATH")?;
    std::env::split_paths(&paths).map(|folder| folder.join(program)).find(|path| Path::is_file(path))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn cpu_time_and_memory_of_a_process_are_readable() {
        let me = std::process::id();
        assert!(cpu_of(me).unwrap() > Duration::ZERO);
        assert!(memory_of(me).unwrap() > 1 << 20);
        assert!(cpu_of(u32::MAX).is_err());
        assert!(Machine::look().unwrap().cores > 0);
    }

    #[test]
    fn the_cpu_time_of_a_thread_counts_after_it_has_exited() {
        const WORK: Duration = Duration::from_millis(200);
        const ROUNDING: Duration = Duration::from_millis(20);
        let end = own_cpu() + WORK;
        let work = move || while own_cpu() < end {};
        std::thread::spawn(work).join().unwrap();
        let spent = own_cpu();
        assert!(cpu_of(std::process::id()).unwrap() + ROUNDING >= spent);
    }

    #[test]
    fn servers_and_client_have_cores_of_their_own() {
        let cores = Cores::split(1).unwrap();
        assert!(!cores.server.is_empty() && !cores.client.is_empty());
        if allowed().unwrap().len() > 1 {
            assert!(cores.client.iter().all(|core| !cores.server.contains(core)));
        }
    }
}
