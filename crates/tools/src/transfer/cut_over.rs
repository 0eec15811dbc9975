//! Follows a source until the user asks for the cut-over, and then performs that.
//!
//! The cut-over succeeds when the target has applied everything that the source has, and no client has written for [`QUIET_TIME`]. The
//! source's position cannot show that: it keeps growing with expiry and other writes of its own. The target must also
//! have lost no key since the copy began, unless it is a cache.

use std::fmt::Display;
use std::process;
use std::time::{Duration, Instant};

use super::losses::{CacheFlag, Losses};
use super::progress::{Phase, ProgressDisplay};
use super::triggers::{Requester, Triggers};
use super::watch::{Doubt, TargetWatch};

/// How long the source's clients must not have written before a copy counts as complete.
pub const QUIET_TIME: Duration = Duration::from_secs(1);

/// The error of a tool, as far as the cut-over looks at it.
pub trait CutOverError: Display {
    /// The error of a cut-over that has failed for this reason.
    fn cut_over(why: String) -> Self;
    /// The error of a copy of which the target has lost keys. Another try would not help.
    fn incomplete(losses: Losses) -> Self;
    fn is_cut_over(&self) -> bool;
    /// Whether a side cannot be used at the moment.
    fn is_unavailable(&self) -> bool;
}

/// A tool that applies a source's writes to a target.
pub trait Following {
    type Error: CutOverError;

    fn progress(&self) -> &ProgressDisplay;

    /// The number of writes of the source's clients that it has seen.
    fn client_writes(&self) -> u64;

    /// Applies some writes, or pauses briefly if there are none.
    fn advance(&mut self) -> Result<(), Self::Error>;

    /// Applies everything that the source has now.
    fn catch_up(&mut self) -> Result<(), Self::Error>;

    /// Copies again whatever may be wrong in the target. Fails with a cut-over error if something remains.
    fn repair(&mut self) -> Result<(), Self::Error>;

    /// Fails unless the target could be used now, given that it has caught up.
    fn check_ready(&mut self) -> Result<(), Self::Error>;

    /// Compares the sides, and returns the number of keys that the target has lost.
    fn count_missing(&mut self, doubt: Doubt) -> Result<u64, Self::Error>;

    /// The last step of a cut-over that has succeeded so far.
    fn complete(&mut self) -> Result<(), Self::Error>;
}

/// When a cut-over starts, and what it requires.
#[derive(Clone, Copy)]
pub struct CutOver<'a> {
    pub triggers: &'a Triggers,
    /// Counts from when the target has first caught up and been repaired during a cut-over, because
    /// after a failure in the target the repair alone can take longer.
    pub timeout: Duration,
    pub watch: &'a TargetWatch,
    pub cache: CacheFlag,
}

/// Tells the user how to ask for the cut-over, and starts to listen to the terminal.
pub fn announce(progress: &ProgressDisplay, triggers: &Triggers) {
    let key = if triggers.watch_terminal() { "type `cutover` or " } else { "" };
    let pid = process::id();
    progress.notice(format_args!("to cut over, stop the source's writers, then {key}run: kill -USR1 {pid}"));
}

/// Returns once the cut-over is complete, with the losses that were accepted.
pub fn follow<F: Following>(follower: &mut F, options: CutOver<'_>) -> Result<Losses, F::Error> {
    follower.progress().enter(Phase::Following);
    loop {
        follower.advance()?;
        let Some(requester) = options.triggers.cut_over_request() else { continue };
        follower.progress().enter(Phase::CuttingOver);
        match cut_over(follower, options) {
            Err(error) if error.is_cut_over() && requester == Requester::Terminal => {
                follower.progress().notice(format_args!("{error}; type `cutover` to try again"));
                follower.progress().enter(Phase::Following);
            }
            result => return result,
        }
    }
}

fn cut_over<F: Following>(follower: &mut F, options: CutOver<'_>) -> Result<Losses, F::Error> {
    let mut deadline = None;
    loop {
        let quiet = wait_until_quiet(follower, &mut deadline, options.timeout);
        let result = quiet.and_then(|()| check_and_complete(follower, options));
        let has_time = Instant::now() < *deadline.get_or_insert_with(|| Instant::now() + options.timeout);
        match result {
            Err(error) if has_time && (error.is_cut_over() || error.is_unavailable()) => follower.advance()?,
            Err(error) if error.is_unavailable() => return Err(F::Error::cut_over(error.to_string())),
            result => return result,
        }
    }
}

fn wait_until_quiet<F: Following>(
    follower: &mut F,
    deadline: &mut Option<Instant>,
    timeout: Duration,
) -> Result<(), F::Error> {
    follower.catch_up()?;
    let (writes, start) = (follower.client_writes(), Instant::now());
    follower.repair()?;
    deadline.get_or_insert_with(|| Instant::now() + timeout);
    while start.elapsed() < QUIET_TIME && follower.client_writes() == writes {
        follower.advance()?;
    }
    confirm_quiet(follower, writes)
}

/// Brings the target up to date. Fails if the clients' writes are no longer `writes`.
fn confirm_quiet<F: Following>(follower: &mut F, writes: u64) -> Result<(), F::Error> {
    follower.catch_up()?;
    if follower.client_writes() != writes {
        return Err(F::Error::cut_over("the source is still being written; stop all its writers".into()));
    }
    follower.repair()?;
    follower.check_ready()
}

fn check_and_complete<F: Following>(follower: &mut F, options: CutOver<'_>) -> Result<Losses, F::Error> {
    let writes = follower.client_writes();
    let mut outage = None;
    let losses = options.watch.losses(|doubt| {
        follower.progress().notice(format_args!("checking the keys, because {doubt}"));
        follower.count_missing(doubt).map_err(|error| {
            let text = error.to_string();
            outage = Some(error).filter(CutOverError::is_unavailable);
            text
        })
    });
    // An outage proves no loss, and the caller tries again after one.
    if let Some(error) = outage {
        return Err(error);
    }
    // The check takes time, and a write during it would look like a loss.
    confirm_quiet(follower, writes)?;
    if !losses.are_accepted(options.cache) {
        return Err(F::Error::incomplete(losses));
    }
    follower.complete().map(|()| losses)
}

#[cfg(test)]
mod tests {
    use super::*;

    impl CutOverError for String {
        fn cut_over(why: String) -> Self {
            why
        }

        fn incomplete(losses: Losses) -> Self {
            losses.to_string()
        }

        fn is_cut_over(&self) -> bool {
            true
        }

        fn is_unavailable(&self) -> bool {
            false
        }
    }

    /// Sees another write whenever it catches up.
    struct Busy {
        writes: u64,
        repaired_at: Instant,
    }

    impl Following for Busy {
        type Error = String;

        fn progress(&self) -> &ProgressDisplay {
            unreachable!("one try reports no progress")
        }

        fn client_writes(&self) -> u64 {
            self.writes
        }

        fn advance(&mut self) -> Result<(), String> {
            self.catch_up()
        }

        fn catch_up(&mut self) -> Result<(), String> {
            self.writes += 1;
            Ok(())
        }

        fn repair(&mut self) -> Result<(), String> {
            self.repaired_at = Instant::now();
            Ok(())
        }

        fn check_ready(&mut self) -> Result<(), String> {
            Ok(())
        }

        fn count_missing(&mut self, _: Doubt) -> Result<u64, String> {
            Ok(0)
        }

        fn complete(&mut self) -> Result<(), String> {
            Ok(())
        }
    }

    #[test]
    fn the_first_repair_does_not_count_toward_the_timeout() {
        let (mut follower, mut deadline) = (Busy { writes: 0, repaired_at: Instant::now() }, None);
        assert!(
            wait_until_quiet(&mut follower, &mut deadline, QUIET_TIME)
                .is_err_and(|error| error.contains("being written"))
        );
        assert!(deadline >= Some(follower.repaired_at + QUIET_TIME));
    }
}
