//! Reads a Bloom filter: its properties, its replies for a fixed sample of items, and its bits.
//!
//! The bits come from `BF.SCANDUMP`. Valkey's module lacks that command, so the bits of its filters
//! are taken from `DUMP`, and only the sample shows whether keyval interprets them rightly.

use std::hash::Hasher;

use keyval_client::{Client, command};
use keyval_engine::rdb;
use keyval_engine::values::Digest;
use twox_hash::XxHash3_64;

use super::pages::{Page, ReadError, ValueReader, array, field, integer, receive, string, strings, tuple};
use super::summary::Fingerprint;

/// What `TYPE` replies in Valkey.
pub const VALKEY_TYPE: &str = "bloomfltr";

/// The properties that both modules report under the same names.
const PROPERTIES: [&str; 3] = ["Capacity", "Number of filters", "Number of items inserted"];

/// A full filter with the default error rate has about ten false positives among so many items.
const SAMPLE_ITEMS: usize = 1_000;

pub struct BloomReader {
    is_valkey: bool,
    step: Step,
    /// The servers cut the bits into different chunks, so they are hashed as one sequence.
    hasher: XxHash3_64,
}

#[derive(Clone, Copy)]
enum Step {
    Properties,
    Sample,
    /// The iterator of `BF.SCANDUMP`.
    Chunk(i64),
    Dump,
}

impl BloomReader {
    pub fn new(is_valkey: bool) -> Self {
        Self { is_valkey, step: Step::Properties, hasher: XxHash3_64::new() }
    }

    fn fingerprint(&self) -> Fingerprint {
        Fingerprint::of(Digest(self.hasher.finish()))
    }
}

impl ValueReader for BloomReader {
    fn command(&self, key: &[u8]) -> Vec<u8> {
        match self.step {
            Step::Properties => command(&[b"BF.INFO", key]),
            Step::Sample => {
                let items: Vec<String> = (0..SAMPLE_ITEMS).map(|number| number.to_string()).collect();
                let mut arguments = vec![b"BF.MEXISTS", key];
                arguments.extend(items.iter().map(String::as_bytes));
                command(&arguments)
            }
            Step::Chunk(iterator) => command(&[b"BF.SCANDUMP", key, iterator.to_string().as_bytes()]),
            Step::Dump => command(&[b"DUMP", key]),
        }
    }

    fn receive(&mut self, client: &mut Client) -> Result<Page, ReadError> {
        let reply = receive(client)?;
        match self.step {
            Step::Properties => {
                let info = array(reply)?;
                for name in PROPERTIES {
                    self.hasher.write_u64(Digest(0).bytes(&field(&info, name)?).0);
                }
                self.step = Step::Sample;
            }
            Step::Sample => {
                self.hasher.write(&strings(reply)?.concat());
                self.step = if self.is_valkey { Step::Dump } else { Step::Chunk(0) };
            }
            Step::Chunk(_) => {
                let [iterator, chunk] = tuple(reply)?;
                match integer(iterator)? {
                    0 => return Ok(Page::Last(self.fingerprint())),
                    iterator => self.step = Step::Chunk(iterator),
                }
                self.hasher.write(&string(chunk)?);
            }
            Step::Dump => {
                let value = rdb::decode_payload(&string(reply)?, usize::MAX);
                let value = value.map_err(|why| ReadError::Value(why.to_string()))?;
                self.hasher.write_u64(value.digest(b"", None));
                return Ok(Page::Last(self.fingerprint()));
            }
        }
        Ok(Page::More)
    }
}
