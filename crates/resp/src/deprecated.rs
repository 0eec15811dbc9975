//! Former names that releases 0.1.0 and 0.2.0 exported. Each forwards to the current name, and keyval itself uses none of them.

#![allow(deprecated, missing_docs)]

use bytes::BytesMut;

use crate::{BorrowedCommand, Limits, Parser, borrow_command, borrow_fixed_command, borrow_named_command};

#[deprecated(note = "use `BorrowedCommand`")]
pub type Glance<'a> = BorrowedCommand<'a>;

#[deprecated(note = "use `borrow_command`")]
pub fn glance(input: &[u8]) -> Option<BorrowedCommand<'_>> {
    borrow_command(input)
}

#[deprecated(note = "use `borrow_fixed_command`")]
pub fn glance_for<'a, const N: usize>(input: &'a [u8], name: &[u8; 3]) -> Option<([&'a [u8]; N], usize)> {
    borrow_fixed_command(input, name)
}

#[deprecated(note = "use `borrow_named_command`")]
pub fn glance_along<'a>(input: &'a [u8], name: &str, max_arguments: usize) -> Option<(Vec<&'a [u8]>, usize)> {
    borrow_named_command(input, name, max_arguments)
}

impl<'a> BorrowedCommand<'a> {
    #[deprecated(note = "use `arguments`")]
    pub fn words(&self) -> &[&'a [u8]] {
        self.arguments()
    }
}

impl Limits {
    #[deprecated(note = "use `UNAUTHENTICATED`")]
    pub const STRANGER: Self = Self::UNAUTHENTICATED;
}

impl Parser {
    #[deprecated(note = "use `bytes_needed`")]
    pub fn wanting(&self, input: &BytesMut) -> usize {
        self.bytes_needed(input)
    }

    #[deprecated(note = "use `held_bytes`")]
    pub fn held(&self) -> usize {
        self.held_bytes()
    }

    #[deprecated(note = "use `discard_partial`")]
    pub fn begin_anew(&mut self) {
        self.discard_partial()
    }
}
