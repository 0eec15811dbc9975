//! The traffic and the buffer sizes of one client, for `CLIENT LIST`.

use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicU64, AtomicUsize};

use keyval_dispatch::client_list::ClientUsage;

/// Only the client's session writes it, so a counter needs no atomic addition.
#[derive(Debug, Default)]
pub struct ClientMeter {
    bytes_in: AtomicU64,
    bytes_out: AtomicU64,
    commands: AtomicU64,
    /// How many of `commands` have been taken. Any thread writes it.
    taken_commands: AtomicU64,
    input: AtomicUsize,
    arguments: AtomicUsize,
    transaction: AtomicUsize,
    encoded: AtomicUsize,
    unencoded: AtomicUsize,
}

/// The bytes that a session holds.
#[derive(Clone, Copy, Debug)]
pub struct Buffers {
    /// Received and not yet parsed.
    pub input: usize,
    /// Commands that are being parsed or have no reply yet.
    pub arguments: usize,
    pub transaction: usize,
    /// Replies that wait for the socket.
    pub encoded: usize,
    /// Replies that wait for those.
    pub unencoded: usize,
}

impl ClientMeter {
    #[inline]
    pub fn record_input(&self, commands: u64, bytes: u64) {
        add(&self.commands, commands);
        add(&self.bytes_in, bytes);
    }

    #[inline]
    pub fn record_output(&self, bytes: u64) {
        add(&self.bytes_out, bytes);
    }

    #[inline]
    pub fn record_buffers(&self, buffers: Buffers) {
        self.input.store(buffers.input, Relaxed);
        self.arguments.store(buffers.arguments, Relaxed);
        self.transaction.store(buffers.transaction, Relaxed);
        self.encoded.store(buffers.encoded, Relaxed);
        self.unencoded.store(buffers.unencoded, Relaxed);
    }

    pub fn commands(&self) -> u64 {
        self.commands.load(Relaxed)
    }

    /// The commands since the last call.
    pub fn take_commands(&self) -> u64 {
        let commands = self.commands();
        commands.saturating_sub(self.taken_commands.fetch_max(commands, Relaxed))
    }

    pub fn input_bytes(&self) -> usize {
        self.input.load(Relaxed)
    }

    pub fn output_bytes(&self) -> usize {
        self.encoded.load(Relaxed) + self.unencoded.load(Relaxed)
    }

    pub fn usage(&self) -> ClientUsage {
        ClientUsage {
            bytes_in: self.bytes_in.load(Relaxed),
            bytes_out: self.bytes_out.load(Relaxed),
            commands: self.commands.load(Relaxed),
            argument_bytes: self.arguments.load(Relaxed),
            transaction_bytes: self.transaction.load(Relaxed),
            encoded_bytes: self.encoded.load(Relaxed),
        }
    }
}

#[inline]
fn add(counter: &AtomicU64, amount: u64) {
    counter.store(counter.load(Relaxed) + amount, Relaxed);
}
