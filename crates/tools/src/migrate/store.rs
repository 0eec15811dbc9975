//! Replaces keys of the mesh with their dumps from the source.

use bytes::Bytes;
use keyval_engine::rdb::{self, Value, Version};
use keyval_types::Database;

use super::source::Dump;
use super::target::Target;
use super::{Error, Result};
use crate::backup::rdb::load::{MAX_PAYLOAD_BYTES, MAX_PAYLOAD_ELEMENTS};
use crate::backup::writing::{Payload, Writer};
use crate::backup::{Failure, value};

const MAX_QUEUED_BYTES: usize = 4 << 20;

/// The writes to one database. They are complete only after [`Self::flush`].
pub struct Store<'a, 'connection> {
    target: &'a mut Target,
    writer: &'a mut Writer<'connection>,
    from: u64,
    to: Database,
    /// The keys that the source no longer has, which the next flush deletes from the mesh.
    absent: Vec<Bytes>,
    /// The payloads given to the writer since the last flush. They are kept to find out which key is at fault if the mesh refuses
    /// one.
    queue: Vec<Payload>,
    queued_bytes: usize,
}

impl<'a, 'connection> Store<'a, 'connection> {
    pub fn new(target: &'a mut Target, writer: &'a mut Writer<'connection>, from: u64) -> Result<Self> {
        let to = target.claim(from)?;
        writer.select(to)?;
        Ok(Self { target, writer, from, to, absent: Vec::new(), queue: Vec::new(), queued_bytes: 0 })
    }

    /// Replaces the key in the mesh with the dump, or deletes it if the source lacks it. `inspect` is called with the decoded
    /// value.
    pub fn put(&mut self, dump: Dump, inspect: impl FnOnce(&Value)) -> Result<()> {
        let value = self.target.skipped.decode(self.from, &dump)?;
        let Dump { name, payload, expires_ms } = dump;
        let (Some(value), Some(payload)) = (value, payload) else {
            self.absent.push(name);
            return Ok(());
        };
        inspect(&value);
        // During an upgrade, the head may be a node that refuses the source's version, or that rounds the
        // packed numbers of a document.
        let is_recent = rdb::payload_version(&payload).is_some_and(Version::is_recent);
        let is_rewritten = is_recent || value.kind().descriptor().is_document;
        let payload = if is_rewritten { Bytes::from(rdb::encode_payload(&value)) } else { payload };
        let ends_ms = value::ends_ms(&value, expires_ms);
        let (type_name, elements) = (value.type_name(), value.restore_cost());
        if elements > MAX_PAYLOAD_ELEMENTS || payload.len() > MAX_PAYLOAD_BYTES {
            return self.put_large(value::Key { name, value, expires_ms });
        }
        self.queued_bytes += payload.len();
        self.queue.push(Payload { name, type_name, elements, expires_ms, ends_ms, dump: payload.into() });
        if self.queued_bytes > MAX_QUEUED_BYTES { self.flush() } else { Ok(()) }
    }

    /// Writes a value that is too large for one `RESTORE`. The old key is deleted first, because the writer skips a value that has
    /// expired.
    fn put_large(&mut self, key: value::Key) -> Result<()> {
        let name = key.name.clone();
        self.target.delete(self.to, std::slice::from_ref(&name))?;
        self.writer.put(key).and_then(|()| self.writer.flush()).map_err(|why| Error::key(self.from, &name, why))
    }

    pub fn flush(&mut self) -> Result<()> {
        self.target.delete(self.to, &std::mem::take(&mut self.absent))?;
        let queue = std::mem::take(&mut self.queue);
        self.queued_bytes = 0;
        if self.write(&queue).is_err() {
            for payload in queue.chunks(1) {
                self.write(payload).map_err(|why| Error::key(self.from, &payload[0].name, why))?;
            }
        }
        Ok(())
    }

    fn write(&mut self, payloads: &[Payload]) -> Result<(), Failure> {
        payloads.iter().try_for_each(|payload| self.writer.put_payload(payload.clone()))?;
        self.writer.flush()
    }
}
