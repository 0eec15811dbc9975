//! Follows a source until the user asks for the cut-over, and then performs that.
//!
//! The cut-over succeeds when the target has applied everything that the source has, and no client has written for [`QUIET_TIME`]. The
//! source's position cannot show that: it keeps growing with expiry and other writes of its own.

use std::fmt::Display;
use std::process;
use std::time::{Duration, Instant};

use super::progress::{Phase, Progress};
use super::triggers::{Requester, Triggers};

const QUIET_TIME: Duration = Duration::from_secs(1);

/// The error of a tool, as far as the cut-over looks at it.
pub trait CutOverError: Display {
    /// The error of a cut-over that has failed for this reason.
    fn cut_over(why: String) -> Self;
    fn is_cut_over(&self) -> bool;
    /// Whether a side cannot be used at the moment.
    fn is_unavailable(&self) -> bool;
}

/// A tool that applies a source's writes to a target.
pub trait Following {
    type Error: CutOverError;

    fn progress(&self) -> &Progress;

    /// The number of writes of the source's clients that it has seen.
    fn client_writes(&self) -> u64;

    /// Applies some writes, or pauses briefly if there are none.
    fn advance(&mut self) -> Result<(), Self::Error>;

    /// Applies everything that the source has now.
    fn catch_up(&mut self) -> Result<(), Self::Error>;

    /// Copies again whatever may be wrong in the target. Fails with a cut-over error if something remains.
    fn repair(&mut self) -> Result<(), Self::Error>;

    /// The last step of a cut-over that has succeeded so far.
    fn complete(&mut self) -> Result<(), Self::Error>;
}

/// Tells the user how to ask for the cut-over, and starts to listen to the terminal.
pub fn announce(progress: &Progress, triggers: &Triggers) {
    let key = if triggers.watch_terminal() { "type `cutover` or " } else { "" };
    let pid = process::id();
    progress.notice(format_args!("to cut over, stop the source's writers, then {key}run: kill -USR1 {pid}"));
}

/// Returns once the cut-over is complete. `timeout` counts from when the target has first caught up and been repaired during a cut-over,
/// because after a failure in the target the repair alone can take longer.
pub fn follow<F: Following>(follower: &mut F, triggers: &Triggers, timeout: Duration) -> Result<(), F::Error> {
    follower.progress().enter(Phase::Following);
    loop {
        follower.advance()?;
        let Some(requester) = triggers.cut_over_request() else { continue };
        follower.progress().enter(Phase::CuttingOver);
        match cut_over(follower, timeout) {
            Err(error) if error.is_cut_over() && requester == Requester::Terminal => {
                follower.progress().notice(format_args!("{error}; type `cutover` to try again"));
                follower.progress().enter(Phase::Following);
            }
            result => return result,
        }
    }
}

fn cut_over<F: Following>(follower: &mut F, timeout: Duration) -> Result<(), F::Error> {
    let mut deadline = None;
    loop {
        let result = try_cut_over(follower, &mut deadline, timeout);
        let has_time = Instant::now() < *deadline.get_or_insert_with(|| Instant::now() + timeout);
        match result {
            Err(error) if has_time && (error.is_cut_over() || error.is_unavailable()) => follower.advance()?,
            Err(error) if error.is_unavailable() => return Err(F::Error::cut_over(error.to_string())),
            result => return result,
        }
    }
}

fn try_cut_over<F: Following>(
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
    follower.catch_up()?;
    if follower.client_writes() != writes {
        return Err(F::Error::cut_over("the source is still being written; stop all its writers".into()));
    }
    follower.repair()?;
    follower.complete()
}

#[cfg(test)]
mod tests {
    use super::*;

    impl CutOverError for String {
        fn cut_over(why: String) -> Self {
            why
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

        fn progress(&self) -> &Progress {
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

        fn complete(&mut self) -> Result<(), String> {
            Ok(())
        }
    }

    #[test]
    fn the_first_repair_does_not_count_toward_the_timeout() {
        let (mut follower, mut deadline) = (Busy { writes: 0, repaired_at: Instant::now() }, None);
        assert!(
            try_cut_over(&mut follower, &mut deadline, QUIET_TIME).is_err_and(|error| error.contains("being written"))
        );
        assert!(deadline >= Some(follower.repaired_at + QUIET_TIME));
    }
}
