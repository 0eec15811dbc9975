//! Keeps the replies of one batch in command order, whatever the order in which they arrive.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Bytes, BytesMut};
use keyval_commands::key_walk::{KeyWalk, Step};
use keyval_commands::{Merge, Spec, errors, transaction};
use keyval_engine::resp::Protocol;
use keyval_messages::client::{CommandArgsVec, Reply, Request};
use keyval_types::RangeId;

use super::large_reply::LargeReply;

/// The most arguments that are sent to the router at a time, which is a few milliseconds of work. A larger request is sent alone.
const MAX_SUBMITTED_ARGUMENTS: usize = 8192;

/// The commands from one socket read whose replies are not written yet.
#[derive(Debug, Default)]
pub struct Batch {
    /// One entry per command whose reply is not fully written, in command order. Unrelated to hash slots.
    slots: VecDeque<Slot>,
    /// The number of replies already written and removed from `slots`. A command's position is this plus its index in `slots`.
    written: usize,
    /// The requests that have not been sent to the router yet, in order.
    requests: Vec<Request>,
    /// For each request: the position of its command, and its index among that command's requests.
    places: Vec<(u32, u32)>,
    /// The indexes in `places` of the requests that were last sent to the router.
    submitted: Range<usize>,
    /// The number of submitted requests that have no reply yet.
    in_flight: usize,
    /// A bitmap of the ranges for which this batch has requests: one bit per range number, modulo 256.
    requested: [u64; 4],
    /// The bytes of memory held by all replies in `slots`.
    held: usize,
    /// The unwritten rest of the first reply, once writing it has begun.
    large_reply: LargeReply,
    /// No more commands may be added, because the last one takes several steps and a later one could overtake it.
    is_sealed: bool,
    /// The batch is sealed only by a series of atomic multi-key commands, which more of them may join (see `multi_key`).
    has_open_series: bool,
    /// The positions of the commands whose replies are dropped because of `CLIENT REPLY`, in order.
    muted: VecDeque<u32>,
}

#[derive(Debug)]
struct Slot {
    /// The connection's protocol when the command arrived.
    protocol: Protocol,
    /// Whether the command may write, so that an unknown outcome must be reported as `UNCERTAIN`.
    write: bool,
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
    /// A connection command that the session runs once the replies before it are written.
    Deferred(&'static Spec, Vec<Bytes>),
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
        matches!(self.state, State::Waiting | State::Many { .. } | State::Deferred(..) | State::Intercepted(..))
    }
}

impl Batch {
    /// Whether every command is answered.
    pub fn is_done(&self) -> bool {
        self.slots.is_empty()
    }

    /// Whether a part of a reply has been written, and the rest has not.
    pub fn is_in_reply(&self) -> bool {
        self.slots.front().is_some_and(|slot| matches!(slot.state, State::Begun | State::Encoded(_)))
    }

    /// How many commands are not answered.
    pub fn len(&self) -> usize {
        self.slots.len()
    }

    /// Whether no command may be added until the batch is done.
    #[inline]
    pub fn is_sealed(&self) -> bool {
        self.is_sealed
    }

    /// Accepts no more commands until the batch is done.
    pub fn seal(&mut self) {
        (self.is_sealed, self.has_open_series) = (true, false);
    }

    /// Whether an atomic multi-key command may be added although the batch is sealed.
    #[inline]
    pub fn has_open_series(&self) -> bool {
        self.has_open_series
    }

    /// Adds an atomic multi-key command, and accepts only more of those until the batch is done.
    pub fn add_to_series(&mut self, protocol: Protocol, request: Request) {
        self.add_single_range(protocol, request);
        self.has_open_series |= !self.is_sealed;
        self.is_sealed = true;
    }

    /// How many requests have not been sent to the router yet.
    pub fn requests(&self) -> usize {
        self.requests.len()
    }

    /// Whether this batch may have a request for the range, in which case a later command for that range must queue behind it.
    /// False positives are possible.
    #[inline]
    pub fn may_have_request(&self, range: RangeId) -> bool {
        let (word, bit) = filter_position(range);
        self.requested[word] & bit != 0
    }

    fn add_request(&mut self, request: Request) {
        let (word, bit) = filter_position(request.range);
        self.requested[word] |= bit;
        self.requests.push(request);
    }

    /// The approximate size in bytes of the replies that have arrived and are not written yet.
    pub fn unwritten_bytes(&self) -> usize {
        let known = self.slots.iter().map(|slot| match &slot.state {
            State::Ready(reply) => reply.bulk_bytes(),
            State::Encoded(bytes) => bytes.len(),
            State::Many { replies, .. } => replies.iter().map(Reply::bulk_bytes).sum(),
            State::Begun | State::Waiting | State::Deferred(..) | State::Intercepted(..) => 0,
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

    /// Adds a command whose reply is already known.
    pub fn ready(&mut self, protocol: Protocol, reply: Reply) {
        let held = reply.footprint();
        self.held += held;
        self.slots.push_back(Slot { protocol, write: false, state: State::Ready(reply), held });
    }

    /// Adds a command whose reply is already encoded. `held` is the memory that the bytes take for this client alone.
    pub fn encoded(&mut self, bytes: Bytes, held: usize) {
        self.held += held;
        self.slots.push_back(Slot { protocol: Protocol::Resp2, write: false, state: State::Encoded(bytes), held });
    }

    /// Adds a command that an actor answers later, and returns its position for [`Batch::answer_later`].
    pub fn add_pending(&mut self, protocol: Protocol) -> usize {
        self.slots.push_back(Slot { protocol, write: true, state: State::Waiting, held: 0 });
        self.written + self.slots.len() - 1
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

    /// Adds a command for one range.
    pub fn add_single_range(&mut self, protocol: Protocol, request: Request) {
        let write = request.write;
        self.places.push((self.next_place(), 0));
        self.add_request(request);
        self.slots.push_back(Slot { protocol, write, state: State::Waiting, held: 0 });
    }

    /// Adds a command for any number of ranges, whose replies are merged.
    pub fn add_multi_range(&mut self, protocol: Protocol, requests: Vec<Request>, merge: Merge) {
        if requests.is_empty() {
            return self.ready(protocol, merge.finish(Vec::new()));
        }
        let write = requests.iter().any(|request| request.write);
        let state = self.scatter(self.next_place(), requests, Continuation::Merge(merge));
        self.slots.push_back(Slot { protocol, write, state, held: 0 });
    }

    /// Adds a command that visits the ranges in several steps, and accepts no more commands until the batch is done.
    pub fn walk(&mut self, protocol: Protocol, mut walk: Box<KeyWalk>, seed: u64) {
        let state = self.follow(self.next_place(), walk.start(seed), walk);
        self.slots.push_back(Slot { protocol, write: false, state, held: 0 });
        self.is_sealed = true;
    }

    /// Adds a connection command that has to wait for the replies before it, and accepts no more commands until the batch is done.
    pub fn defer(&mut self, protocol: Protocol, spec: &'static Spec, arguments: CommandArgsVec) {
        self.slots.push_back(Slot {
            protocol,
            write: false,
            state: State::Deferred(spec, arguments.into_vec()),
            held: 0,
        });
        self.is_sealed = true;
    }

    /// Takes the connection command that waited for the replies before it, once those are written. The caller must answer it at the
    /// returned position.
    pub fn take_deferred(&mut self) -> Option<(usize, &'static Spec, Vec<Bytes>)> {
        let State::Deferred(spec, arguments) = &mut self.slots.front_mut()?.state else { return None };
        Some((self.written, *spec, std::mem::take(arguments)))
    }

    /// Adds a transaction command for one range, whose reply goes to the session for more processing. Accepts no more commands until
    /// the batch is done.
    pub fn intercept(&mut self, protocol: Protocol, request: Request, continuation: transaction::Continuation) {
        self.add_single_range(protocol, request);
        self.slots.back_mut().expect("it was just added").state = State::Intercepted(Box::new(continuation), None);
        self.is_sealed = true;
    }

    /// Adds a transaction command for several ranges. Their replies go to the session as one array, for more processing.
    pub fn intercept_all(
        &mut self,
        protocol: Protocol,
        requests: Vec<Request>,
        continuation: transaction::Continuation,
    ) {
        let state = self.scatter(self.next_place(), requests, Continuation::Intercept(Box::new(continuation)));
        self.slots.push_back(Slot { protocol, write: false, state, held: 0 });
        self.is_sealed = true;
    }

    /// Takes the first command if the session has to process its reply (see `intercept`) and that reply has arrived. The caller must
    /// then call `finish_intercepted`.
    pub fn take_intercepted(&mut self) -> Option<(transaction::Continuation, Reply)> {
        let slot = self.slots.front_mut().filter(|slot| matches!(slot.state, State::Intercepted(_, Some(_))))?;
        self.held -= std::mem::take(&mut slot.held);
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
    fn scatter(&mut self, place: u32, requests: Vec<Request>, then: Continuation) -> State {
        let left = requests.len();
        self.places.extend((0..left as u32).map(|part| (place, part)));
        requests.into_iter().for_each(|request| self.add_request(request));
        State::Many { then, replies: vec![Reply::Null; left], left }
    }

    fn follow(&mut self, place: u32, step: Step, walk: Box<KeyWalk>) -> State {
        match step {
            Step::Send(requests) => self.scatter(place, requests, Continuation::Walk(walk)),
            Step::Reply(reply) => State::Ready(reply),
        }
    }

    /// Whether more requests can be submitted: some are queued, and all submitted ones have their replies.
    pub fn has_more(&self) -> bool {
        self.in_flight == 0 && !self.requests.is_empty()
    }

    /// Removes the next requests to submit, up to [`MAX_SUBMITTED_ARGUMENTS`].
    pub fn take_requests(&mut self) -> Option<Vec<Request>> {
        if !self.has_more() {
            return None;
        }
        let mut words = 0;
        let fits = |request: &&Request| {
            words += request.words.len();
            words <= MAX_SUBMITTED_ARGUMENTS
        };
        self.in_flight = self.requests.iter().take_while(fits).count().max(1);
        self.submitted = self.submitted.end..self.submitted.end + self.in_flight;
        let rest = self.requests.split_off(self.in_flight);
        Some(std::mem::replace(&mut self.requests, rest))
    }

    /// The position of the command that a request belongs to. `place` is the request's index among those submitted last.
    pub fn command_of(&self, place: u32) -> Option<u32> {
        self.places[self.submitted.clone()].get(place as usize).map(|(command, _)| *command)
    }

    /// Records the reply to a request. `place` is the request's index among those submitted last.
    pub fn answer(&mut self, place: u32, reply: Reply) {
        let Some(&(slot, part)) = self.places[self.submitted.clone()].get(place as usize) else { return };
        self.in_flight -= 1;
        // This request timed out, so refuse the unsent ones. Each might wait as long again, and run after the client has given up.
        if !self.requests.is_empty() && errors::is_for_waiting(&reply) {
            for unsent in self.submitted.end..self.submitted.end + std::mem::take(&mut self.requests).len() {
                self.record_reply(self.places[unsent], errors::behind_refused());
            }
        }
        self.record_reply((slot, part), reply);
    }

    fn record_reply(&mut self, (place, part): (u32, u32), reply: Reply) {
        let Some(index) = (place as usize).checked_sub(self.written).filter(|index| *index < self.slots.len()) else {
            return;
        };
        let (slot, held) = (&mut self.slots[index], reply.footprint());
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
                Continuation::Walk(mut walk) => self.follow(place, walk.step(replies), walk),
            };
        }
    }

    /// Records the reply to a command that was added with [`Batch::add_pending`].
    pub fn answer_later(&mut self, place: usize, reply: Reply) {
        self.record_reply((place as u32, 0), reply);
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
                State::Ready(reply) => {
                    if let Reply::Error(text) = reply {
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
                State::Waiting | State::Many { .. } | State::Deferred(..) | State::Intercepted(..) => return false,
            }
            self.held -= slot.held;
            self.slots.pop_front();
            self.written += 1;
        }
        (self.written, self.submitted, self.in_flight, self.requested) = (0, 0..0, 0, [0; 4]);
        (self.is_sealed, self.has_open_series) = (false, false);
        self.places.clear();
        // Batches with this many requests are rare, so free the memory.
        if self.places.capacity() > 4096 {
            self.places = Vec::new();
        }
        false
    }

    /// Fails every unanswered command because the connection is closing: writes with `UNCERTAIN`, reads with `TRYAGAIN`.
    pub fn fail_unanswered(&mut self) {
        // Ignore late replies, which must not replace an error that is already partly written.
        self.submitted = 0..0;
        self.requests.clear();
        for slot in &mut self.slots {
            if slot.is_open() {
                slot.state = State::Ready(errors::given_up(slot.write));
            }
        }
    }
}

#[inline]
fn filter_position(range: RangeId) -> (usize, u64) {
    (usize::from(range.0 / 64 % 4), 1 << (range.0 % 64))
}

#[cfg(test)]
mod tests {
    use keyval_engine::resp;

    use super::super::large_value::CHUNK_BYTES;
    use super::*;

    fn request(write: bool) -> Request {
        Request { range: RangeId(1), words: vec!["word".into()].into(), write, session: 0 }
    }

    fn written(batch: &mut Batch) -> String {
        let mut output = BytesMut::new();
        assert!(!batch.write(&mut output, usize::MAX, |_| {}));
        String::from_utf8(output.to_vec()).expect("text")
    }

    #[test]
    fn replies_leave_in_the_order_of_the_commands() {
        let mut batch = Batch::default();
        batch.add_single_range(Protocol::Resp2, request(false));
        batch.ready(Protocol::Resp2, Reply::Integer(2));
        let later = batch.add_pending(Protocol::Resp2);
        batch.add_single_range(Protocol::Resp2, request(false));
        assert_eq!(batch.take_requests().map(|all| all.len()), Some(2));
        batch.answer(1, Reply::Integer(4));
        batch.answer_later(later, Reply::Integer(3));
        assert_eq!(written(&mut batch), "");
        batch.answer(0, Reply::Integer(1));
        assert_eq!(written(&mut batch), ":1\r\n:2\r\n:3\r\n:4\r\n");
        assert!(batch.is_done());
    }

    #[test]
    fn ready_replies_at_the_front_do_not_wait_for_later_ones() {
        let mut batch = Batch::default();
        batch.ready(Protocol::Resp2, Reply::Integer(1));
        batch.add_single_range(Protocol::Resp2, request(false));
        batch.ready(Protocol::Resp3, Reply::Null);
        batch.take_requests();
        assert_eq!(written(&mut batch), ":1\r\n");
        batch.answer(0, Reply::Null);
        assert_eq!(written(&mut batch), "$-1\r\n_\r\n");
    }

    #[test]
    fn writing_stops_at_the_output_limit() {
        let mut batch = Batch::default();
        (1..=3).for_each(|number| batch.ready(Protocol::Resp2, Reply::Integer(number)));
        let mut output = BytesMut::new();
        assert!(batch.write(&mut output, 5, |_| {}));
        assert_eq!((&output[..], batch.len()), (&b":1\r\n:2\r\n"[..], 1));
        output.clear();
        assert!(!batch.write(&mut output, 5, |_| {}));
        assert_eq!((&output[..], batch.is_done()), (&b":3\r\n"[..], true));
        batch.ready(Protocol::Resp2, Reply::Array(vec![Reply::text("four"), Reply::Null]));
        assert_eq!(batch.unwritten_bytes(), 4);
    }

    #[test]
    fn a_large_batch_is_submitted_in_parts_one_at_a_time() {
        let mut batch = Batch::default();
        for words in [MAX_SUBMITTED_ARGUMENTS / 2, MAX_SUBMITTED_ARGUMENTS / 2, MAX_SUBMITTED_ARGUMENTS + 1, 1] {
            batch.add_single_range(
                Protocol::Resp2,
                Request { words: vec!["word".into(); words].into(), ..request(true) },
            );
        }
        for (first, count) in [(0, 2), (2, 1), (3, 1)] {
            assert_eq!(batch.take_requests().map(|all| all.len()), Some(count as usize));
            for place in (0..count).rev() {
                assert_eq!(batch.take_requests(), None);
                batch.answer(place, Reply::Integer((first + place).into()));
            }
        }
        assert_eq!(written(&mut batch), ":0\r\n:1\r\n:2\r\n:3\r\n");
    }

    #[test]
    fn unsent_requests_are_refused_after_a_timeout() {
        let mut batch = Batch::default();
        for _ in 0..3 {
            batch.add_single_range(
                Protocol::Resp2,
                Request { words: vec!["word".into(); MAX_SUBMITTED_ARGUMENTS].into(), ..request(true) },
            );
        }
        batch.take_requests();
        batch.answer(0, errors::uncertain());
        assert_eq!(batch.take_requests(), None);
        let encoded_replies = written(&mut batch);
        assert_eq!(
            encoded_replies.lines().filter_map(|line| line.split(' ').next()).collect::<Vec<_>>(),
            ["-UNCERTAIN", "-TRYAGAIN", "-TRYAGAIN"]
        );
        assert!(batch.is_done());
    }

    #[test]
    fn an_array_is_written_only_up_to_the_output_limit() {
        let (mut batch, mut output) = (Batch::default(), BytesMut::new());
        batch.ready(Protocol::Resp2, Reply::Array(vec![Reply::text("a"), Reply::text("bc"), Reply::Null]));
        assert!(batch.write(&mut output, 5, |_| {}));
        assert_eq!((&output[..], batch.unwritten_bytes()), (&b"*3\r\n$1\r\na\r\n"[..], 2));
        assert_eq!(written(&mut batch), "$2\r\nbc\r\n$-1\r\n");
    }

    #[test]
    fn writing_long_values_in_chunks_gives_the_same_bytes() {
        let value = |length: usize| Reply::bulk((0..length).map(|at| (at % 251) as u8).collect::<Vec<_>>());
        let list = Reply::Array(vec![value(CHUNK_BYTES + 1), Reply::Null, value(3 * CHUNK_BYTES), value(CHUNK_BYTES)]);
        let (mut batch, mut whole) = (Batch::default(), BytesMut::new());
        for reply in [value(4 * CHUNK_BYTES), list, value(2 * CHUNK_BYTES - 1), Reply::ok()] {
            resp::encode(&reply, Protocol::Resp2, &mut whole);
            batch.ready(Protocol::Resp2, reply);
        }
        let mut encoded_replies = Vec::new();
        while !batch.is_done() {
            let mut output = BytesMut::new();
            batch.write(&mut output, 100, |_| {});
            assert!(output.len() < CHUNK_BYTES + 200, "{}", output.len());
            encoded_replies.extend_from_slice(&output);
        }
        assert!(encoded_replies == whole && (batch.unwritten_bytes(), batch.held()) == (0, 0));
    }

    #[test]
    fn queued_replies_count_only_their_unshared_memory() {
        let (mut batch, key) = (Batch::default(), Bytes::from(vec![7; 1 << 20]));
        let first = batch.add_pending(Protocol::Resp2);
        batch.ready(Protocol::Resp2, Reply::Bulk(key.clone()));
        batch.ready(Protocol::Resp2, Reply::Verbatim("v".repeat(2 << 20)));
        batch.add_single_range(Protocol::Resp2, request(false));
        batch.take_requests();
        batch.answer(0, Reply::Array(vec![Reply::bulk(vec![7; 4 << 20])]));
        assert_eq!((written(&mut batch).len(), batch.held() >> 20), (0, 6));
        drop(key);
        batch.recount_memory();
        assert_eq!(batch.held() >> 20, 7);
        batch.answer_later(first, Reply::ok());
        assert_eq!((written(&mut batch).len() >> 20, batch.held()), (7, 0));
    }

    #[test]
    fn closing_reports_writes_as_uncertain_and_reads_as_retryable() {
        let mut batch = Batch::default();
        batch.add_single_range(Protocol::Resp2, request(true));
        batch.add_single_range(Protocol::Resp2, request(false));
        batch.fail_unanswered();
        let text = written(&mut batch);
        let codes: Vec<&str> = text.lines().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(codes, ["-UNCERTAIN", "-TRYAGAIN"]);
    }
}
