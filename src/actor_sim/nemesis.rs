//! Injects the faults that a seed picks, one at a time.

use std::time::Duration;

use keyval_control::ownership;
use keyval_control::workers::ConnectionPlan;
use keyval_sim::network::{Host, between};
use rand::Rng;
use rand::seq::SliceRandom;

use super::network::EventKind;
use super::server::Server;
use super::world::World;
use crate::actors::runtime::faults::{Fault, Target};

const FAULT_DURATION: (Duration, Duration) = (Duration::from_millis(200), Duration::from_millis(3500));

const QUIET_DURATION: (Duration, Duration) = (Duration::from_millis(100), Duration::from_millis(2500));

const KINDS: [Kind; 11] = [
    Kind::Kill,
    Kind::Panic,
    Kind::Stop,
    Kind::Stall,
    Kind::Terminate,
    Kind::Pause,
    Kind::Break,
    Kind::Cut,
    Kind::OneWay,
    Kind::Slow,
    Kind::Disk,
];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    Kill,
    Panic,
    Stop,
    Stall,
    /// A process receives SIGTERM.
    Terminate,
    Pause,
    Break,
    /// A server is partitioned from all others.
    Cut,
    /// A server cannot reach one other server.
    OneWay,
    /// All traffic to and from a server is slow.
    Slow,
    /// A disk is full.
    Disk,
}

impl World {
    /// Injects faults for this long. Fails like [`World::advance`].
    pub async fn inject_faults(&mut self, span: Duration) -> Result<(), String> {
        let until = self.history.now() + span;
        while self.history.now() < until {
            let kind = *KINDS.choose(&mut self.random).expect("some");
            let index = self.random.gen_range(0..self.servers.len());
            self.network.record_event(EventKind::Process, index as u64, 2 + kind as u64);
            self.vary_workers();
            self.inject(kind, index);
            let span = between(&mut self.random, FAULT_DURATION);
            self.advance(span).await?;
            self.vary_workers();
            self.clear_faults(index);
            let rest = between(&mut self.random, QUIET_DURATION);
            self.advance(rest).await?;
            // The process has survived the fault, so a later failure is a bug.
            self.may_fail[index] = false;
        }
        Ok(())
    }

    /// Imitates a change of the load. Each node moves its sessions, and sometimes all ask for other workers for shards.
    pub fn vary_workers(&mut self) {
        if self.plan.uses_all_workers {
            return;
        }
        let workers = self.plan.workers;
        let for_shards = self.random.gen_ratio(1, 4).then(|| self.random.gen_range(1..=workers as u16));
        for node in self.servers.iter().filter_map(Server::node).filter(|node| node.election().is_some()) {
            let is_busy = self.random.gen_ratio(1, 2);
            let plan = if is_busy { ConnectionPlan::on_all(workers) } else { ConnectionPlan::on_first(workers) };
            node.adopt_connection_plan(&plan);
            if let Some(count) = for_shards {
                node.actors().ownership.do_send(ownership::Input::WantWorkers(count));
            }
        }
    }

    fn inject(&mut self, kind: Kind, index: usize) {
        let target = *Target::ALL.choose(&mut self.random).expect("some");
        let span = between(&mut self.random, FAULT_DURATION);
        let other = (index + self.random.gen_range(1..self.servers.len())) % self.servers.len();
        let server = &mut self.servers[index];
        // A process that is down or still starting has no actor to inject into.
        let running = server.node().filter(|node| node.election().is_some());
        match (kind, running) {
            (Kind::Kill, _) => server.kill(),
            (Kind::Panic, Some(node)) => node.faults.inject(target, Fault::Panic),
            (Kind::Stop, Some(node)) => {
                self.may_fail[index] = true;
                node.faults.inject(target, Fault::Stop);
            }
            (Kind::Stall, Some(node)) => node.faults.inject(target, Fault::Stall(span)),
            (Kind::Terminate, Some(_)) => server.terminate(),
            (Kind::Pause, _) => server.pause(true),
            (Kind::Break, _) => {
                let quarters = self.random.gen_range(1..=4);
                self.network.break_some(Host(index), quarters);
            }
            (Kind::Cut, _) => (0..self.servers.len()).filter(|it| *it != index).for_each(|it| {
                self.network.cut(Host(index), Host(it));
                self.network.cut(Host(it), Host(index));
            }),
            (Kind::OneWay, _) => self.network.cut(Host(index), Host(other)),
            (Kind::Slow, _) => self.network.slow_down(Host(index)),
            (Kind::Disk, _) => {
                self.may_fail[index] = true;
                server.disk.set_full(true);
            }
            (Kind::Panic | Kind::Stop | Kind::Stall | Kind::Terminate, None) => {}
        }
    }

    fn clear_faults(&mut self, index: usize) {
        self.network.heal();
        self.servers[index].pause(false);
        self.servers[index].disk.set_full(false);
    }
}
