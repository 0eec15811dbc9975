//! Reads lists and sorted sets by index, and hashes and sets with a cursor.

use bytes::Bytes;
use keyval_client::{Client, ClientError, command};
use keyval_engine::values::{Digest, Kind};
use keyval_messages::client::Reply;

use super::pages::{
    Page, PageSize, ReadError, ValueReader, array, integer, parse, receive, string, strings, total_bytes, tuple,
};
use super::summary::Fingerprint;

/// How often a scan is repeated because it has returned an element twice.
const MAX_RESCANS: u32 = 3;

/// Reads a list or a sorted set.
pub struct RangeReader {
    has_scores: bool,
    start: usize,
    size: PageSize,
    digest: Digest,
}

impl RangeReader {
    pub fn new(kind: Kind) -> Self {
        Self { has_scores: kind == Kind::SortedSet, start: 0, size: PageSize::FIRST, digest: Digest(0) }
    }
}

impl ValueReader for RangeReader {
    fn command(&self, key: &[u8]) -> Vec<u8> {
        let [first, last] = [self.start, self.start + self.size.0 - 1].map(|index| index.to_string());
        match self.has_scores {
            true => command(&[b"ZRANGE", key, first.as_bytes(), last.as_bytes(), b"WITHSCORES"]),
            false => command(&[b"LRANGE", key, first.as_bytes(), last.as_bytes()]),
        }
    }

    fn receive(&mut self, client: &mut Client) -> Result<Page, ReadError> {
        let page = strings(receive(client)?)?;
        let elements = page.chunks(if self.has_scores { 2 } else { 1 });
        let count = elements.len();
        for element in elements {
            self.digest = self.digest.bytes(&element[0]);
            if let Some(score) = element.get(1) {
                // Servers print one score with different digits. Adding zero turns -0 into 0.
                self.digest = self.digest.number((parse::<f64>(score)? + 0.0).to_bits());
            }
        }
        if count < self.size.0 {
            return Ok(Page::Last(Fingerprint::of(self.digest)));
        }
        self.start += count;
        self.size = self.size.next(total_bytes(&page));
        Ok(Page::More)
    }
}

/// Reads a hash or a set.
///
/// The digests of the elements are added up, because the servers' orders differ. A server that is
/// resizing a table may return an element twice, so a scan that exceeds the length is repeated.
pub struct ScanReader {
    kind: Kind,
    horizon_ms: u64,
    /// None until the server has replied with it.
    length: Option<u64>,
    /// False once the server has turned out to lack `HPEXPIRETIME`.
    has_field_expiry: bool,
    rescans: u32,
    scan: Scan,
}

/// One pass over the elements.
struct Scan {
    /// None after the last page.
    cursor: Option<Bytes>,
    size: PageSize,
    /// The fields of the last page, with their digests, while their expiry times are asked for.
    fields: Vec<(Bytes, Digest)>,
    returned: u64,
    /// How many of the returned elements outlast the horizon, and so are in the sums.
    lasting: u64,
    data_sum: u64,
    expiry_sum: u64,
}

impl Scan {
    fn new() -> Self {
        Self {
            cursor: Some(Bytes::from_static(b"0")),
            size: PageSize::FIRST,
            fields: Vec::new(),
            returned: 0,
            lasting: 0,
            data_sum: 0,
            expiry_sum: 0,
        }
    }

    fn add(&mut self, element: Digest, expires_ms: Option<u64>) {
        self.lasting += 1;
        self.data_sum = self.data_sum.wrapping_add(element.0);
        self.expiry_sum = self.expiry_sum.wrapping_add(expires_ms.map_or(0, |time| element.number(time).0));
    }
}

impl ScanReader {
    pub fn new(kind: Kind, horizon_ms: u64) -> Self {
        Self { kind, horizon_ms, length: None, has_field_expiry: kind == Kind::Hash, rescans: 0, scan: Scan::new() }
    }

    fn take_elements(&mut self, reply: Reply) -> Result<(), ReadError> {
        let [cursor, page] = tuple(reply)?;
        let page = strings(page)?;
        let scan = &mut self.scan;
        scan.cursor = Some(string(cursor)?).filter(|cursor| cursor != "0");
        scan.size = scan.size.next(total_bytes(&page));
        for element in page.chunks(if self.kind == Kind::Hash { 2 } else { 1 }) {
            let digest = element.iter().fold(Digest(0), |digest, part| digest.bytes(part));
            scan.returned += 1;
            match self.has_field_expiry {
                true => scan.fields.push((element[0].clone(), digest)),
                false => scan.add(digest, None),
            }
        }
        Ok(())
    }

    fn take_expiry_times(&mut self, reply: Result<Reply, ReadError>) -> Result<(), ReadError> {
        let times = match reply {
            Err(ReadError::Client(ClientError::Refused(why))) if why.starts_with("ERR unknown command") => {
                self.has_field_expiry = false;
                vec![Reply::Integer(-1); self.scan.fields.len()]
            }
            reply => array(reply?)?,
        };
        if times.len() != self.scan.fields.len() {
            return Err(ReadError::Unexpected);
        }
        for ((_, digest), time) in std::mem::take(&mut self.scan.fields).into_iter().zip(times) {
            match integer(time)? {
                -1 => self.scan.add(digest, None),
                time @ 0.. if time as u64 > self.horizon_ms => self.scan.add(digest, Some(time as u64)),
                _ => {}
            }
        }
        Ok(())
    }

    fn finish_scan(&mut self) -> Result<Page, ReadError> {
        let Scan { returned, lasting, data_sum, expiry_sum, .. } = self.scan;
        if Some(returned) <= self.length {
            let fingerprint = Fingerprint { details: Digest(expiry_sum), ..Fingerprint::of(Digest(data_sum)) };
            return Ok(if lasting == 0 { Page::Empty } else { Page::Last(fingerprint) });
        }
        self.rescans += 1;
        self.scan = Scan::new();
        if self.rescans <= MAX_RESCANS { Ok(Page::More) } else { Err(ReadError::Unexpected) }
    }
}

impl ValueReader for ScanReader {
    fn command(&self, key: &[u8]) -> Vec<u8> {
        let Scan { cursor, size, fields, .. } = &self.scan;
        if self.length.is_none() {
            return command(&[self.kind.descriptor().length_command.as_bytes(), key]);
        }
        if fields.is_empty() {
            let name: &[u8] = if self.kind == Kind::Hash { b"HSCAN" } else { b"SSCAN" };
            return command(&[name, key, cursor.as_deref().unwrap_or_default(), b"COUNT", &size.argument()]);
        }
        let count = fields.len().to_string();
        let mut arguments = vec![b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()];
        arguments.extend(fields.iter().map(|(name, _)| &name[..]));
        command(&arguments)
    }

    fn receive(&mut self, client: &mut Client) -> Result<Page, ReadError> {
        let reply = receive(client);
        if self.length.is_none() {
            self.length = Some(integer(reply?)? as u64);
        } else if self.scan.fields.is_empty() {
            self.take_elements(reply?)?;
        } else {
            self.take_expiry_times(reply)?;
        }
        if self.scan.cursor.is_some() || !self.scan.fields.is_empty() { Ok(Page::More) } else { self.finish_scan() }
    }
}
