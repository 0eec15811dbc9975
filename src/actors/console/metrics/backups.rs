//! Metrics about the backups and the mirrors. They come from the dictionary, so every node reports the same.

use std::fmt;

use keyval_control::backups::BackupStatus;

use super::output::Output;
use crate::actors::state::node::Node;
use keyval_dictionary::operations::FollowerStatus;

pub fn encode(out: &mut Output<'_>, node: &Node) -> fmt::Result {
    let Some(published) = node.observed() else { return Ok(()) };
    let followers = published.dictionary.operations().followers(node.now().wall_ms);
    encode_followers(out, &followers)?;
    out.flag("read_only", "1 if only a mirror may write.", published.dictionary.operations().is_read_only())?;
    let status = BackupStatus::of(&published, node.now().wall_ms);
    let is = |condition: fn(&BackupStatus) -> bool| status.as_ref().is_some_and(condition);
    out.flag("backup_scheduled", "1 if the mesh has a backup schedule.", status.is_some())?;
    out.flag("backup_running", "1 while a scheduled backup is being taken.", is(|it| it.running.is_some()))?;
    out.flag("backup_failing", "1 if the last attempt at a scheduled backup failed.", is(|it| it.failure.is_some()))?;
    out.flag("backup_overdue", "1 if a scheduled backup should be complete and is not.", is(|it| it.overdue))?;
    let Some(status) = &status else { return Ok(()) };
    let attempts = [("ok", status.completed_total), ("failed", status.failed_total)];
    out.counters("backup_attempts", "Attempts at scheduled backups that have ended.", "result", attempts.into_iter())?;
    let (Some(last), Some(age_ms)) = (&status.last, status.age_ms) else { return Ok(()) };
    let seconds = |ms: u64| ms as f64 / 1e3;
    out.gauge("backup_age_seconds", "Age of the data in the last scheduled backup.", seconds(age_ms))?;
    out.gauge("backup_last_success_timestamp_seconds", "The time that this data reflects.", seconds(last.cut_ms))?;
    out.gauge("backup_last_duration_seconds", "How long the last scheduled backup took.", seconds(last.duration_ms))?;
    out.gauge("backup_last_size_bytes", "Size of the last scheduled backup.", last.bytes)
}

fn encode_followers(out: &mut Output<'_>, followers: &[FollowerStatus]) -> fmt::Result {
    let lag = |follower: &FollowerStatus| follower.lag_ms.map(|ms| ms as f64 / 1e3);
    let log = followers.iter().find(|follower| follower.mirror.is_none());
    let is_behind = log.is_some_and(FollowerStatus::is_behind);
    out.flag("backup_log_behind", "1 if the continuous backup has stopped, or lags by over a minute.", is_behind)?;
    if let Some(seconds) = log.and_then(lag) {
        out.gauge("backup_log_lag_seconds", "Age of the last write that the continuous backup has stored.", seconds)?;
    }
    let mirrors = || followers.iter().filter_map(|follower| Some((follower.mirror.as_deref()?, follower)));
    let behind = mirrors().map(|(name, it)| ([("mirror", name)], f64::from(u8::from(it.is_behind()))));
    out.gauges("mirror_behind", "1 if the mirror has stopped, or lags by over a minute.", behind)?;
    let lags = mirrors().filter_map(|(name, it)| Some(([("mirror", name)], lag(it)?)));
    out.gauges("mirror_lag_seconds", "How far the mirror's target is behind.", lags)
}
