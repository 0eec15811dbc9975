//! The cost of persistence: `through` mode against Redis with `appendfsync always`, and both modes against no archive.
//!
//! The disk under test is the one that holds `TMPDIR`.

use super::compare::{fill, load};
use super::contest::{Entry, case, contest};
use super::load::protocol::{Codec, Verb};
use super::load::sequence::Sequence;
use super::load::{Load, Target};
use super::machine::{self, Cores};
use super::replicated;
use super::results::Results;
use super::servers::{self, Folder, Peer};
use super::stage::Stage;

/// The keys that the load overwrites.
const KEYS: u32 = 100_000;

const VALUE: usize = 64;

/// Clients that wait for the disk with each write.
const WRITERS: usize = 64;

/// The pipeline depth and connection count of the pipelined cases.
const PIPELINED: (usize, usize) = (16, 50);

pub(super) fn run(stage: &Stage, results: &mut Results) -> Result<(), String> {
    let folder = Folder::new()?;
    through(stage, &folder, results)?;
    let modes: &[&str] = if stage.quick { &["behind"] } else { &["behind", "through"] };
    modes.iter().try_for_each(|mode| against_no_archive(stage, &folder, mode, results))
}

/// One node in `through` mode against Redis. Both get all cores but the client's, because the archive has its own thread.
fn through(stage: &Stage, folder: &Folder, results: &mut Results) -> Result<(), String> {
    let case = case("archive", "SET, through", (1, WRITERS, VALUE));
    if !stage.wants(&case.title()) {
        return Ok(());
    }
    let cores = Cores::split(machine::allowed()?.len() - 1)?;
    let keyval = servers::alone(None, folder, &[("node.workers", "1"), ("archive.mode", "through")], &cores)?;
    let redis = servers::redis("redis", folder, &["--appendonly", "yes", "--appendfsync", "always"], &cores)?;
    [Some(&keyval), redis.as_ref()].into_iter().flatten().try_for_each(|peer| fill(stage, peer, VALUE, &cores))?;
    let writing = |peer: &Peer, writers| load(peer, Sequence::even(Verb::Set, KEYS), (1, writers, VALUE));
    let mut entries = vec![
        Entry { name: "keyval", peer: &keyval, load: writing(&keyval, WRITERS) },
        Entry { name: "keyval, one client", peer: &keyval, load: writing(&keyval, 1) },
    ];
    match &redis {
        Some(redis) => entries.push(Entry { name: "redis, always", peer: redis, load: writing(redis, WRITERS) }),
        None => results.lacks("redis-server"),
    }
    results.cases.push(contest(stage, &entries, case, &cores)?);
    Ok(())
}

/// Three nodes with two copies, with archives and without.
fn against_no_archive(stage: &Stage, folder: &Folder, mode: &str, results: &mut Results) -> Result<(), String> {
    let case = case("archive", &format!("SET, 2 copies, {mode}"), (PIPELINED.0, PIPELINED.1, VALUE));
    if !stage.wants(&case.title()) {
        return Ok(());
    }
    let cores = Cores::split(machine::allowed()?.len() - 1)?;
    let start = |mode| {
        stage.progress(format_args!("starting three nodes, archive.mode={mode}"))?;
        let mesh = replicated::mesh(2, &[("archive.mode", mode)], folder, &cores)?;
        let targets = replicated::targets(&mesh, Verb::Set, KEYS)?;
        Ok::<_, String>((mesh, targets))
    };
    let meshes = [("keyval", start(mode)?), ("keyval, off", start("off")?)];
    let load = |targets: &Vec<Target>| {
        let (targets, codec) = (targets.clone(), Codec::resp(VALUE, KEYS));
        Load { targets, codec, connections: PIPELINED.1, pipeline: PIPELINED.0, probe: None }
    };
    let entries: Vec<Entry<'_>> =
        meshes.iter().map(|(name, (peer, targets))| Entry { name, peer, load: load(targets) }).collect();
    results.cases.push(contest(stage, &entries, case, &cores)?);
    Ok(())
}
