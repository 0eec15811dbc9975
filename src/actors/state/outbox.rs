//! The bounded send queue of one peer connection. Any thread fills it, and the connection's thread drains it.
//!
//! Senders encode their frames into one contiguous buffer, which the connection swaps for an empty one and writes as it
//! is. The limits count queued frames, not those being written. At the limit, the outcome depends on the frame:
//!
//! - A control frame is dropped, which the control plane tolerates.
//! - A forwarded command is refused, and can be rerouted because no byte of it was sent.
//! - A replication (chain) frame must not be lost unnoticed, so the connection is closed. The queued frames are written first, or
//!   the same frames would be resent forever without progress.
//! - A reply is always accepted. Check [`Outbox::has_room`] before running its command.

use std::future::poll_fn;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, OnceLock};
use std::task::{Poll, Waker};

use bytes::BytesMut;
use keyval_messages::peer::Lane;
use keyval_wire::frame::FrameError;
use tokio::sync::Notify;

use crate::actors::runtime::read_batching;
use crate::actors::runtime::sync::lock;

/// A send buffer above this capacity is freed after a write that used less than a quarter of it.
const LARGE_BUFFER_BYTES: usize = 256 << 10;

/// A send buffer above this capacity is always freed after the write.
const MAX_RETAINED_BYTES: usize = 16 << 20;

/// A peer's forwarded commands are refused while this many bytes are already queued for that peer.
const MAX_REPLY_BACKLOG: usize = 32 << 20;

#[derive(Clone, Copy, Debug)]
struct Limits {
    frames: usize,
    /// The most bytes in the queue. A frame counts for at most a quarter of this, so that one large value does not block other frames.
    bytes: usize,
}

/// Encoded frames, back to back.
#[derive(Debug, Default)]
pub struct FrameBuffer {
    bytes: BytesMut,
    /// The offset and kind of each frame.
    frames: Vec<(usize, FrameKind)>,
    /// The bytes that count toward the queue's limit, with each large frame capped at a quarter of that limit.
    weight: usize,
}

impl FrameBuffer {
    pub fn bytes(&self) -> &[u8] {
        &self.bytes
    }

    /// The kinds of the frames that start at or after `offset`.
    pub fn kinds_from(&self, offset: usize) -> impl Iterator<Item = FrameKind> {
        self.frames.iter().filter(move |(start, _)| *start >= offset).map(|(_, kind)| *kind)
    }

    /// Moves the frames of the wanted kinds to the end of another buffer.
    fn move_to(&mut self, to: &mut Self, is_wanted: impl Fn(FrameKind) -> bool) {
        let all = std::mem::take(self);
        let ends = all.frames.iter().skip(1).map(|(start, _)| *start).chain([all.bytes.len()]);
        for ((start, kind), end) in all.frames.iter().zip(ends) {
            let buffer = if is_wanted(*kind) { &mut *to } else { &mut *self };
            buffer.frames.push((buffer.bytes.len(), *kind));
            buffer.bytes.extend_from_slice(&all.bytes[*start..end]);
        }
        // The counted size is not kept per frame, so the full total stays charged as long as any frame remains.
        self.weight = if self.frames.is_empty() { 0 } else { all.weight };
    }

    fn clear(&mut self) {
        let (capacity, needed) = (self.bytes.capacity(), self.bytes.len());
        self.frames.clear();
        self.bytes.clear();
        self.weight = 0;
        if capacity > MAX_RETAINED_BYTES || capacity > LARGE_BUFFER_BYTES && needed < capacity / 4 {
            *self = Self::default();
        }
    }
}

/// The class of a queued frame, which decides what happens if it cannot be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FrameKind {
    Control,
    /// Client requests that a router forwards to the peer, with the id of their batch.
    Forward(u64),
    /// Raw commands that a router forwards to the peer, with the id of their batch.
    Batch(u64),
    /// The outcomes of forwarded commands.
    Reply,
    Chain,
}

/// The state of a connection, as senders see it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum LinkState {
    /// Not connected. Frames are refused.
    Down,
    /// Not connected for lack of traffic. A frame is queued and triggers a dial.
    Idle,
    /// Reconnecting. Frames are queued, except those that belong to the previous connection.
    Dialling,
    Up,
}

/// Why a frame was refused.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SendError {
    Down,
    Full,
    TooLong,
}

#[derive(Debug)]
pub struct Outbox {
    limits: Limits,
    state: Mutex<State>,
    /// The worker whose thread writes the frames to the socket. Unset for the control thread.
    worker: OnceLock<usize>,
    /// Whether the peer's data arrives on some connection. If this one is stuck meanwhile, a new one will do better.
    is_peer_heard: AtomicBool,
    /// Notified when that changes.
    pub peer_heard_changed: Notify,
}

#[derive(Debug)]
struct State {
    link: LinkState,
    queued: FrameBuffer,
    /// Whether a replication frame was dropped because the queue was full, so that the connection must be closed.
    broken: bool,
    /// A frame was refused for lack of a connection.
    wanted: bool,
    /// A frame was queued since the last `was_idle`.
    busy: bool,
    /// A frame other than a control frame was queued or refused since the last `take_use`.
    is_used: bool,
    /// The number of keepalives on this connection.
    keepalives: u64,
    /// The task that waits for frames. One task at a time dials or writes the connection.
    waiter: Option<Waker>,
}

/// The result of [`Outbox::take`].
#[derive(Debug, PartialEq, Eq)]
pub enum Taken {
    /// The buffer holds frames to write.
    Frames,
    /// The connection must be closed.
    Broken,
}

impl State {
    fn is_open(&self, kind: FrameKind) -> bool {
        match self.link {
            _ if self.broken => false,
            LinkState::Up | LinkState::Idle => true,
            // Replication frames and replies are valid only on the connection that they were meant for. Raw commands are refused
            // too, so that they become requests, which the router can reroute while the connection is down.
            LinkState::Dialling => !matches!(kind, FrameKind::Chain | FrameKind::Reply | FrameKind::Batch(_)),
            LinkState::Down => false,
        }
    }

    fn push(
        &mut self,
        kind: FrameKind,
        encode: impl FnOnce(&mut BytesMut) -> Result<(), FrameError>,
        limits: Limits,
    ) -> Result<(), SendError> {
        self.is_used |= kind != FrameKind::Control;
        if !self.is_open(kind) {
            self.wanted = true;
            return Err(SendError::Down);
        }
        let FrameBuffer { bytes, frames, weight } = &mut self.queued;
        let start = bytes.len();
        let encoded = encode(bytes);
        let more = (bytes.len() - start).min(limits.bytes / 4);
        let has_room = frames.len() < limits.frames && *weight + more <= limits.bytes;
        if encoded.is_ok() && (has_room || kind == FrameKind::Reply) {
            self.busy = true;
            frames.push((start, kind));
            *weight += more;
            return Ok(());
        }
        bytes.truncate(start);
        if let Err(error) = encoded {
            tracing::warn!(%error, "cannot send an oversized message to a peer");
            return Err(SendError::TooLong);
        }
        self.broken = kind == FrameKind::Chain;
        Err(SendError::Full)
    }
}

impl Outbox {
    /// An empty send queue with the size limits for this kind of connection (control, data or bulk).
    pub fn for_lane(lane: Lane, link: LinkState) -> Arc<Self> {
        Self::within(usize::MAX, lane, link)
    }

    /// Like [`Outbox::for_lane`], for a node that can spare at most `max_bytes` for the queue.
    pub fn within(max_bytes: usize, lane: Lane, link: LinkState) -> Arc<Self> {
        let limits = match lane {
            Lane::Control => Limits { frames: 4096, bytes: 32 << 20 },
            // Generous limits, because a burst of writes can outpace the network for a while, and an overflow closes the connection.
            Lane::Data => Limits { frames: 262_144, bytes: 512 << 20 },
            Lane::Bulk => Limits { frames: 1024, bytes: 64 << 20 },
        };
        Arc::new(Self::new(Limits { bytes: limits.bytes.min(max_bytes), ..limits }, link))
    }

    fn new(limits: Limits, link: LinkState) -> Self {
        let state = State {
            link,
            queued: FrameBuffer::default(),
            broken: false,
            wanted: false,
            busy: false,
            is_used: false,
            keepalives: 0,
            waiter: None,
        };
        Self {
            limits,
            state: Mutex::new(state),
            worker: OnceLock::new(),
            is_peer_heard: AtomicBool::new(false),
            peer_heard_changed: Notify::new(),
        }
    }

    /// Records which worker serves the connection.
    pub fn set_worker(&self, worker: usize) {
        assert_eq!(*self.worker.get_or_init(|| worker), worker, "a connection stays on its thread");
    }

    #[inline]
    pub fn worker(&self) -> Option<usize> {
        self.worker.get().copied()
    }

    #[inline]
    pub fn is_peer_heard(&self) -> bool {
        self.is_peer_heard.load(Ordering::Relaxed)
    }

    pub fn set_peer_heard(&self, is_heard: bool) {
        if self.is_peer_heard.swap(is_heard, Ordering::Relaxed) != is_heard {
            self.peer_heard_changed.notify_one();
        }
    }

    /// Whether the connection was used for more than control frames since the last call. It never waits, and leaves the
    /// answer to a later call if the queue is locked.
    pub fn take_use(&self) -> bool {
        self.state.try_lock().is_ok_and(|mut state| std::mem::take(&mut state.is_used))
    }

    /// Queues a keepalive if the connection is up. `encode` is told how many the connection has had before.
    ///
    /// A locked or full queue has other frames to deliver, and gets none. A worker holds the lock for as long as it
    /// encodes a large value, and the control thread would send no heartbeat while it waited.
    pub fn push_keepalive(&self, encode: impl FnOnce(u64, &mut BytesMut) -> Result<(), FrameError>) {
        let Ok(mut state) = self.state.try_lock() else { return };
        if state.link != LinkState::Up {
            return;
        }
        let count = state.keepalives;
        state.keepalives += 1;
        let _ = state.push(FrameKind::Control, |bytes| encode(count, bytes), self.limits);
        wake_waiter(state);
    }

    /// Queues a frame. Without a connection, `encode` is not called. After an error, no byte of the frame will be sent.
    pub fn push(
        &self,
        kind: FrameKind,
        encode: impl FnOnce(&mut BytesMut) -> Result<(), FrameError>,
    ) -> Result<(), SendError> {
        let mut state = self.lock();
        let result = state.push(kind, encode, self.limits);
        wake_waiter(state);
        result
    }

    /// Queues replication frames under one lock. Failures are not reported, because the store learns of them when the connection
    /// goes down.
    pub fn push_chain_frames(
        &self,
        frames: impl Iterator<Item = impl FnOnce(&mut BytesMut) -> Result<(), FrameError>>,
    ) {
        let mut state = self.lock();
        for encode in frames {
            let _ = state.push(FrameKind::Chain, encode, self.limits);
        }
        wake_waiter(state);
    }

    /// Waits for frames and replaces the contents of `buffer` with all of them.
    pub async fn take(&self, buffer: &mut FrameBuffer) -> Taken {
        buffer.clear();
        loop {
            if let Some(taken) = self.take_now(buffer) {
                return taken;
            }
            self.wait_until(|state| state.broken || !state.queued.frames.is_empty()).await;
            // The sessions of a busy worker leave their frames to an actor that runs after them.
            if read_batching::has_several_clients() {
                yield_to_ready_tasks().await;
            }
        }
    }

    async fn wait_until(&self, condition: impl Fn(&mut State) -> bool) {
        poll_fn(|task| {
            let mut state = self.lock();
            if condition(&mut state) {
                return Poll::Ready(());
            }
            state.waiter = Some(task.waker().clone());
            Poll::Pending
        })
        .await;
    }

    fn take_now(&self, buffer: &mut FrameBuffer) -> Option<Taken> {
        let mut state = self.lock();
        if state.broken {
            // The connection is about to close. Write the other frames first, but leave forwarded commands queued, so that they can
            // be rerouted.
            state.queued.move_to(buffer, |kind| !matches!(kind, FrameKind::Forward(_) | FrameKind::Batch(_)));
            return Some(if buffer.frames.is_empty() { Taken::Broken } else { Taken::Frames });
        }
        if state.queued.frames.is_empty() {
            return None;
        }
        std::mem::swap(&mut state.queued, buffer);
        Some(Taken::Frames)
    }

    /// Removes the queued command batches whose ids match, and returns those ids.
    pub fn cancel_forwards(&self, matches: impl Fn(u64) -> bool) -> Vec<u64> {
        let mut cancelled = FrameBuffer::default();
        self.lock()
            .queued
            .move_to(&mut cancelled, |kind| matches!(kind, FrameKind::Forward(number) if matches(number)));
        cancelled
            .kinds_from(0)
            .filter_map(|kind| if let FrameKind::Forward(number) = kind { Some(number) } else { None })
            .collect()
    }

    /// Whether there is space for the replies to more commands.
    pub fn has_room(&self) -> bool {
        self.has_room_below(MAX_REPLY_BACKLOG)
    }

    /// Like [`Outbox::has_room`], on a node with this `client.memory_limit`. As much again is being
    /// written, and every peer has such a queue, so each gets only an eighth of that limit.
    pub fn has_room_within(&self, client_memory: usize) -> bool {
        self.has_room_below(MAX_REPLY_BACKLOG.min(client_memory / 8))
    }

    fn has_room_below(&self, bytes: usize) -> bool {
        let queued = &self.lock().queued;
        queued.frames.len() < self.limits.frames / 2 && queued.weight < bytes.min(self.limits.bytes / 2)
    }

    /// Waits until there is something to send while there is no connection.
    pub async fn wait_for_demand(&self) {
        self.wait_until(|state| std::mem::take(&mut state.wanted) || !state.queued.frames.is_empty()).await;
    }

    /// Sets the connection state. `Down` and `Dialling` empty the queue and return the kinds of the unsent frames.
    pub fn set_state(&self, link: LinkState) -> Vec<FrameKind> {
        let mut state = self.lock();
        state.link = link;
        state.keepalives = 0;
        match link {
            LinkState::Up | LinkState::Idle => {
                state.broken = false;
                Vec::new()
            }
            LinkState::Dialling | LinkState::Down => {
                state.broken = false;
                std::mem::take(&mut state.queued).kinds_from(0).collect()
            }
        }
    }

    /// Whether the outbox is empty and nothing was queued since the last call.
    pub fn was_idle(&self) -> bool {
        let mut state = self.lock();
        !std::mem::take(&mut state.busy) && state.queued.frames.is_empty()
    }

    pub fn state(&self) -> LinkState {
        self.lock().link
    }

    fn lock(&self) -> MutexGuard<'_, State> {
        lock(&self.state)
    }
}

/// Releases the lock first, so that a waiter on another thread does not find it taken.
fn wake_waiter(mut state: MutexGuard<'_, State>) {
    let waiter = state.waiter.take();
    drop(state);
    if let Some(waiter) = waiter {
        waiter.wake();
    }
}

/// Lets the other ready tasks of this thread run, so that their frames share one write. Tokio's `yield_now` would also
/// poll for I/O, which costs a system call per write.
async fn yield_to_ready_tasks() {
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

    fn outbox(link: LinkState) -> Outbox {
        Outbox::new(Limits { frames: 2, bytes: 10 }, link)
    }

    fn push(outbox: &Outbox, size: usize, kind: FrameKind) -> Result<(), SendError> {
        outbox.push(kind, |bytes| {
            bytes.resize(bytes.len() + size, 0);
            Ok(())
        })
    }

    #[test]
    fn a_control_frame_is_dropped_when_the_outbox_is_full() {
        let outbox = outbox(LinkState::Up);
        assert_eq!(push(&outbox, 50, FrameKind::Control), Ok(()));
        assert_eq!(push(&outbox, 1, FrameKind::Control), Ok(()), "a large frame does not block others");
        assert_eq!(push(&outbox, 1, FrameKind::Control), Err(SendError::Full));
        let mut buffer = FrameBuffer::default();
        assert_eq!(outbox.take_now(&mut buffer), Some(Taken::Frames));
        assert_eq!(buffer.bytes().len(), 51);
        assert_eq!(push(&outbox, 1, FrameKind::Control), Ok(()));
    }

    #[test]
    fn the_control_thread_does_not_wait_for_a_frame_that_is_being_encoded() {
        let outbox = outbox(LinkState::Up);
        let pushed = outbox.push(FrameKind::Chain, |_| {
            outbox.push_keepalive(|_, _| panic!("the queue is locked"));
            assert!(!outbox.take_use());
            Ok(())
        });
        assert_eq!(pushed, Ok(()));
        assert!(outbox.take_use());
    }

    #[test]
    fn only_a_few_large_frames_can_be_queued() {
        let outbox = Outbox::new(Limits { frames: 100, bytes: 12 }, LinkState::Up);
        assert!((0..4).all(|_| push(&outbox, 500, FrameKind::Chain) == Ok(())));
        assert_eq!(push(&outbox, 1, FrameKind::Control), Err(SendError::Full));
        outbox.take_now(&mut FrameBuffer::default());
        assert!((0..12).all(|_| push(&outbox, 1, FrameKind::Control) == Ok(())));
        assert_eq!(push(&outbox, 1, FrameKind::Control), Err(SendError::Full));
    }

    #[test]
    fn a_node_with_little_memory_queues_less_for_a_peer() {
        let outbox = Outbox::within(400, Lane::Data, LinkState::Up);
        assert!((0..4).all(|_| push(&outbox, 100, FrameKind::Forward(1)) == Ok(())));
        assert_eq!(push(&outbox, 1, FrameKind::Forward(2)), Err(SendError::Full));
    }

    #[test]
    fn a_dropped_chain_frame_breaks_the_connection() {
        let outbox = outbox(LinkState::Up);
        assert_eq!(push(&outbox, 1, FrameKind::Forward(7)), Ok(()));
        assert_eq!(push(&outbox, 8, FrameKind::Chain), Ok(()));
        assert_eq!(push(&outbox, 8, FrameKind::Chain), Err(SendError::Full));
        assert_eq!(push(&outbox, 1, FrameKind::Control), Err(SendError::Down), "nothing overtakes it");
        let mut buffer = FrameBuffer::default();
        assert_eq!(outbox.take_now(&mut buffer), Some(Taken::Frames), "accepted frames are written first");
        assert_eq!(buffer.bytes().len(), 8);
        assert_eq!(outbox.take_now(&mut FrameBuffer::default()), Some(Taken::Broken));
        assert_eq!(outbox.set_state(LinkState::Down), [FrameKind::Forward(7)], "the command can be rerouted");
    }

    #[test]
    fn replies_are_always_accepted() {
        let outbox = outbox(LinkState::Up);
        assert!(outbox.has_room());
        for _ in 0..5 {
            assert_eq!(push(&outbox, 8, FrameKind::Reply), Ok(()));
            assert!(!outbox.has_room());
        }
        outbox.take_now(&mut FrameBuffer::default());
        assert!(outbox.has_room());
    }

    #[test]
    fn capacity_is_kept_only_while_it_is_needed() {
        let capacity_after = |lengths: &[usize]| {
            let mut buffer = FrameBuffer::default();
            for length in lengths {
                buffer.clear();
                buffer.bytes.resize(*length, 0);
            }
            buffer.clear();
            buffer.bytes.capacity()
        };
        assert!(capacity_after(&[LARGE_BUFFER_BYTES * 4, LARGE_BUFFER_BYTES * 3]) >= LARGE_BUFFER_BYTES * 4);
        assert_eq!(capacity_after(&[LARGE_BUFFER_BYTES * 4, 100]), 0, "it was needed once");
        assert_eq!(capacity_after(&[MAX_RETAINED_BYTES + 1]), 0, "too large to keep");
    }

    #[test]
    fn an_oversized_frame_leaves_no_trace() {
        let outbox = outbox(LinkState::Up);
        let too_long = |bytes: &mut BytesMut| {
            bytes.extend_from_slice(b"half");
            Err(FrameError::TooLong { length: 9, limit: 8 })
        };
        assert_eq!(outbox.push(FrameKind::Chain, too_long), Err(SendError::TooLong));
        assert_eq!(outbox.take_now(&mut FrameBuffer::default()), None, "and breaks nothing");
    }

    #[test]
    fn commands_are_queued_while_dialling_but_chain_frames_are_not() {
        let outbox = outbox(LinkState::Dialling);
        assert_eq!(push(&outbox, 1, FrameKind::Chain), Err(SendError::Down));
        assert_eq!(push(&outbox, 1, FrameKind::Forward(7)), Ok(()));
        assert_eq!(outbox.set_state(LinkState::Down), [FrameKind::Forward(7)]);
        assert_eq!(push(&outbox, 1, FrameKind::Forward(8)), Err(SendError::Down));
    }

    #[test]
    fn queued_commands_can_be_cancelled() {
        let outbox = Outbox::new(Limits { frames: 9, bytes: 90 }, LinkState::Up);
        for kind in [FrameKind::Forward(1), FrameKind::Control, FrameKind::Forward(2), FrameKind::Forward(4)] {
            push(&outbox, 3, kind).expect("room");
        }
        assert_eq!(outbox.cancel_forwards(|number| number % 2 == 0), [2, 4]);
        let mut buffer = FrameBuffer::default();
        outbox.take_now(&mut buffer);
        assert_eq!(buffer.kinds_from(0).collect::<Vec<_>>(), [FrameKind::Forward(1), FrameKind::Control]);
        assert_eq!(buffer.bytes().len(), 6);
        // Cancelled frames free their space.
        let outbox = Outbox::new(Limits { frames: 9, bytes: 8 }, LinkState::Up);
        (0..4).for_each(|number| push(&outbox, 8, FrameKind::Forward(number)).expect("room"));
        assert_eq!(push(&outbox, 1, FrameKind::Control), Err(SendError::Full));
        outbox.cancel_forwards(|_| true);
        assert_eq!(push(&outbox, 1, FrameKind::Control), Ok(()));
    }

    #[test]
    fn partly_written_commands_do_not_count_as_unsent() {
        let outbox = outbox(LinkState::Up);
        (1..=2).for_each(|id| push(&outbox, 3, FrameKind::Forward(id)).expect("room"));
        let mut buffer = FrameBuffer::default();
        outbox.take_now(&mut buffer);
        let unsent: Vec<FrameKind> = buffer.kinds_from(1).collect();
        assert_eq!(unsent, [FrameKind::Forward(2)]);
    }
}
