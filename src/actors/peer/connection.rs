//! One established connection between two nodes. It writes from its outbox and reads into the dispatcher.
//!
//! Each direction is a task of its own, so that a frame wakes nothing else, such as the checks that may close the connection.
//! If either direction fails, both stop. Reading waits for space in the receiving mailboxes, so a node that falls
//! behind slows the sender through TCP instead of dropping messages.

use std::io;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;

use bytes::BytesMut;
use keyval_messages::chain::ChainFrame;
use keyval_messages::node::NodeMessage;
use keyval_messages::peer::Lane;
use keyval_types::{Incarnation, NodeId};
use keyval_wire::frame::{FrameError, Frames};
use keyval_wire::{acks, envelope};
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::sync::oneshot;
use tokio::task::JoinSet;

use crate::actors::peer::dispatcher::Dispatcher;
use crate::actors::runtime::read_buffer::{TRUSTED_BYTES, reserve_for_read};
use crate::actors::state::connections::LastReceived;
use crate::actors::state::large_transfers::MAX_ALLOWANCE;
use crate::actors::state::node::Node;
use crate::actors::state::outbox::{FrameBuffer, FrameKind, Outbox, Taken};
use crate::io::streams::{Reader, Stream, Writer};

/// The read buffer returns to this size once it is empty.
const INITIAL_BUFFER_BYTES: usize = 16 << 10;

/// The list of received replication frames keeps at most this capacity between reads.
const RETAINED_FRAMES: usize = 512;

/// TCP delayed ACKs are requested again after this many reads, because the kernel turns them off on an idle connection.
const READS_PER_DELAY_ACKS: usize = 64;

/// The node at the other end of a connection, and the connection's lane (control, data or bulk).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remote {
    pub node: NodeId,
    pub incarnation: Incarnation,
    pub lane: Lane,
}

#[derive(Debug, thiserror::Error)]
pub enum CloseReason {
    #[error("closed by the peer")]
    Closed,
    #[error(transparent)]
    Io(#[from] io::Error),
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The send queue had no space for a replication or pub/sub frame, which must not be lost unnoticed.
    #[error("the send queue overflowed")]
    Overflow,
    /// The peer has restarted, was removed or has a new address.
    #[error("the peer has restarted, moved or left")]
    Superseded,
    #[error("the peer has proved only a mesh secret that this node no longer accepts")]
    SecretRemoved,
    /// The peer answers a new connection, but nothing arrives on the old ones.
    #[error("the network has forgotten the connection")]
    Forgotten,
    #[error("idle")]
    Idle,
    /// The mailbox of the actor that should receive a message stayed full for too long.
    #[error("this node is too far behind to receive more")]
    Overloaded,
}

pub struct Connection {
    pub remote: Remote,
    pub stream: Stream,
    /// Bytes that were read past the end of the handshake.
    pub input: BytesMut,
    pub outbox: Arc<Outbox>,
    pub last_received: Arc<LastReceived>,
    /// Set whenever a data connection has read.
    pub has_read: Arc<AtomicBool>,
}

impl Connection {
    /// Runs until either direction fails. Also returns the frames of which no byte was written. Once this future is dropped,
    /// nothing more is read or written.
    pub async fn run(self, dispatcher: &Dispatcher) -> (CloseReason, Vec<FrameKind>) {
        let Self { remote, stream, input, outbox, last_received, has_read } = self;
        let (reader, writer) = stream.split();
        let (report, unsent) = oneshot::channel();
        let mut output = Output {
            writer,
            frames: FrameBuffer::default(),
            written: 0,
            ack_timeout: dispatcher.node().peer_ack_timeout(),
            report: Some(report),
        };
        let mut tasks = JoinSet::new();
        tasks.spawn_local(read(reader, input, remote, dispatcher.clone(), outbox.clone(), last_received, has_read));
        let dispatcher = dispatcher.clone();
        tasks.spawn_local(async move { output.write(remote.lane, dispatcher.node(), &outbox).await });
        let reason = tasks.join_next().await.expect("there are two tasks").expect("neither panics");
        tasks.shutdown().await;
        (reason, unsent.await.expect("the output was dropped with its task"))
    }
}

async fn read(
    mut reader: Reader,
    mut buffer: BytesMut,
    remote: Remote,
    dispatcher: Dispatcher,
    replies: Arc<Outbox>,
    last_received: Arc<LastReceived>,
    has_read: Arc<AtomicBool>,
) -> CloseReason {
    let mut has_grown = false;
    let mut chain_frames = Vec::new();
    let mut reads = 0_usize;
    loop {
        if let Err(reason) = dispatch(&mut buffer, &mut chain_frames, remote, &dispatcher, &replies).await {
            return reason;
        }
        // Reuse the empty buffer's allocation, which keeps it in the CPU cache, unless it has grown for a large frame.
        if buffer.is_empty() && (std::mem::take(&mut has_grown) || !buffer.try_reclaim(INITIAL_BUFFER_BYTES)) {
            buffer = BytesMut::with_capacity(INITIAL_BUFFER_BYTES);
        }
        let missing = Frames::of(remote.lane).missing_bytes(&buffer);
        let frame_bytes = buffer.len() + missing;
        reserve_for_read(&mut buffer, missing);
        has_grown |= buffer.capacity() > TRUSTED_BYTES;
        match reader.read_buf(&mut buffer).await {
            Ok(0) => return CloseReason::Closed,
            Ok(_) if remote.lane == Lane::Control => last_received.record(dispatcher.now()),
            Ok(_) => {}
            Err(error) => return error.into(),
        }
        reads += 1;
        if remote.lane == Lane::Data {
            has_read.store(true, Ordering::Relaxed);
            dispatcher.node().record_progress(frame_bytes);
            if reads.is_multiple_of(READS_PER_DELAY_ACKS) {
                reader.delay_acks();
            }
        }
    }
}

/// Dispatches all complete frames in order, passing consecutive replication frames together. `chain_frames` is scratch space,
/// empty before and after.
async fn dispatch(
    buffer: &mut BytesMut,
    chain_frames: &mut Vec<ChainFrame>,
    remote: Remote,
    dispatcher: &Dispatcher,
    replies: &Arc<Outbox>,
) -> Result<(), CloseReason> {
    let frames = Frames::of(remote.lane);
    while let Some(frame) = frames.next(buffer)? {
        if let Some(acks) = acks::read(&frame, remote.lane) {
            chain_frames.extend(acks);
            continue;
        }
        match envelope::read(&frame, remote.lane)? {
            NodeMessage::Chain(frame) => chain_frames.push(frame),
            message => {
                delivered(dispatcher.deliver_frames(remote, chain_frames).await)?;
                delivered(dispatcher.deliver(remote, message, replies).await)?;
            }
        }
    }
    delivered(dispatcher.deliver_frames(remote, chain_frames).await)?;
    chain_frames.shrink_to(RETAINED_FRAMES);
    Ok(())
}

fn delivered(is_delivered: bool) -> Result<(), CloseReason> {
    if is_delivered { Ok(()) } else { Err(CloseReason::Overloaded) }
}

/// The writing half of a connection.
struct Output {
    writer: Writer,
    /// The frames that were taken from the outbox and are being written.
    frames: FrameBuffer,
    /// How many bytes of `frames` have been written to the socket.
    written: usize,
    /// How long written bytes may stay unacknowledged before the kernel breaks the connection.
    ack_timeout: Duration,
    /// Receives the frames of which no byte was written, however the writing ends.
    report: Option<oneshot::Sender<Vec<FrameKind>>>,
}

impl Output {
    async fn write(&mut self, lane: Lane, node: &Node, outbox: &Outbox) -> CloseReason {
        loop {
            // Heartbeats and keepalives bring the other lanes here often enough to keep their timeouts current.
            let taken = tokio::select! {
                biased;
                taken = outbox.take(&mut self.frames) => taken,
                () = outbox.peer_heard_changed.notified(), if lane == Lane::Bulk => Taken::Frames,
            };
            self.written = 0;
            if taken == Taken::Broken {
                return CloseReason::Overflow;
            }
            if self.frames.bytes().is_empty() {
                self.adjust_ack_timeout(lane, node, outbox);
            }
            while self.written < self.frames.bytes().len() {
                if lane == Lane::Data {
                    node.record_progress(self.frames.bytes().len());
                }
                self.adjust_ack_timeout(lane, node, outbox);
                let written = tokio::select! {
                    biased;
                    written = self.writer.write(&self.frames.bytes()[self.written..]) => written,
                    () = outbox.peer_heard_changed.notified() => continue,
                };
                match written {
                    Ok(0) => return CloseReason::Closed,
                    Ok(count) => self.written += count,
                    Err(error) => return error.into(),
                }
            }
            // The peer begins to copy a large value only once it has the last byte.
            if lane == Lane::Data {
                node.record_progress(self.frames.bytes().len());
            }
        }
    }

    /// A connection is given up quickly only if that helps. A silent peer may be paused, and would
    /// then get all that is queued. A peer that is copying a large value reads nothing meanwhile.
    fn adjust_ack_timeout(&mut self, lane: Lane, node: &Node, outbox: &Outbox) {
        let wanted = match node.has_large_transfer() {
            true if lane == Lane::Data => node.peer_ack_timeout() + MAX_ALLOWANCE,
            false if outbox.is_peer_heard() => node.short_ack_timeout(),
            _ => node.peer_ack_timeout(),
        };
        if wanted != self.ack_timeout {
            self.ack_timeout = wanted;
            self.writer.set_ack_timeout(wanted);
        }
    }
}

impl Drop for Output {
    fn drop(&mut self) {
        let unsent = self.frames.kinds_from(self.written + self.writer.unconfirmed()).collect();
        if let Some(report) = self.report.take() {
            // Nobody listens if the connection was closed from outside.
            let _ = report.send(unsent);
        }
    }
}
