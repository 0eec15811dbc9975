//! Which share of a packed mesh's commands are scripts, transactions or use several keys.
//!
//! A spread is not undone, so neither a quiet night nor a bulk load may hide such work. The share is
//! therefore the higher of two: that of the last minute, and that of the last hour or the last
//! million commands, whichever covers more.

use keyval_types::{Instant, NodeId};

use keyval_dictionary::groups::RangeLoad;

/// The counts fade by a factor of e in so many seconds.
const RECENT_SECONDS: f64 = 60.0;
const LASTING_SECONDS: f64 = 3_600.0;

/// The lasting counts do not fade below this many commands.
const MIN_LASTING_COMMANDS: f64 = 1_000_000.0;

/// Fewer commands than this say nothing about an application. They may have been typed by hand.
const MIN_SAMPLE: f64 = 1_000.0;

/// Fewer recent commands on several keys than this do not pay for a key group.
const MIN_GROUPED: f64 = 4.0;

#[derive(Clone, Copy, Debug, Default)]
struct Counts {
    commands: f64,
    multi_key: f64,
}

impl Counts {
    fn fade_and_add(&mut self, kept: f64, new: Self) {
        self.commands = self.commands * kept + new.commands;
        self.multi_key = self.multi_key * kept + new.multi_key;
    }

    fn share(self) -> f64 {
        (self.multi_key / self.commands.max(1.0)).min(1.0)
    }
}

/// The commands that the heads of the packed shard have reported.
#[derive(Debug, Default)]
pub(super) struct CommandMix {
    /// The last report, with its time and its head.
    last: Option<(Instant, NodeId, RangeLoad)>,
    recent: Counts,
    lasting: Counts,
}

impl CommandMix {
    /// Takes the running totals of the shard's head. The first report brings all that the head has
    /// run so far, so a new commander knows the work at once.
    pub fn record(&mut self, now: Instant, head: NodeId, total: RangeLoad) {
        let Some((at, last_head, last)) = self.last.replace((now, head, total)) else {
            self.lasting = Counts { commands: total.commands as f64, multi_key: total.multi_key as f64 };
            return;
        };
        if last_head != head {
            return;
        }
        let new = Counts {
            commands: total.commands.saturating_sub(last.commands) as f64,
            multi_key: total.multi_key.saturating_sub(last.multi_key) as f64,
        };
        let seconds = now.since(at).as_secs_f64();
        self.recent.fade_and_add((-seconds / RECENT_SECONDS).exp(), new);
        let least_kept = (MIN_LASTING_COMMANDS / self.lasting.commands.max(1.0)).min(1.0);
        self.lasting.fade_and_add((-seconds / LASTING_SECONDS).exp().max(least_kept), new);
    }

    /// The number of the shard's keys. None until its head has reported.
    pub fn keys(&self) -> Option<u64> {
        self.last.map(|(.., total)| total.keys)
    }

    /// Whether there were enough commands to judge the work.
    pub fn is_known(&self) -> bool {
        self.lasting.commands >= MIN_SAMPLE
    }

    /// The share of the commands on several keys, from 0 to 1. It is 0 if there were only a few.
    pub fn established_share(&self) -> f64 {
        let established = [self.recent, self.lasting].into_iter().filter(|counts| counts.multi_key >= MIN_SAMPLE);
        established.map(Counts::share).fold(0.0, f64::max)
    }

    /// Whether some recent work may deserve a key group.
    pub fn may_need_groups(&self) -> bool {
        self.recent.multi_key >= MIN_GROUPED
    }

    /// A reason for spreading, with what that costs if there were any commands.
    pub fn with_cost(&self, reason: &str) -> String {
        let percent = (self.recent.share().max(self.lasting.share()) * 100.0).ceil();
        if self.lasting.commands == 0.0 {
            reason.to_owned()
        } else if percent == 0.0 {
            format!("{reason}; none of its commands has used several keys")
        } else {
            format!(
                "{reason}; up to {percent}% of its commands (scripts, transactions, several keys) cost more when spread"
            )
        }
    }
}
