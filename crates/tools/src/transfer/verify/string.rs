//! Reads a string with `GETRANGE`.

use keyval_client::{Client, command};
use keyval_engine::values::Digest;

use super::hyperloglog::hyperloglog_registers;
use super::pages::{PAGE_BYTES, Page, ReadError, ValueReader, receive, string};
use super::summary::Fingerprint;

pub struct StringReader {
    offset: usize,
    digest: Digest,
}

impl Default for StringReader {
    fn default() -> Self {
        Self { offset: 0, digest: Digest(0) }
    }
}

impl ValueReader for StringReader {
    fn command(&self, key: &[u8]) -> Vec<u8> {
        let [first, last] = [self.offset, self.offset + PAGE_BYTES - 1].map(|offset| offset.to_string());
        command(&[b"GETRANGE", key, first.as_bytes(), last.as_bytes()])
    }

    fn receive(&mut self, client: &mut Client) -> Result<Page, ReadError> {
        let bytes = string(receive(client)?)?;
        // Every valid HyperLogLog fits into one page.
        if self.offset == 0
            && let Some(registers) = hyperloglog_registers(&bytes)
        {
            return Ok(Page::Last(Fingerprint::of(Digest(1).bytes(&registers))));
        }
        self.offset += bytes.len();
        self.digest = self.digest.bytes(&bytes);
        Ok(if bytes.len() < PAGE_BYTES { Page::Last(Fingerprint::of(self.digest)) } else { Page::More })
    }
}
