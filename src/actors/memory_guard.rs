//! Keeps the process's resident memory close to its data, and below its container's limit.
//!
//! - When enough memory is fragmented, the workers move all data to new allocations.
//! - Near the limit, free pages are released at once, the workers drop flushed keys and old writes,
//!   and less fragmentation is tolerated.
//! - The data may grow only by what is left below the limit. If nothing is left, it must shrink, and
//!   the node evicts or refuses writes by its policy.
//!
//! The guard has a thread of its own, because releasing gigabytes takes long.

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;
use std::{io, thread};

use keyval_os::allocator::{self, Usage};
use keyval_os::cgroup;
use keyval_settings::Container;

use crate::actors::host_limit::Postponement;
use crate::actors::plain_size::Recorder;
use crate::actors::state::node::Node;
use crate::actors::state::resident::Verdict;

const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_NEAR_LIMIT: Duration = Duration::from_millis(200);

/// No node grows by this much within [`INTERVAL`].
const NEAR_BYTES: usize = 4 << 30;

/// Memory becomes tight at this percentage of the container's limit, and stays so down to the next.
const TIGHT_PERCENT: usize = 85;
const RELAXED_PERCENT: usize = 80;
/// The data stops growing here. The rest is for bursts, sockets and the program's code.
const FULL_PERCENT: usize = 90;
/// From here on, the data shrinks without waiting for a defragmentation.
const CRITICAL_PERCENT: usize = 94;

/// Free pages beyond this share of the limit are released at once.
const MAX_FREE_PERCENT: usize = 10;

/// The data shrinks by at most one part in this many at a time, because evicted keys release their
/// pages only later.
const SHRINK_DIVISOR: usize = 50;

/// A pass begins when this much more is fragmented than the last one has left, and at least one part
/// in so many of all allocations.
const MIN_FRAGMENTED_BYTES: usize = 4 << 20;
const FRAGMENTED_DIVISOR: usize = 10;
const TIGHT_FRAGMENTED_DIVISOR: usize = 30;
/// A pass that leaves more than one part in this many fragmented is repeated once.
const REPEAT_FRAGMENTED_DIVISOR: usize = 4;

#[derive(Clone, Copy, Debug, Default)]
struct Measurement {
    usage: Usage,
    resident: usize,
    /// The bytes that count toward `memory.max`.
    data: usize,
    /// The resident memory when `data` was counted, which was up to a health check ago.
    resident_at_count: usize,
    is_defragmenting: bool,
    is_purge_requested: bool,
}

#[derive(Debug, Default)]
struct Guard {
    container_limit: Option<usize>,
    verdict: Verdict,
    /// The least fragmentation since the last pass ended. None until that is measured.
    unavoidable: Option<usize>,
    /// The size of the data when that pass began.
    data_before_pass: usize,
    is_pass_owed: bool,
    /// Whether the last pass ran because the one before had left much.
    is_repeat: bool,
}

pub fn spawn(node: Arc<Node>, cgroup: Option<cgroup::Watch>) -> io::Result<()> {
    thread::Builder::new().name("memory-guard".into()).spawn(move || run(&node, cgroup)).map(drop)
}

/// Follows the container's limit, which Kubernetes and systemd can change while the node runs.
fn follow_container(node: &Node, cgroup: &mut cgroup::Watch, postponement: &mut Postponement) {
    let Some(limit) = cgroup.poll() else { return };
    let host = cgroup.host.map(|bytes| Container::of_host(bytes, cgroup.nodes));
    let host = host.filter(|host| postponement.has_ended(node, host));
    if !node.settings.follow_container(limit, cgroup.nodes, host) {
        return;
    }
    node.clients.buffers.budget.set_limit(node.settings.client.memory_limit);
    let derived = node.settings.derived_limits().map(|derived| format!("; {derived}"));
    tracing::info!("the node's memory limit has changed{}", derived.unwrap_or_default());
    if let Some(warning) = node.effective_settings().memory_warning() {
        tracing::warn!("{}; {}", warning.what, warning.advice);
    }
}

fn run(node: &Node, mut cgroup: Option<cgroup::Watch>) -> ! {
    let state = &node.resident;
    state.guard.get_or_init(thread::current);
    let mut guard = Guard::default();
    let mut plain_size = Recorder::new(&node.settings.node.data_dir);
    let mut postponement = Postponement::default();
    let mut next_file_access = node.now().instant;
    loop {
        if node.now().instant >= next_file_access {
            next_file_access = node.now().instant + INTERVAL;
            cgroup.iter_mut().for_each(|cgroup| follow_container(node, cgroup, &mut postponement));
            plain_size.update(node);
        }
        let share = node.settings.container_share();
        guard.container_limit = share.filter(|_| node.published().is_some());
        let is_purge_requested = state.take_purge_request();
        let is_defragmenting = state.is_defragmenting();
        let has_pass_ended = guard.unavoidable.is_none() && !is_defragmenting;
        let usage = allocator::usage();
        if is_purge_requested || has_pass_ended || guard.needs_free_pages(usage, allocator::anonymous_resident_bytes())
        {
            allocator::release_free_pages();
        }
        let resident = allocator::anonymous_resident_bytes();
        let data = node.sum(|stats| &stats.held) as usize;
        if !guard.verdict.is_near_limit {
            state.at_last_count.store(resident, Ordering::Relaxed);
        }
        let resident_at_count = state.at_last_count.load(Ordering::Relaxed);
        let last_pass = guard.verdict.pass;
        guard.review(Measurement { usage, resident, data, resident_at_count, is_defragmenting, is_purge_requested });
        if guard.verdict.pass != last_pass {
            state.defragmenting.store(node.workers, Ordering::Release);
        }
        guard.verdict.is_near_limit = share.is_some_and(|share| share / 100 * RELAXED_PERCENT < resident + NEAR_BYTES);
        state.publish(guard.verdict);
        let free = guard.level(RELAXED_PERCENT).unwrap_or(0).saturating_sub(resident);
        node.clients.buffers.budget.set_spare(node.settings.spare_for_commands(free));
        thread::park_timeout(if guard.verdict.is_near_limit { INTERVAL_NEAR_LIMIT } else { INTERVAL });
    }
}

impl Guard {
    fn level(&self, percent: usize) -> Option<usize> {
        self.container_limit.map(|limit| limit / 100 * percent)
    }

    fn is_tight(&self, resident: usize) -> bool {
        let percent = if self.verdict.is_tight { RELAXED_PERCENT } else { TIGHT_PERCENT };
        self.level(percent).is_some_and(|level| resident >= level)
    }

    /// A wide command leaves free pages behind, which the next one may be unable to reuse.
    fn needs_free_pages(&self, usage: Usage, resident: usize) -> bool {
        let free = resident.saturating_sub(usage.allocated + usage.fragmented);
        self.is_tight(resident) || self.level(MAX_FREE_PERCENT).is_some_and(|level| free > level)
    }

    fn review(&mut self, measured: Measurement) {
        let is_tight = self.is_tight(measured.resident);
        // The last pass may have been skipped, with `activedefrag no`.
        self.is_pass_owed |= measured.is_purge_requested || is_tight && !self.verdict.is_tight;
        self.verdict = Verdict { usage: measured.usage, resident: measured.resident, is_tight, ..self.verdict };
        let has_begun = !measured.is_defragmenting && self.begin_pass(measured);
        self.verdict.data_limit = self.data_limit(measured, measured.is_defragmenting || has_begun);
    }

    /// Returns whether a pass has begun.
    fn begin_pass(&mut self, Measurement { usage, data, .. }: Measurement) -> bool {
        // Deletions during a pass leave gaps behind it, which another pass would close.
        let has_shrunk = data < self.data_before_pass - self.data_before_pass / SHRINK_DIVISOR;
        // Data that was written and deleted between two measurements shows only in its gaps.
        let has_left_much =
            self.unavoidable.is_none() && usage.fragmented > usage.allocated / REPEAT_FRAGMENTED_DIVISOR;
        let may_close_more = has_shrunk || has_left_much && !self.is_repeat;
        let unavoidable = self.unavoidable.unwrap_or(if may_close_more { 0 } else { usize::MAX }).min(usage.fragmented);
        let divisor = if self.verdict.is_tight { TIGHT_FRAGMENTED_DIVISOR } else { FRAGMENTED_DIVISOR };
        let is_worthwhile = usage.fragmented - unavoidable >= MIN_FRAGMENTED_BYTES.max(usage.allocated / divisor);
        let is_owed = std::mem::take(&mut self.is_pass_owed);
        if !is_worthwhile && !is_owed {
            self.unavoidable = Some(unavoidable);
            return false;
        }
        self.unavoidable = None;
        self.data_before_pass = data;
        self.is_repeat = has_left_much && !has_shrunk;
        self.verdict.pass += 1;
        self.verdict.is_pass_forced = is_owed || self.verdict.is_tight;
        true
    }

    fn data_limit(&self, measured: Measurement, is_defragmenting: bool) -> Option<usize> {
        let Measurement { resident, data, resident_at_count, .. } = measured;
        let full = self.level(FULL_PERCENT)?;
        Some(if resident <= full {
            // Keys that were evicted since the count are in `data`, so their memory is no further room.
            data + full.saturating_sub(resident_at_count)
        } else if is_defragmenting && resident < self.level(CRITICAL_PERCENT)? {
            data
        } else {
            data - (resident - full).min(data / SHRINK_DIVISOR)
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MB: usize = 1_000_000;

    fn fragmented(megabytes: usize) -> Measurement {
        Measurement { usage: Usage { allocated: 200 * MB, fragmented: megabytes * MB }, ..Measurement::default() }
    }

    fn with_data(data: usize, resident: usize) -> Measurement {
        Measurement { data: data * MB, resident: resident * MB, resident_at_count: resident * MB, ..fragmented(1) }
    }

    #[test]
    fn a_pass_begins_only_for_fragmentation_that_the_last_one_did_not_leave() {
        let mut guard = Guard::default();
        let passes = [1, 20, 21, 15, 34, 35, 35, 5, 25].map(|megabytes| {
            guard.review(fragmented(megabytes));
            guard.verdict.pass
        });
        assert_eq!(passes, [0, 0, 1, 1, 1, 2, 2, 2, 3]);
        assert_eq!((guard.verdict.is_pass_forced, guard.verdict.data_limit), (false, None));
    }

    #[test]
    fn a_pass_is_repeated_if_data_was_deleted_meanwhile() {
        let mut guard = Guard::default();
        let passes = [(1, 200), (30, 150), (40, 50), (40, 50)].map(|(gaps, data)| {
            guard.review(Measurement { data: data * MB, ..fragmented(gaps) });
            guard.verdict.pass
        });
        assert_eq!(passes, [0, 1, 2, 2]);
    }

    #[test]
    fn a_pass_that_leaves_much_is_repeated_once() {
        let mut guard = Guard::default();
        let passes = [1, 30, 150, 150, 150].map(|megabytes| {
            guard.review(fragmented(megabytes));
            guard.verdict.pass
        });
        assert_eq!(passes, [0, 1, 2, 2, 2]);
    }

    #[test]
    fn changes_of_the_data_since_its_count_do_not_change_its_limit() {
        let mut guard = Guard { container_limit: Some(1_000 * MB), ..Guard::default() };
        for resident in [600, 700, 800] {
            guard.review(Measurement { resident: resident * MB, ..with_data(500, 700) });
            assert_eq!(guard.verdict.data_limit, Some(700 * MB), "{resident} MB resident");
        }
    }

    #[test]
    fn a_purge_during_a_pass_forces_the_next_one() {
        let mut guard = Guard::default();
        guard.review(Measurement { is_defragmenting: true, is_purge_requested: true, ..fragmented(1) });
        assert_eq!(guard.verdict.pass, 0);
        guard.review(fragmented(1));
        assert_eq!((guard.verdict.pass, guard.verdict.is_pass_forced), (1, true));
    }

    #[test]
    fn the_data_shrinks_only_if_defragmenting_is_over_or_too_slow() {
        let mut guard = Guard { container_limit: Some(1_000 * MB), ..Guard::default() };
        for (resident, is_defragmenting, is_tight, data_limit) in [
            (700, false, false, 700),
            (920, false, true, 500),
            (920, true, true, 500),
            (950, true, true, 490),
            (904, false, true, 496),
            (820, false, true, 580),
            (790, false, false, 610),
        ] {
            guard.review(Measurement { is_defragmenting, ..with_data(500, resident) });
            let verdict = (guard.verdict.is_tight, guard.verdict.data_limit);
            assert_eq!(verdict, (is_tight, Some(data_limit * MB)), "{resident} MB resident");
        }
    }
}
