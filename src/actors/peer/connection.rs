//! One connection between two nodes, after the handshake: writes what its outbox holds, reads what comes, until it breaks.
//!
//! Both directions live and die together. Reading waits for room in the mailboxes it delivers to, so that a node that is
//! behind slows the sender down through TCP rather than losing what it said.

use std::io;
use std::sync::Arc;

use bytes::BytesMut;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::actors::peer::dispatcher::Dispatcher;
use crate::actors::state::connections::Heard;
use crate::actors::state::outbox::{Bundle, Kind, Outbox, Taken};
use crate::io::streams::{Reader, Stream, Writer};
use crate::messages::chain::ChainFrame;
use crate::messages::peer::{Lane, PeerMessage};
use crate::types::{Incarnation, NodeId};
use crate::wire::frame::{self, FrameError, Frames};

/// A read buffer begins with so much, and is given back when it has grown and is empty again.
const FIRST: usize = 16 << 10;

/// No less is read at a time.
const SMALL: usize = 4 << 10;

/// Room for this is made whatever has come.
const USUAL: usize = 64 << 10;

/// More is made at once for what was announced, up to so many times what has come of it.
const PROMISED: usize = 16;

/// Room for so many frames of chains is kept from one read to the next.
const FRAMES: usize = 512;

/// After so many reads the operating system is told again to delay its acknowledgements: it forgets that in each lull.
const READS: usize = 64;

/// Makes room to read on where so much is still wanting. A buffer that grows in small steps copies what it has at each, and all others of
/// its thread wait meanwhile; yet nobody makes us spend by announcing alone.
pub fn reserve_for_read(buffer: &mut BytesMut, wanting: usize) {
    let (spare, promised) = (buffer.capacity() - buffer.len(), (buffer.len() * PROMISED).max(USUAL));
    // The end of a large value is no reason to move all of it.
    let least = if buffer.len() < USUAL { wanting.max(SMALL) } else { wanting };
    if wanting > promised {
        buffer.reserve(SMALL);
    } else if spare < least {
        buffer.reserve(least + SMALL);
    }
}

/// Who is at the other end, and what the connection carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Remote {
    /// Which node.
    pub node: NodeId,
    /// In which life.
    pub incarnation: Incarnation,
    /// What is carried.
    pub lane: Lane,
}

/// Why a connection ended.
#[derive(Debug, thiserror::Error)]
pub enum Ended {
    /// The other side closed it.
    #[error("closed by the other side")]
    Closed,
    /// The operating system says so.
    #[error(transparent)]
    Io(#[from] io::Error),
    /// The other side said what it may not say.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// A frame that may not be lost alone found no room on the way out.
    #[error("more to say than the connection carries")]
    Overflow,
    /// The life of the other side that it belonged to is over, or its address has changed.
    #[error("that life of the other side is over")]
    Outlived,
    /// Nothing was said for long.
    #[error("idle")]
    Idle,
    /// What came could not be delivered within a second.
    #[error("this node is too far behind to hear more")]
    Deaf,
}

/// A connection that stands.
pub struct Connection {
    /// Who is at the other end.
    pub party: Remote,
    /// Both directions.
    pub stream: Stream,
    /// What came with the last bytes of the handshake, if anything did.
    pub heard: BytesMut,
    /// What is to leave.
    pub outbox: Arc<Outbox>,
    /// When something last came.
    pub last: Arc<Heard>,
}

impl Connection {
    /// Carries both directions until one breaks. Tells the frames of which no byte has left.
    pub async fn carry(self, dispatcher: &Dispatcher) -> (Ended, Vec<Kind>) {
        let (reader, writer) = self.stream.split();
        let mut leaving = Leaving::default();
        let ended = tokio::select! {
            biased;
            ended = read(reader, self.heard, self.party, dispatcher, &self.outbox, &self.last) => ended,
            ended = write(writer, &self.outbox, &mut leaving) => ended,
        };
        (ended, leaving.bundle.kinds_from(leaving.written).collect())
    }
}

async fn read(
    mut reader: Reader,
    mut buffer: BytesMut,
    party: Remote,
    dispatcher: &Dispatcher,
    back: &Arc<Outbox>,
    last: &Heard,
) -> Ended {
    let (mut has_grown, mut chains, mut reads) = (false, Vec::new(), 0_usize);
    loop {
        if let Err(ended) = hear(&mut buffer, &mut chains, party, dispatcher, back).await {
            return ended;
        }
        // The same memory again is near.
        if buffer.is_empty() && (std::mem::take(&mut has_grown) || !buffer.try_reclaim(FIRST)) {
            buffer = BytesMut::with_capacity(FIRST);
        }
        let wanting = Frames::of(party.lane).wanting(&buffer);
        reserve_for_read(&mut buffer, wanting);
        has_grown |= buffer.capacity() > USUAL;
        match reader.read_buf(&mut buffer).await {
            Ok(0) => return Ended::Closed,
            Ok(_) => last.again(dispatcher.now()),
            Err(error) => return error.into(),
        }
        reads += 1;
        if party.lane == Lane::Data && reads.is_multiple_of(READS) {
            reader.delay_acks();
        }
    }
}

/// Delivers all whole frames: what follows each other for the stores together, all in the order in which it came.
/// `chains` is empty before and after: its memory serves for each read.
async fn hear(
    buffer: &mut BytesMut,
    chains: &mut Vec<ChainFrame>,
    party: Remote,
    dispatcher: &Dispatcher,
    back: &Arc<Outbox>,
) -> Result<(), Ended> {
    let frames = Frames::of(party.lane);
    while let Some(frame) = frames.next(buffer)? {
        match frame::message(&frame, party.lane)? {
            PeerMessage::Chain(said) => chains.push(said),
            message => {
                delivered(dispatcher.deliver_frames(party, chains).await)?;
                delivered(dispatcher.deliver(party, message, back).await)?;
            }
        }
    }
    delivered(dispatcher.deliver_frames(party, chains).await)?;
    chains.shrink_to(FRAMES);
    Ok(())
}

fn delivered(is_delivered: bool) -> Result<(), Ended> {
    if is_delivered { Ok(()) } else { Err(Ended::Deaf) }
}

/// What was taken from the outbox and is being written.
#[derive(Default)]
struct Leaving {
    bundle: Bundle,
    /// How much of it the operating system has taken.
    written: usize,
}

async fn write(mut writer: Writer, outbox: &Outbox, leaving: &mut Leaving) -> Ended {
    loop {
        let taken = outbox.take(&mut leaving.bundle).await;
        leaving.written = 0;
        if taken == Taken::Broken {
            return Ended::Overflow;
        }
        while leaving.written < leaving.bundle.bytes().len() {
            match writer.write(&leaving.bundle.bytes()[leaving.written..]).await {
                Ok(0) => return Ended::Closed,
                Ok(count) => leaving.written += count,
                Err(error) => return error.into(),
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_buffer_copies_little_of_a_large_value_and_none_for_a_promise() {
        let (whole, mut buffer, mut copied) = ((60 << 20) + 17, BytesMut::new(), 0);
        reserve_for_read(&mut buffer, whole);
        assert!(buffer.capacity() < 2 * USUAL, "{}", buffer.capacity());
        while buffer.len() < whole {
            // A buffer that is moved is moved with its room.
            let (place, length, room) = (buffer.as_ptr(), buffer.len(), buffer.capacity());
            reserve_for_read(&mut buffer, whole - length);
            if buffer.as_ptr() != place {
                copied += room;
            }
            buffer.resize(whole.min(buffer.len() + SMALL), 7);
        }
        assert!(copied <= whole / 4, "{copied} bytes were copied");
    }
}
