//! Keeps a restore from destroying flushed keys that it does not bring back.
//!
//! The restored keys need memory, and a node that is short of it gives flushed ones up. Those may be
//! keys that the operator has not chosen, or that the restore will have to leave because they exist.

use std::fs;
use std::path::PathBuf;

use clap::Args;
use keyval_os::output::complain;

use super::keepers::Keeper;
use super::{Flushed, Piece};
use crate::backup::connection::Connection;
use crate::backup::folder::FolderError;
use crate::backup::{Failure, temporary_folder};

type KeyFilter<'a> = &'a dyn Fn(&[u8]) -> bool;

/// What becomes of the flushed keys that a restore leaves.
#[derive(Clone, Debug, Args)]
pub struct Precautions {
    /// With --flushed, first save all flushed keys as backups in this directory: DIRECTORY/1, and DIRECTORY/2 for an earlier flush.
    /// With --exact, put the backup of the mesh under this directory, instead of TMPDIR.
    #[arg(long, value_name = "DIRECTORY", requires = "saving")]
    pub save: Option<PathBuf>,
    /// With --flushed, restore even if the nodes must give up other flushed keys to make room.
    #[arg(long, conflicts_with_all = ["target", "save"])]
    displace: bool,
}

/// A copy of the flushed keys that is needed only if the restore fails.
pub struct SafetyCopy {
    folder: PathBuf,
    backups: Vec<PathBuf>,
}

impl SafetyCopy {
    /// Deletes the copy after a success, and otherwise tells where it is.
    pub fn finish(self, has_succeeded: bool) {
        if !has_succeeded {
            return complain(format_args!(
                "the flushed keys stay saved for `keyval restore` in {}",
                list(&self.backups)
            ));
        }
        if let Err(error) = fs::remove_dir_all(&self.folder) {
            complain(format_args!("warning: cannot delete {}: {error}", self.folder.display()));
        }
    }
}

impl Precautions {
    /// Call it before the first key is written. `is_chosen` is None if every downloaded key is.
    pub fn take(
        &self,
        flushed: &Flushed,
        is_chosen: Option<KeyFilter<'_>>,
        is_dry_run: bool,
        connection: &mut Connection,
    ) -> Result<Option<SafetyCopy>, Failure> {
        if let Some(folder) = &self.save {
            let backups = Flushed::save(connection, folder)?;
            complain(format_args!("saved the flushed keys in {}", list(&backups)));
            return Ok(None);
        }
        if self.displace {
            return Ok(None);
        }
        for keeper in flushed.keepers.iter().filter(|keeper| keeps_keys(keeper) && keeper.list.spare_bytes.is_none()) {
            complain(format_args!(
                "warning: {} cannot tell whether it must give up flushed keys for room",
                keeper.name
            ));
        }
        let mut chosen = flushed.pieces.clone();
        if let Some(is_chosen) = is_chosen
            && crowded_node(flushed, &chosen).is_some()
        {
            chosen.iter_mut().try_for_each(|piece| narrow(piece, flushed, is_chosen))?;
        }
        let Some(node) = crowded_node(flushed, &chosen) else { return Ok(None) };
        let others = flushed.kept_keys.saturating_sub(chosen.iter().map(|piece| piece.keys).sum());
        if others > 0 {
            return Err(Failure::Input(format!(
                "to make room for these keys, {node} would give up some of the {others} other flushed keys. Nothing \
                 was restored. Restore all, or raise maxmemory, or pass --save DIRECTORY to save them first, or \
                 --displace to lose them"
            )));
        }
        if is_dry_run {
            return Ok(None);
        }
        let copy = save_temporarily(connection).map_err(|failure| {
            Failure::Input(format!(
                "{node} has no room to keep the flushed keys during the restore, and they cannot be saved: {failure}. \
                 Nothing was restored. Pass --save DIRECTORY, or --displace to do without"
            ))
        })?;
        let backups = list(&copy.backups);
        complain(format_args!(
            "{node} will give up flushed keys for room, so they are in {backups} until this succeeds"
        ));
        Ok(Some(copy))
    }
}

fn keeps_keys(keeper: &Keeper) -> bool {
    keeper.list.flushes.iter().any(|record| record.flush.is_kept && record.flush.keys > 0)
}

/// The name of a node that cannot hold its share of the pieces beside the flushed keys.
fn crowded_node<'a>(flushed: &'a Flushed, pieces: &[Piece]) -> Option<&'a str> {
    let is_crowded = |keeper: &&Keeper| {
        let serves =
            |piece: &&Piece| matches!(keeper.list.complete_since_ms.get(usize::from(piece.range.0)), Some(Some(_)));
        let bytes: u64 = pieces.iter().filter(serves).map(|piece| piece.bytes as u64).sum();
        // Keys take more while their tables grow, and the application writes too.
        keeps_keys(keeper) && keeper.list.spare_bytes.is_some_and(|spare_bytes| bytes + bytes / 4 > spare_bytes)
    };
    flushed.keepers.iter().find(is_crowded).map(|keeper| keeper.name.as_str())
}

/// Reduces the counts of a piece to its chosen keys.
fn narrow(piece: &mut Piece, flushed: &Flushed, is_chosen: &dyn Fn(&[u8]) -> bool) -> Result<(), FolderError> {
    let keyspace = flushed.layers[piece.layer].read(piece.range)?;
    for entry in keyspace.keys().filter(|entry| !is_chosen(entry.key())) {
        piece.keys = piece.keys.saturating_sub(1);
        piece.bytes = piece.bytes.saturating_sub(keyspace.usage(entry.key()).map_or(0, |usage| usage.bytes));
    }
    Ok(())
}

fn save_temporarily(connection: &mut Connection) -> Result<SafetyCopy, Failure> {
    let path = temporary_folder();
    let folder = tempfile::Builder::new().prefix("keyval-flushed-").tempdir_in(&path);
    let folder = folder.map_err(|error| FolderError::Io { path, error })?;
    let backups = Flushed::save(connection, folder.path())?;
    Ok(SafetyCopy { folder: folder.keep(), backups })
}

fn list(backups: &[PathBuf]) -> String {
    let paths: Vec<String> = backups.iter().map(|path| path.display().to_string()).collect();
    paths.join(" and ")
}
