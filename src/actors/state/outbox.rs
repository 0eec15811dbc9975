//! What waits to leave on one connection: a bounded queue of frames, filled by any thread, emptied by the connection's own.
//!
//! Frames are encoded by whoever says them, each behind the last, so that the connection writes all that waits as it stands: it
//! takes the whole bundle and leaves an empty one. The bound counts frames and bytes that wait, not those being written. What happens when it is reached depends on what is said: a word of the control plane is lost, which all
//! its machines bear; a client's command is given back, since none of its bytes has left; a frame of a chain may not be lost
//! alone, so its connection is broken, and both ends know. What waits then leaves before that: were it lost, the same would be said again, and
//! come no further. What became of commands is always taken: there is to be room before they are carried out.

use std::future::poll_fn;
use std::sync::{Mutex, MutexGuard};
use std::task::Poll;

use bytes::BytesMut;
use tokio::sync::Notify;

use crate::wire::frame::FrameError;

/// A bundle with more room than this gives its memory back when it needed less than a quarter of it...
const LARGE: usize = 256 << 10;

/// ...and one with more than this whenever it is empty again.
const HUGE: usize = 16 << 20;

/// While so many bytes wait, no more commands are carried out whose answers would leave behind them.
const ANSWERS: usize = 32 << 20;

/// Bounds of an outbox.
#[derive(Clone, Copy, Debug)]
pub struct Bounds {
    /// At most so many frames.
    pub frames: usize,
    /// At most so many bytes; of a frame that is longer than a quarter of that a quarter counts, so that a few large values may wait, and
    /// none keeps others from what they say.
    pub bytes: usize,
}

/// Encoded frames, one behind the other.
#[derive(Debug, Default)]
pub struct Bundle {
    bytes: BytesMut,
    /// Where each begins, and what it is.
    frames: Vec<(usize, Kind)>,
    /// What they count toward the bound.
    weight: usize,
}

impl Bundle {
    /// All bytes.
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// What the frames are that begin there or behind it.
    pub fn kinds_from(&self, place: usize) -> impl Iterator<Item = Kind> {
        self.frames.iter().filter(move |(start, _)| *start >= place).map(|(_, kind)| *kind)
    }

    /// Moves frames of some kinds behind those of another bundle.
    fn hand_out(&mut self, to: &mut Self, is_wanted: impl Fn(Kind) -> bool) {
        let all = std::mem::take(self);
        let ends = all.frames.iter().skip(1).map(|(start, _)| *start).chain([all.bytes.len()]);
        for ((start, kind), end) in all.frames.iter().zip(ends) {
            let bundle = if is_wanted(*kind) { &mut *to } else { &mut *self };
            bundle.frames.push((bundle.bytes.len(), *kind));
            bundle.bytes.extend_from_slice(&all.bytes[*start..end]);
        }
        // What each counts is not kept: those that are left count for all until they leave.
        self.weight = if self.frames.is_empty() { 0 } else { all.weight };
    }

    fn clear(&mut self) {
        let (room, needed) = (self.bytes.capacity(), self.bytes.len());
        self.frames.clear();
        self.bytes.clear();
        self.weight = 0;
        if room > HUGE || room > LARGE && needed < room / 4 {
            *self = Self::default();
        }
    }
}

/// What a frame is, as far as its loss is concerned.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    /// May be lost.
    Word,
    /// Clients' commands, by the number of their batch: given back if none of their bytes has left.
    Carry(u64),
    /// What became of commands: taken whatever the bounds, and lost only with its connection.
    Answer,
    /// Lost only with its connection.
    InOrder,
}

/// How a connection stands, as seen by those who want to say something.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// There is none, and it is not the time to try.
    Down,
    /// There is none because nobody has needed one for long. What is said now has it dialled, and leaves when it is there.
    Idle,
    /// It is being dialled again after it broke. What is said now leaves when it is there, but for what belongs to a connection that was.
    Dialling,
    /// It is there.
    Up,
}

/// Why a frame was not taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendError {
    /// There is no connection.
    Down,
    /// The bound is reached.
    Full,
    /// No frame is that long.
    TooLong,
}

/// What waits to leave on one connection.
#[derive(Debug)]
pub struct Outbox {
    bounds: Bounds,
    state: Mutex<State>,
    wake: Notify,
}

#[derive(Debug)]
struct State {
    standing: LinkState,
    waiting: Bundle,
    /// The connection must be broken: a frame that may not be lost alone was.
    broken: bool,
    /// Dialled on demand: somebody wants to say something.
    wanted: bool,
    /// Something was said since somebody last looked.
    busy: bool,
}

/// What the connection finds when it looks.
#[derive(Debug, PartialEq, Eq)]
pub enum Taken {
    /// The bundle is full, and to be written.
    Frames,
    /// The connection is to be broken.
    Broken,
}

impl State {
    fn is_open(&self, kind: Kind) -> bool {
        match self.standing {
            _ if self.broken => false,
            LinkState::Up | LinkState::Idle => true,
            // A frame of a chain belongs to the connection over which the two have compared what they hold.
            LinkState::Dialling => !matches!(kind, Kind::InOrder | Kind::Answer),
            LinkState::Down => false,
        }
    }

    fn push(
        &mut self,
        kind: Kind,
        encode: impl FnOnce(&mut BytesMut) -> Result<(), FrameError>,
        bounds: Bounds,
    ) -> Result<(), SendError> {
        if !self.is_open(kind) {
            self.wanted = true;
            return Err(SendError::Down);
        }
        let Bundle { bytes, frames, weight } = &mut self.waiting;
        let start = bytes.len();
        let encoded = encode(bytes);
        let more = (bytes.len() - start).min(bounds.bytes / 4);
        let has_room = frames.len() < bounds.frames && *weight + more <= bounds.bytes;
        if encoded.is_ok() && (has_room || kind == Kind::Answer) {
            self.busy = true;
            frames.push((start, kind));
            *weight += more;
            return Ok(());
        }
        bytes.truncate(start);
        if let Err(error) = encoded {
            tracing::warn!(%error, "a message to a peer was too large to be sent");
            return Err(SendError::TooLong);
        }
        self.broken = kind == Kind::InOrder;
        Err(SendError::Full)
    }
}

impl Outbox {
    /// An empty one.
    pub fn new(bounds: Bounds, standing: LinkState) -> Self {
        let state = State { standing, waiting: Bundle::default(), broken: false, wanted: false, busy: false };
        Self { bounds, state: Mutex::new(state), wake: Notify::new() }
    }

    /// Puts a frame behind those that wait. Nothing is encoded in vain: where there is no connection, it is only noted that one
    /// is wanted.
    ///
    /// # Errors
    /// When it cannot be taken; then nothing of it will ever leave.
    pub fn push(
        &self,
        kind: Kind,
        encode: impl FnOnce(&mut BytesMut) -> Result<(), FrameError>,
    ) -> Result<(), SendError> {
        let result = self.lock().push(kind, encode, self.bounds);
        self.wake.notify_one();
        result
    }

    /// The same for frames of chains, with one lock for all. Who says them is not told of one that is not taken: there is no connection, or it will be
    /// broken for this.
    pub fn push_in_order(&self, frames: impl Iterator<Item = impl FnOnce(&mut BytesMut) -> Result<(), FrameError>>) {
        let mut state = self.lock();
        for encode in frames {
            let _ = state.push(Kind::InOrder, encode, self.bounds);
        }
        drop(state);
        self.wake.notify_one();
    }

    /// Fills a bundle, what it held being done with, with all that waits; waits until there is something, or the connection is
    /// to be broken.
    pub async fn take(&self, bundle: &mut Bundle) -> Taken {
        bundle.clear();
        loop {
            if let Some(taken) = self.take_now(bundle) {
                return taken;
            }
            self.wake.notified().await;
            after_others().await;
        }
    }

    fn take_now(&self, bundle: &mut Bundle) -> Option<Taken> {
        let mut state = self.lock();
        if state.broken {
            // Commands go back to those who said them.
            state.waiting.hand_out(bundle, |kind| !matches!(kind, Kind::Carry(_)));
            return Some(if bundle.frames.is_empty() { Taken::Broken } else { Taken::Frames });
        }
        if state.waiting.frames.is_empty() {
            return None;
        }
        std::mem::swap(&mut state.waiting, bundle);
        Some(Taken::Frames)
    }

    /// Takes commands back, by their numbers, of which no byte has left.
    pub fn take_back(&self, is_meant: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut back = Bundle::default();
        self.lock().waiting.hand_out(&mut back, |kind| matches!(kind, Kind::Carry(number) if is_meant(number)));
        back.kinds_from(0).filter_map(|kind| if let Kind::Carry(number) = kind { Some(number) } else { None }).collect()
    }

    /// Whether commands whose answers leave here should be carried out now.
    pub fn has_room(&self) -> bool {
        let waiting = &self.lock().waiting;
        waiting.frames.len() < self.bounds.frames / 2 && waiting.weight < ANSWERS.min(self.bounds.bytes / 2)
    }

    /// Waits until somebody has wanted to say something while there was no connection.
    pub async fn wanted(&self) {
        while !self.take_wanted() {
            self.wake.notified().await;
        }
    }

    fn take_wanted(&self) -> bool {
        let mut state = self.lock();
        std::mem::take(&mut state.wanted) || !state.waiting.frames.is_empty()
    }

    /// The connection now stands so. Going down tells what had not left; a new one begins without old frames of chains.
    pub fn stand(&self, standing: LinkState) -> Vec<Kind> {
        let mut state = self.lock();
        state.standing = standing;
        match standing {
            LinkState::Up | LinkState::Idle => {
                state.broken = false;
                Vec::new()
            }
            LinkState::Dialling | LinkState::Down => {
                state.broken = false;
                std::mem::take(&mut state.waiting).kinds_from(0).collect()
            }
        }
    }

    /// Whether nothing was said since this was last asked.
    pub fn was_idle(&self) -> bool {
        let mut state = self.lock();
        !std::mem::take(&mut state.busy) && state.waiting.frames.is_empty()
    }

    /// How the connection stands.
    pub fn standing(&self) -> LinkState {
        self.lock().standing
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        self.state.lock().expect("nobody panics while holding it")
    }
}

/// All that is ready on this thread has its turn first, and what it says leaves with this. (The runtime's own `yield_now` asks the
/// operating system for news besides, which costs each write of a quiet connection a system call.)
async fn after_others() {
    let mut has_waited = false;
    poll_fn(|task| {
        if std::mem::replace(&mut has_waited, true) {
            return Poll::Ready(());
        }
        task.waker().wake_by_ref();
        Poll::Pending
    })
    .await;
}

#[cfg(test)]
mod tests {
    use super::*;

    fn outbox(standing: LinkState) -> Outbox {
        Outbox::new(Bounds { frames: 2, bytes: 10 }, standing)
    }

    fn push(outbox: &Outbox, size: usize, kind: Kind) -> Result<(), SendError> {
        outbox.push(kind, |bytes| {
            bytes.resize(bytes.len() + size, 0);
            Ok(())
        })
    }

    #[test]
    fn a_word_is_lost_where_there_is_no_room() {
        let outbox = outbox(LinkState::Up);
        assert_eq!(push(&outbox, 50, Kind::Word), Ok(()));
        assert_eq!(push(&outbox, 1, Kind::Word), Ok(()), "a large one keeps nobody from what it says");
        assert_eq!(push(&outbox, 1, Kind::Word), Err(SendError::Full));
        let mut bundle = Bundle::default();
        assert_eq!(outbox.take_now(&mut bundle), Some(Taken::Frames));
        assert_eq!(bundle.bytes().len(), 51);
        assert_eq!(push(&outbox, 1, Kind::Word), Ok(()));
    }

    #[test]
    fn a_few_large_frames_may_wait_and_no_more() {
        let outbox = Outbox::new(Bounds { frames: 100, bytes: 12 }, LinkState::Up);
        assert!((0..4).all(|_| push(&outbox, 500, Kind::InOrder) == Ok(())));
        assert_eq!(push(&outbox, 1, Kind::Word), Err(SendError::Full));
        outbox.take_now(&mut Bundle::default());
        assert!((0..12).all(|_| push(&outbox, 1, Kind::Word) == Ok(())));
        assert_eq!(push(&outbox, 1, Kind::Word), Err(SendError::Full));
    }

    #[test]
    fn a_lost_frame_of_a_chain_breaks_the_connection() {
        let outbox = outbox(LinkState::Up);
        assert_eq!(push(&outbox, 1, Kind::Carry(7)), Ok(()));
        assert_eq!(push(&outbox, 8, Kind::InOrder), Ok(()));
        assert_eq!(push(&outbox, 8, Kind::InOrder), Err(SendError::Full));
        assert_eq!(push(&outbox, 1, Kind::Word), Err(SendError::Down), "nothing overtakes it");
        let mut bundle = Bundle::default();
        assert_eq!(outbox.take_now(&mut bundle), Some(Taken::Frames), "what was taken leaves first");
        assert_eq!(bundle.bytes().len(), 8);
        assert_eq!(outbox.take_now(&mut Bundle::default()), Some(Taken::Broken));
        assert_eq!(outbox.stand(LinkState::Down), [Kind::Carry(7)], "it can be said elsewhere");
    }

    #[test]
    fn answers_are_always_taken() {
        let outbox = outbox(LinkState::Up);
        assert!(outbox.has_room());
        for _ in 0..5 {
            assert_eq!(push(&outbox, 8, Kind::Answer), Ok(()));
            assert!(!outbox.has_room());
        }
        outbox.take_now(&mut Bundle::default());
        assert!(outbox.has_room());
    }

    #[test]
    fn room_is_kept_while_it_is_needed() {
        let room_after = |lengths: &[usize]| {
            let mut bundle = Bundle::default();
            for length in lengths {
                bundle.clear();
                bundle.bytes.resize(*length, 0);
            }
            bundle.clear();
            bundle.bytes.capacity()
        };
        assert!(room_after(&[LARGE * 4, LARGE * 3]) >= LARGE * 4);
        assert_eq!(room_after(&[LARGE * 4, 100]), 0, "it was needed once");
        assert_eq!(room_after(&[HUGE + 1]), 0, "too much to be kept for anything");
    }

    #[test]
    fn a_frame_that_may_not_be_sent_leaves_no_trace() {
        let outbox = outbox(LinkState::Up);
        let too_long = |bytes: &mut BytesMut| {
            bytes.extend_from_slice(b"half");
            Err(FrameError::TooLong { length: 9, limit: 8 })
        };
        assert_eq!(outbox.push(Kind::InOrder, too_long), Err(SendError::TooLong));
        assert_eq!(outbox.take_now(&mut Bundle::default()), None, "and breaks nothing");
    }

    #[test]
    fn commands_wait_while_a_connection_is_dialled_frames_of_chains_do_not() {
        let outbox = outbox(LinkState::Dialling);
        assert_eq!(push(&outbox, 1, Kind::InOrder), Err(SendError::Down));
        assert_eq!(push(&outbox, 1, Kind::Carry(7)), Ok(()));
        assert_eq!(outbox.stand(LinkState::Down), [Kind::Carry(7)]);
        assert_eq!(push(&outbox, 1, Kind::Carry(8)), Err(SendError::Down));
    }

    #[test]
    fn commands_that_wait_can_be_taken_back() {
        let outbox = Outbox::new(Bounds { frames: 9, bytes: 90 }, LinkState::Up);
        for kind in [Kind::Carry(1), Kind::Word, Kind::Carry(2), Kind::Carry(4)] {
            push(&outbox, 3, kind).expect("room");
        }
        assert_eq!(outbox.take_back(|number| number % 2 == 0), [2, 4]);
        let mut bundle = Bundle::default();
        outbox.take_now(&mut bundle);
        assert_eq!(bundle.kinds_from(0).collect::<Vec<_>>(), [Kind::Carry(1), Kind::Word]);
        assert_eq!(bundle.bytes().len(), 6);
        // What was taken back is in nobody's way any more.
        let outbox = Outbox::new(Bounds { frames: 9, bytes: 8 }, LinkState::Up);
        (0..4).for_each(|number| push(&outbox, 8, Kind::Carry(number)).expect("room"));
        assert_eq!(push(&outbox, 1, Kind::Word), Err(SendError::Full));
        outbox.take_back(|_| true);
        assert_eq!(push(&outbox, 1, Kind::Word), Ok(()));
    }

    #[test]
    fn commands_of_which_a_byte_has_left_are_not_given_back() {
        let outbox = outbox(LinkState::Up);
        (1..=2).for_each(|id| push(&outbox, 3, Kind::Carry(id)).expect("room"));
        let mut bundle = Bundle::default();
        outbox.take_now(&mut bundle);
        let given_back: Vec<Kind> = bundle.kinds_from(1).collect();
        assert_eq!(given_back, [Kind::Carry(2)]);
    }
}
