//! Reads a stream: its entries, its counters, and its groups with their pending entries.
//!
//! What Redis does not fully replicate is left out: delivery counts and times, read counters, and
//! consumers without pending entries. So are producers, whose IDs each server forgets in its own time.

use bytes::Bytes;
use keyval_client::{Client, command};
use keyval_engine::values::Digest;
use keyval_messages::client::Reply;

use super::pages::{
    Page, PageSize, ReadError, ValueReader, array, field, parse, receive, string, strings, total_bytes, tuple,
};
use super::summary::Fingerprint;

const PENDING_PAGE: PageSize = PageSize(1_000);

const FIRST_ID: &str = "0-0";

pub struct StreamReader {
    step: Step,
    /// The ID at which the next page of entries or pending entries starts.
    start: String,
    size: PageSize,
    /// The names of the groups whose pending entries are not read yet. The last is being read.
    groups: Vec<Bytes>,
    fingerprint: Fingerprint,
}

#[derive(Clone, Copy)]
enum Step {
    Entries,
    Counters,
    Groups,
    Pending,
}

impl Default for StreamReader {
    fn default() -> Self {
        Self {
            step: Step::Entries,
            start: FIRST_ID.into(),
            size: PageSize::FIRST,
            groups: Vec::new(),
            fingerprint: Fingerprint::of(Digest(0)),
        }
    }
}

impl StreamReader {
    fn take_entries(&mut self, entries: Vec<Reply>) -> Result<(), ReadError> {
        let is_full = entries.len() >= self.size.0;
        let mut last_id = None;
        let mut bytes = 0;
        for entry in entries {
            let [id, fields] = tuple(entry)?;
            let id = string(id)?;
            let fields = strings(fields)?;
            let start = self.fingerprint.data.bytes(&id).number(fields.len() as u64);
            self.fingerprint.data = fields.iter().fold(start, |digest, text| digest.bytes(text));
            bytes += total_bytes(&fields);
            last_id = Some(id);
        }
        self.size = self.size.next(bytes);
        if !self.turn_page(last_id.filter(|_| is_full))? {
            self.step = Step::Counters;
        }
        Ok(())
    }

    fn take_counters(&mut self, info: &[Reply]) -> Result<(), ReadError> {
        self.fingerprint.data = self.fingerprint.data.bytes(&field(info, "last-generated-id")?);
        if let (Ok(added), Ok(deleted)) = (field(info, "entries-added"), field(info, "max-deleted-entry-id")) {
            self.fingerprint.counters = Some(Digest(0).bytes(&added).bytes(&deleted));
        }
        self.step = Step::Groups;
        Ok(())
    }

    fn take_groups(&mut self, groups: Vec<Reply>) -> Result<(), ReadError> {
        let mut digests = Vec::new();
        for group in groups {
            let info = array(group)?;
            let name = field(&info, "name")?;
            digests.push(Digest(0).bytes(&name).bytes(&field(&info, "last-delivered-id")?));
            self.groups.push(name);
        }
        self.groups.sort();
        self.fingerprint.details = Digest(0).unordered(digests.into_iter());
        self.step = Step::Pending;
        Ok(())
    }

    fn take_pending(&mut self, entries: Vec<Reply>) -> Result<(), ReadError> {
        let is_full = entries.len() >= PENDING_PAGE.0;
        let mut last_id = None;
        for entry in entries {
            let [id, consumer, _idle_ms, _deliveries] = tuple(entry)?;
            let id = string(id)?;
            self.fingerprint.details = self.fingerprint.details.bytes(&id).bytes(&string(consumer)?);
            last_id = Some(id);
        }
        if !self.turn_page(last_id.filter(|_| is_full))? {
            self.fingerprint.details = self.fingerprint.details.bytes(&self.groups.pop().unwrap_or_default());
        }
        Ok(())
    }

    /// Continues after the last ID of a full page. Returns false, and rewinds, if no page can follow.
    fn turn_page(&mut self, last_id: Option<Bytes>) -> Result<bool, ReadError> {
        let next = last_id.map(|id| successor(&id)).transpose()?.flatten();
        let has_more = next.is_some();
        self.start = next.unwrap_or_else(|| FIRST_ID.into());
        Ok(has_more)
    }
}

/// The next possible ID, if there is one. Redis has exclusive ranges only from 6.2 on.
fn successor(id: &[u8]) -> Result<Option<String>, ReadError> {
    let dash = id.iter().position(|byte| *byte == b'-').ok_or(ReadError::Unexpected)?;
    let ms: u64 = parse(&id[..dash])?;
    let sequence: u64 = parse(&id[dash + 1..])?;
    Ok(match sequence.checked_add(1) {
        Some(next) => Some(format!("{ms}-{next}")),
        None => ms.checked_add(1).map(|next| format!("{next}-0")),
    })
}

impl ValueReader for StreamReader {
    fn command(&self, key: &[u8]) -> Vec<u8> {
        let start = self.start.as_bytes();
        match self.step {
            Step::Entries => command(&[b"XRANGE", key, start, b"+", b"COUNT", &self.size.argument()]),
            Step::Counters => command(&[&b"XINFO"[..], b"STREAM", key]),
            Step::Groups => command(&[&b"XINFO"[..], b"GROUPS", key]),
            Step::Pending => {
                let group = self.groups.last().expect("the reading ends with the last group");
                command(&[b"XPENDING", key, group, start, b"+", &PENDING_PAGE.argument()])
            }
        }
    }

    fn receive(&mut self, client: &mut Client) -> Result<Page, ReadError> {
        let items = array(receive(client)?)?;
        match self.step {
            Step::Entries => self.take_entries(items)?,
            Step::Counters => self.take_counters(&items)?,
            Step::Groups => self.take_groups(items)?,
            Step::Pending => self.take_pending(items)?,
        }
        let is_complete = matches!(self.step, Step::Pending) && self.groups.is_empty();
        Ok(if is_complete { Page::Last(self.fingerprint) } else { Page::More })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_highest_id_has_no_successor() {
        let highest = u64::MAX;
        let next = |id: String| successor(id.as_bytes()).unwrap();
        assert_eq!(next("5-1".into()).as_deref(), Some("5-2"));
        assert_eq!(next(format!("5-{highest}")).as_deref(), Some("6-0"));
        assert_eq!(next(format!("{highest}-{highest}")), None);
    }
}
