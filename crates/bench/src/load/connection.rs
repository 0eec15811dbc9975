//! One connection of the load generator: the requests it has sent and the replies it still expects.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::time::Instant;

use super::protocol::Codec;
use super::sequence::Sequence;

pub(super) struct Connection {
    pub(super) stream: TcpStream,
    /// The index of the connection's target in the load.
    pub(super) target: usize,
    /// The positions in the sequence of the commands that await replies.
    outstanding: Range<usize>,
    /// The number of replies received for the current batch.
    replies_read: usize,
    /// When the current batch was sent.
    pub(super) sent_at: Instant,
    /// Commands that got an error reply. [`BatchState`] leaves them out.
    pub(super) errors: u64,
    output: Vec<u8>,
    written: usize,
    /// The start of an incomplete reply.
    rest: Vec<u8>,
}

/// The state of a batch after a read.
pub(super) enum BatchState {
    /// This many replies arrived, and more are expected.
    Some(usize),
    /// This many replies arrived, which completes the batch.
    All(usize),
}

impl Connection {
    pub(super) fn open(address: &str, target: usize) -> Result<Self, String> {
        let failed = |error| format!("{address}: {error}");
        let stream = TcpStream::connect(address).map_err(failed)?;
        stream.set_nodelay(true).and_then(|()| stream.set_nonblocking(true)).map_err(failed)?;
        let sent_at = Instant::now();
        Ok(Self {
            stream,
            target,
            outstanding: 0..0,
            replies_read: 0,
            sent_at,
            errors: 0,
            output: Vec::new(),
            written: 0,
            rest: Vec::new(),
        })
    }

    /// Sends the commands at these positions, of which there is at least one. Returns whether all bytes were written.
    pub(super) fn send(&mut self, places: Range<usize>, sequence: &Sequence, codec: &Codec) -> Result<bool, String> {
        self.output.clear();
        self.written = 0;
        for (place, op) in places.clone().map_while(|place| sequence.at(place)).enumerate() {
            codec.encode(op, place, &mut self.output);
        }
        (self.outstanding, self.replies_read) = (places, 0);
        self.sent_at = Instant::now();
        self.write()
    }

    /// Continues a partial write. Returns whether all bytes are written.
    pub(super) fn write(&mut self) -> Result<bool, String> {
        while self.written < self.output.len() {
            match self.stream.write(&self.output[self.written..]) {
                Ok(count) => self.written += count,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(false),
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(error) => return Err(format!("a connection broke: {error}")),
            }
        }
        Ok(true)
    }

    pub(super) fn is_writing(&self) -> bool {
        self.written < self.output.len()
    }

    /// Reads and checks the available replies, through a buffer that the thread's connections share.
    pub(super) fn receive(
        &mut self,
        sequence: &Sequence,
        codec: &Codec,
        shared: &mut [u8],
    ) -> Result<BatchState, String> {
        let mut count = 0;
        loop {
            let kept = self.rest.len();
            if kept + (16 << 10) > shared.len() {
                return Err("a reply is larger than the buffer".to_owned());
            }
            shared[..kept].copy_from_slice(&self.rest);
            let room = shared.len() - kept;
            let read = match self.stream.read(&mut shared[kept..]) {
                Ok(0) => return Err("the server closed a connection".to_owned()),
                Ok(read) => read,
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(BatchState::Some(count)),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(format!("a connection broke: {error}")),
            };
            let taken = self.take(sequence, codec, &shared[..kept + read], &mut count)?;
            self.rest.clear();
            self.rest.extend_from_slice(&shared[taken..kept + read]);
            if self.outstanding.is_empty() {
                return if self.rest.is_empty() {
                    Ok(BatchState::All(count))
                } else {
                    Err("received more replies than requests".into())
                };
            }
            // A read that did not fill the buffer has drained the socket.
            if read < room {
                return Ok(BatchState::Some(count));
            }
        }
    }

    fn take(&mut self, sequence: &Sequence, codec: &Codec, input: &[u8], count: &mut usize) -> Result<usize, String> {
        let mut taken = 0;
        while let Some(op) = (!self.outstanding.is_empty()).then(|| sequence.at(self.outstanding.start)).flatten() {
            let Some(length) = codec.check(op, self.replies_read, &input[taken..])? else { break };
            match codec.has_failed(&input[taken..][..length]) {
                true => self.errors += 1,
                false => *count += 1,
            }
            taken += length;
            self.outstanding.start += 1;
            self.replies_read += 1;
        }
        Ok(taken)
    }
}
