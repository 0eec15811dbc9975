//! How long writes pause when the commander or a drone is killed or frozen, in a mesh with default settings.
//!
//! Each writer sets its own key through a node that survives, and waits for the reply before the next write. The pause is the longest
//! time for which any writer had no acknowledgement. The nodes may use all cores, because the load is light.

use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::{Duration, Instant};

use rustix::process::{Pid, Signal, kill_process};

use super::machine::{self, Cores};
use super::results::{Failover, Fault, Results, Role};
use super::servers::{self, Folder, Mesh};
use super::stage::Stage;
use keyval_client::{Client, ClientError};

/// Enough keys that some are headed by the failed node.
const WRITERS: usize = 24;

/// The time between a reply and the next write, which is also the resolution of the measurement.
const WRITE_INTERVAL: Duration = Duration::from_millis(5);

/// How long the writers run before the fault.
const LEAD_TIME: Duration = Duration::from_millis(300);

/// How long the node stays down: long enough to see the pauses of the repair too.
const DOWNTIME: Duration = Duration::from_secs(2);

/// A longer pause ends the run.
const MAX_PAUSE: Duration = Duration::from_secs(20);

/// The cases, in the order of the report.
pub(super) const CASES: [(Fault, Role); 4] = [
    (Fault::Kill, Role::Commander),
    (Fault::Kill, Role::Drone),
    (Fault::Freeze, Role::Commander),
    (Fault::Freeze, Role::Drone),
];

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let folder = Folder::new()?;
    let cores = Cores { server: machine::allowed()?, client: Vec::new() };
    stage.progress("starting three nodes")?;
    let mut mesh = Mesh::start(&folder, (3, 3), 2, &[("archive.mode", "behind")], &cores)?;
    results.versions.insert("keyval".to_owned(), servers::own_version());
    let rounds = if stage.quick { 1 } else { stage.rounds };
    for (fault, role) in CASES.into_iter().cycle().take(CASES.len() * rounds) {
        let title = format!("failover: {}", title(fault, Some(role)));
        if stage.wants(&title) {
            stage.progress(&title)?;
            let failover = fail_over(&mut mesh, fault, role).map_err(|why| format!("{title}: {why}"))?;
            stage.say(format_args!("{title}: writes paused for {:.2} s", failover.gap_s));
            results.failovers.push(failover);
        }
    }
    Ok(())
}

/// The name of a case, such as "commander killed".
pub(super) fn title(fault: Fault, role: Option<Role>) -> String {
    let node = match role {
        Some(Role::Commander) => "commander",
        Some(Role::Drone) => "drone",
        None => "any node",
    };
    format!("{node} {}", if fault == Fault::Kill { "killed" } else { "frozen" })
}

/// Injects one fault, and then brings the mesh back to health.
fn fail_over(mesh: &mut Mesh, fault: Fault, role: Role) -> Result<Failover, String> {
    let commander = servers::status(&mesh.described[0].client)?.commander.ok_or("the mesh has no commander")?;
    let victim = mesh.described.iter().position(|node| (node.id == commander.id) == (role == Role::Commander));
    let victim = victim.ok_or("the commander is not one of the nodes")?;
    let pid = mesh.described[victim].pid;
    let survivor = &mesh.described[(victim + 1) % mesh.described.len()].client;
    let inject = || signal(pid, if fault == Fault::Kill { Signal::KILL } else { Signal::STOP });
    let (failed_at, pause) = pause_of_writes(survivor, inject)?;
    match fault {
        Fault::Kill => mesh.restart_exited()?,
        Fault::Freeze => signal(pid, Signal::CONT)?,
    }
    let settled_at = mesh.until_ready()?;
    let well_after_s = settled_at.duration_since(failed_at).as_secs_f64();
    Ok(Failover { gap_s: pause.as_secs_f64(), well_after_s, fault, role: Some(role) })
}

/// Runs the writers around a fault. Returns when it was injected, and the longest pause after that.
fn pause_of_writes(address: &str, inject: impl Fn() -> Result<(), String>) -> Result<(Instant, Duration), String> {
    let stop = &AtomicBool::new(false);
    thread::scope(|scope| {
        let writers: Vec<_> = (0..WRITERS).map(|writer| scope.spawn(move || write(address, writer, stop))).collect();
        thread::sleep(LEAD_TIME); // deliberate delay: part of the measurement
        let (failed_at, injected) = (Instant::now(), inject());
        thread::sleep(DOWNTIME); // deliberate delay: part of the measurement
        stop.store(true, Ordering::Relaxed);
        injected?;
        let mut longest = Duration::ZERO;
        for writer in writers {
            let acknowledged = writer.join().map_err(|_| "a writer panicked")??;
            longest = longest.max(longest_gap(failed_at, &acknowledged));
        }
        Ok((failed_at, longest))
    })
}

/// Writes one key until a write succeeds after `stop` is set. Returns the times of the acknowledgements.
fn write(address: &str, writer: usize, stop: &AtomicBool) -> Result<Vec<Instant>, String> {
    let mut client = Client::connect(address, None, MAX_PAUSE).map_err(|error| error.to_string())?;
    let (key, began, mut acknowledged) = (format!("writer:{writer}"), Instant::now(), Vec::new());
    loop {
        match client.call(&["SET", &key, "value"]) {
            Ok(_) => {
                acknowledged.push(Instant::now());
                if stop.load(Ordering::Relaxed) {
                    return Ok(acknowledged);
                }
            }
            Err(ClientError::Refused(_)) if began.elapsed() < MAX_PAUSE => {}
            Err(error) => return Err(error.to_string()),
        }
        thread::sleep(WRITE_INTERVAL); // deliberate delay: the rate of the load
    }
}

/// The longest time after `start` without one of the ascending `times`.
fn longest_gap(start: Instant, times: &[Instant]) -> Duration {
    let previous = std::iter::once(&start).chain(times);
    times
        .iter()
        .zip(previous)
        .map(|(time, previous)| time.duration_since(start.max(*previous)))
        .max()
        .unwrap_or_default()
}

/// Signals a child process that has not been waited for, so that its id cannot have been reused.
fn signal(pid: u32, signal: Signal) -> Result<(), String> {
    let process = i32::try_from(pid).ok().and_then(Pid::from_raw).ok_or("not a process id")?;
    kill_process(process, signal).map_err(|error| format!("cannot signal process {pid}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_pause_counts_from_the_fault_at_the_earliest() {
        let zero = Instant::now();
        let at = |ms| zero + Duration::from_millis(ms);
        let times = [0, 900, 1_400, 1_410, 1_700].map(at);
        assert_eq!(longest_gap(at(1_000), &times), Duration::from_millis(400));
        assert_eq!(longest_gap(at(1_300), &times), Duration::from_millis(290));
    }
}
