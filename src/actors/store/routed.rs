//! Bounds the memory of the commands that wait in a worker's router.
//!
//! During a stall every client has a batch there. Once those fill the worker's share, sessions start
//! one command at a time, and the rest of each pipeline waits in its socket.

use std::cell::Cell;

/// About what a waiting command takes in its session and in the router, besides its arguments.
const COMMAND_BYTES: usize = 1 << 10;

/// The largest share of a worker. It lies below the limits at which a router refuses commands.
const MAX_BYTES: usize = 256 << 20;

pub struct RoutedCommands {
    bytes: Cell<usize>,
    limit: usize,
}

impl RoutedCommands {
    /// `client_memory` is the worker's part of `client.memory_limit`. Half of it is left to the connections' buffers.
    pub fn new(client_memory: usize) -> Self {
        Self { bytes: Cell::new(0), limit: MAX_BYTES.min(client_memory / 2) }
    }

    /// Counts commands whose raw form has `raw_bytes` in all.
    #[inline]
    pub fn add(&self, commands: usize, raw_bytes: usize) {
        self.bytes.update(|bytes| bytes + footprint(commands, raw_bytes));
    }

    #[inline]
    pub fn remove(&self, commands: usize, raw_bytes: usize) {
        self.bytes.update(|bytes| bytes - footprint(commands, raw_bytes));
    }

    #[inline]
    pub fn is_full(&self) -> bool {
        self.bytes.get() > self.limit
    }
}

/// A raw command that must wait is copied into a request.
#[inline]
fn footprint(commands: usize, raw_bytes: usize) -> usize {
    commands * COMMAND_BYTES + 2 * raw_bytes
}
