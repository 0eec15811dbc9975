//! Carries messages between simulated processes, and runs their handshakes and join requests.
//!
//! Messages go through the production codec. Of the frequent ones, which
//! are the same at all levels, only one in sixty does. The others are passed as values, which saves a quarter of the run time.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use rand::Rng;

use super::hosts::MEMBERSHIP_CHECK_INTERVAL;
use super::{Event, Joiner, WatchAction, World};
use crate::checker::Fact;
use crate::network::{self, DialResult, FramePayload, Host, Kind, Notification, Side};
use crate::node::{Node, NodeInput};
use crate::trace::fingerprint;
use keyval_control::{heartbeat, ownership};
use keyval_dictionary::Dictionary;
use keyval_messages::batch::BatchMessage;
use keyval_messages::election::ElectionMessage;
use keyval_messages::joining::JoinAnswer;
use keyval_messages::node::{ControlMessage, NodeMessage};
use keyval_messages::peer::{Lane, PROTOCOL, PeerRefusal};
use keyval_messages::request::RelayMessage;
use keyval_types::{Incarnation, NodeId, Version};
use keyval_wire::envelope;
use keyval_wire::frame::Frames;
use keyval_wire::handshake::{Called, Caller, LocalState, TIME_LIMIT};

/// The initial capacity of a frame's buffer, which fits most frames.
const TYPICAL_FRAME_BYTES: usize = 256;

/// Every nth message is encoded and decoded. It is a prime, so that periodic traffic cannot hide a kind of message.
const ENCODE_PERIOD: u64 = 61;

impl World {
    pub(super) fn send(&mut self, from: Host, to: NodeId, message: NodeMessage) {
        if let NodeMessage::KeepAlive(_) = message {
            return self.keep_alive(from, to);
        }
        if let NodeMessage::Control(ControlMessage::Election(message)) = &message {
            self.on_election_message(from, message);
        }
        self.watch_message(WatchAction::Says, (from, to), &message);
        self.check_transfers(from, to, &message);
        let lane = message.lane();
        if self.network.has_path_faults() {
            self.check_size(self.network.link_connection(from, to, lane), network::TO_CALLEE, &message);
        }
        let kind = match &message {
            NodeMessage::Control(_) | NodeMessage::Service(_) | NodeMessage::KeepAlive(_) => Kind::Word,
            NodeMessage::Relay(RelayMessage::Carry { id, .. }) => Kind::Carry(*id),
            NodeMessage::Batch(BatchMessage::Commands(batch)) => Kind::Carry(batch.id),
            NodeMessage::Relay(RelayMessage::Carried { .. })
            | NodeMessage::Batch(BatchMessage::Replies(_) | BatchMessage::Memory(_))
            | NodeMessage::Chain(_)
            | NodeMessage::Watches(_)
            | NodeMessage::Rewind(_)
            | NodeMessage::Broker(_) => Kind::InOrder,
        };
        let frame = (self.parcel(message), kind);
        match self.host_of(from, to) {
            Some(host) => {
                self.on_network_change(|network, context| network.send(from, (host, to), lane, frame, context))
            }
            None => self.on_network_change(|network, context| network.send_to_caller(from, to, lane, frame, context)),
        }
    }

    fn on_election_message(&mut self, from: Host, message: &ElectionMessage) {
        let place = &self.places[from.0];
        let Some(node) = &place.node else { return };
        let alone = node
            .published
            .as_ref()
            .is_some_and(|published| published.seats.voters == [node.me().0] && published.seats.outgoing.is_empty());
        let reached = place.disk.last_index_in_term(message.term);
        let fact = Fact::Said { node: node.me().0, message, stable: place.disk.stable(), reached, alone };
        self.checkers.observe(self.queue.now(), &fact);
    }

    fn parcel(&mut self, message: NodeMessage) -> FramePayload {
        self.messages_sent += 1;
        let is_frequent = matches!(
            message,
            NodeMessage::Chain(_) | NodeMessage::Control(ControlMessage::Election(_) | ControlMessage::Heartbeat(_))
        );
        let mut bytes = BytesMut::new();
        if !is_frequent || self.messages_sent.is_multiple_of(ENCODE_PERIOD) {
            bytes.reserve(TYPICAL_FRAME_BYTES);
            envelope::push(&message, &mut bytes).expect("no message is longer than its lane allows");
        }
        FramePayload { bytes, said: is_frequent.then(|| Box::new(message)) }
    }

    pub(super) fn send_back(&mut self, connection: u64, message: NodeMessage) {
        self.check_size(Some(connection), network::TO_CALLER, &message);
        let parcel = self.parcel(message);
        self.on_network_change(|network, context| network.send_back(connection, parcel, context));
    }

    /// The host of a node, according to the sender's roster.
    fn host_of(&self, sender: Host, node: NodeId) -> Option<Host> {
        let published = self.places[sender.0].node.as_ref()?.published.as_ref()?;
        let member = published.dictionary.roster.get(&node)?;
        self.host(host_name(&member.node.addresses.peer))
    }

    pub(super) fn on_network(&mut self, event: network::Event) {
        if !matches!(event, network::Event::Dialled { .. }) {
            let no_handshake = |_, _, _| DialResult::Silent;
            return self.on_network_change(|network, context| network.on_event(event, no_handshake, context));
        }
        // A handshake needs the whole world mutably, so the network is moved out for its duration.
        let mut network = std::mem::take(&mut self.network);
        let (mut later, mut news) = (Vec::new(), Vec::new());
        let mut random = self.random.clone();
        {
            let now = self.queue.now();
            let context = &mut network::Context { now, later: &mut later, news: &mut news, random: &mut random };
            network.on_event(event, |from, to, lane| self.on_dial(from, to, lane), context);
        }
        self.network = network;
        self.random = random;
        for (at, event) in later {
            self.queue.push(at, &mut self.random, Event::Network(event));
        }
        self.on_news(&mut news);
    }

    pub(super) fn on_news(&mut self, news: &mut Vec<Notification>) {
        for news in news.drain(..) {
            let host = match &news {
                Notification::Frame { to, .. } => *to,
                Notification::Up { host, .. }
                | Notification::Down { host, .. }
                | Notification::Called { host, .. }
                | Notification::HungUp { host, .. }
                | Notification::Unreached { host, .. }
                | Notification::NotSent { host, .. } => *host,
            };
            let linked = if let Notification::Up { peer, lane: Lane::Control, .. } = news { Some(peer) } else { None };
            self.on_one_news(host, news);
            if let Some(peer) = linked {
                self.report_feature_level(host, peer);
            }
        }
    }

    /// After a handshake, reports the peer's feature level to a node that supports a higher level than the mesh uses so far.
    fn report_feature_level(&mut self, host: Host, peer: NodeId) {
        let process = |host: Host| self.places[host.0].node.as_ref();
        let (Some(local), Some(remote)) = (process(host), self.host_of(host, peer).and_then(process)) else { return };
        if local.published.as_ref().is_some_and(|it| it.dictionary.feature_level() < local.feature_level) {
            let ((node, incarnation), level) = (remote.me(), remote.feature_level.min(local.feature_level));
            self.deliver_input(
                host,
                NodeInput::Election(keyval_control::election::Input::PeerLevel { node, incarnation, level }),
            );
        }
    }

    fn on_one_news(&mut self, host: Host, news: Notification) {
        let at = self.queue.now();
        let now = self.read(host);
        let mut out = std::mem::take(&mut self.out_buffer);
        let place = &mut self.places[host.0];
        let Some(node) = &mut place.node else { return };
        match news {
            Notification::Frame { from, connection, lane, parcel, .. } => {
                let print = fingerprint(&parcel.bytes);
                self.trace.hash_event(at, b'F', (from.host.0 as u64) << 32 | host.0 as u64, print);
                let message = unpack(parcel, lane);
                if self.trace.logs_all() {
                    let name = |node| self.names.get(&node).map_or("?", String::as_str);
                    let sender = name(from.node);
                    let receiver = name(node.me().0);
                    match &message {
                        NodeMessage::Control(ControlMessage::Shards(message)) => {
                            self.trace.log(at, Some(receiver), || format!("receives from {sender}: {message:?}"));
                        }
                        NodeMessage::Watches(_) | NodeMessage::Rewind(_) => {
                            self.trace.log(at, Some(receiver), || format!("receives from {sender}: {message:?}"));
                        }
                        _ => self.trace.log_message(at, sender, receiver, &message),
                    }
                }
                if lane == Lane::Control {
                    place.heard.insert(from.node, (from.life, at));
                }
                let watched = self.watched.is_some().then(|| message.clone());
                node.take_message((from.node, from.life), connection, message, now, &mut out);
                if let Some(message) = watched {
                    self.watch_message(WatchAction::Hears, (host, from.node), &message);
                }
            }
            Notification::Up { peer, lane, .. } => {
                self.trace.hash_event(at, b'U', host.0 as u64, peer.0);
                let name = &place.name;
                self.trace.log_detail(at, || format!("{name} has a link to {peer:?} for {lane:?}"));
                node.link_changed(peer, lane, true, now, &mut out);
            }
            Notification::Down { peer, lane, .. } => {
                self.trace.hash_event(at, b'V', host.0 as u64, peer.0);
                let name = &place.name;
                self.trace.log_detail(at, || format!("{name} lost its link to {peer:?} for {lane:?}"));
                node.link_changed(peer, lane, false, now, &mut out);
            }
            Notification::Called { caller, lane, .. } => match lane {
                Lane::Control => drop(place.heard.insert(caller.node, (caller.life, at))),
                Lane::Data => node.inbound_changed(caller.node, true, now, &mut out),
                Lane::Bulk => {}
            },
            Notification::HungUp { caller, lane, .. } => match lane {
                Lane::Control => drop(place.heard.remove(&caller.node)),
                Lane::Data => node.inbound_changed(caller.node, false, now, &mut out),
                Lane::Bulk => {}
            },
            Notification::Unreached { peer, lane, after_break, port_closed, refusal, .. } => {
                let name = &place.name;
                self.trace.log_detail(at, || format!("{name} does not reach {peer:?} for {lane:?}: {refusal:?}"));
                if lane == Lane::Control && after_break {
                    node.take_input(NodeInput::Heartbeat(heartbeat::Input::LinkBroken(peer)), now, &mut out);
                }
                if lane == Lane::Control && port_closed {
                    node.take_input(NodeInput::Heartbeat(heartbeat::Input::PortClosed(peer)), now, &mut out);
                    node.take_input(
                        NodeInput::Election(keyval_control::election::Input::PortClosed(peer)),
                        now,
                        &mut out,
                    );
                }
                if let Some(version) = refusal.as_ref().and_then(PeerRefusal::removed_as_of) {
                    let ours = node.published.as_ref().map_or(Version(0), |it| it.dictionary.version);
                    if version >= ours {
                        out.push(crate::node::Output::End("removed from the mesh".into()));
                    }
                }
            }
            Notification::NotSent { peer, carries, .. } => {
                for id in carries {
                    let input = keyval_store::router::Input::NotSent { peer, id };
                    node.take_input(NodeInput::Router(input), now, &mut out);
                }
            }
        }
        self.apply_effects(host, out);
        self.arm_timer(host);
    }

    /// Decides the result of a dial by running the handshake between two hosts.
    fn on_dial(&mut self, from: Host, (to, node): (Host, NodeId), lane: Lane) -> DialResult {
        if self.places[to.0].is_paused() {
            return DialResult::Silent;
        }
        let Some(called) = self.known(to) else { return DialResult::Refused(None) };
        let Some(caller) = self.known(from) else { return DialResult::Refused(None) };
        match self.handshake(&caller, &called, Some(node), lane) {
            Ok(()) => DialResult::Welcome(side(from, &caller), side(to, &called)),
            Err(refusal) => DialResult::Refused(Some(refusal)),
        }
    }

    fn handshake(
        &mut self,
        caller: &LocalState,
        called: &LocalState,
        to: Option<NodeId>,
        lane: Lane,
    ) -> Result<(), PeerRefusal> {
        let (mut there, mut back) = (BytesMut::new(), BytesMut::new());
        let mut calling = Caller::new(caller, to, lane, self.random.r#gen(), &mut there);
        let mut listening = Called::new(self.random.r#gen());
        for _ in 0..4 {
            let heard = listening.receive(called, &mut there, &mut back);
            let told = calling.receive(caller, &mut back, &mut there).map_err(|refused| refused.why)?;
            heard.map_err(|refused| refused.why)?;
            if told.is_some() {
                return Ok(());
            }
        }
        Err(PeerRefusal::Unexpected)
    }

    fn known(&self, host: Host) -> Option<LocalState> {
        let place = &self.places[host.0];
        let process = place.node.as_ref()?;
        let (node, incarnation) = process.me();
        let dictionary = process.published.as_ref().map(|published| published.dictionary.clone());
        let recent = process.setup.settings.timing.failure_timeout;
        let is_recent = |heard: &crate::clock::Time| self.now().since(*heard) <= recent;
        let living = place.heard.iter().filter(|(_, (_, heard))| is_recent(heard));
        let supported = (PROTOCOL.0, process.feature_level.protocol_version());
        Some(LocalState {
            versions: dictionary.as_ref().map_or(supported, |it| it.allowed_protocol_versions(supported)),
            mesh: process.mesh(),
            node,
            incarnation,
            secret: Vec::new(),
            keys: Vec::new(),
            keyless_refusal: None,
            version: dictionary.as_ref().map_or(Version(0), |dictionary| dictionary.version),
            roster: dictionary.as_ref().map(|it| roster(it)),
            gone: dictionary.as_ref().map(|it| it.gone.keys().copied().collect()).unwrap_or_default(),
            expired: dictionary.as_ref().map(|it| it.expired().clone()).unwrap_or_default(),
            living: living.map(|(node, (life, _))| (*node, *life)).collect(),
        })
    }

    /// Opens and closes a node's outgoing connections to match its roster.
    pub(super) fn on_roster(&mut self, host: Host, dictionary: &Arc<Dictionary>) {
        let place = &mut self.places[host.0];
        let Some((me, _)) = place.node.as_ref().map(Node::me) else { return };
        let is_same = |old: &Arc<Dictionary>| old.roster == dictionary.roster && old.gone == dictionary.gone;
        if place.linked.replace(Arc::clone(dictionary)).is_some_and(|old| is_same(&old)) {
            return;
        }
        let listed: BTreeMap<NodeId, Host> = dictionary
            .roster
            .values()
            .filter(|member| member.node.id != me)
            .filter_map(|member| Some((member.node.id, self.host(host_name(&member.node.addresses.peer))?)))
            .collect();
        self.on_network_change(|network, context| {
            for (node, other) in &listed {
                network.ensure_link(host, *other, *node, Lane::Control, context);
                network.ensure_link(host, *other, *node, Lane::Data, context);
            }
            network.retain_links(host, |node| listed.contains_key(&node), context);
            let is_over = |node: NodeId, life: Incarnation| match dictionary.roster.get(&node) {
                Some(member) => member.node.incarnation > life,
                None => dictionary.gone.contains_key(&node),
            };
            network.close(host, is_over, context);
        });
    }

    /// Sends a join request to an address. The name `all` resolves to all other hosts, like a DNS name with several records.
    pub(super) fn on_ask_to_join(&mut self, host: Host, address: String) {
        let process = self.places[host.0].process;
        let name = host_name(&address).to_string();
        let contact: Vec<Host> = match name.as_str() {
            "all" => self.hosts().filter(|other| *other != host).collect(),
            name => self.host(name).into_iter().collect(),
        };
        let trip = 4 * self.network.weather.draw(&mut self.random);
        if contact.is_empty() {
            let answer = Err(format!("unknown host {name}"));
            self.later(trip, Event::JoinAnswered(host, process, address.clone(), answer));
        }
        for contact in contact {
            let address = self.places[contact.0].peer_address();
            if self.network.is_cut(host, contact) || self.network.is_cut(contact, host) {
                let answer = Err("timed out".to_string());
                self.later(TIME_LIMIT, Event::JoinAnswered(host, process, address, answer));
            } else {
                self.later(trip, Event::JoinRequested(host, process, address, contact));
            }
        }
    }

    pub(super) fn on_join_requested(&mut self, host: Host, process: u64, address: String, contact: Host) {
        let Some(caller) = self.known(host).filter(|_| self.places[host.0].process == process) else { return };
        let answer = match self.known(contact) {
            None => Err("connection refused".to_string()),
            Some(called) => match self.handshake(&caller, &called, None, Lane::Control) {
                Err(refusal) if refusal.removed_as_of().is_some() => {
                    Ok(JoinAnswer::Refused("removed from the mesh".into()))
                }
                Err(refusal @ PeerRefusal::BadVersion { .. }) => Ok(JoinAnswer::Refused(refusal.to_string())),
                Err(refusal) => Err(refusal.to_string()),
                Ok(()) if called.mesh.is_none() => Ok(self.without_mesh(contact)),
                Ok(()) => return self.forward_join_request(host, process, address, contact),
            },
        };
        self.answer_joiner((host, process), contact, address, answer);
    }

    fn without_mesh(&self, contact: Host) -> JoinAnswer {
        let spec = &self.places[contact.0].spec;
        let node = self.places[contact.0].node.as_ref().map(|node| node.me().0);
        match node.filter(|_| spec.found || spec.join.is_empty()) {
            Some(node) => JoinAnswer::Founding { node },
            None => JoinAnswer::NoMesh,
        }
    }

    fn forward_join_request(&mut self, host: Host, process: u64, address: String, contact: Host) {
        let Some(candidate) = self.places[host.0].node.as_ref().map(|node| node.setup.candidate.clone()) else {
            return;
        };
        let connection = self.next_id();
        let joiner = Joiner { host, process, address, contact: (contact, self.places[contact.0].process) };
        self.joiners.insert(connection, joiner);
        self.later(2 * TIME_LIMIT, Event::JoinUnanswered(connection));
        self.deliver_input(contact, NodeInput::Ownership(ownership::Input::Joining { connection, candidate }));
    }

    pub(super) fn on_join_answer(&mut self, connection: u64, answer: JoinAnswer) {
        let Some(Joiner { host, process, address, contact }) = self.joiners.remove(&connection) else { return };
        self.answer_joiner((host, process), contact.0, address, Ok(answer));
    }

    pub(super) fn on_join_unanswered(&mut self, connection: u64) {
        let Some(Joiner { host, process, address, .. }) = self.joiners.remove(&connection) else { return };
        self.later(Duration::ZERO, Event::JoinAnswered(host, process, address, Err("no answer".into())));
    }

    /// No peer dials a removed node, so it may never learn of its removal from the log. While a node has no commander, it therefore
    /// tries a handshake with its join addresses, and exits if one reports that it was removed.
    pub(super) fn on_check_membership(&mut self, host: Host, process: u64, pause: Duration) {
        let Some(node) = self.process(host, process) else { return };
        if node.published.as_ref().is_some_and(|published| published.commander.is_some()) {
            return self
                .later(MEMBERSHIP_CHECK_INTERVAL, Event::CheckMembership(host, process, MEMBERSHIP_CHECK_INTERVAL));
        }
        for address in self.places[host.0].spec.join.clone() {
            let reached = |other: &Host| !self.network.is_cut(host, *other) && !self.network.is_cut(*other, host);
            let Some(other) = self.host(host_name(&address)).filter(reached) else { continue };
            let (Some(caller), Some(called)) = (self.known(host), self.known(other)) else { continue };
            if self.places[other.0].is_paused() {
                continue;
            }
            if self
                .handshake(&caller, &called, None, Lane::Control)
                .is_err_and(|refusal| refusal.removed_as_of().is_some())
            {
                return self.on_end(host, "removed from the mesh".into());
            }
        }
        self.later(pause, Event::CheckMembership(host, process, (pause * 2).min(Duration::from_secs(30))));
    }

    fn answer_joiner(
        &mut self,
        (host, process): (Host, u64),
        contact: Host,
        address: String,
        answer: Result<JoinAnswer, String>,
    ) {
        let (span, answer) = match self.network.is_cut(contact, host) {
            true => (TIME_LIMIT, Err("timed out".into())),
            false => (self.network.weather.draw(&mut self.random), answer),
        };
        let name = self.places[host.0].name.clone();
        self.trace.log_detail(self.queue.now(), || format!("{name} asked at {address} to join: {answer:?}"));
        self.later(span, Event::JoinAnswered(host, process, address, answer));
    }

    /// Blocks the traffic from one host to another: a one-way partition.
    pub fn cut(&mut self, from: Host, to: Host) {
        self.record(b'X', from, to.0 as u64);
        self.log_link(from, to, "is cut off from");
        self.on_network_change(|network, context| network.cut(from, to, context));
    }

    /// Resets all connections between two hosts, without a log entry.
    pub fn reset_unlogged(&mut self, one: Host, other: Host) {
        self.record(b'B', one, other.0 as u64);
        self.on_network_change(|network, context| network.reset(one, other, context));
    }

    /// Ends the one-way partition from one host to another.
    pub fn heal(&mut self, from: Host, to: Host) {
        self.record(b'H', from, to.0 as u64);
        self.log_link(from, to, "reaches again");
        self.on_network_change(|network, context| network.heal(from, to, context));
    }

    /// Ends all partitions, and delivers all frames that `hold` has delayed.
    pub fn heal_all(&mut self) {
        self.record(b'H', Host(0), u64::MAX);
        self.trace.log(self.queue.now(), None, || "all links are healed".into());
        self.on_network_change(|network, context| {
            network.heal_all(context);
            network.release_all(context);
        });
    }

    /// Delays the frames from one host to another on one connection lane (control, data or bulk) until `release` is called.
    pub fn hold(&mut self, from: Host, to: Host, lane: Lane) {
        self.record(b'L', from, (to.0 as u64) << 8 | lane as u64);
        self.log_link(from, to, "holds its messages to");
        self.network.hold(from, to, lane);
    }

    /// Delivers the frames from one host to another that `hold` has delayed, and stops delaying them.
    pub fn release(&mut self, from: Host, to: Host) {
        self.record(b'G', from, to.0 as u64);
        self.log_link(from, to, "releases its messages to");
        self.on_network_change(|network, context| network.release(from, to, context));
    }

    /// Resets all connections between two hosts.
    pub fn reset(&mut self, one: Host, other: Host) {
        self.record(b'R', one, other.0 as u64);
        self.log_link(one, other, "loses its connections with");
        self.on_network_change(|network, context| network.reset(one, other, context));
    }

    pub(super) fn log_link(&mut self, from: Host, to: Host, text: &str) {
        let (from, to) = (&self.places[from.0].name, &self.places[to.0].name);
        self.trace.log(self.queue.now(), Some(from), || format!("{text} {to}"));
    }
}

/// Takes the message out of a frame's payload. If it has both forms, asserts that they are equal.
fn unpack(FramePayload { mut bytes, said }: FramePayload, lane: Lane) -> NodeMessage {
    let said = said.map(|said| *said);
    if bytes.is_empty() {
        return said.expect("a message was sent");
    }
    let frame = Frames::of(lane).next(&mut bytes).expect("a frame is well formed").expect("a frame is whole");
    let heard = envelope::read(&frame, lane).expect("what was encoded can be decoded");
    assert!(said.is_none_or(|said| said == heard), "the decoded message differs from the original");
    heard
}

fn side(host: Host, known: &LocalState) -> Side {
    Side { host, node: known.node, life: known.incarnation }
}

fn roster(dictionary: &Dictionary) -> BTreeMap<NodeId, Incarnation> {
    dictionary.roster.iter().map(|(id, member)| (*id, member.node.incarnation)).collect()
}

/// The name in `name:port`.
fn host_name(address: &str) -> &str {
    let end = address.bytes().position(|byte| byte == b':').unwrap_or(address.len());
    &address[..end]
}
