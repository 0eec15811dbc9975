//! The options of `keyval restore` that say what may be written.

use std::ffi::OsString;
use std::path::PathBuf;

use bytes::Bytes;
use clap::Args;
use clap::builder::{OsStringValueParser, TypedValueParser};

use super::marks::Earlier;

/// What becomes of a key that the mesh has or had.
#[derive(Clone, Debug, Args)]
pub struct Policy {
    /// Make the mesh equal to the source: overwrite keys, and delete the keys, libraries and search indexes that the source
    /// lacks. With --all, that goes for users, settings and groups too. Backs the mesh up first, and compares it afterwards.
    #[arg(long, conflicts_with_all = ["keep_existing", "merge", "rename_prefix", "conflicts", "resume", "again"])]
    pub exact: bool,
    /// Restore even if the mesh is not empty, overwriting keys of the same name. Its other keys stay.
    #[arg(long, conflicts_with_all = ["keep_existing", "merge", "rename_prefix", "conflicts", "resume", "again"])]
    pub over: bool,
    /// Restore even if the mesh is not empty, leaving keys of the same name as they are.
    #[arg(long)]
    pub keep_existing: bool,
    /// Merge lists, sets, hashes, sorted sets and streams with those of the same name; name them with --match. The restored
    /// elements come first. If a field or score differs, nothing of that key is merged.
    #[arg(long)]
    pub merge: bool,
    /// If a key exists with another value and is not merged, restore it with this prefix before its name.
    #[arg(long, value_name = "PREFIX", value_parser = OsStringValueParser::new().try_map(parse_prefix))]
    pub rename_prefix: Option<Bytes>,
    /// Continue an earlier restore of the same data, and skip the keys that it has restored. --flushed always does.
    #[arg(long)]
    resume: bool,
    /// Write the keys that an earlier run may have restored, even if clients have removed them since.
    #[arg(long)]
    again: bool,
    /// Write a line of JSON to this file for each key that was left, merged or renamed.
    #[arg(long, value_name = "FILE")]
    pub conflicts: Option<PathBuf>,
    /// Read the source, compare it with the mesh and report what would happen, but change nothing.
    #[arg(long, conflicts_with = "save", help_heading = None::<&str>)]
    pub dry_run: bool,
    /// Whether the source is the flushed keys.
    #[arg(skip)]
    pub undoes_flush: bool,
}

fn parse_prefix(prefix: OsString) -> Result<Bytes, &'static str> {
    if prefix.is_empty() { Err("the prefix is empty") } else { Ok(prefix.into_encoded_bytes().into()) }
}

impl Policy {
    /// Whether the last value that is put under a name prevails. Otherwise the first one does.
    pub fn overwrites(&self) -> bool {
        let keeps_present_values = self.keep_existing || self.merge || self.rename_prefix.is_some();
        self.over || !(keeps_present_values || self.resume || self.again || self.undoes_flush)
    }

    /// What this run takes for the work of earlier ones. A flush is undone once. But a backup may be
    /// needed for a second mistake, and only the operator can tell that from a second run.
    pub fn weigh(&self, earlier: Earlier) -> Earlier {
        match earlier {
            _ if self.overwrites() => Earlier::Nothing,
            Earlier::Restored | Earlier::PartlyMerged if self.resume || self.undoes_flush => earlier,
            Earlier::Nothing => Earlier::Nothing,
            _ if self.again => Earlier::Nothing,
            _ => Earlier::Unknown,
        }
    }

    /// How to write the keys again that the mesh has lost during this run.
    pub fn advice_on_losses(&self) -> &'static str {
        if self.overwrites() && !self.over {
            "restore again with --over"
        } else if self.over {
            "run the command again"
        } else {
            "run the command again with --again"
        }
    }

    pub fn advice_on_left(&self) -> String {
        let resume = if self.undoes_flush { "" } else { "--resume and " };
        let both = if self.rename_prefix.is_some() { "a new --rename-prefix PREFIX" } else { "--rename-prefix PREFIX" };
        format!("To keep both values, run it again with {resume}{both}. To keep one, pass --keep-existing or --over")
    }

    pub fn advice_on_uncertain(&self) -> &'static str {
        if self.resume || self.undoes_flush {
            "That run was interrupted, or the mesh lost keys during it. To write them, add --again"
        } else {
            "If clients have removed them on purpose, add --resume. After another mistake, add --again"
        }
    }
}
