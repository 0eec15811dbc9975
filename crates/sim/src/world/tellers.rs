//! Connects tellers to the mesh. Each has the production state machine of a connection's transactions.

use std::time::Duration;

use bytes::Bytes;
use keyval_commands::Layout;
use keyval_commands::transaction::{Continuation, Routing, Step, Transaction};
use keyval_commands::{self as commands, Work};
use keyval_messages::client::{Reply, Request, WordList};
use rand::Rng;

use super::asks::What;
use super::{Asker, Event, Told, World};
use crate::client::teller::{Finished, Method, Task};
use crate::network::{Host, between};

const PATIENCE: Duration = Duration::from_secs(4);

/// The pause between two tasks, and between a reply and the next command of a task.
const THINK: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(600));
const REACT: (Duration, Duration) = (Duration::ZERO, Duration::from_millis(40));

/// A client that makes transfers, and its connection.
#[derive(Debug)]
pub struct Teller {
    /// Whether it starts another task.
    pub works: bool,
    /// How many of its transfers were acknowledged.
    pub transfers: u64,
    /// How many ledger entries were announced as notifications. Only the first teller counts them.
    pub(super) notifications: u64,
    methods: &'static [Method],
    at: Host,
    task: Option<Task>,
    transaction: Transaction,
    continuation: Option<Continuation>,
}

impl World {
    /// Starts a teller.
    pub fn add_teller(&mut self, methods: &'static [Method]) {
        let (at, transaction) = (Host(0), Transaction::default());
        self.later(Duration::ZERO, Event::Teller(self.tellers.len()));
        self.tellers.push(Teller {
            works: true,
            transfers: 0,
            notifications: 0,
            methods,
            at,
            task: None,
            transaction,
            continuation: None,
        });
    }

    /// Sends a teller's next command. Each task has a connection of its own.
    pub(super) fn on_teller(&mut self, index: usize) {
        let teller = &self.tellers[index];
        if teller.task.is_none() && teller.works && teller.methods.contains(&Method::Announced) {
            self.turn_notifications_on();
        }
        let teller = &mut self.tellers[index];
        if teller.task.is_none() && teller.works {
            teller.at = Host(self.random.gen_range(0..self.places.len()));
            teller.task = Some(Task::draw(teller.methods, &mut self.random));
        }
        let Some(task) = &teller.task else { return };
        let arguments: WordList = task.command().split(' ').map(|word| Bytes::from(word.to_owned())).collect();
        let spec = commands::resolve(&arguments).expect("a teller sends valid commands");
        if !teller.transaction.queues(spec) && !matches!(spec.work, Work::Transaction(_)) {
            let at = teller.at;
            self.ask(at, arguments.into_vec(), Asker::Teller(index), PATIENCE);
            return;
        }
        let known = self.places[teller.at.0].node.as_ref().and_then(|node| node.known());
        let assumed = Layout::assumed(self.settings.ranges.into(), false, self.database);
        let routing = Routing {
            layout: known.map_or(assumed, |published| Layout::of(&published.dictionary, self.database)),
            dictionary: known.map(|published| &*published.dictionary),
            redirects_from: None,
        };
        match teller.transaction.step(spec, arguments, &routing) {
            Step::Reply(reply) => self.teller_receives(index, &reply),
            Step::Forward(request) => self.teller_sends(index, request, None),
            Step::Await(request, continuation) => self.teller_sends(index, request, Some(continuation)),
            Step::AwaitAll(..) => unreachable!("the keys of a teller share a range"),
            Step::Resume(..) => unreachable!("every transaction of a teller has keys"),
        }
    }

    fn teller_sends(&mut self, index: usize, request: Request, continuation: Option<Continuation>) {
        self.tellers[index].continuation = continuation;
        self.asked.insert(request.range);
        self.ask_for(self.tellers[index].at, What::Request(request), Asker::Teller(index), PATIENCE);
    }

    pub(super) fn teller_told(&mut self, index: usize, told: &Told) {
        let teller = &mut self.tellers[index];
        let mut reply = if let Told::Reply(reply) = told { reply.clone() } else { Reply::error("ERR no reply") };
        if let Some(continuation) = teller.continuation.take() {
            reply = teller.transaction.resume(continuation, reply, |_, _| unreachable!("it queues only data commands"));
        }
        self.teller_receives(index, &reply);
    }

    fn teller_receives(&mut self, index: usize, reply: &Reply) {
        let (now, teller) = (self.now(), &mut self.tellers[index]);
        let Some(finished) = teller.task.as_mut().expect("a task is running").receive(reply) else {
            let pause = between(&mut self.random, REACT);
            return self.later(pause, Event::Teller(index));
        };
        // The connection vanishes without releasing its keys.
        (teller.task, teller.transaction) = (None, Transaction::default());
        teller.transfers += u64::from(finished == Finished::Transfer);
        if let Finished::Audit(balances) = finished
            && balances.iter().sum::<i64>() != 0
        {
            self.checkers.violate(now, "total", format!("the balances {balances:?} do not add up to zero"));
        }
        let pause = between(&mut self.random, THINK);
        self.later(pause, Event::Teller(index));
    }
}

#[cfg(test)]
mod tests {
    use keyval_messages::ownership::MeshSettings;

    use super::*;
    use crate::world::Spec;

    fn run(methods: &'static [Method]) -> World {
        let mut world = World::new(7, MeshSettings { ranges: 16, factor: 2, ..MeshSettings::default() });
        for index in 0..3 {
            let join = if index == 0 { vec![] } else { vec!["n1:16234".to_string()] };
            let host = world.add_place(Spec { join, ..Spec::default() });
            world.start(host);
        }
        (0..4).for_each(|_| world.add_teller(methods));
        world.advance(Duration::from_secs(20));
        world
    }

    #[test]
    fn transfers_by_each_correct_method_succeed_and_keep_the_total() {
        for method in Method::CORRECT {
            let world = run(std::slice::from_ref(method));
            assert_eq!(world.checkers.violation(), None, "{method:?}");
            assert!(world.tellers.iter().all(|teller| teller.transfers > 5), "{method:?}");
        }
    }

    #[test]
    fn announced_transfers_are_notified_and_break_no_rule() {
        let world = run(&[Method::Announced]);
        assert_eq!(world.checkers.violation(), None);
        assert!(world.tellers[0].notifications > 20);
    }

    #[test]
    fn transfers_without_watch_are_found_to_change_the_total() {
        assert_eq!(run(&[Method::Unguarded]).checkers.violation().map(|violation| violation.checker), Some("total"));
    }
}
