//! The commands of the last minute, by client and by command.
//!
//! Commands pay nothing for this. Every few seconds, the node notes how far the counters of its
//! connections and its commands have advanced.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use keyval_dispatch::mesh::usage::busiest;
use keyval_messages::node::usage::{Load, Traffic};
use keyval_types::Instant;

const WINDOW: Duration = Duration::from_secs(60);
const PERIOD: Duration = Duration::from_secs(5);

/// The most clients in a period or a report. The others count only toward the total.
const MAX_CLIENTS: usize = 256;

/// The calls of each command, and their time in nanoseconds.
pub type CommandTotals = BTreeMap<&'static str, (u64, u64)>;

struct Period {
    began: Instant,
    traffic: Traffic,
}

#[derive(Default)]
pub struct RecentTraffic {
    /// The oldest is first.
    periods: VecDeque<Period>,
    /// When the counters were last read.
    counted_at: Option<Instant>,
    commands: CommandTotals,
}

impl RecentTraffic {
    pub fn is_due(&self, now: Instant) -> bool {
        self.counted_at.is_none_or(|at| now.since(at) >= PERIOD)
    }

    /// Adds each client's commands since the last call, and the totals of the commands since the start.
    pub fn add(&mut self, now: Instant, clients: BTreeMap<String, u64>, commands: CommandTotals) {
        let began = self.counted_at.replace(now).unwrap_or(now);
        if self.periods.back().is_none_or(|last| began.since(last.began) >= PERIOD) {
            self.periods.push_back(Period { began, traffic: Traffic::default() });
        }
        while self.periods.len() > 1 && now.since(self.periods[1].began) >= WINDOW {
            self.periods.pop_front();
        }
        let advance = |(name, (calls, nanos)): (&&'static str, &(u64, u64))| {
            let (calls_before, nanos_before) = self.commands.get(name).copied().unwrap_or_default();
            let total_us = Some(nanos.saturating_sub(nanos_before) / 1000);
            (*calls > calls_before).then(|| Load { name: (*name).to_owned(), commands: calls - calls_before, total_us })
        };
        let traffic = &mut self.periods.back_mut().expect("there is a period").traffic;
        traffic.total += clients.values().sum::<u64>();
        let clients = clients.into_iter().map(|(name, commands)| Load { name, commands, total_us: None });
        traffic.clients = busiest(traffic.clients.drain(..).chain(clients), MAX_CLIENTS);
        traffic.commands = busiest(traffic.commands.drain(..).chain(commands.iter().filter_map(advance)), usize::MAX);
        self.commands = commands;
    }

    pub fn report(&self, now: Instant) -> Traffic {
        let all = || self.periods.iter().map(|period| &period.traffic);
        Traffic {
            duration_ms: self.periods.front().map_or(0, |first| now.since(first.began).as_millis() as u64),
            total: all().map(|traffic| traffic.total).sum(),
            clients: busiest(all().flat_map(|traffic| traffic.clients.iter().cloned()), MAX_CLIENTS),
            commands: busiest(all().flat_map(|traffic| traffic.commands.iter().cloned()), usize::MAX),
            missing: Vec::new(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_client_that_has_stopped_is_forgotten_after_a_minute() {
        let mut traffic = RecentTraffic::default();
        let at = |second: u64| Instant(0) + Duration::from_secs(second);
        for second in 0..=200 {
            let name = if second <= 100 { "early" } else { "late" };
            traffic.add(at(second), [(name.to_owned(), 10)].into(), [("get", (second * 10, second * 5_000))].into());
        }
        let report = traffic.report(at(200));
        assert_eq!((report.duration_ms, report.total), (60_000, 600));
        assert_eq!(report.clients, [Load { name: "late".into(), commands: 600, total_us: None }]);
        assert_eq!(report.commands, [Load { name: "get".into(), commands: 600, total_us: Some(300) }]);
    }
}
