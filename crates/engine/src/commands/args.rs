//! The arguments of a command, borrowed from the buffer that they arrived in.

use std::ops::Deref;

use bytes::Bytes;
use smallvec::SmallVec;

use super::CommandError;
use keyval_resp as resp;

/// About what an argument takes while its command runs, besides its bytes.
const ARGUMENT_BYTES: usize = 64;

/// A smaller command fits into the meter's free share.
const MIN_EXEMPT_BYTES: usize = 64 << 10;

/// The arguments of a command. The command's name is at index 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Args<'a>(pub &'a [&'a [u8]]);

/// Storage for [`Args`].
pub type ArgList<'a> = SmallVec<[&'a [u8]; 32]>;

/// Borrows arguments that are owned.
#[inline]
pub fn arg_list(arguments: &[Bytes]) -> ArgList<'_> {
    arguments.iter().map(|argument| &argument[..]).collect()
}

impl Args<'_> {
    /// The argument at `index` as a 64-bit integer.
    ///
    /// # Errors
    /// When it is not one.
    #[inline]
    pub fn integer(self, index: usize) -> Result<i64, CommandError> {
        integer(self.0[index])
    }

    /// The argument at `index` as a double, which may be infinite.
    ///
    /// # Errors
    /// When it is not one.
    #[inline]
    pub fn double(self, index: usize) -> Result<f64, CommandError> {
        resp::parse_double(self.0[index]).ok_or(CommandError::NotAFloat)
    }

    /// Lets a command hold twice its own size outside the memory budget. Its session has counted the request already.
    #[inline(always)]
    pub(super) fn exempt_from_meter(self) {
        // A short command has its value last, if it has one.
        if self.len() > 4 || self.last().is_some_and(|value| value.len() > MIN_EXEMPT_BYTES) {
            let bytes = self.len() * ARGUMENT_BYTES + self.iter().map(|argument| argument.len()).sum::<usize>();
            if bytes > MIN_EXEMPT_BYTES {
                keyval_meter::allow(2 * bytes);
            }
        }
    }

    /// Whether there is an argument at `index` and it equals `name`, in any case.
    #[inline]
    pub fn is(self, index: usize, name: &str) -> bool {
        self.0.get(index).is_some_and(|argument| argument.eq_ignore_ascii_case(name.as_bytes()))
    }
}

impl<'a> Deref for Args<'a> {
    type Target = [&'a [u8]];

    #[inline]
    fn deref(&self) -> &Self::Target {
        self.0
    }
}

/// Parses an argument or a value as a 64-bit integer.
#[inline]
pub(super) fn integer(text: &[u8]) -> Result<i64, CommandError> {
    resp::integer(text).ok_or(CommandError::NotAnInteger)
}
