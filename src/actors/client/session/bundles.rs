//! Sends pipelined commands to other workers and nodes as bundles (raw bytes, one bundle per destination), and puts the replies
//! back in order. The bundles that are sent together form a *round*.
//!
//! The session starts nothing else until every bundle is back. Commands that a store declined then go to the router, before any
//! later input. A write whose outcome is unknown is never sent again (guard G25 in docs/protocol.md).
//!
//! A multi-key read that is split by key, such as `MGET`, is answered from the bundles completely or not at all.

use std::sync::Arc;
use std::time::Duration;

use actix::{AsyncContext, Context, Handler};
use bytes::BytesMut;
use keyval_commands::errors;
use keyval_engine::commands::ArgList;
use keyval_engine::resp;
use keyval_engine::resp::borrow_arguments;
use keyval_machines::forwarding::overtaken;
use keyval_machines::store::PREFETCH_GROUP;
use keyval_messages::chain::MAX_COPIED_BYTES;
use keyval_messages::client::Reply;
use keyval_types::{Instant, RangeId};

use super::pipeline::Turn;
use super::round::{Round, Share, Source};
use super::statistics::{RoundTimes, Summary};
use super::{MAX_UNREAD_BYTES, Session};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::store::bundle::{Answer, Bundle, ClientState, Cost, Origin};
use crate::actors::store::forwarded::Contents;
use crate::actors::store::routes::Destination;

/// How long another worker may take to return a bundle of commands, on top of the store's write timeout.
const GRACE: Duration = Duration::from_secs(1);

/// The RESP header of a one-element array. Each single-key part of a split read, such as `MGET`, has a reply that starts with it.
const ONE_ELEMENT: &[u8] = b"*1\r\n";

/// The bundles of commands that the session has sent together to other workers and nodes, and now waits for.
pub(super) struct Bundles {
    since: Instant,
    /// Where each reply comes from, in the client's order.
    order: Vec<Source>,
    /// The raw bytes of all commands that were sent, in case one has to be retried through the router or logged.
    input: BytesMut,
    /// One entry per bundle of commands that was sent. `None` until the bundle returns with its replies.
    returned: Vec<Option<Bundle>>,
    outstanding: usize,
}

impl Session {
    /// Hands the commands at the front of `input` to their workers and nodes, and returns their length in bytes. This worker's store
    /// cannot run the first of them.
    pub(super) fn send_bundles(&mut self, input: &[u8], turn: &mut Turn, context: &mut Context<Self>) -> usize {
        let Some(Round { order, shares, commands, consumed, has_per_key_read, .. }) = self.assemble_round(input) else {
            turn.unbundled_until = usize::MAX;
            return 0;
        };
        let me = Destination::Worker(self.worker.number);
        // Do not bundle if all commands are for this worker, or if the rest of the input would have to wait for just a few commands.
        if shares.iter().all(|share| share.destination == me) || consumed < input.len() && order.len() < PREFETCH_GROUP
        {
            turn.unbundled_until = turn.commands + commands;
            return 0;
        }
        let since = if turn.commands == 0 { turn.now.instant } else { self.node.environment.instant() };
        turn.commands += commands;
        self.round = self.round.wrapping_add(1);
        let reply_bytes = self.last_write_bytes.div_ceil(order.len()).min(MAX_COPIED_BYTES);
        let (input, returned) = (BytesMut::from(&input[..consumed]), shares.iter().map(|_| None).collect());
        self.bundles = Some(Box::new(Bundles { since, order, input, returned, outstanding: shares.len() }));
        let (session, client, mut own) = (Arc::new(context.address().recipient()), self.client_state(), None);
        for (index, Share { destination, count, writes, commands, .. }) in shares.into_iter().enumerate() {
            let origin = Origin::Session { session: session.clone(), round: self.round, index };
            let bundle = Bundle::new(origin, client, commands.freeze(), (count, count * reply_bytes));
            match destination {
                _ if destination == me => own = Some(bundle),
                Destination::Worker(worker) => deliver(&self.worker.stores[worker], bundle),
                Destination::Peer(peer) => {
                    let contents = Contents { count, writes, may_read_again: has_per_key_read };
                    self.worker.forward(bundle, peer, contents, since);
                }
            }
        }
        // Run this worker's own commands last, so that the other workers run in parallel. Their replies can only arrive later, so
        // the result of `take_back` is not needed.
        if let Some(bundle) = own.and_then(|bundle| bundle.run(&self.worker, turn.now)) {
            self.take_back(bundle);
        }
        consumed
    }

    fn client_state(&self) -> ClientState {
        let (protocol, replica_reads) = (self.connection.protocol(), self.connection.accepts_replica_reads());
        ClientState { protocol, replica_reads, database: self.connection.database() }
    }

    /// Stores a bundle of commands that has returned with its replies. Returns whether it is the last one that the session waits for.
    fn take_back(&mut self, bundle: Bundle) -> bool {
        let Origin::Session { round, index, .. } = bundle.origin else { unreachable!("a session sent it") };
        let Some(bundles) = self.bundles.as_mut().filter(|_| round == self.round) else { return false };
        bundles.returned[index] = Some(bundle);
        bundles.outstanding -= 1;
        bundles.outstanding == 0
    }

    /// Stops waiting for the bundled commands if a worker has stalled, unless the transfer of a large value may explain the delay.
    pub(super) fn check_bundles(&mut self, context: &mut Context<Self>) {
        let timeout = self.worker.store().write_timeout() + GRACE;
        let is_overdue =
            self.bundles.as_ref().is_some_and(|bundles| self.node.now().instant >= bundles.since + timeout);
        if is_overdue && !self.node.has_large_transfer() {
            self.unpack_bundles(context);
            self.submit(context);
        }
    }

    /// Stops waiting for the bundled commands, and takes their replies in the client's order. Commands whose bundle has not returned
    /// get an error. Commands that a store declined become router requests, which the caller submits.
    pub(super) fn unpack_bundles(&mut self, context: &mut Context<Self>) {
        let Some(mut bundles) = self.bundles.take() else { return };
        self.prepare_output();
        // Write the batch's earlier replies first, so that the bundled replies can be appended straight to the output.
        self.record_replies();
        self.batch.write(&mut self.output, MAX_UNREAD_BYTES, |text| self.node.clients.record_error(text));
        let times = self.end_round(&mut bundles);
        let (order, mut is_joinable) = (std::mem::take(&mut bundles.order), None);
        let mut rest = &order[..];
        while let Some(source) = rest.split_off_first() {
            match *source {
                Source::Bundle { index, range, writes, sent } => {
                    let bundle = bundles.returned[usize::from(index)].as_mut();
                    match self.unpack_next(bundle, writes, || has_write(rest, range)) {
                        Some((reply, cost)) => self.record_bundled(&times, sent, reply, cost),
                        None => _ = self.dispatch_at(times.input(), sent.start as usize, context),
                    }
                }
                Source::Array(length, sent) if *is_joinable.get_or_insert_with(|| are_all_joinable(rest, &bundles)) => {
                    let elements = rest.split_off(..usize::from(length)).expect("the elements follow their array");
                    let (reply, cost) = self.unpack_array(elements, &mut bundles);
                    self.record_bundled(&times, sent, reply, cost);
                }
                Source::Array(_, sent) => {
                    let mut start = sent.start as usize;
                    while start < times.input().len() {
                        start += self.dispatch_at(times.input(), start, context);
                    }
                    break;
                }
                Source::Element(_) => unreachable!("an element is taken with its array"),
                Source::Session(start) => _ = self.dispatch_at(times.input(), start as usize, context),
            }
        }
        self.answered = true;
    }

    fn end_round(&self, bundles: &mut Bundles) -> RoundTimes {
        let first_write = bundles.order.iter().find_map(|source| match source {
            Source::Bundle { writes: true, sent, .. } => Some(sent.start),
            _ => None,
        });
        let span = (bundles.since, self.node.environment.instant());
        RoundTimes::new(std::mem::take(&mut bundles.input), span, &bundles.returned, first_write)
    }

    /// Records statistics for the commands still out at other workers or nodes when the connection closes.
    pub(super) fn record_abandoned_round(&mut self) {
        let Some(mut bundles) = self.bundles.take() else { return };
        let times = self.end_round(&mut bundles);
        for source in bundles.order {
            if let Source::Bundle { sent, .. } | Source::Array(_, sent) = source {
                self.record_bundled(&times, sent, Summary::encoded(0), Cost::default());
            }
        }
    }

    /// Passes the next reply in `bundle` to the client, or an error if the bundle never returned (`None`). Returns `None` if the
    /// command must be retried through the router instead.
    #[inline]
    fn unpack_next(
        &mut self,
        bundle: Option<&mut Bundle>,
        writes: bool,
        is_overtaken: impl FnOnce() -> bool,
    ) -> Option<(Summary, Cost)> {
        let Some(bundle) = bundle else { return Some((self.reply_value(errors::given_up(writes)), Cost::default())) };
        let (answer, cost) = bundle.answers.pop_front()?;
        let reply = match (answer, bundle.loss.as_deref()) {
            (Answer::Encoded(span), _) => {
                self.reply_encoded(|output| output.extend_from_slice(&bundle.encoded[span.clone()]));
                return Some((Summary::encoded(span.len()), cost));
            }
            (Answer::Value(reply), _) => reply,
            (Answer::Declined, _) => return None,
            (Answer::Waiting, None) => unreachable!("a bundle returns when nothing in it waits, or it is lost"),
            (Answer::Waiting, Some(loss)) if writes => loss.uncertain.clone(),
            (Answer::Waiting, Some(loss)) if !loss.may_resend_reads => errors::try_again(),
            // Retry the lost read, unless the client has sent a later write to the same range, which the read must not see.
            (Answer::Waiting, Some(_)) => is_overtaken().then(overtaken)?,
        };
        Some((self.reply_value(reply), cost))
    }

    fn reply_value(&mut self, reply: Reply) -> Summary {
        let summary = Summary::of(&reply);
        self.reply(reply);
        summary
    }

    /// Joins the single-key replies of a split read, such as `MGET`, into one array. `are_all_joinable` must hold.
    fn unpack_array(&mut self, elements: &[Source], bundles: &mut Bundles) -> (Summary, Cost) {
        self.reply_encoded(|output| resp::encode_array(elements.len(), output));
        let (mut bytes, mut total) = (ONE_ELEMENT.len(), Cost::default());
        for element in elements {
            let Source::Element(index) = *element else { unreachable!("the elements follow their array") };
            let bundle = bundles.returned[usize::from(index)].as_mut().expect("its bundle is back");
            let Some((Answer::Encoded(span), cost)) = bundle.answers.pop_front() else { unreachable!("it is encoded") };
            let element = &bundle.encoded[span][ONE_ELEMENT.len()..];
            self.reply_encoded(|output| output.extend_from_slice(element));
            bytes += element.len();
            total.lookups.hits = total.lookups.hits.wrapping_add(cost.lookups.hits);
            total.lookups.misses = total.lookups.misses.wrapping_add(cost.lookups.misses);
        }
        (Summary::encoded(bytes), total)
    }

    /// Parses the command at byte offset `start` of `input`, and dispatches it like an unbundled one. Returns its length in bytes.
    fn dispatch_at(&mut self, input: &[u8], start: usize, context: &mut Context<Self>) -> usize {
        let mut arguments = ArgList::new();
        let length = borrow_arguments(&input[start..], usize::MAX, &mut arguments);
        self.connection.refresh(&self.node);
        // The remaining bundled replies are written right after this, so keep the command from pausing to wait for the commander.
        self.has_caught_up = true;
        self.dispatch(arguments.iter().map(|argument| argument.to_vec().into()).collect(), context);
        self.has_caught_up = false;
        length.expect("the command was complete when it was bundled")
    }
}

fn has_write(sources: &[Source], to: RangeId) -> bool {
    sources.iter().any(|source| matches!(*source, Source::Bundle { range, writes: true, .. } if range == to))
}

/// Whether all these commands have replies, and each single-key part of a split read (`MGET`) was encoded as a one-element array.
fn are_all_joinable(sources: &[Source], bundles: &Bundles) -> bool {
    let mut taken = vec![0; bundles.returned.len()];
    sources.iter().all(|source| {
        let (Source::Bundle { index, .. } | Source::Element(index)) = *source else { return true };
        let (index, is_element) = (usize::from(index), matches!(source, Source::Element(_)));
        let Some(bundle) = &bundles.returned[index] else { return false };
        taken[index] += 1;
        match bundle.answers.get(taken[index] - 1) {
            Some((Answer::Encoded(span), _)) => !is_element || bundle.encoded[span.clone()].starts_with(ONE_ELEMENT),
            Some((Answer::Value(_), _)) => !is_element,
            Some((Answer::Waiting | Answer::Declined, _)) | None => false,
        }
    })
}

impl Handler<Bundle> for Session {
    type Result = ();

    fn handle(&mut self, bundle: Bundle, context: &mut Context<Self>) {
        if self.take_back(bundle) {
            self.unpack_bundles(context);
            self.submit(context);
        }
    }
}
