//! One connection of the load generator: the requests it has sent and the replies it still expects.

use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::ops::Range;
use std::time::Instant;

use super::order::Order;
use super::protocol::Dialect;

/// A connection.
pub(super) struct Connection {
    pub(super) stream: TcpStream,
    /// Which aim it belongs to.
    pub(super) aim: usize,
    /// Places in the order that were said and not answered yet.
    due: Range<usize>,
    /// How many of the batch were answered.
    heard: usize,
    /// When the batch was said.
    pub(super) said: Instant,
    output: Vec<u8>,
    written: usize,
    /// A part of a reply.
    rest: Vec<u8>,
}

/// What has become of a batch.
pub(super) enum Progress {
    /// So many replies came; more are due.
    Some(usize),
    /// So many came, and none is due any more.
    All(usize),
}

impl Connection {
    pub(super) fn open(door: &str, aim: usize) -> Result<Self, String> {
        let failed = |error| format!("{door}: {error}");
        let stream = TcpStream::connect(door).map_err(failed)?;
        stream.set_nodelay(true).and_then(|()| stream.set_nonblocking(true)).map_err(failed)?;
        let said = Instant::now();
        Ok(Self { stream, aim, due: 0..0, heard: 0, said, output: Vec::new(), written: 0, rest: Vec::new() })
    }

    /// Says the commands of these places; there is at least one. True: all of it was written.
    pub(super) fn say(&mut self, places: Range<usize>, order: &Order, dialect: &Dialect) -> Result<bool, String> {
        self.output.clear();
        self.written = 0;
        for (place, op) in places.clone().map_while(|place| order.at(place)).enumerate() {
            dialect.say(op, place, &mut self.output);
        }
        (self.due, self.heard) = (places, 0);
        self.said = Instant::now();
        self.write()
    }

    /// Writes on. True: all is written.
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

    /// Whether something is still to be written.
    pub(super) fn is_writing(&self) -> bool {
        self.written < self.output.len()
    }

    /// Hears what has come, by way of a buffer that all connections share.
    pub(super) fn hear(&mut self, order: &Order, dialect: &Dialect, shared: &mut [u8]) -> Result<Progress, String> {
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
                Err(error) if error.kind() == ErrorKind::WouldBlock => return Ok(Progress::Some(count)),
                Err(error) if error.kind() == ErrorKind::Interrupted => continue,
                Err(error) => return Err(format!("a connection broke: {error}")),
            };
            let taken = self.take(order, dialect, &shared[..kept + read], &mut count)?;
            self.rest.clear();
            self.rest.extend_from_slice(&shared[taken..kept + read]);
            if self.due.is_empty() {
                return if self.rest.is_empty() {
                    Ok(Progress::All(count))
                } else {
                    Err("received more replies than requests".into())
                };
            }
            // A read that did not fill the buffer has left nothing behind.
            if read < room {
                return Ok(Progress::Some(count));
            }
        }
    }

    fn take(&mut self, order: &Order, dialect: &Dialect, input: &[u8], count: &mut usize) -> Result<usize, String> {
        let mut taken = 0;
        while let Some(op) = (!self.due.is_empty()).then(|| order.at(self.due.start)).flatten() {
            match dialect.hear(op, self.heard, &input[taken..])? {
                Some(length) => taken += length,
                None => break,
            }
            self.due.start += 1;
            self.heard += 1;
            *count += 1;
        }
        Ok(taken)
    }
}
