//! `SCAN` within one range, or a run of them. The planner in `keyval-dispatch` combines those into one cursor.

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_types::{Database, RangeId};

use super::args::integer;
use super::groups::ScanOrder;
use super::{Args, CommandError, DataCommand, DataWork, Flags, ReplyWriter, Route, Txn, glob};
use crate::keyspace::{CURSOR_BITS, Keyspace, Kind};

/// How many keys a call examines by default.
pub const DEFAULT_COUNT: usize = 10;
/// The cap on `COUNT`, so that no call takes long.
pub(super) const MAX_COUNT: usize = 10_000;
/// A call ends early after this many pattern-matching steps, about 20 ms. That should be rare, because it wastes what the
/// following ranges have found.
pub(super) const MAX_MATCH_STEPS: usize = 4 << 20;
/// One key may take [`MAX_MATCH_STEPS`] and this many more per byte. Only a long pattern that nearly matches again and again takes more.
const STEPS_PER_KEY_BYTE: usize = 16;

/// The arguments of a `SCAN`.
#[derive(Clone, Copy, Debug)]
pub struct Scan<'a> {
    /// Where to continue.
    pub cursor: u64,
    /// How many keys to examine.
    pub count: usize,
    pattern: Option<&'a [u8]>,
    /// The `TYPE` of the wanted keys.
    type_name: Option<&'static str>,
}

impl<'a> Scan<'a> {
    /// Parses the arguments.
    ///
    /// # Errors
    /// For an invalid cursor or option.
    pub fn parse(args: Args<'a>) -> Result<Self, CommandError> {
        let cursor = parse_cursor(args[1])?;
        let mut scan = Self { cursor, count: DEFAULT_COUNT, pattern: None, type_name: None };
        for option in args.0[2..].chunks(2) {
            let [name, value] = *option else { return Err(CommandError::Syntax) };
            match &name.to_ascii_uppercase()[..] {
                b"COUNT" => match integer(value)? {
                    count if count < 1 => return Err(CommandError::Syntax),
                    count => scan.count = count.min(MAX_COUNT as i64) as usize,
                },
                b"MATCH" if value.len() > glob::LONGEST => return Err(glob::too_long()),
                b"MATCH" => scan.pattern = Some(value),
                b"TYPE" => scan.type_name = Some(type_name(value)?),
                _ => return Err(CommandError::Syntax),
            }
        }
        Ok(scan)
    }

    /// The shortest equivalent arguments. A client may repeat an option any number of times.
    pub fn to_arguments(&self) -> Vec<Bytes> {
        let mut arguments = vec!["SCAN".into(), self.cursor.to_string().into()];
        if self.count != DEFAULT_COUNT {
            arguments.extend(["COUNT".into(), self.count.to_string().into()]);
        }
        if let Some(pattern) = self.pattern {
            arguments.extend(["MATCH".into(), Bytes::copy_from_slice(pattern)]);
        }
        if let Some(name) = self.type_name {
            arguments.extend(["TYPE".into(), name.into()]);
        }
        arguments
    }

    /// Scans one range after the other for a transaction or script, whose cursor is that of a `SCAN`
    /// outside one. `run` runs the given arguments in a range. None if its reply is malformed.
    pub(super) fn across<E>(
        mut self,
        order: &ScanOrder,
        mut run: impl FnMut(RangeId, Vec<Bytes>) -> Result<Reply, E>,
    ) -> Result<Option<Reply>, E> {
        let ranges = order.ranges();
        let (mut index, position) = order.resolve(self.cursor);
        let mut found = Vec::new();
        self.cursor = position;
        while index < ranges.len() && found.len() < self.count {
            let page = run(ranges[index], self.to_arguments())?;
            let Reply::Array(page) = page else { return Ok(Some(page)) };
            let Ok([Reply::Bulk(cursor), Reply::Array(keys)]) = <[Reply; 2]>::try_from(page) else { return Ok(None) };
            let Ok(cursor) = parse_cursor(&cursor) else { return Ok(None) };
            found.extend(keys);
            self.cursor = cursor;
            if cursor != 0 {
                break;
            }
            index += 1;
        }
        let cursor = if index < ranges.len() { order.cursor(index, self.cursor) } else { 0 };
        Ok(Some(Reply::Array(vec![Reply::text(cursor.to_string()), Reply::Array(found)])))
    }
}

/// The name of a type as `TYPE` spells it.
fn type_name(argument: &[u8]) -> Result<&'static str, CommandError> {
    let names = Kind::ALL.map(Kind::name);
    let name = names.into_iter().chain(["none"]).find(|name| argument.eq_ignore_ascii_case(name.as_bytes()));
    name.ok_or_else(|| {
        let quoted = String::from_utf8_lossy(&argument[..argument.len().min(128)]);
        CommandError::other(format!("ERR unknown type name '{quoted}'"))
    })
}

/// Parses the cursor of `SCAN` or one of its relatives. Like Valkey, it accepts leading spaces, `+1`, `01` and `-0`.
pub(super) fn parse_cursor(text: &[u8]) -> Result<u64, CommandError> {
    let cursor = std::str::from_utf8(text.trim_ascii_start()).ok().and_then(|text| text.parse::<i128>().ok());
    cursor.and_then(|cursor| cursor.try_into().ok()).ok_or_else(|| CommandError::other("ERR invalid cursor"))
}

/// SCAN cursor [MATCH pattern] [COUNT count] [TYPE type]
///
/// The cursor is a position in a range, and above that the range's index in the run. A cursor of 0 in the reply means that the run is
/// finished.
fn scan(txn: &mut Txn<'_>, args: Args<'_>, reply: &mut ReplyWriter<'_>) -> Result<(), CommandError> {
    let (mut scan, wall_ms) = (Scan::parse(args)?, txn.wall_ms());
    if scan.type_name == Some("none") {
        return Err(CommandError::other("ERR unknown type name 'none'"));
    }
    let mut index = 0;
    if txn.has_run() {
        index = scan.cursor >> CURSOR_BITS;
        scan.cursor &= (1 << CURSOR_BITS) - 1;
    }
    // Inside `MULTI` or a script, no planner has seen the cursor. It may date from before the pinning (guard K6 in docs/internals/protocol.md).
    if scan.cursor >> CURSOR_BITS != 0 && txn.pinned_database() == Some(Database::ZERO) {
        scan.cursor = 0;
    }
    let mut progress = Progress::default();
    let mut next = 0;
    while txn.enter_run(index) {
        if progress.examined >= scan.count || progress.match_steps >= MAX_MATCH_STEPS {
            next = index << CURSOR_BITS;
            break;
        }
        if let Some(position) = progress.scan_range(txn.keyspace(), scan, wall_ms)? {
            next = index << CURSOR_BITS | position;
            break;
        }
        scan.cursor = 0;
        index += 1;
    }
    reply.array(2);
    reply.bulk(next.to_string().as_bytes());
    reply.array(progress.found.len());
    progress.found.into_iter().for_each(|key| reply.reply(Reply::Bulk(key)));
    Ok(())
}

/// What one call of `SCAN` has done so far.
#[derive(Default)]
struct Progress {
    found: Vec<Bytes>,
    examined: usize,
    match_steps: usize,
}

impl Progress {
    /// Examines the keys from the cursor on. Returns where to continue, or None at the end of the range.
    fn scan_range(&mut self, keyspace: &Keyspace, scan: Scan<'_>, wall_ms: u64) -> Result<Option<u64>, CommandError> {
        let mut page = keyspace.scan(scan.cursor, scan.count - self.examined);
        let mut examined = 0;
        while let Some(entry) = page.entries.get(examined).copied() {
            examined += 1;
            if scan.type_name.is_some_and(|name| name != entry.kind().name()) || entry.is_expired(wall_ms) {
                continue;
            }
            let (is_match, steps) = scan.pattern.map_or(Ok((true, 0)), |pattern| matches(pattern, entry.key()))?;
            if is_match {
                self.found.push(entry.to_key());
            }
            if (self.match_steps..self.match_steps + steps).contains(&MAX_MATCH_STEPS) {
                // End here, or after the keys that share this key's position.
                page = keyspace.scan(scan.cursor, examined);
            }
            self.match_steps += steps;
        }
        self.examined += examined;
        Ok(page.next)
    }
}

/// Whether a key matches the pattern, and how many steps that took.
pub(super) fn matches(pattern: &[u8], key: &[u8]) -> Result<(bool, usize), CommandError> {
    glob::matches_within(pattern, key, MAX_MATCH_STEPS + STEPS_PER_KEY_BYTE * key.len()).ok_or_else(|| {
        let length = key.len();
        CommandError::other(format!(
            "ERR the pattern takes too long for a key of {length} bytes; shorten the part after *"
        ))
    })
}

pub(super) const COMMANDS: &[DataCommand] = &[DataCommand {
    name: "scan",
    arity: -2,
    flags: Flags::READONLY,
    categories: &["keyspace"],
    tips: &["nondeterministic_output", "request_policy:special", "response_policy:special"],
    group: "generic",
    since: "2.8.0",
    summary: "Iterates over the keys. Returns every key that exists throughout the iteration.",
    complexity: "O(1) per call, O(N) in the number of keys for a full iteration",
    work: DataWork::new(Route::Scan, scan),
    ..DataCommand::DEFAULTS
}];
