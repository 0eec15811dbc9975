//! Calls into a process, and performs the effects that leave it. Those that only report something go to the checkers.

use std::sync::Arc;
use std::time::Duration;

use super::requests::reply_of;
use keyval_control::election::{self};
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_dictionary::history::History;
use keyval_messages::events;
use keyval_messages::ownership::{Cause, Chain};
use keyval_store::store::Archiving;
use keyval_types::{Now, RangeId};

use super::{Event, WatchAction, World};
use crate::checker::Fact;
use crate::network::Host;
use crate::node::{MachineId, Node, NodeInput, Output};

impl World {
    /// Delivers an input to a state machine of the given process, unless that process has exited.
    pub(super) fn deliver_to(&mut self, host: Host, process: u64, mail: NodeInput) {
        self.call_process(host, process, |node, now, out| node.take_input(mail, now, out));
    }

    /// Calls the given process unless it has exited, and performs its effects.
    pub(super) fn call_process(
        &mut self,
        host: Host,
        process: u64,
        call: impl FnOnce(&mut Node, Now, &mut Vec<Output>),
    ) {
        let now = self.read(host);
        let mut out = std::mem::take(&mut self.out_buffer);
        if let Some(node) = self.process(host, process) {
            call(node, now, &mut out);
        }
        self.apply_effects(host, out);
    }

    /// Delivers an input to a state machine of the host's current process.
    pub(crate) fn deliver_input(&mut self, host: Host, mail: NodeInput) {
        let process = self.places[host.0].process;
        self.deliver_to(host, process, mail);
        self.arm_timer(host);
    }

    /// Fires a node's election timeout now.
    pub fn time_out(&mut self, host: Host) {
        self.log(host, || "reaches its election timeout".into());
        self.deliver_input(host, NodeInput::Election(election::Input::TimeOut));
    }

    /// Stalls a state machine for `span`, like an actor on a busy thread.
    pub fn stall(&mut self, host: Host, room: MachineId, span: Duration) {
        let process = self.places[host.0].process;
        self.log(host, || format!("stalls {room:?} for {span:?}"));
        if let Some(node) = &mut self.places[host.0].node {
            node.stall(room);
            self.places[host.0].blocked_until = self.places[host.0].blocked_until.max(self.now() + span);
            self.later(span, Event::Unstall(host, process, room));
        }
    }

    pub(super) fn process(&mut self, host: Host, process: u64) -> Option<&mut Node> {
        let place = &mut self.places[host.0];
        place.node.as_mut().filter(|_| place.process == process)
    }

    /// Applies the effects that left a process, in order.
    pub(super) fn apply_effects(&mut self, host: Host, mut out: Vec<Output>) {
        for out in out.drain(..) {
            // An earlier effect has ended the process, so the rest are dropped.
            if self.places[host.0].node.is_none() {
                return;
            }
            match out {
                Output::Send(to, message) => self.send(host, to, message),
                Output::SendBack(connection, message) => self.send_back(connection, message),
                Output::Persist(save) => self.on_persist(host, save),
                Output::ProbeDisk => self.probe_disk(host),
                Output::Archive(worker, number, records) => self.on_archive(host, worker, number, records),
                Output::Ring(worker, offset, frame) => self.places[host.0].rings.write(worker, offset, &frame),
                Output::Coordinating(request) => self.check_intents(&request),
                Output::Recall(worker, ranges) => self.on_load(host, worker, &ranges),
                Output::Salvage(worker, lookups) => self.on_shared_load(host, worker, lookups),
                Output::Ask(address) => self.on_ask_to_join(host, address),
                Output::Found => self.on_found(host),
                Output::Joined(mesh, settings) => self.on_joined(host, mesh, settings),
                Output::JoinAnswer(connection, answer) => self.on_join_answer(connection, answer),
                Output::Answer(ticket, place, reply) => self.on_answer(host, ticket, place, reply_of(reply)),
                Output::Ordered(id, result) => self.on_ordered(host, id, result),
                Output::Verified(id, result) => self.on_verified(host, id, result),
                Output::Published(published) => self.on_published(host, published),
                Output::Proposed(command) => self.on_proposed(host, &command),
                Output::Requested(to, request) => self.watch_request(WatchAction::Says, (host, to), &request),
                Output::Received(from, request) => self.watch_request(WatchAction::Hears, (host, from), &request),
                Output::Executed(range, chain) => self.on_executed(host, range, &chain),
                Output::Read(range, chain) => self.on_read(host, range, &chain),
                Output::Announced(range, chain, all) => self.on_announced(range, &chain, &all),
                Output::Delivered(client, message) => self.on_delivered(client, &message),
                Output::Disconnected(client) => self.on_subscriber_disconnected(client),
                Output::Note(event) => self.on_note(host, event),
                Output::History(history) => self.on_history(host, history),
                Output::Say(text) => {
                    self.log(host, || format!("logs: {text}"));
                }
                Output::End(reason) => self.on_end(host, reason),
                Output::BeginAgain(reason) => self.on_restart(host, reason),
            }
        }
        self.out_buffer = out;
    }

    fn on_published(&mut self, host: Host, published: Arc<Published>) {
        let Some((node, life)) = self.places[host.0].node.as_ref().map(Node::me) else { return };
        self.record(b'P', host, published.dictionary.version.0 << 20 ^ published.term.0);
        self.trace.log_detail(self.queue.now(), || {
            let Published { dictionary, term, commander, commanding, seats } = &*published;
            format!(
                "{node:?}/{life} publishes version {} term {term} commander {commander:?} commanding {commanding} seats {seats:?}",
                dictionary.version
            )
        });
        self.checkers.observe(self.queue.now(), &Fact::Published { node, life, published: &published });
        self.record_memory_rules(&published.dictionary);
        // At the same version and term, prefer the commander's state: voters can change without a new version, and it learns of
        // that first.
        let is_newer = |old: &Arc<Published>| {
            let (old, new) = ((old.dictionary.version, old.term), (published.dictionary.version, published.term));
            old < new || old == new && published.commanding
        };
        if self.newest.as_ref().is_none_or(is_newer) {
            let before = self.newest.replace(published.clone());
            self.on_agreed(before.as_deref(), &published.dictionary);
        }
        self.on_roster(host, &published.dictionary);
    }

    /// Shows the checkers each chain that has changed in a newly committed dictionary.
    fn on_agreed(&mut self, before: Option<&Published>, dictionary: &Dictionary) {
        self.on_group_table(dictionary);
        before.into_iter().for_each(|before| self.count_regroups(&before.dictionary, dictionary));
        for (range, chain) in dictionary.ranges() {
            let known = before.and_then(|before| before.dictionary.chains.get(usize::from(range.0)));
            match known
                .filter(|known| known.epoch < chain.epoch && chain.epoch == dictionary.shard_with(range).base().epoch)
            {
                Some(known) => {
                    let skipped = chain.generation.0 - known.generation.0;
                    *self.seamless.entry(range).or_default() += skipped;
                    self.shards.skip_generations(range, skipped);
                    self.on_regrouped(range, dictionary);
                }
                None => self.seamless(dictionary, range, known, chain),
            }
            if let Some(known) = known.filter(|known| known.epoch < chain.epoch) {
                self.check_catch_up_first(dictionary, range, known, chain);
            }
            if known.is_none_or(|known| known.epoch < chain.epoch) {
                let copies = &self.replicas(range);
                self.checkers.observe(self.queue.now(), &Fact::Agreed { range, dictionary, copies });
            }
        }
        self.note_expected_replicas(dictionary);
    }

    fn on_executed(&mut self, host: Host, range: RangeId, chain: &Chain) {
        let place = &self.places[host.0];
        let Some(node) = &place.node else { return };
        let (id, life) = node.me();
        if let Some(progress) = node.store_of(range).progress(range) {
            self.note_acknowledged(range, progress);
        }
        let others = self.active_heads(range).into_iter().filter(|other| *other != id).collect();
        let Some(newest) = self.newest_chain(range).cloned() else { return };
        let copies = &self.replicas(range);
        let fact = Fact::Answered { node: id, life, range, chain, newest: &newest, copies, others };
        self.checkers.observe(self.queue.now(), &fact);
    }

    fn on_read(&mut self, host: Host, range: RangeId, chain: &Chain) {
        let Some((node, life)) = self.places[host.0].node.as_ref().map(Node::me) else { return };
        self.checkers.observe(self.queue.now(), &Fact::Read { node, life, range, chain });
    }

    fn on_history(&mut self, host: Host, history: Arc<History>) {
        let Some(node) = &self.places[host.0].node else { return };
        let version = node.published.as_ref().map(|published| published.dictionary.version).unwrap_or_default();
        self.checkers.observe(self.queue.now(), &Fact::History { node: node.me().0, version, history: &history });
    }

    fn on_note(&mut self, host: Host, event: events::Event) {
        let now = self.now();
        let place = &mut self.places[host.0];
        let name = &place.name;
        self.trace.log(now, Some(name), || format!("notes {:?}: {}", event.kind, event.text));
        place.note(now, event);
    }

    /// Counts a restart of a range (a new generation) as lossless if it was recovered from an archive that has all acknowledged writes.
    fn seamless(&mut self, dictionary: &Dictionary, range: RangeId, known: Option<&Arc<Chain>>, chain: &Chain) {
        let is_next = known.is_some_and(|known| known.generation.next() == chain.generation);
        let writes_through = self.places.iter().all(|place| place.spec.limits.archiving == Archiving::Through);
        let is_shared = self.places.iter().all(|place| place.spec.limits.shared);
        // A shared archive is always complete. A local one is complete only if its node was among the last to serve.
        let has_all = is_shared || matches!(&chain.cause, Cause::Recalled { from, lost, .. } if lost.contains(from));
        let is_lossless = known.filter(|_| is_next).is_some_and(|known| self.check_recovery(range, known, chain));
        if is_lossless || is_next && writes_through && has_all {
            *self.seamless.entry(range).or_default() += 1;
        } else if known.is_some_and(|known| known.generation != chain.generation) {
            self.on_loss(dictionary, range, chain, is_next && has_all && chain.revived.is_some());
        }
    }
}
