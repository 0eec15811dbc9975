//! The options of `keyval restore` that choose a point in time, and the data that they select.

pub(super) mod choice;
mod damaged_backups;
mod live_mesh;

use clap::{ArgGroup, Args};
use keyval_dictionary::backups::describe_span;
use keyval_os::clock::wall_ms;
use keyval_os::output::complain;

use self::choice::{Choice, Wanted};
use self::live_mesh::LiveMesh;
use super::connection::Connection;
use super::log::MAX_CUT_INTERVAL_MS;
use super::source::{Location, Source};
use super::{Failure, moment, time};

/// Which of the states under a target is restored.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("time").args(["to", "before"])))]
pub struct RestorePoint {
    /// Restore this second from the continuous backup under TARGET. TIME is as for --before, or latest for the newest data.
    #[arg(long, value_name = "TIME", value_parser = parse_log_time, allow_hyphen_values = true)]
    to: Option<LogTime>,
    /// With --to or --before, restore older data if that of the time is damaged, in a gap or elsewhere, and data from after a loss.
    #[arg(long, requires = "time")]
    accept_gaps: bool,
    /// Restore the newest data under TARGET from before this time: "2026-03-01 14:30" (local), 2026-03-01T14:30:00Z,
    /// "yesterday 18:00", "2h ago" or now.
    #[arg(long, value_name = "TIME", value_parser = parse_log_time, allow_hyphen_values = true)]
    before: Option<LogTime>,
}

/// The value of `--to` or `--before`. None stands for the newest data.
#[derive(Clone, Copy, Debug)]
struct LogTime(Option<u64>);

fn parse_log_time(text: &str) -> Result<LogTime, String> {
    let is_latest = ["latest", "now"].iter().any(|word| text.trim().eq_ignore_ascii_case(word));
    Ok(LogTime(if is_latest { None } else { Some(moment::parse(text)?) }))
}

impl RestorePoint {
    /// The time that is asked for. That of the newest data is the present.
    pub fn wanted_ms(&self) -> Option<u64> {
        Some(self.to.or(self.before)?.0.unwrap_or(u64::MAX).min(wall_ms()))
    }

    /// Opens the data of this point in time, and returns the warnings. `mesh` is the start of a mesh's id.
    pub fn open(
        &self,
        location: &Location,
        mesh: Option<&str>,
        connection: &mut Connection,
    ) -> Result<(Source, Vec<String>), Failure> {
        let (flag, wanted) = match (self.to, self.before) {
            (Some(LogTime(time_ms)), _) => ("--to", time_ms.map_or(Wanted::Latest, Wanted::At)),
            (None, Some(LogTime(time_ms))) => ("--before", Wanted::Before(time_ms.unwrap_or(u64::MAX))),
            (None, None) => return Ok((Source::open(location, mesh, connection)?, Vec::new())),
        };
        let Location::Backup(target) = location else {
            return Err(Failure::Input(format!("{flag} does not apply to an archive, which has only the latest data")));
        };
        if let Wanted::At(time_ms) | Wanted::Before(time_ms) = wanted
            && (wall_ms() + MAX_CUT_INTERVAL_MS..u64::MAX).contains(&time_ms)
            && !self.accept_gaps
        {
            return Err(Failure::Input(format!(
                "{} is {} in the future; check the time zone, or pass {flag} now for the newest data",
                time(time_ms),
                describe_span(time_ms.saturating_sub(wall_ms()))
            )));
        }
        let live = LiveMesh::fetch(connection);
        let Choice { source, description, warnings } =
            choice::open(target, mesh, wanted, self.accept_gaps, live.as_ref())?;
        complain(format_args!("restoring {description}"));
        Ok((source, warnings))
    }
}
