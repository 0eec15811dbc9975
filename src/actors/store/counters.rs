//! What a worker holds and has sent, where any thread finds it: for `INFO` and metrics.
//!
//! To count takes a look at every range. So a worker does it at a beat if its keys take more or less than before, and else once a second; and
//! whenever one of its own clients asks.

use std::sync::atomic::Ordering;
use std::time::Duration;

use crate::actors::store::worker::Worker;
use crate::machines::store::{Gone, Transfers};
use crate::types::{Instant, RangeId};

/// After so long all is counted, whether or not anything seems to have changed.
const COUNTING: Duration = Duration::from_secs(1);

/// Who asks again within so little time, as a pipeline may, is told the same unless keys take more or less.
const FRESH: Duration = Duration::from_millis(1);

/// When all was counted last, and what keys took then.
#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counted {
    at: Instant,
    held: usize,
}

impl Worker {
    /// At each beat.
    pub fn count_if_due(&self) {
        self.count_sent();
        self.count_after(COUNTING);
    }

    /// For a client of this worker.
    pub fn count_now(&self) {
        self.count_after(FRESH);
    }

    fn count_after(&self, span: Duration) {
        let Counted { at, held } = self.counted.get();
        let has_changed = held != self.store().held();
        if has_changed || self.node.now().instant.since(at) >= span {
            self.count();
        }
    }

    fn count_sent(&self) {
        let tally = &self.node.stats[self.number];
        let Transfers { entries_streamed, writes_repaired, streamings, recipes_sent, recipes_refused, .. } =
            self.store().transfers();
        tally.entries_streamed.store(entries_streamed, Ordering::Relaxed);
        tally.writes_repaired.store(writes_repaired, Ordering::Relaxed);
        tally.streamings.store(streamings, Ordering::Relaxed);
        tally.recipes_sent.store(recipes_sent, Ordering::Relaxed);
        tally.recipes_refused.store(recipes_refused, Ordering::Relaxed);
    }

    /// Counts what is held.
    fn count(&self) {
        let Some(published) = self.node.published() else { return };
        let machine = self.store();
        self.counted.set(Counted { at: self.node.now().instant, held: machine.held() });
        let me = (self.node.me.id, self.node.me.incarnation);
        let heads = |range: &RangeId| {
            let chain = published.dictionary.chains.get(usize::from(range.0));
            chain.and_then(|chain| chain.head()).is_some_and(|head| (head.node, head.incarnation) == me)
        };
        let headed = machine.ranges().filter(heads).filter_map(|range| machine.keyspace(range));
        let (keys, expiring) =
            headed.fold((0, 0), |(keys, ends), keyspace| (keys + keyspace.len(), ends + keyspace.expiring()));
        let tally = &self.node.stats[self.number];
        tally.keys.store(keys as u64, Ordering::Relaxed);
        tally.expiring.store(expiring as u64, Ordering::Relaxed);
        tally.bytes.store(machine.memory() as u64, Ordering::Relaxed);
        tally.dataset.store(machine.dataset() as u64, Ordering::Relaxed);
        tally.held.store(machine.held() as u64, Ordering::Relaxed);
        let held_keys = machine.ranges().map(|range| machine.keys(range)).sum::<usize>();
        tally.held_keys.store(held_keys as u64, Ordering::Relaxed);
        let Gone { expired, evicted } = machine.gone();
        tally.expired.store(expired, Ordering::Relaxed);
        tally.evicted.store(evicted, Ordering::Relaxed);
    }
}
