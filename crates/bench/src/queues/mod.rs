//! Job queues on the default URL, which is database 0: one producer and one worker of each library, in the set-up of
//! [`headline`](super::headline).
//!
//! Each library gets a new mesh with the default placement, and first a light load from which a spread mesh learns its key
//! groups. The programs share the client's cores.

mod programs;

use std::io::Write;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::contest::{case, contest_by};
use super::load::Measurement;
use super::results::{Case, Results};
use super::servers::{self, Folder, Peer};
use super::setups::{self, with_replica};
use super::stage::Stage;
use keyval_client::{Client, ClientError};
use programs::{LIBRARIES, Library, Program, Worker};

pub(super) use programs::install_hint;

/// The name of this part in results files.
pub(super) const PART: &str = "queues";

/// The light load lasts 20 seconds, which is the time over which the mesh looks for keys that work together.
const WARM_UP_JOBS: usize = 400;
const WARM_UP_INTERVAL: Duration = Duration::from_millis(50);

/// A quick run has this many times fewer jobs.
const QUICK_DIVISOR: usize = 5;

/// How long a round, or the move of a group, may take.
const TIMEOUT: Duration = Duration::from_secs(120);

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    for library in &LIBRARIES {
        let case = case(PART, library.name, (1, 1, 0));
        if !stage.wants(&case.title()) {
            continue;
        }
        let folder = Folder::new()?;
        match Program::find(library, &folder, &results.cores) {
            Some(program) => {
                let case = measure(stage, library, &program, case, &folder, results)?;
                results.cases.push(case);
            }
            None => results.lacks(library.name),
        }
    }
    Ok(())
}

fn measure(
    stage: &Stage,
    library: &Library,
    program: &Program,
    case: Case,
    folder: &Folder,
    results: &mut Results,
) -> Result<Case, String> {
    stage.progress(format_args!("{}: starting the servers and their workers", library.name))?;
    let peers = start(stage, folder, results)?;
    let start_worker = |peer: &Peer| program.start_worker(&peer.addresses[0], folder);
    let workers = peers.iter().map(start_worker).collect::<Result<Vec<_>, _>>()?;
    let divisor = if stage.quick { QUICK_DIVISOR } else { 1 };
    warm_up(stage, program, &workers, WARM_UP_JOBS / divisor).map_err(|why| format!("{}: {why}", library.name))?;
    peers.iter().try_for_each(|peer| servers::until(TIMEOUT, || check_groups_settled(&peer.addresses[0])))?;
    let jobs = library.jobs / divisor;
    let names: Vec<&str> = peers.iter().map(|peer| peer.name.as_str()).collect();
    let case = Case { commands: Some(jobs as u32), ..case };
    contest_by(stage, &names, stage.rounds, case, |index, _| round(program, &peers[index], &workers[index], jobs))
}

fn start(stage: &Stage, folder: &Folder, results: &mut Results) -> Result<Vec<Peer>, String> {
    let spread = std::env::var("KEYVAL__PLACEMENT__SPREAD").unwrap_or_else(|_| "auto".to_owned());
    let meshes = setups::meshes(stage, folder, &[("placement.spread", &spread)], &results.cores)?;
    let mut peers: Vec<Peer> = meshes.into_iter().map(servers::by_client_port).collect();
    for name in stage.others(&["valkey"]) {
        match with_replica(name, folder, &results.cores)? {
            Some(peer) => peers.push(peer),
            None => results.lacks(&format!("{name}-server")),
        }
    }
    peers.iter().for_each(|peer| results.met(peer));
    Ok(peers)
}

/// Gives all workers `jobs` jobs at the same slow rate, and waits until those are done.
fn warm_up(stage: &Stage, program: &Program, workers: &[Worker], jobs: usize) -> Result<(), String> {
    let mut producers = workers.iter().map(|worker| program.start_producer(worker)).collect::<Result<Vec<_>, _>>()?;
    for job in 1..=jobs {
        stage.progress(format_args!("warming up, job {job} of {jobs}"))?;
        for (producer, worker) in producers.iter_mut().zip(workers) {
            writeln!(producer.input, "{job}").map_err(|error| worker.with_log(error))?;
        }
        std::thread::sleep(WARM_UP_INTERVAL); // deliberate delay: the rate of the load
    }
    workers.iter().try_for_each(|worker| worker.wait_for(jobs, TIMEOUT).map(drop))
}

/// Fails while keys move into a group, or a group's range moves. A server that knows no groups passes.
fn check_groups_settled(address: &str) -> Result<(), String> {
    let listed =
        Client::connect(address, None, TIMEOUT).and_then(|mut it| it.json::<Value>(&["MESH", "GROUP", "LIST"]));
    let listed = match listed {
        Ok(listed) => listed,
        Err(ClientError::Refused(_)) => return Ok(()),
        Err(error) => return Err(error.to_string()),
    };
    let are_settled = listed["groups"].as_array().into_iter().flatten().all(|group| group["state"] == "settled");
    let ranges = servers::status(address)?.ranges;
    if are_settled && ranges.loading + ranges.leaving == 0 {
        Ok(())
    } else {
        Err(format!("the key groups have not settled: {listed}"))
    }
}

/// Measures from the first finished job to the last, which leaves out the producer's start.
fn round(program: &Program, peer: &Peer, worker: &Worker, jobs: usize) -> Result<Measurement, String> {
    let before = worker.finished()?;
    let mut producer = program.start_producer(worker)?;
    // The numbers fit into the pipe, so this does not wait for the producer.
    let numbers: String = (0..jobs).map(|job| job.to_string() + "\n").collect();
    producer.input.write_all(numbers.as_bytes()).map_err(|error| worker.with_log(error))?;
    let first = worker.wait_for(before + 1, TIMEOUT)?;
    let (began, spent) = (Instant::now(), peer.cpu.spent()?);
    let last = worker.wait_for(before + jobs, TIMEOUT)?;
    let seen = Measurement::new(began.elapsed(), peer.cpu.spent()?.saturating_sub(spent));
    Ok(Measurement { commands: (last - first) as u64, ..seen })
}
