//! The batches that a coordinator sends to the head of a shard, and the replies.
//!
//! A batch has one section for each item, and its reply one for each item's [`Verdict`]. `encoding` has the fields.
//!
//! ```text
//! prepare  = attempt, groups, string(participants), (range, (0 epoch serial | 1 commands | 2 checked)) ...
//! snapshot = groups, flags, (range, 1 commands) ...
//! fetch    = (range, string(key)) ...
//! resolve  = action, attempt, range ...
//! commands = section((count, string(argument) ...) ...)
//! checked  = section((count, string(argument) ..., section(result)) ...)
//! verdict  = kind, [participants | result ... | age, value ... | change ...]
//! ```
//!
//! The ranges of an item are in ascending order, except in a fetch. The values of a snapshot are in
//! RESP2 for `MGET` and its like. Any other read has a result there, and a head of 0.7.0 declines it.

use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use keyval_messages::changes::put_number;
use keyval_messages::client::Reply;
use keyval_messages::cross_range::{AttemptId, LockToken};
use keyval_types::{Epoch, RangeId};
use keyval_wire::codec;

use super::encoding::{Input, Participants, RangeList, put_section, put_string};
use super::intent::record_name;
use crate::commands::ArgList;

/// The items of a batch, or the verdicts of its reply. They end at the first that is cut off.
pub fn items(batch: &[u8]) -> impl Iterator<Item = &[u8]> {
    let mut input = Input(batch);
    std::iter::from_fn(move || input.section())
}

/// Appends an item or a verdict.
pub fn put_item<T>(batch: &mut BytesMut, fill: impl FnOnce(&mut BytesMut) -> T) -> T {
    put_section(batch, fill)
}

fn attempt(input: &mut Input<'_>) -> Option<AttemptId> {
    AttemptId::from_name(&input.array::<32>()?)
}

/// Encoded commands for one range.
#[derive(Clone, Copy, Debug)]
pub struct Commands<'a> {
    input: Input<'a>,
    /// Whether each command is followed by the result that it must have.
    pub is_checked: bool,
}

impl<'a> Commands<'a> {
    /// Whether all commands have been read.
    pub fn is_empty(self) -> bool {
        self.input.is_empty()
    }

    /// Replaces `arguments` with those of the next command. None if that is malformed.
    #[inline]
    pub fn read(&mut self, arguments: &mut ArgList<'a>) -> Option<()> {
        arguments.clear();
        for _ in 0..self.input.number().filter(|count| *count > 0)? {
            arguments.push(self.input.string()?);
        }
        Some(())
    }

    /// The result that the checked command which was read last must have.
    pub(super) fn expected_result(&mut self) -> Option<&'a [u8]> {
        self.input.section()
    }
}

/// What a transaction does in one range.
#[derive(Clone, Copy, Debug)]
pub enum Share<'a> {
    /// It has run its steps, and holds its locks under this token.
    Draft(LockToken),
    /// It has yet to run these commands.
    Commands(Commands<'a>),
}

impl Share<'_> {
    /// Appends a [`Share::Draft`] to an item.
    pub fn put_draft(range: RangeId, token: LockToken, item: &mut BytesMut) {
        item.put_u16(range.0);
        item.put_u8(0);
        put_number(item, token.epoch.0);
        put_number(item, token.serial);
    }

    /// Appends a share without commands, which only makes its range the anchor.
    pub fn put_anchor(range: RangeId, item: &mut BytesMut) {
        Self::put_commands(range, false, item, |_| ());
    }

    /// Appends a [`Share::Commands`] to an item. `fill` appends the commands.
    pub(super) fn put_commands(
        range: RangeId,
        is_checked: bool,
        item: &mut BytesMut,
        fill: impl FnOnce(&mut BytesMut),
    ) {
        item.put_u16(range.0);
        item.put_u8(if is_checked { 2 } else { 1 });
        put_section(item, fill);
    }
}

/// The shares of an item. There is at least one.
#[derive(Clone, Copy, Debug)]
pub struct Shares<'a>(Input<'a>);

impl<'a> Shares<'a> {
    fn parse(input: Input<'a>) -> Option<Self> {
        let mut rest = input;
        let mut last = Self::read(&mut rest)?.0;
        while !rest.is_empty() {
            last = Some(Self::read(&mut rest)?.0).filter(|range| *range > last)?;
        }
        Some(Self(input))
    }

    fn read(input: &mut Input<'a>) -> Option<(RangeId, Share<'a>)> {
        let range = input.range()?;
        let share = match input.byte()? {
            0 => Share::Draft(LockToken { epoch: Epoch(input.number()?), serial: input.number()? }),
            kind @ (1 | 2) => Share::Commands(Commands { input: Input(input.section()?), is_checked: kind == 2 }),
            _ => return None,
        };
        Some((range, share))
    }

    /// Each range with its share.
    pub fn iter(mut self) -> impl Iterator<Item = (RangeId, Share<'a>)> {
        std::iter::from_fn(move || Self::read(&mut self.0))
    }

    /// The ranges.
    pub fn ranges(self) -> impl Iterator<Item = RangeId> {
        self.iter().map(|(range, _)| range)
    }

    /// The size of the encoding.
    pub fn bytes(self) -> usize {
        self.0.0.len()
    }
}

/// Stores a transaction's intent for some ranges of a shard. The first range is its anchor.
#[derive(Clone, Copy, Debug)]
pub struct Prepare<'a> {
    /// The attempt.
    pub id: AttemptId,
    /// The version of the key groups by which the coordinator has chosen the ranges.
    pub groups: u64,
    /// The encoded [`Participants`].
    pub participants: &'a [u8],
    /// The primary range, as the participants name it.
    pub primary: RangeId,
    /// What becomes the intent.
    pub shares: Shares<'a>,
}

impl<'a> Prepare<'a> {
    /// Appends an item up to its shares.
    pub fn put_header(id: AttemptId, groups: u64, participants: &[u8], item: &mut BytesMut) {
        item.put_slice(&record_name(id));
        put_number(item, groups);
        put_string(item, participants);
    }

    /// None if the item is malformed.
    pub fn parse(item: &'a [u8]) -> Option<Self> {
        let mut input = Input(item);
        let id = attempt(&mut input)?;
        let groups = input.number()?;
        let participants = input.string()?;
        let primary = Participants::parse(participants)?.primary;
        Some(Self { id, groups, participants, primary, shares: Shares::parse(input)? })
    }
}

/// How a head reads the keys of a [`Snapshot`].
#[derive(Clone, Copy, Debug)]
pub struct ReadOptions {
    /// Only the first try of a read counts in the statistics, and causes notifications.
    pub is_first: bool,
    /// Whether the client has `CLIENT NO-TOUCH` on.
    pub is_no_touch: bool,
    /// Whether the reply waits for keys whose last write is not on all replicas. Otherwise such keys count as just changed.
    pub waits: bool,
    /// Whether the coordinator counts the hits and misses, once it knows that the read needs no transaction.
    pub leaves_lookups: bool,
}

/// Reads keys of a shard at one instant, one with each command.
#[derive(Clone, Copy, Debug)]
pub struct Snapshot<'a> {
    /// As in [`Prepare`].
    pub groups: u64,
    /// How to read.
    pub options: ReadOptions,
    /// The commands.
    pub shares: Shares<'a>,
}

impl<'a> Snapshot<'a> {
    /// Appends an item up to its shares.
    pub fn put_header(groups: u64, options: ReadOptions, item: &mut BytesMut) {
        let ReadOptions { is_first, is_no_touch, waits, leaves_lookups } = options;
        put_number(item, groups);
        item.put_u8(
            u8::from(is_first) | u8::from(is_no_touch) << 1 | u8::from(waits) << 2 | u8::from(leaves_lookups) << 3,
        );
    }

    /// None if the item is malformed.
    pub fn parse(item: &'a [u8]) -> Option<Self> {
        let mut input = Input(item);
        let groups = input.number()?;
        let flags = input.byte()?;
        let options = ReadOptions {
            is_first: flags & 1 != 0,
            is_no_touch: flags & 2 != 0,
            waits: flags & 4 != 0,
            leaves_lookups: flags & 8 != 0,
        };
        Some(Self { groups, options, shares: Shares::parse(input)? })
    }
}

/// The keys that the item of a fetch asks for, each with its range. They end at the first that is cut off.
pub fn fetched_keys(item: &[u8]) -> impl Iterator<Item = (RangeId, &[u8])> {
    let mut input = Input(item);
    std::iter::from_fn(move || Some((input.range()?, input.string()?)))
}

/// What a [`Resolve`] asks for. Only the first three take more than one range. A verdict concerns the first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Action {
    /// Applies the intents. The verdict is `Aborted` if there is neither an intent nor a decision.
    Apply,
    /// Drops the locks and the intents.
    Abort,
    /// Deletes the decision or the fence.
    Forget,
    /// Tells the primary range that the coordinator is still at work.
    Renew,
    /// Like `Probe`, but the verdict is `Pending` while the coordinator may still be at work.
    Status,
    /// Asks whether the range has prepared. If not, and if the attempt holds no locks under a lease, it never will.
    Probe,
    /// Aborts the transaction in its primary range, unless it has a decision there.
    Cancel,
}

/// Ends a transaction in some ranges of a shard, or asks about it.
#[derive(Clone, Copy, Debug)]
pub struct Resolve<'a> {
    /// What to do.
    pub action: Action,
    /// The attempt.
    pub id: AttemptId,
    /// At least one range.
    pub ranges: RangeList<'a>,
}

impl<'a> Resolve<'a> {
    /// Appends an item.
    pub fn put(action: Action, id: AttemptId, ranges: &[RangeId], item: &mut BytesMut) {
        item.put_u8(action as u8);
        item.put_slice(&record_name(id));
        ranges.iter().for_each(|range| item.put_u16(range.0));
    }

    /// None if the item is malformed.
    pub fn parse(item: &'a [u8]) -> Option<Self> {
        use Action::{Abort, Apply, Cancel, Forget, Probe, Renew, Status};
        let mut input = Input(item);
        let action = *[Apply, Abort, Forget, Renew, Status, Probe, Cancel].get(usize::from(input.byte()?))?;
        let id = attempt(&mut input)?;
        let ranges = RangeList::parse(input.0)?;
        let is_valid = ranges.iter().len() > 0 && ranges.iter().is_sorted_by(|one, next| one < next);
        is_valid.then_some(Self { action, id, ranges })
    }
}

/// A head's answer to an item.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The intents exist. After a prepare this holds the results of its commands, and after a question the [`Participants`].
    Prepared(Bytes),
    /// The keys were read. They had been unchanged for this long, and had these values.
    Read(Duration, Bytes),
    /// The transaction has committed.
    Committed,
    /// The range has no intent of the transaction, and no decision.
    Aborted,
    /// The transaction may still commit or abort.
    Pending,
    /// The item has had no effect, and would have to wait or to fail. So have lost locks.
    Declined,
    /// The item has had no effect, because writes are paused.
    Paused,
    /// The item has had no effect, because one of its ranges is in another shard or is lent to a script.
    Elsewhere,
    /// The puts that recreate those of the fetched keys that exist.
    Fetched(Bytes),
}

impl Verdict {
    /// Appends the verdict. The results or values of a head may follow it.
    pub fn put(&self, item: &mut BytesMut) {
        match self {
            Self::Prepared(data) => {
                item.put_u8(0);
                item.put_slice(data);
            }
            Self::Read(age, values) => {
                item.put_u8(1);
                item.put_u64(age.as_nanos().try_into().unwrap_or(u64::MAX));
                item.put_slice(values);
            }
            Self::Committed => item.put_u8(2),
            Self::Aborted => item.put_u8(3),
            Self::Pending => item.put_u8(4),
            Self::Declined => item.put_u8(5),
            Self::Paused => item.put_u8(6),
            Self::Elsewhere => item.put_u8(7),
            Self::Fetched(records) => {
                item.put_u8(8);
                item.put_slice(records);
            }
        }
    }

    /// Replaces the age in the [`Verdict::Read`] at the start of `item`.
    pub fn set_age(item: &mut [u8], age: Duration) {
        item[1..9].copy_from_slice(&u64::try_from(age.as_nanos()).unwrap_or(u64::MAX).to_be_bytes());
    }

    /// Parses one of the [`items`] of `reply`, whose memory it shares.
    pub fn parse(item: &[u8], reply: &Bytes) -> Option<Self> {
        let mut input = Input(item);
        Some(match input.byte()? {
            0 => Self::Prepared(reply.slice_ref(input.0)),
            1 => Self::Read(Duration::from_nanos(u64::from_be_bytes(input.array()?)), reply.slice_ref(input.0)),
            2 => Self::Committed,
            3 => Self::Aborted,
            4 => Self::Pending,
            5 => Self::Declined,
            6 => Self::Paused,
            7 => Self::Elsewhere,
            8 => Self::Fetched(reply.slice_ref(input.0)),
            _ => return None,
        })
    }
}

/// Appends the result of a prepared command: `OK`, a count, or any reply in CBOR.
pub fn put_result(reply: &Reply, output: &mut BytesMut) {
    match reply {
        Reply::Simple(text) if text == "OK" => output.put_u8(0),
        Reply::Integer(count @ 0..) => {
            output.put_u8(1);
            put_number(output, count.unsigned_abs());
        }
        reply => {
            output.put_u8(2);
            put_section(output, |output| codec::encode_into(reply, output.writer()));
        }
    }
}

/// The inverse of [`put_result`].
pub(super) fn read_result(input: &mut Input<'_>) -> Option<Reply> {
    match input.byte()? {
        0 => Some(Reply::ok()),
        1 => Some(Reply::Integer(input.number()?.try_into().ok()?)),
        2 => codec::decode(input.section()?).ok(),
        _ => None,
    }
}

/// Reads the next of the `values` of a snapshot: a count, a string or a null.
pub(super) fn read_value(input: &mut Input<'_>, values: &Bytes) -> Option<Reply> {
    let kind = input.byte()?;
    let line = input.0.split_off(..input.0.iter().position(|byte| *byte == b'\n')? + 1)?;
    match (kind, keyval_resp::integer(line.strip_suffix(b"\r\n")?)?) {
        (b':', count) => Some(Reply::Integer(count)),
        (b'$', -1) => Some(Reply::Null),
        (b'$', length) => {
            let string = input.0.split_off(..usize::try_from(length).ok()?)?;
            (input.array()? == *b"\r\n").then(|| Reply::Bulk(values.slice_ref(string)))
        }
        _ => None,
    }
}
