//! The lines of `keyval ctl status` about the memory, the backups and the mirrors.

use indicatif::HumanBytes;
use keyval_control::backups::{BackupStatus, FullStatus};
use keyval_dictionary::backups::{Attempt, Completed, describe_span, describe_time};

use super::render;
use keyval_os::output::escape_field;

/// The status, with the backups after its other facts and before its problems.
pub(super) fn render(FullStatus { status, backup, shards, followers, notices, memory, .. }: &FullStatus) -> String {
    let mut status = status.clone();
    status.problems.extend_from_slice(notices);
    let mut text = render::status(&status, shards.as_ref());
    if let Some(size) = memory.as_ref().filter(|size| size.stored_bytes > 0) {
        text = text.replacen("\n\n", &format!("\nmemory     {}\n\n", escape_field(&size.describe())), 1);
    }
    let following: String =
        followers.iter().map(|it| format!("\nfollower   {}", escape_field(&it.describe()))).collect();
    let text = text.replacen("\n\n", &format!("{following}\n\n"), 1);
    match backup {
        Some(backup) => text.replacen("\n\n", &format!("\nbackup     {}\n\n", lines(backup).join("\n           ")), 1),
        None => text,
    }
}

fn lines(backup: &BackupStatus) -> Vec<String> {
    let failed = if backup.failure.is_some() { "the last attempt failed; " } else { "" };
    let mut lines = Vec::new();
    match (&backup.last, backup.age_ms) {
        (Some(Completed { node, location, keys, bytes, warnings, .. }), Some(age_ms)) => {
            let (age, size) = (describe_span(age_ms), HumanBytes(*bytes));
            lines.push(format!("{failed}last completed {age} ago by {node}: {location} ({keys} keys, {size})"));
            lines.extend(warnings.iter().map(|warning| format!("warning: {warning}")));
        }
        _ => lines.push(format!("{failed}none completed yet")),
    }
    let next = match (&backup.running, &backup.failure) {
        (Some(Attempt { node, started_ms, .. }), _) => {
            format!("running on {node} since {}", describe_time(*started_ms))
        }
        (None, Some(failure)) => format!("next attempt at {}", describe_time(failure.retry_ms)),
        (None, None) => format!("next at {}", describe_time(backup.due_ms)),
    };
    lines.push(format!("schedule \"{}\" to {}, keeping {}; {next}", backup.schedule, backup.target, backup.keep));
    lines
}
