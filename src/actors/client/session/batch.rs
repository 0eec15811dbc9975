//! Keeps the replies of one batch in command order, whatever the order in which they arrive.

use std::collections::VecDeque;
use std::ops::Range;

use bytes::{Bytes, BytesMut};

use super::large_reply::LargeReply;
use keyval_commands::key_walk::{KeyWalk, Step};
use keyval_commands::{Merge, Spec, errors, transaction};
use keyval_engine::resp::Protocol;
use keyval_messages::client::{Reply, Request, WordList};
use keyval_types::RangeId;

/// Requests of so many words together are submitted at a time, or one that has more: a few milliseconds of work.
const MAX_SUBMITTED_ARGUMENTS: usize = 8192;

/// The commands of one read that are not answered yet.
#[derive(Debug, Default)]
pub struct Batch {
    slots: VecDeque<Slot>,
    /// How many slots have been written and are gone.
    written: usize,
    /// What the ranges must carry out, in order, until it is submitted.
    requests: Vec<Request>,
    /// For each request: the command it belongs to, and its place among that command's.
    places: Vec<(u32, u32)>,
    /// Which of these were submitted last.
    submitted: Range<usize>,
    /// How many of those are not answered.
    out: usize,
    /// A filter of the ranges that have requests: one bit per range number, modulo 256.
    requested: [u64; 4],
    /// The sum of what the slots hold.
    held: usize,
    /// The rest of the first slot's reply, once that is begun.
    large_reply: LargeReply,
    /// The last command takes several steps, which no later one may overtake.
    is_sealed: bool,
    /// The places of the commands whose replies are dropped, in order.
    muted: VecDeque<u32>,
}

#[derive(Debug)]
struct Slot {
    /// As the connection spoke when the command came.
    protocol: Protocol,
    /// Whether an unknown outcome must be called so.
    write: bool,
    state: State,
    /// Bytes of memory that its replies took when they came.
    held: usize,
}

#[derive(Debug)]
enum State {
    Ready(Reply),
    /// Bytes that were encoded before.
    Encoded(Bytes),
    /// [`LargeReply`] has the rest.
    Begun,
    /// The session runs this command when the replies before it are written.
    Deferred(&'static Spec, Vec<Bytes>),
    /// The session finishes this command with the range's reply, once that has arrived.
    Intercepted(Box<transaction::Continuation>, Option<Reply>),
    /// One range answers, or an actor.
    Waiting,
    /// Several ranges do.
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
    /// It was encoded into this many bytes.
    Encoded(usize),
}

/// What takes the replies of several ranges.
#[derive(Debug)]
enum Continuation {
    Merge(Merge),
    Walk(Box<KeyWalk>),
    Intercept(Box<transaction::Continuation>),
}

impl Slot {
    /// Whether somebody has still to answer.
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
        self.is_sealed = true;
    }

    /// How many requests wait to be submitted.
    pub fn requests(&self) -> usize {
        self.requests.len()
    }

    /// Whether this batch may have a request for a range, which a later command must not overtake. There are false positives.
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

    /// About how many bytes are known and not written.
    pub fn known(&self) -> usize {
        let known = self.slots.iter().map(|slot| match &slot.state {
            State::Ready(reply) => reply.weight(),
            State::Encoded(bytes) => bytes.len(),
            State::Many { replies, .. } => replies.iter().map(Reply::weight).sum(),
            State::Begun | State::Waiting | State::Deferred(..) | State::Intercepted(..) => 0,
        });
        known.sum::<usize>() + self.large_reply.left()
    }

    /// About how many bytes of memory replies take that are known and not wholly written.
    pub fn held(&self) -> usize {
        self.held + self.large_reply.held()
    }

    /// Counts what replies take that are not begun: values that they shared with their keys may be theirs alone by now.
    pub fn count_anew(&mut self) {
        for slot in &mut self.slots {
            let State::Ready(reply) = &slot.state else { continue };
            let before = std::mem::replace(&mut slot.held, reply.footprint());
            self.held = self.held + slot.held - before;
        }
    }

    /// A command that is answered at once.
    pub fn ready(&mut self, protocol: Protocol, reply: Reply) {
        let held = reply.footprint();
        self.held += held;
        self.slots.push_back(Slot { protocol, write: false, state: State::Ready(reply), held });
    }

    /// A command that is answered at once, by bytes that were encoded before. So many of them are in memory for it alone.
    pub fn encoded(&mut self, bytes: Bytes, held: usize) {
        self.held += held;
        self.slots.push_back(Slot { protocol: Protocol::Resp2, write: false, state: State::Encoded(bytes), held });
    }

    /// A command that an actor answers later. Gives its place.
    pub fn later(&mut self, protocol: Protocol) -> usize {
        self.slots.push_back(Slot { protocol, write: true, state: State::Waiting, held: 0 });
        self.written + self.slots.len() - 1
    }

    /// The place that the next command will have.
    pub fn next_place(&self) -> u32 {
        (self.written + self.slots.len()) as u32
    }

    /// The reply of the command at a place, if it is complete and its writing has not begun.
    #[inline]
    pub fn known_at(&self, place: u32) -> Option<Known<'_>> {
        match &self.slots.get((place as usize).checked_sub(self.written)?)?.state {
            State::Ready(reply) => Some(Known::Value(reply)),
            State::Encoded(bytes) => Some(Known::Encoded(bytes.len())),
            _ => None,
        }
    }

    /// Drops the replies of the commands from this place on, when they come.
    pub fn mute_from(&mut self, place: u32) {
        self.muted.extend(place..self.next_place());
    }

    /// A command for one range.
    pub fn one(&mut self, protocol: Protocol, request: Request) {
        let write = request.write;
        self.places.push((self.next_place(), 0));
        self.add_request(request);
        self.slots.push_back(Slot { protocol, write, state: State::Waiting, held: 0 });
    }

    /// A command for several ranges, perhaps none.
    pub fn many(&mut self, protocol: Protocol, requests: Vec<Request>, merge: Merge) {
        if requests.is_empty() {
            return self.ready(protocol, merge.finish(Vec::new()));
        }
        let write = requests.iter().any(|request| request.write);
        let state = self.scatter(self.next_place(), requests, Continuation::Merge(merge));
        self.slots.push_back(Slot { protocol, write, state, held: 0 });
    }

    /// A command that scans ranges in rounds. It seals the batch.
    pub fn walk(&mut self, protocol: Protocol, mut walk: Box<KeyWalk>, seed: u64) {
        let state = self.follow(self.next_place(), walk.start(seed), walk);
        self.slots.push_back(Slot { protocol, write: false, state, held: 0 });
        self.is_sealed = true;
    }

    /// A connection command that has to wait for the replies before it. It seals the batch.
    pub fn defer(&mut self, protocol: Protocol, spec: &'static Spec, arguments: WordList) {
        self.slots.push_back(Slot {
            protocol,
            write: false,
            state: State::Deferred(spec, arguments.into_vec()),
            held: 0,
        });
        self.is_sealed = true;
    }

    /// The deferred command with its place, if it is next. The caller must answer it.
    pub fn take_deferred(&mut self) -> Option<(usize, &'static Spec, Vec<Bytes>)> {
        let State::Deferred(spec, arguments) = &mut self.slots.front_mut()?.state else { return None };
        Some((self.written, *spec, std::mem::take(arguments)))
    }

    /// A command for one range that the session finishes. It seals the batch.
    pub fn intercept(&mut self, protocol: Protocol, request: Request, continuation: transaction::Continuation) {
        self.one(protocol, request);
        self.slots.back_mut().expect("it was just added").state = State::Intercepted(Box::new(continuation), None);
        self.is_sealed = true;
    }

    /// Like [`Batch::intercept`], for several ranges. Their replies become one array.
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

    /// The intercepted command, if it is next and its range has replied. The caller must call [`Batch::finish_intercepted`].
    pub fn take_intercepted(&mut self) -> Option<(transaction::Continuation, Reply)> {
        let slot = self.slots.front_mut().filter(|slot| matches!(slot.state, State::Intercepted(_, Some(_))))?;
        self.held -= std::mem::take(&mut slot.held);
        let State::Intercepted(continuation, reply) = std::mem::replace(&mut slot.state, State::Waiting) else {
            return None;
        };
        Some((*continuation, reply?))
    }

    /// Gives the intercepted command its reply.
    pub fn finish_intercepted(&mut self, protocol: Protocol, reply: Reply) {
        self.slots[0].protocol = protocol;
        self.answer_later(self.written, reply);
    }

    /// Adds the requests of the command at `place`, and returns its state.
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

    /// Whether requests wait whose turn has come: all before them are answered.
    pub fn has_more(&self) -> bool {
        self.out == 0 && !self.requests.is_empty()
    }

    /// What is to be submitted next, once.
    pub fn take_requests(&mut self) -> Option<Vec<Request>> {
        if !self.has_more() {
            return None;
        }
        let mut words = 0;
        let fits = |request: &&Request| {
            words += request.words.len();
            words <= MAX_SUBMITTED_ARGUMENTS
        };
        self.out = self.requests.iter().take_while(fits).count().max(1);
        self.submitted = self.submitted.end..self.submitted.end + self.out;
        let rest = self.requests.split_off(self.out);
        Some(std::mem::replace(&mut self.requests, rest))
    }

    /// The place of the command that a request belongs to, by the request's place among those submitted last.
    pub fn command_of(&self, place: u32) -> Option<u32> {
        self.places[self.submitted.clone()].get(place as usize).map(|(command, _)| *command)
    }

    /// The answer to a request, by its place among those submitted last.
    pub fn answer(&mut self, place: u32, reply: Reply) {
        let Some(&(slot, part)) = self.places[self.submitted.clone()].get(place as usize) else { return };
        self.out -= 1;
        // Each further part might wait as long, and be carried out when its client has long given up.
        if !self.requests.is_empty() && errors::is_for_waiting(&reply) {
            for unsent in self.submitted.end..self.submitted.end + std::mem::take(&mut self.requests).len() {
                self.enter(self.places[unsent], errors::behind_refused());
            }
        }
        self.enter((slot, part), reply);
    }

    fn enter(&mut self, (place, part): (u32, u32), reply: Reply) {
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

    /// The answer to a command that was to be answered later.
    pub fn answer_later(&mut self, place: usize, reply: Reply) {
        self.enter((place as u32, 0), reply);
    }

    /// Writes what is known from the front on, until there is so much. Whether more is known.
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
        (self.written, self.submitted, self.out, self.requested) = (0, 0..0, 0, [0; 4]);
        self.is_sealed = false;
        self.places.clear();
        // A batch of very many parts is rare: its memory is not kept for the next.
        if self.places.capacity() > 4096 {
            self.places = Vec::new();
        }
        false
    }

    /// The connection ends before these are answered: of a write nobody knows what becomes of it.
    pub fn give_up(&mut self) {
        // What comes late must not take the place of an answer that is partly written.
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
    use super::super::large_value::PIECE;
    use super::*;
    use keyval_engine::resp;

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
        batch.one(Protocol::Resp2, request(false));
        batch.ready(Protocol::Resp2, Reply::Integer(2));
        let later = batch.later(Protocol::Resp2);
        batch.one(Protocol::Resp2, request(false));
        assert_eq!(batch.take_requests().map(|all| all.len()), Some(2));
        batch.answer(1, Reply::Integer(4));
        batch.answer_later(later, Reply::Integer(3));
        assert_eq!(written(&mut batch), "");
        batch.answer(0, Reply::Integer(1));
        assert_eq!(written(&mut batch), ":1\r\n:2\r\n:3\r\n:4\r\n");
        assert!(batch.is_done());
    }

    #[test]
    fn what_is_known_from_the_front_on_does_not_wait_for_the_rest() {
        let mut batch = Batch::default();
        batch.ready(Protocol::Resp2, Reply::Integer(1));
        batch.one(Protocol::Resp2, request(false));
        batch.ready(Protocol::Resp3, Reply::Null);
        batch.take_requests();
        assert_eq!(written(&mut batch), ":1\r\n");
        batch.answer(0, Reply::Null);
        assert_eq!(written(&mut batch), "$-1\r\n_\r\n");
    }

    #[test]
    fn no_more_is_written_than_somebody_reads() {
        let mut batch = Batch::default();
        (1..=3).for_each(|number| batch.ready(Protocol::Resp2, Reply::Integer(number)));
        let mut output = BytesMut::new();
        assert!(batch.write(&mut output, 5, |_| {}));
        assert_eq!((&output[..], batch.len()), (&b":1\r\n:2\r\n"[..], 1));
        output.clear();
        assert!(!batch.write(&mut output, 5, |_| {}));
        assert_eq!((&output[..], batch.is_done()), (&b":3\r\n"[..], true));
        batch.ready(Protocol::Resp2, Reply::Array(vec![Reply::text("four"), Reply::Null]));
        assert_eq!(batch.known(), 4);
    }

    #[test]
    fn very_many_words_are_submitted_in_parts_each_when_the_last_is_answered() {
        let mut batch = Batch::default();
        for words in [MAX_SUBMITTED_ARGUMENTS / 2, MAX_SUBMITTED_ARGUMENTS / 2, MAX_SUBMITTED_ARGUMENTS + 1, 1] {
            batch.one(Protocol::Resp2, Request { words: vec!["word".into(); words].into(), ..request(true) });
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
    fn no_part_follows_one_that_has_waited_in_vain() {
        let mut batch = Batch::default();
        for _ in 0..3 {
            batch.one(
                Protocol::Resp2,
                Request { words: vec!["word".into(); MAX_SUBMITTED_ARGUMENTS].into(), ..request(true) },
            );
        }
        batch.take_requests();
        batch.answer(0, errors::uncertain());
        assert_eq!(batch.take_requests(), None);
        let told = written(&mut batch);
        assert_eq!(
            told.lines().filter_map(|line| line.split(' ').next()).collect::<Vec<_>>(),
            ["-UNCERTAIN", "-TRYAGAIN", "-TRYAGAIN"]
        );
        assert!(batch.is_done());
    }

    #[test]
    fn an_array_is_written_as_far_as_somebody_reads() {
        let (mut batch, mut output) = (Batch::default(), BytesMut::new());
        batch.ready(Protocol::Resp2, Reply::Array(vec![Reply::text("a"), Reply::text("bc"), Reply::Null]));
        assert!(batch.write(&mut output, 5, |_| {}));
        assert_eq!((&output[..], batch.known()), (&b"*3\r\n$1\r\na\r\n"[..], 2));
        assert_eq!(written(&mut batch), "$2\r\nbc\r\n$-1\r\n");
    }

    #[test]
    fn long_values_are_written_in_pieces_and_come_to_the_same() {
        let value = |length: usize| Reply::bulk((0..length).map(|at| (at % 251) as u8).collect::<Vec<_>>());
        let list = Reply::Array(vec![value(PIECE + 1), Reply::Null, value(3 * PIECE), value(PIECE)]);
        let (mut batch, mut whole) = (Batch::default(), BytesMut::new());
        for reply in [value(4 * PIECE), list, value(2 * PIECE - 1), Reply::ok()] {
            resp::encode(&reply, Protocol::Resp2, &mut whole);
            batch.ready(Protocol::Resp2, reply);
        }
        let mut told = Vec::new();
        while !batch.is_done() {
            let mut output = BytesMut::new();
            batch.write(&mut output, 100, |_| {});
            assert!(output.len() < PIECE + 200, "{}", output.len());
            told.extend_from_slice(&output);
        }
        assert!(told == whole && (batch.known(), batch.held()) == (0, 0));
    }

    #[test]
    fn replies_count_for_the_memory_that_is_theirs_alone_also_behind_one_that_waits() {
        let (mut batch, key) = (Batch::default(), Bytes::from(vec![7; 1 << 20]));
        let first = batch.later(Protocol::Resp2);
        batch.ready(Protocol::Resp2, Reply::Bulk(key.clone()));
        batch.ready(Protocol::Resp2, Reply::Verbatim("v".repeat(2 << 20)));
        batch.one(Protocol::Resp2, request(false));
        batch.take_requests();
        batch.answer(0, Reply::Array(vec![Reply::bulk(vec![7; 4 << 20])]));
        assert_eq!((written(&mut batch).len(), batch.held() >> 20), (0, 6));
        drop(key);
        batch.count_anew();
        assert_eq!(batch.held() >> 20, 7);
        batch.answer_later(first, Reply::ok());
        assert_eq!((written(&mut batch).len() >> 20, batch.held()), (7, 0));
    }

    #[test]
    fn a_connection_that_ends_says_what_nobody_knows() {
        let mut batch = Batch::default();
        batch.one(Protocol::Resp2, request(true));
        batch.one(Protocol::Resp2, request(false));
        batch.give_up();
        let text = written(&mut batch);
        let codes: Vec<&str> = text.lines().filter_map(|line| line.split(' ').next()).collect();
        assert_eq!(codes, ["-UNCERTAIN", "-TRYAGAIN"]);
    }
}
