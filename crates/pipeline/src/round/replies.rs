//! Puts the replies of a round back into the client's order, and hands the commands without a reply to the router.
//!
//! A multi-key read that is split by key, such as `MGET`, is answered from the bundles completely or not at all.

use std::sync::Arc;

use bytes::BytesMut;
use keyval_commands::errors;
use keyval_control::dictionary::Dictionary;
use keyval_machines::forwarding::{head_lost, link_broke, overtaken, unanswered};
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_resp as resp;
use keyval_types::{Instant, RangeId};

use super::{Round, Sent, Share, ShareState, Source};
use crate::batch::Batch;
use crate::bundle::{Answer, Bundle, Cost, Loss};
use crate::host::Summary;
use crate::resending::parse;
use crate::routes::Destination;
use crate::worker::WorkerState;

/// The RESP header of a one-element array. Each single-key part of a split read, such as `MGET`, has a reply that starts with it.
const ONE_ELEMENT: &[u8] = b"*1\r\n";

/// The replies of a round that has ended.
#[derive(Debug)]
pub struct Replies {
    round: Box<Round>,
    may_resend: bool,
    /// The index in the round's order of the next reply.
    next: usize,
    /// Whether the split reads can be joined. None until the first one is reached.
    is_joinable: Option<bool>,
    /// Once a split read has failed: the byte offset of the next command. It and all after it are dispatched again.
    repeated_from: Option<usize>,
}

/// What has become of a bundled command.
#[derive(Debug)]
pub enum Unpacked {
    /// Its reply is in the output or in the batch.
    Replied(Sent, Summary, Cost),
    /// Its outcome is unknown, and the batch has a request that repeats it. The reply will arrive for this position.
    Resent(Sent, u32),
    /// It has not run. The driver must dispatch it before it takes the next reply, and must not let it pause the connection.
    Dispatch(CommandArgsVec),
}

impl Replies {
    pub(super) fn new(round: Box<Round>, may_resend: bool) -> Self {
        Self { round, may_resend, next: 0, is_joinable: None, repeated_from: None }
    }

    /// Ends the round once all replies are taken, and lets the worker reuse its buffers.
    pub fn finish(self, worker: &mut WorkerState) {
        self.round.recycle(worker);
    }

    /// When the first commands were sent.
    pub fn started_at(&self) -> Instant {
        self.round.started_at
    }

    /// The dictionary that has routed the round. Its key groups must also plan the commands that are dispatched again.
    pub fn dictionary(&self) -> &Arc<Dictionary> {
        &self.round.routing.dictionary
    }

    /// The raw bytes of a command.
    pub fn bytes_of(&self, sent: Sent) -> &[u8] {
        &self.round.input[sent.start as usize..][..sent.length as usize]
    }

    /// All data commands of the round, in order.
    pub fn commands(&self) -> impl Iterator<Item = Sent> {
        self.round.order.iter().filter_map(|source| match *source {
            Source::Bundle { sent, .. } | Source::Array(_, sent) => Some(sent),
            Source::Element(_) | Source::Driver(_) => None,
        })
    }

    /// The execution time that the workers have measured for the replies that are not taken yet.
    pub fn measured_nanos(&self) -> u64 {
        let answers = self.round.shares.iter().filter_map(returned).flat_map(|bundle| &bundle.answers);
        answers.fold(0, |sum, (_, cost)| sum.saturating_add(cost.nanos))
    }

    /// Takes the next command. `on_error` is called for an error reply that is written to `output` at once.
    #[inline]
    pub fn next(&mut self, batch: &mut Batch, output: &mut BytesMut, on_error: impl FnOnce(&str)) -> Option<Unpacked> {
        if let Some(start) = self.repeated_from {
            return self.repeat_from(start);
        }
        let source = *self.round.order.get(self.next)?;
        self.next += 1;
        Some(match source {
            Source::Bundle { index, position, range, sent } => {
                let share = &mut self.round.shares[usize::from(index)];
                if let ShareState::Returned(bundle) = &mut share.state
                    && let Some(&(Answer::Encoded(ref span), cost)) = bundle.answers.front()
                {
                    let span = span.clone();
                    bundle.answers.pop_front();
                    batch.reply_encoded(output, |output| output.extend_from_slice(&bundle.encoded[span.clone()]));
                    return Some(Unpacked::Replied(sent, Summary::encoded(span.len()), cost));
                }
                match self.resolve((index, position), range, sent, batch) {
                    Ok((reply, cost)) => {
                        if sent.command.writes() && errors::is_for_waiting(&reply) {
                            batch.note_failure(batch.next_place(), sent.command.work.precedence);
                        }
                        let summary = Summary::of(&reply);
                        batch.reply(reply, self.round.client, output, on_error);
                        Unpacked::Replied(sent, summary, cost)
                    }
                    Err(unanswered) => unanswered,
                }
            }
            Source::Array(length, sent) if self.is_joinable() => self.join(length.into(), sent, batch, output),
            Source::Array(_, sent) => return self.repeat_from(sent.start as usize),
            Source::Element(_) => unreachable!("an element is taken with its array"),
            Source::Driver(start) => self.dispatch(start),
        })
    }

    fn dispatch(&self, start: u32) -> Unpacked {
        Unpacked::Dispatch(parse(&self.round.input[start as usize..]).0)
    }

    /// Only reads follow a split read, so they can all run again.
    fn repeat_from(&mut self, start: usize) -> Option<Unpacked> {
        let (arguments, length) = parse(self.round.input.get(start..).filter(|rest| !rest.is_empty())?);
        self.repeated_from = Some(start + length);
        Some(Unpacked::Dispatch(arguments))
    }

    /// The reply to a command that has no encoded one, or else how it goes on.
    #[inline]
    fn resolve(
        &mut self,
        (index, position): (u8, u8),
        range: RangeId,
        sent: Sent,
        batch: &mut Batch,
    ) -> Result<(Reply, Cost), Unpacked> {
        let (share, writes) = (&mut self.round.shares[usize::from(index)], sent.command.writes());
        let (answer, loss) = match &mut share.state {
            ShareState::Unsent(_) => (None, None),
            ShareState::Sent => return Ok((errors::given_up(writes), Cost::default())),
            ShareState::Returned(bundle) => (bundle.answers.pop_front(), bundle.loss),
        };
        let (answer, cost) = answer.unwrap_or((Answer::Declined, Cost::default()));
        let is_unknown = matches!(answer, Answer::Waiting) || writes && answer.is_unconfirmed();
        if is_unknown
            && self.may_resend
            && let Some(id) = share.numbering.and_then(|numbering| numbering.id_at(position, writes))
        {
            let resend =
                self.round.routing.resend(id, (range, writes), self.round.shard_of(range), self.bytes_of(sent));
            let precedence = sent.command.work.precedence;
            let place = batch.add_resent(self.round.client.protocol, precedence, resend);
            let locator = self.round.routing.dictionary.locator(self.round.client.database);
            if sent.command.work.is_compound && locator.is_dedicated(range) {
                batch.hold_behind_script(range);
            }
            return Err(Unpacked::Resent(sent, place));
        }
        let (is_numbered, destination) = (share.numbering.is_some(), share.destination);
        let reply = match (answer, loss) {
            (Answer::Value(reply), _) => reply,
            (Answer::Declined, _) => return Err(self.dispatch(sent.start)),
            (Answer::Waiting, Some(loss)) if writes => self.uncertain(loss, destination),
            (Answer::Waiting, Some(Loss::Timeout)) => errors::try_again(),
            // The read may run again, unless it could then see a later write of its client.
            (Answer::Waiting, Some(_)) if (self.may_resend && is_numbered) || !self.has_later_write(index, range) => {
                return Err(self.dispatch(sent.start));
            }
            (Answer::Waiting, Some(_)) => overtaken(),
            (Answer::Waiting, None) => unreachable!("a bundle returns when nothing in it waits, or it is lost"),
            (Answer::Encoded(_), _) => unreachable!("the caller takes an encoded reply"),
        };
        Ok((reply, cost))
    }

    fn has_later_write(&self, share: u8, to: RangeId) -> bool {
        let shard = self.round.shard_of(to);
        let is_together = |range| range == to || shard.is_some() && self.round.shard_of(range) == shard;
        self.round.order[self.next..].iter().any(|source| {
            matches!(*source, Source::Bundle { index, range, sent, .. } if index == share && is_together(range) && sent.command.writes())
        })
    }

    fn uncertain(&self, loss: Loss, destination: Destination) -> Reply {
        let Destination::Peer(peer) = destination else { unreachable!("only a forwarded bundle is lost") };
        let member = self.round.routing.dictionary.member(peer.node);
        let name = member.map_or_else(|| format!("node {}", peer.node), |member| member.node.name.clone());
        match loss {
            Loss::LinkDown | Loss::InvalidReplies => link_broke(&name),
            Loss::HeadLost => head_lost(&name),
            Loss::NewDictionary | Loss::TailSilent | Loss::Timeout => unanswered(&name),
        }
    }

    fn is_joinable(&mut self) -> bool {
        *self.is_joinable.get_or_insert_with(|| are_all_joinable(&self.round.order[self.next..], &self.round.shares))
    }

    /// Joins the single-key replies of a split read into one array.
    fn join(&mut self, length: usize, sent: Sent, batch: &mut Batch, output: &mut BytesMut) -> Unpacked {
        batch.reply_encoded(output, |output| resp::encode_array(length, output));
        let (mut bytes, mut total) = (ONE_ELEMENT.len(), Cost::default());
        let Round { order, shares, .. } = &mut *self.round;
        for element in &order[self.next..][..length] {
            let Source::Element(index) = *element else { unreachable!("the elements follow their array") };
            let ShareState::Returned(bundle) = &mut shares[usize::from(index)].state else {
                unreachable!("it is back")
            };
            let Some((Answer::Encoded(span), cost)) = bundle.answers.pop_front() else { unreachable!("it is encoded") };
            let element = &bundle.encoded[span][ONE_ELEMENT.len()..];
            batch.reply_encoded(output, |output| output.extend_from_slice(element));
            bytes += element.len();
            total.lookups.hits = total.lookups.hits.wrapping_add(cost.lookups.hits);
            total.lookups.misses = total.lookups.misses.wrapping_add(cost.lookups.misses);
        }
        self.next += length;
        Unpacked::Replied(sent, Summary::encoded(bytes), total)
    }
}

fn returned(share: &Share) -> Option<&Bundle> {
    if let ShareState::Returned(bundle) = &share.state { Some(bundle) } else { None }
}

/// Whether all these commands have replies, and each single-key part of a split read (`MGET`) was encoded as a one-element array.
fn are_all_joinable(sources: &[Source], shares: &[Share]) -> bool {
    let mut taken = vec![0; shares.len()];
    sources.iter().all(|source| {
        let (Source::Bundle { index, .. } | Source::Element(index)) = *source else { return true };
        let (index, is_element) = (usize::from(index), matches!(source, Source::Element(_)));
        let Some(bundle) = returned(&shares[index]) else { return false };
        taken[index] += 1;
        match bundle.answers.get(taken[index] - 1) {
            Some((Answer::Encoded(span), _)) => !is_element || bundle.encoded[span.clone()].starts_with(ONE_ELEMENT),
            Some((Answer::Value(_), _)) => !is_element,
            Some((Answer::Waiting | Answer::Declined, _)) | None => false,
        }
    })
}
