//! When this process has been a serving replica of each range, and so has applied every write to it.

use std::collections::VecDeque;
use std::sync::Mutex;

use keyval_dictionary::Dictionary;
use keyval_messages::flushes::{RECORD_LIFETIME, Span};
use keyval_messages::ownership::{NodeDescriptor, ReplicaState};
use keyval_types::RangeId;

use crate::actors::runtime::sync::lock;

/// The most spans that are remembered after their end.
const MAX_ENDED_SPANS: usize = 16_384;

const MIN_CLOCK_STEP_MS: u64 = 1_000;

#[derive(Default)]
pub struct ServingSince(Mutex<Times>);

#[derive(Default)]
struct Times {
    /// When this process learned that the mesh has admitted it.
    admitted_ms: Option<u64>,
    by_range: Vec<Role>,
    /// In the order of their ends.
    ended: VecDeque<Span>,
    /// The earliest Unix time that the wall clock has implied for the host's start.
    boot_ms: Option<u64>,
}

impl Times {
    /// If the wall clock has been set back, so are the starts of the spans. Otherwise they would not
    /// cover the flushes that follow.
    fn follow_clock(&mut self) -> &mut Self {
        let now = keyval_os::clock::now();
        let boot_ms = now.wall_ms.saturating_sub(now.instant.0 / 1_000_000);
        let step_ms = self.boot_ms.get_or_insert(boot_ms).saturating_sub(boot_ms);
        if step_ms >= MIN_CLOCK_STEP_MS {
            self.boot_ms = Some(boot_ms);
            self.admitted_ms = self.admitted_ms.map(|admitted_ms| admitted_ms.saturating_sub(step_ms));
            for role in &mut self.by_range {
                if let Role::Serving { since_ms, .. } = role {
                    *since_ms = since_ms.saturating_sub(step_ms);
                }
            }
        }
        self
    }
}

#[derive(Clone, Copy)]
enum Role {
    /// No node has served the range since this process was admitted, so it has had no write.
    Unserved,
    Serving {
        since_ms: u64,
        is_leaving: bool,
    },
    Absent,
}

/// Whether the dictionary knows this process, and not only an earlier one of its node.
pub fn is_member(dictionary: &Dictionary, me: &NodeDescriptor) -> bool {
    dictionary.roster.get(&me.id).is_some_and(|member| member.node.incarnation == me.incarnation)
}

impl ServingSince {
    pub fn update(&self, dictionary: &Dictionary, me: &NodeDescriptor, now_ms: u64) {
        let mut times = lock(&self.0);
        let Times { admitted_ms, by_range, ended, .. } = times.follow_clock();
        if admitted_ms.is_none() && !is_member(dictionary, me) {
            return;
        }
        let admitted_ms = *admitted_ms.get_or_insert(now_ms);
        by_range.resize(dictionary.ranges().count(), Role::Unserved);
        for ((range, chain), role) in dictionary.ranges().zip(by_range) {
            let since_ms = match *role {
                Role::Unserved if !chain.holders.iter().any(|replica| replica.state.serves()) => continue,
                Role::Unserved => admitted_ms,
                Role::Serving { since_ms, .. } => since_ms,
                Role::Absent => now_ms,
            };
            if let Some(own) = chain.replica(me.id, me.incarnation).filter(|own| own.state.serves()) {
                *role = Role::Serving { since_ms, is_leaving: own.state == ReplicaState::Leaving };
                continue;
            }
            if since_ms < now_ms {
                let is_cut_off = matches!(*role, Role::Serving { is_leaving: false, .. });
                ended.push_back(Span { range, from_ms: since_ms, to_ms: Some(now_ms), is_cut_off });
            }
            *role = Role::Absent;
        }
        let earliest_ms = now_ms.saturating_sub(RECORD_LIFETIME.as_millis() as u64);
        while ended.len() > MAX_ENDED_SPANS || ended.front().is_some_and(|span| span.to_ms < Some(earliest_ms)) {
            ended.pop_front();
        }
    }

    /// Unix milliseconds, by range. None for a range that this process does not serve.
    pub fn times_ms(&self) -> Vec<Option<u64>> {
        lock(&self.0).by_range.iter().map(|role| role.since_ms()).collect()
    }

    /// The times in which this process has served each range, or no node has.
    pub fn spans(&self) -> Vec<Span> {
        let mut times = lock(&self.0);
        let times = &*times.follow_clock();
        let current = times.by_range.iter().enumerate().filter_map(|(range, role)| {
            Some(Span { range: RangeId(range as u16), from_ms: role.since_ms()?, to_ms: None, is_cut_off: false })
        });
        times.ended.iter().copied().chain(current).collect()
    }
}

impl Role {
    fn since_ms(self) -> Option<u64> {
        match self {
            Self::Serving { since_ms, .. } => Some(since_ms),
            Self::Unserved | Self::Absent => None,
        }
    }
}
