//! The options of `keyval restore` that choose a point in time, and the data that they select.

pub(super) mod choice;
mod damaged_backups;

use clap::{ArgGroup, Args};
use keyval_os::output::complain;

use self::choice::{Choice, Wanted};
use super::connection::Connection;
use super::source::{Location, Source};
use super::{Failure, moment};

/// Which of the states under a target is restored.
#[derive(Clone, Debug, Args)]
#[command(group(ArgGroup::new("time").args(["to", "before"])))]
pub struct RestorePoint {
    /// Restore this second from the continuous backup under TARGET. TIME is as for --before, or latest for the newest data.
    #[arg(long, value_name = "TIME", value_parser = parse_log_time, allow_hyphen_values = true)]
    to: Option<LogTime>,
    /// With --to or --before, restore older data if that of the time is damaged or in a gap.
    #[arg(long, requires = "time")]
    accept_gaps: bool,
    /// Restore the newest data under TARGET from before this time: "2026-03-01 14:30" (local), 2026-03-01T14:30:00Z,
    /// "yesterday 18:00", "2h ago" or now.
    #[arg(long, value_name = "TIME", value_parser = moment::parse, allow_hyphen_values = true)]
    before: Option<u64>,
}

/// The value of `--to`. None stands for the newest data.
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
        let (flag, wanted) = match (self.to, self.before) {
            (Some(LogTime(None)), _) => ("--to", Wanted::Latest),
            (Some(LogTime(Some(time_ms))), _) => ("--to", Wanted::At(time_ms)),
            (None, Some(time_ms)) => ("--before", Wanted::Before(time_ms)),
            (None, None) => return Source::open(location, mesh, connection),
        };
        let Location::Backup(target) = location else {
            return Err(Failure::Input(format!("{flag} does not apply to an archive, which has only the latest data")));
        };
        let Choice { mut source, description, warnings } = choice::open(target, mesh, wanted, self.accept_gaps)?;
        complain(format_args!("restoring {description}"));
        match &mut source {
            Source::Log(replay) => replay.warnings.extend(warnings),
            _ => warnings.iter().for_each(|warning| complain(format_args!("warning: {warning}"))),
        }
        Ok(source)
    }
}
