//! Keeps the replies of one batch in command order, whatever the order in which they arrive.

mod large_reply;
mod pop;
mod queued;
mod requests;
#[cfg(test)]
mod tests;
mod whole;

use std::collections::VecDeque;

use bytes::{Bytes, BytesMut};
use keyval_dispatch::acl::KeyFilter;
use keyval_dispatch::key_walk::{KeyWalk, Step};
use keyval_dispatch::{Merge, errors, transaction};
use keyval_engine::commands::Precedence;
use keyval_engine::commands::cross_range::{is_plain, may_be_oversized, may_escape};
use keyval_engine::commands::groups::Locator;
use keyval_engine::commands::signal::{error_text, is_unavailable};
use keyval_faults::planted::{self, Bug};
use keyval_messages::batch::MAX_BATCH_COMMANDS;
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_messages::response::{Rejection, Response};
use keyval_resp::{self as resp, Protocol};
use keyval_types::{Database, RangeId};

pub(crate) use large_reply::CHUNK_BYTES;
use large_reply::LargeReply;
pub(crate) use pop::Pop;
use queued::Queued;
use requests::{RequestIndex, Requests, Unsent};
use whole::{WholeCommand, needs_new_plan};

use crate::order::{Access, Extent, Failure, Ordering, Stages, precedence_of};
use crate::pipeline::MAX_UNREAD_BYTES;

/// A longer reply is encoded only when the client is ready for it.
const MAX_EAGER_REPLY_BYTES: usize = 16 << 10;

/// The commands from one socket read whose replies are not written yet.
#[derive(Debug, Default)]
pub struct Batch {
    /// One entry per command whose reply is not fully written, in command order. Unrelated to hash slots.
    slots: VecDeque<Slot>,
    /// The number of replies already written and removed from `slots`. A command's position is this plus its index in `slots`.
    written: usize,
    queued: Queued,
    requests: Requests,
    pub(crate) stages: Stages,
    /// Outlasts the batch, until the client can know of the failure.
    failure: Option<Failure>,
    /// The bytes of memory held by all replies in `slots`.
    held: usize,
    /// The unwritten rest of the first reply, once writing it has begun.
    large_reply: LargeReply,
    /// No more commands may be added, because the last one takes several steps and a later one could overtake it.
    is_sealed: bool,
    /// The batch is sealed only by a series of atomic multi-key commands, which more of them may join.
    has_open_series: bool,
    /// The positions of the commands whose replies are dropped because of `CLIENT REPLY`, in order.
    muted: VecDeque<u32>,
    /// The last command, while it is unanswered and may have to be planned again.
    whole: Option<Box<WholeCommand>>,
    /// The position of the last command and its filter, if it lists keys for a restricted user.
    filter: Option<Box<(u32, KeyFilter)>>,
    pub(crate) pop: Pop,
    /// Whether a command that must wait is the last of the batch, because the worker holds too many.
    pub(crate) is_throttled: bool,
}

#[derive(Debug)]
struct Slot {
    /// The connection's protocol when the command arrived.
    protocol: Protocol,
    /// The command's precedence if it may write, in which case an unknown outcome must be reported as `UNCERTAIN`.
    write: Option<Precedence>,
    state: State,
    /// The bytes of memory that the command's replies took when last counted.
    held: usize,
}

#[derive(Debug)]
enum State {
    Ready(Reply),
    /// A reply that is already encoded.
    Encoded(Bytes),
    /// The reply is partly written. `Batch::large_reply` holds the rest.
    Begun,
    /// A command that the session answers once the replies before it are written.
    Deferred,
    /// A transaction command, such as `EXEC`, whose reply from the head goes to the session for more processing, not to the client.
    Intercepted(Box<transaction::Continuation>, Option<Reply>),
    /// The command waits for one reply, from a range or from another actor.
    Waiting,
    /// The command waits for the replies of several ranges. `left` of them are missing.
    Many {
        then: Continuation,
        replies: Vec<Reply>,
        left: usize,
    },
}

/// A reply that is complete and not written yet.
#[derive(Clone, Copy, Debug)]
pub enum Known<'a> {
    /// The reply is not encoded yet.
    Value(&'a Reply),
    /// The reply is already encoded, and has this many bytes.
    Encoded(usize),
}

/// What to do with the replies of several ranges once all have arrived.
#[derive(Debug)]
enum Continuation {
    Merge(Merge),
    Walk(Box<KeyWalk>),
    Intercept(Box<transaction::Continuation>),
}

impl Slot {
    /// Whether the command still waits for its reply.
    fn is_open(&self) -> bool {
        matches!(self.state, State::Waiting | State::Many { .. } | State::Deferred | State::Intercepted(..))
    }
}

impl Batch {
    pub(crate) fn new(ordering: Ordering) -> Self {
        Self { stages: Stages::new(ordering), ..Self::default() }
    }

    /// Whether every command is answered.
    pub fn is_done(&self) -> bool {
        self.slots.is_empty()
    }

    /// Whether a part of a reply has been written, and the rest has not.
    pub fn is_in_reply(&self) -> bool {
        self.slots.front().is_some_and(|slot| matches!(slot.state, State::Begun | State::Encoded(_)))
    }

    /// Whether [`Batch::write`] has a reply to write.
    #[inline]
    pub fn has_known_reply(&self) -> bool {
        self.slots.front().is_some_and(|slot| !slot.is_open())
    }

    /// Whether no command may be added until the batch is done.
    #[inline]
    pub fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    /// Whether there is room for one more reply, behind those in `output`.
    #[inline]
    pub(crate) fn has_room(&self, output: &BytesMut) -> bool {
        !self.is_sealed && self.has_room_unless_sealed(output)
    }

    #[inline]
    pub(crate) fn has_room_unless_sealed(&self, output: &BytesMut) -> bool {
        let max_commands = if self.is_throttled { 1 } else { MAX_BATCH_COMMANDS };
        output.len() + self.held() < MAX_UNREAD_BYTES && self.slots.len() < max_commands && self.pop.is_none()
    }

    /// Whether an atomic multi-key command may be added although the batch is sealed.
    #[inline]
    pub fn has_open_series(&self) -> bool {
        self.has_open_series
    }

    /// Adds an atomic multi-key command, and accepts only more of those until the batch is done.
    pub fn add_to_series(&mut self, protocol: Protocol, request: RangeRequest) {
        self.add_one(protocol, request, true);
        self.has_open_series |= !self.is_sealed;
        self.is_sealed = true;
    }

    /// How many requests have not been sent to the router yet.
    #[inline]
    pub(crate) fn requests(&self) -> usize {
        self.requests.unsent()
    }

    /// Whether a request is unsent or in flight.
    #[inline]
    pub(crate) fn has_requests(&self) -> bool {
        !self.requests.is_empty()
    }

    /// The range that gets the last requests, if those are for its whole shard.
    pub fn open_shard(&self) -> Option<RangeId> {
        self.stages.open_shard()
    }

    /// Whether the next command is in the first stage, and could overtake no request.
    #[inline]
    pub(crate) fn may_start(&self, access: Access) -> bool {
        let may_have_request = if access.extent == Extent::Range {
            self.requests.may_have(access.to)
        } else {
            self.requests.may_have_any()
        };
        !may_have_request && self.stages.stage_of(access) == 0
    }

    /// Whether the next command of this precedence must get [`errors::behind_refused`], because a write that it relies on has failed. The
    /// batch sees to that for requests.
    #[inline]
    pub fn refuses(&self, precedence: Precedence) -> bool {
        self.failure.is_some_and(|failure| failure.refuses(precedence, self.stages.ordering))
    }

    /// Records that the write at a position has failed for lack of a head, and refuses the unsent commands that rely on it.
    #[cold]
    fn note_failure(&mut self, place: u32, precedence: Precedence) {
        let ordering = self.stages.ordering;
        self.failure = Failure::after(self.failure, (place, precedence), ordering);
        let Some(failure) = self.failure else { return };
        self.queued.refuse_after(place);
        // A command in a later stage may have a lower precedence, but then follows another one for its range.
        // A cross-range transaction is in a later stage anyway.
        let relies = |unsent: &Unsent| {
            unsent.stage > u16::from(unsent.request.is_spanning())
                || failure.refuses(access_of(&unsent.request).precedence, ordering)
        };
        self.requests.refuse(|unsent| unsent.part.0 > place && relies(unsent));
    }

    /// Refuses the unsent requests that rely on a refused write. The failure itself may be that of a later command, and then has
    /// spared them.
    #[cold]
    fn note_refusal(&mut self, place: u32, precedence: Precedence) {
        let is_strict = self.stages.ordering == Ordering::Strict;
        self.requests.refuse(|unsent| {
            unsent.part.0 > place && (is_strict || access_of(&unsent.request).precedence > precedence)
        });
    }

    /// Whether a write has just failed. Before the driver writes its error, it must buffer all the input that has arrived, and call
    /// [`Batch::on_input_buffered`]: the client has sent that input without knowing of the failure.
    #[inline]
    pub fn has_new_failure(&self) -> bool {
        self.failure.is_some_and(|failure| failure.is_new)
    }

    /// See [`Batch::has_new_failure`].
    pub fn on_input_buffered(&mut self) {
        self.failure.iter_mut().for_each(|failure| failure.is_new = false);
    }

    /// The buffered input has run, and more has arrived, which no earlier failure concerns. If it completes a command that had partly
    /// arrived, the failure lasts for one more read.
    #[inline]
    pub fn on_new_input(&mut self, completes_command: bool) {
        let lasting = self.failure.filter(|failure| completes_command && !failure.is_ending);
        self.failure = lasting.map(|failure| Failure { is_ending: true, ..failure });
    }

    /// The approximate size in bytes of the replies that have arrived and are not written yet.
    pub fn unwritten_bytes(&self) -> usize {
        let known = self.slots.iter().map(|slot| match &slot.state {
            State::Ready(reply) => reply.bulk_bytes(),
            State::Encoded(bytes) => bytes.len(),
            State::Many { replies, .. } => replies.iter().map(Reply::bulk_bytes).sum(),
            State::Begun | State::Waiting | State::Deferred | State::Intercepted(..) => 0,
        });
        known.sum::<usize>() + self.large_reply.left()
    }

    /// The approximate bytes of memory held by replies that are not fully written.
    pub fn held(&self) -> usize {
        self.held + self.large_reply.held()
    }

    /// Recounts the memory of unwritten replies. A value that was shared with the keyspace may now be held only by its reply.
    pub fn recount_memory(&mut self) {
        for slot in &mut self.slots {
            let State::Ready(reply) = &slot.state else { continue };
            let before = std::mem::replace(&mut slot.held, reply.footprint());
            self.held = self.held + slot.held - before;
        }
    }

    /// Adds the next reply. It is encoded at once if possible, so that the replies after it can be encoded in place. `on_error` is
    /// called if that happens to an error.
    #[inline]
    pub fn reply(&mut self, reply: Reply, protocol: Protocol, output: &mut BytesMut, on_error: impl FnOnce(&str)) {
        if !self.is_done() || reply.bulk_bytes().max(reply.footprint()) > MAX_EAGER_REPLY_BYTES {
            return self.ready(protocol, reply);
        }
        if let Some(text) = error_text(&reply) {
            on_error(text);
        }
        resp::encode(&reply, protocol, output);
    }

    /// Adds the next reply, which `encode` appends to a buffer.
    #[inline]
    pub(crate) fn reply_encoded(&mut self, output: &mut BytesMut, encode: impl FnOnce(&mut BytesMut)) {
        if self.is_done() {
            return encode(output);
        }
        let mut bytes = BytesMut::new();
        encode(&mut bytes);
        let held = bytes.capacity();
        self.encoded(bytes.freeze(), held);
    }

    /// Adds a command whose reply is already known.
    fn ready(&mut self, protocol: Protocol, reply: Reply) {
        let held = reply.footprint();
        self.held += held;
        self.slots.push_back(Slot { protocol, write: None, state: State::Ready(reply), held });
    }

    /// Adds a command whose reply is already encoded. `held` is the memory that the bytes take for this client alone.
    pub fn encoded(&mut self, bytes: Bytes, held: usize) {
        self.held += held;
        self.slots.push_back(Slot { protocol: Protocol::Resp2, write: None, state: State::Encoded(bytes), held });
    }

    /// Adds a command that an actor answers later, and returns its position for [`Batch::answer_later`].
    pub fn add_pending(&mut self, protocol: Protocol) -> usize {
        self.slots.push_back(Slot { protocol, write: Some(Precedence::Signal), state: State::Waiting, held: 0 });
        self.written + self.slots.len() - 1
    }

    /// Adds a write that has run on this worker's store, and returns its position. Later commands wait for it unless it is committed.
    #[inline]
    pub(crate) fn add_direct_write(&mut self, protocol: Protocol, access: Access, is_committed: bool) -> u32 {
        if !is_committed {
            self.stages.add(access, 0);
        }
        self.slots.push_back(Slot { protocol, write: Some(access.precedence), state: State::Waiting, held: 0 });
        self.next_place() - 1
    }

    /// The position that the next command will have.
    pub fn next_place(&self) -> u32 {
        (self.written + self.slots.len()) as u32
    }

    /// The reply of the command at a position, if it is complete and its writing has not begun.
    #[inline]
    pub fn known_at(&self, place: u32) -> Option<Known<'_>> {
        match &self.slots.get((place as usize).checked_sub(self.written)?)?.state {
            State::Ready(reply) => Some(Known::Value(reply)),
            State::Encoded(bytes) => Some(Known::Encoded(bytes.len())),
            _ => None,
        }
    }

    /// Drops the replies of the commands from this position on, when they arrive.
    pub fn mute_from(&mut self, place: u32) {
        self.muted.extend(place..self.next_place());
    }

    /// Filters the replies to all requests of the command at a position, and accepts no more commands until the batch is done. Does
    /// nothing if the command has been answered at once.
    pub fn filter_keys(&mut self, place: u32, filter: KeyFilter) {
        if place < self.next_place() {
            self.filter = Some(Box::new((place, filter)));
            self.is_sealed = true;
            self.has_open_series = false;
        }
    }

    /// Adds a command with one request. If it may touch keys of any range, no more commands are accepted until the batch is done.
    /// `is_confined` tells whether a script is expected to use only the keys of its range.
    pub fn add_request(
        &mut self,
        protocol: Protocol,
        request: RangeRequest,
        (database, locator): (Database, Locator<'_>),
        is_confined: impl FnOnce(&RangeRequest) -> bool,
    ) {
        // Every later command follows it in its queue, where a head hands it back too, or in a later stage.
        if request.spans_shard {
            self.add_one(protocol, request, true);
            return;
        }
        let to = request.to;
        let is_script = may_escape(&request.words);
        let is_barrier =
            request.is_spanning() || may_be_oversized(&request.words) || is_script && !is_confined(&request);
        let holds_others = is_script && to.range().is_none_or(|range| locator.is_dedicated(range));
        let may_join = self.stages.ordering == Ordering::Strict && !is_barrier && is_plain(&request);
        let stage = self.add_one(protocol, request, is_barrier || holds_others);
        if may_join {
            self.requests.allow_series(database);
        }
        if holds_others {
            self.stages.hold_behind_script(to, stage);
        }
        if is_barrier {
            (self.is_sealed, self.has_open_series) = (true, false);
        }
    }

    /// Returns the command's stage.
    fn add_one(&mut self, protocol: Protocol, request: RangeRequest, is_barrier: bool) -> u16 {
        let access = access_of(&request);
        let stage = if is_barrier { self.stages.stage_of_barrier(access) } else { self.stages.stage_of(access) };
        self.queue(request, (self.next_place(), 0), stage);
        let write = access.writes.then_some(access.precedence);
        self.slots.push_back(Slot { protocol, write, state: State::Waiting, held: 0 });
        stage
    }

    fn queue(&mut self, request: RangeRequest, part: RequestIndex, stage: u16) {
        let access = access_of(&request);
        self.stages.add(access, stage);
        self.requests.push(Unsent {
            request,
            part,
            stage,
            joinable: None,
            is_refused: self.refuses(access.precedence),
        });
    }

    /// Adds a command for any number of ranges, whose replies are merged.
    pub fn add_multi_range(&mut self, protocol: Protocol, requests: Vec<RangeRequest>, merge: Merge) {
        if requests.is_empty() {
            return self.ready(protocol, merge.finish(Vec::new()));
        }
        let write = requests.iter().map(access_of).find(|access| access.writes).map(|access| access.precedence);
        let state = self.scatter(self.next_place(), requests, Continuation::Merge(merge));
        self.slots.push_back(Slot { protocol, write, state, held: 0 });
    }

    /// Adds a command that visits the ranges in several steps, and accepts no more commands until the batch is done.
    pub fn walk(&mut self, protocol: Protocol, mut walk: Box<KeyWalk>, seed: u64) {
        let state = self.follow(self.next_place(), walk.begin(seed), walk);
        self.slots.push_back(Slot { protocol, write: None, state, held: 0 });
        self.is_sealed = true;
    }

    /// Adds a command that has to wait for the replies before it, and accepts no more commands until the batch is done.
    pub fn defer(&mut self, protocol: Protocol) {
        self.slots.push_back(Slot { protocol, write: None, state: State::Deferred, held: 0 });
        self.is_sealed = true;
    }

    /// Whether the replies before such a command are written, so that the caller must answer it.
    pub fn is_deferred_due(&self) -> bool {
        self.slots.front().is_some_and(|slot| matches!(slot.state, State::Deferred))
    }

    /// Adds a transaction command for one range, whose reply goes to the session for more processing. Accepts no more commands until
    /// the batch is done.
    pub fn intercept(&mut self, protocol: Protocol, request: RangeRequest, continuation: transaction::Continuation) {
        self.add_one(protocol, request, true);
        self.slots.back_mut().expect("it was just added").state = State::Intercepted(Box::new(continuation), None);
        self.is_sealed = true;
    }

    /// Adds a transaction command for several ranges. Their replies go to the session as one array, for more processing.
    pub fn intercept_all(
        &mut self,
        protocol: Protocol,
        requests: Vec<RangeRequest>,
        continuation: transaction::Continuation,
    ) {
        let state = self.scatter(self.next_place(), requests, Continuation::Intercept(Box::new(continuation)));
        self.slots.push_back(Slot { protocol, write: None, state, held: 0 });
        self.is_sealed = true;
    }

    /// Takes the first command if the session has to process its reply (see `intercept`) and that reply has arrived. The caller must
    /// then call `finish_intercepted`.
    pub fn take_intercepted(&mut self) -> Option<(transaction::Continuation, Reply)> {
        let slot = self.slots.front_mut().filter(|slot| matches!(slot.state, State::Intercepted(_, Some(_))))?;
        self.held -= std::mem::take(&mut slot.held);
        // The filter's indexes are those of the head's reply, to which the session now adds its own.
        self.filter = None;
        let State::Intercepted(continuation, reply) = std::mem::replace(&mut slot.state, State::Waiting) else {
            return None;
        };
        Some((*continuation, reply?))
    }

    /// Sets the client's reply to the command that `take_intercepted` returned.
    pub fn finish_intercepted(&mut self, protocol: Protocol, reply: Reply) {
        self.slots[0].protocol = protocol;
        self.answer_later(self.written, reply);
    }

    /// Queues the requests of the multi-range command at position `place`, and returns the state that collects their replies.
    fn scatter(&mut self, place: u32, requests: Vec<RangeRequest>, then: Continuation) -> State {
        let left = requests.len();
        let stage = requests.iter().map(|request| self.stages.stage_of(access_of(request))).max().unwrap_or(0);
        let stage = self.whole.as_ref().map_or(stage, |whole| stage.max(whole.first_stage));
        (0..).zip(requests).for_each(|(part, request)| self.queue(request, (place, part), stage));
        State::Many { then, replies: vec![Reply::Null; left], left }
    }

    fn follow(&mut self, place: u32, step: Step, walk: Box<KeyWalk>) -> State {
        match step {
            Step::Send(requests) => self.scatter(place, requests, Continuation::Walk(walk)),
            Step::Reply(reply) => State::Ready(reply),
        }
    }

    /// Whether the next requests are another part of a very large stage, or the next step of a walk. The driver should then serve other
    /// clients first.
    pub fn is_between_parts(&self) -> bool {
        self.requests.is_between_parts()
    }

    /// Answers the requests that are refused, and removes the next ones to submit.
    pub(crate) fn take_requests(&mut self) -> Option<Vec<RangeRequest>> {
        if self.requests.unsent() == 0 {
            return None;
        }
        // The refusal of a write refuses the requests that rely on it in turn.
        while let Some(refused) = self.requests.take_refused() {
            refused.into_iter().for_each(|unsent| self.record_reply(unsent.part, Rejection::BehindFailure.into()));
        }
        self.requests.take()
    }

    /// The position of the command that a request belongs to. `place` is the request's index among those submitted last.
    pub fn command_of(&self, place: u32) -> Option<u32> {
        self.requests.part_of(place).map(|(command, _)| command)
    }

    /// Records the reply to a request. `place` is the request's index among those submitted last.
    pub fn answer(&mut self, place: u32, reply: impl Into<Response>) {
        let reply = reply.into();
        let Some(part) = self.requests.finish(place) else { return };
        // This request timed out, so refuse the rest of its stage, or under strict order all. Each might wait as long again, and run
        // after the client has given up.
        if reply.is_for_waiting() && !needs_new_plan(&reply) && !planted::is(Bug::FailureForgotten) {
            let stage = self.requests.stage();
            let is_strict = self.stages.ordering == Ordering::Strict;
            self.requests.refuse(|unsent| unsent.stage == stage || is_strict);
        }
        self.record_reply(part, reply);
    }

    #[inline]
    fn record_reply(&mut self, part: RequestIndex, reply: Response) {
        match self.whole.as_ref().is_some_and(|whole| whole.place == part.0) {
            true => self.record_whole_reply(part, reply),
            false => self.store_reply(part, reply),
        }
    }

    fn store_reply(&mut self, (place, part): RequestIndex, reply: Response) {
        let Some(index) = (place as usize).checked_sub(self.written).filter(|index| *index < self.slots.len()) else {
            return;
        };
        if let Some(precedence) = self.slots[index].write.filter(|_| reply.is_for_waiting()) {
            // A refusal is no new failure, or a client that never pauses would be refused for ever.
            if self.refuses(precedence) && reply.is(Rejection::BehindFailure) {
                self.note_refusal(place, precedence);
            } else {
                self.note_failure(place, precedence);
            }
        }
        self.renew_failure();
        let slot = &mut self.slots[index];
        if reply.is(Rejection::Relocated)
            && let State::Intercepted(then, _) | State::Many { then: Continuation::Intercept(then), .. } =
                &mut slot.state
        {
            transaction::note_relocated(then, part);
        }
        let mut reply = reply.into_reply();
        if let Some((filtered, filter)) = self.filter.as_deref()
            && *filtered == place
        {
            filter.apply(&mut reply);
        }
        let held = reply.footprint();
        slot.held += held;
        self.held += held;
        if let State::Intercepted(_, answer) = &mut slot.state {
            *answer = Some(reply);
            return;
        }
        let State::Many { replies, left, .. } = &mut slot.state else {
            slot.state = State::Ready(reply);
            return;
        };
        replies[part as usize] = reply;
        *left -= 1;
        if *left == 0
            && let State::Many { then, replies, .. } = std::mem::replace(&mut slot.state, State::Waiting)
        {
            self.slots[index].state = match then {
                Continuation::Merge(merge) => State::Ready(merge.finish(replies)),
                Continuation::Intercept(continuation) => State::Intercepted(continuation, Some(Reply::Array(replies))),
                Continuation::Walk(mut walk) => {
                    if !walk.keeps_keys() {
                        self.held -= std::mem::take(&mut self.slots[index].held);
                    }
                    self.follow(place, walk.advance(replies), walk)
                }
            };
        }
    }

    /// Call it for each reply, which may be the one that a failed write's error has waited behind.
    #[inline]
    fn renew_failure(&mut self) {
        if let Some(failure) = &mut self.failure {
            failure.is_new |= failure.place.is_some_and(|failed| failed as usize >= self.written);
        }
    }

    /// Records the reply to a command that was added with [`Batch::add_pending`].
    pub fn answer_later(&mut self, place: usize, reply: Reply) {
        self.record_reply((place as u32, 0), reply.into());
    }

    /// Encodes the replies at the front that are complete, until `output` has `enough` bytes. Returns whether more are ready.
    pub fn write(&mut self, output: &mut BytesMut, enough: usize, mut on_error: impl FnMut(&str)) -> bool {
        while let Some(slot) = self.slots.front_mut() {
            let is_known = !slot.is_open();
            if is_known && output.len() >= enough {
                return true;
            }
            match &mut slot.state {
                _ if is_known && self.muted.front() == Some(&(self.written as u32)) => _ = self.muted.pop_front(),
                State::Ready(reply @ (Reply::Simple(_) | Reply::Integer(_) | Reply::Null)) => {
                    resp::encode(reply, slot.protocol, output)
                }
                State::Ready(reply) => {
                    if let Some(text) = error_text(reply) {
                        on_error(text);
                    }
                    self.large_reply.begin(std::mem::replace(reply, Reply::Null), slot.protocol, output);
                    slot.state = State::Begun;
                    if !self.large_reply.is_done() {
                        continue;
                    }
                }
                State::Begun => {
                    self.large_reply.continue_until(enough, output);
                    if !self.large_reply.is_done() {
                        continue;
                    }
                }
                State::Encoded(bytes) => output.extend_from_slice(bytes),
                State::Waiting | State::Many { .. } | State::Deferred | State::Intercepted(..) => return false,
            }
            self.held -= slot.held;
            self.slots.pop_front();
            self.written += 1;
        }
        (self.written, self.is_sealed, self.has_open_series) = (0, false, false);
        self.filter = None;
        self.pop.end_batch();
        self.clear_queued();
        self.requests.clear();
        self.stages.clear();
        self.failure.iter_mut().for_each(|failure| failure.place = None);
        false
    }

    /// Whether a command that may write is unanswered.
    pub fn has_open_write(&self) -> bool {
        self.slots.iter().any(|slot| slot.is_open() && slot.write.is_some())
    }

    /// Drops the replies of the last commands, if those have had no effect and no earlier one is
    /// unanswered. A client whose connection then closes may send them to another node.
    pub fn drop_unserved(&mut self) {
        let is_unserved = |slot: &Slot| match &slot.state {
            State::Ready(reply) => is_unavailable(reply),
            _ => slot.is_open() && slot.write.is_none(),
        };
        let served = self.slots.iter().rposition(|slot| !is_unserved(slot)).map_or(0, |last| last + 1);
        if !self.slots.iter().take(served).any(Slot::is_open) {
            let first = (self.written + served) as u32;
            self.fail_unanswered();
            self.muted.retain(|place| *place < first);
            self.mute_from(first);
        }
    }

    pub(crate) fn fail_unanswered(&mut self) {
        // Ignore late replies, which must not replace an error that is already partly written.
        self.clear_queued();
        self.requests.clear();
        self.whole = None;
        for slot in &mut self.slots {
            if slot.is_open() {
                slot.state = State::Ready(errors::given_up(slot.write.is_some()));
            }
        }
    }
}

fn access_of(request: &RangeRequest) -> Access {
    let precedence = precedence_of(&request.words);
    let extent = if request.is_spanning() || request.spans_shard { Extent::Spanning } else { Extent::Range };
    Access { precedence, to: request.to, writes: request.write, extent }
}
