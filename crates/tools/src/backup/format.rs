//! Chooses the format of an export from its flags and the name of its file.

use std::path::Path;

use clap::Args;

use super::input::has_extension;
use super::{Failure, Server};

/// The options of `keyval ctl export`.
#[derive(Clone, Debug, Default, Args)]
pub struct ExportOptions {
    /// Write JSON Lines, the default for a name that does not end in .cbor, .rdb, .gz or .aof.
    #[arg(long, conflicts_with_all = ["cbor", "rdb", "server"])]
    jsonl: bool,
    /// Write a CBOR sequence, the default for a name that ends in .cbor. A string is [key, value, expiry in Unix milliseconds or null]; a collection adds type, part and parts.
    #[arg(long)]
    cbor: bool,
    /// Write an RDB file, which Redis from 7.0 on and Valkey load. This is the default for a name that ends in .rdb.
    #[arg(long, conflicts_with = "cbor")]
    rdb: bool,
    /// Write the RDB version of one server, which is needed for field expiry and Bloom filters.
    #[arg(long = "for", value_name = "SERVER", conflicts_with = "cbor", ignore_case = true)]
    server: Option<Server>,
}

/// The format of an export.
#[derive(Clone, Copy, Debug)]
pub enum ExportFormat {
    /// One JSON object per line.
    Lines,
    /// A CBOR sequence.
    Cbor,
    /// An RDB file, possibly in the version of one server.
    Rdb(Option<Server>),
}

impl ExportOptions {
    /// The format that a flag names, or else the one that the file's name promises.
    ///
    /// # Errors
    /// When no flag names a format, and the name promises one that keyval does not write.
    pub fn format(&self, file: &Path) -> Result<ExportFormat, Failure> {
        let refuse = |why: &str| Err(Failure::Input(format!("{}: {why}", file.display())));
        match self {
            Self { jsonl: true, .. } => Ok(ExportFormat::Lines),
            Self { cbor: true, .. } => Ok(ExportFormat::Cbor),
            Self { rdb: true, .. } => Ok(ExportFormat::Rdb(self.server)),
            _ if file.extension().is_some_and(|extension| extension.eq_ignore_ascii_case("gz")) => refuse(
                "an export is not compressed; export to - and pipe it through gzip, or use --jsonl for plain JSON Lines",
            ),
            _ if has_extension(file, "rdb") => Ok(ExportFormat::Rdb(self.server)),
            Self { server: Some(_), .. } => refuse("--for needs --rdb, or a name that ends in .rdb"),
            _ if has_extension(file, "cbor") => Ok(ExportFormat::Cbor),
            _ if has_extension(file, "aof") => refuse("keyval does not write append-only files; use --rdb or --jsonl"),
            _ => Ok(ExportFormat::Lines),
        }
    }
}
