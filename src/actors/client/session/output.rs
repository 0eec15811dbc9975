//! The write half of a session's socket, and the bytes that wait for it.

use std::io;
use std::pin::Pin;
use std::task::{Context as Task, Poll, ready};

use bytes::{Buf, BytesMut};
use keyval_pipeline::MAX_UNREAD_BYTES;
use tokio::io::AsyncWrite;

use crate::actors::state::clients::Client;
use crate::actors::state::node::Node;
use crate::actors::store::worker::Worker;
use crate::io::streams::Writer;

/// The buffer is sized in steps of this many bytes.
const SIZE_STEP: usize = 512;

pub(super) struct Output {
    /// The encoded replies. Call [`Output::prepare`] before you add one.
    pub buffer: BytesMut,
    /// A future is writing the buffer as the client reads it.
    pub is_draining: bool,
    /// The client has not read its replies for a while, perhaps because it first wants to finish sending a pipeline.
    pub is_stuck: bool,
    /// None once nothing more will be written.
    writer: Option<Writer>,
    /// A write has failed, so replies are dropped.
    is_lost: bool,
    /// The peak length of the buffer since it was last empty. That memory is still allocated.
    peak_bytes: usize,
    /// The size of the last write to the socket, used as the capacity of the next buffer.
    last_write_bytes: usize,
}

impl Output {
    pub fn new(writer: Option<Writer>) -> Self {
        Self {
            buffer: BytesMut::new(),
            is_draining: false,
            is_stuck: false,
            writer,
            is_lost: false,
            peak_bytes: 0,
            last_write_bytes: 0,
        }
    }

    #[inline]
    pub fn is_open(&self) -> bool {
        self.writer.is_some()
    }

    #[inline]
    pub fn is_lost(&self) -> bool {
        self.is_lost
    }

    #[inline]
    pub fn peak_bytes(&self) -> usize {
        self.peak_bytes
    }

    pub fn note_peak(&mut self) {
        self.peak_bytes = self.peak_bytes.max(self.buffer.len());
    }

    pub fn take_writer(&mut self) -> Option<Writer> {
        self.writer.take()
    }

    /// Has all later writes drop their bytes.
    pub fn lose(&mut self) {
        self.is_lost = true;
        self.is_stuck = false;
    }

    /// Borrows the worker's buffer, unless the session has one.
    #[inline]
    pub fn prepare(&mut self, worker: &Worker) {
        if self.buffer.capacity() == 0 {
            self.buffer = worker.buffers.lend_output(self.last_write_bytes.next_multiple_of(SIZE_STEP).max(SIZE_STEP));
        }
    }

    /// Returns an empty buffer to the worker: an idle connection keeps none, and a large one is not reused.
    #[inline]
    pub fn release(&mut self, worker: &Worker) {
        if self.buffer.is_empty() {
            let buffer = std::mem::take(&mut self.buffer);
            if (1..=MAX_UNREAD_BYTES).contains(&buffer.capacity()) {
                worker.buffers.return_output(buffer);
            }
        }
    }

    /// Writes the buffer until it is empty, or the socket takes no more.
    #[inline]
    pub fn write(&mut self, node: &Node, client: &Client) -> io::Result<()> {
        while !self.buffer.is_empty() {
            let Some(writer) = self.writer.as_mut().filter(|_| !self.is_lost) else {
                self.buffer.clear();
                break;
            };
            let count = writer.try_write(&self.buffer)?;
            self.consume(count, node, client);
        }
        self.peak_bytes = 0;
        Ok(())
    }

    /// Writes once, when the socket has room. Returns whether the client can still be written to.
    pub fn poll_write(&mut self, node: &Node, client: &Client, task: &mut Task<'_>) -> Poll<bool> {
        let Some(writer) = self.writer.as_mut().filter(|_| !self.is_lost) else { return Poll::Ready(false) };
        let Ok(count) = ready!(Pin::new(writer).poll_write(task, &self.buffer)) else { return Poll::Ready(false) };
        self.consume(count, node, client);
        Poll::Ready(true)
    }

    fn consume(&mut self, count: usize, node: &Node, client: &Client) {
        self.is_stuck = false;
        if count == self.buffer.len() {
            self.last_write_bytes = count.min(MAX_UNREAD_BYTES);
            self.buffer.clear();
        } else {
            self.buffer.advance(count);
        }
        if !client.is_internal() {
            node.clients.record_output(count as u64);
        }
        client.meter.record_output(count as u64);
    }
}
