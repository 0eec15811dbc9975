//! The options of `keyval restore` that choose a point in time, and the data that they select.

use clap::Args;

use super::connection::Connection;
use super::source::{Location, Source};
use super::{Failure, moment};

/// Which of the states under a target is restored.
#[derive(Clone, Debug, Args)]
pub struct RestorePoint {
    /// Restore this second from the continuous backup under TARGET. TIME is as for --before, or latest.
    #[arg(long, value_name = "TIME", value_parser = parse_log_time, allow_hyphen_values = true, conflicts_with = "before")]
    to: Option<LogTime>,
    /// With --to, restore even if the log lacks writes to some ranges at that time.
    #[arg(long, requires = "to")]
    accept_gaps: bool,
    /// Restore the newest backup under TARGET from before this time: "2026-03-01 14:30" (local), 2026-03-01T14:30:00Z,
    /// "yesterday 18:00", "2h ago" or now.
    #[arg(long, value_name = "TIME", value_parser = moment::parse, allow_hyphen_values = true)]
    before: Option<u64>,
}

/// The value of `--to`. None is the end of the log.
#[derive(Clone, Copy, Debug)]
struct LogTime(Option<u64>);

fn parse_log_time(text: &str) -> Result<LogTime, String> {
    let is_latest = ["latest", "now"].iter().any(|word| text.trim().eq_ignore_ascii_case(word));
    Ok(LogTime(if is_latest { None } else { Some(moment::parse(text)?) }))
}

impl RestorePoint {
    /// Opens the data of this point in time. `mesh` is the start of a mesh's id.
    pub fn open(
        &self,
        location: &Location,
        mesh: Option<&str>,
        connection: &mut Connection,
    ) -> Result<Source, Failure> {
        match self.to {
            Some(LogTime(time_ms)) => Source::replay(location, mesh, time_ms, self.accept_gaps),
            None => Source::open(location, mesh, self.before, connection),
        }
    }
}
