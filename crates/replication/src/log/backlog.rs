//! The backlog of recent writes, from which a lagging replica catches up.

use std::collections::VecDeque;
use std::ops::RangeInclusive;

use keyval_faults::planted::{self, Bug};
use keyval_messages::chain::{ChangeRef, ReplicatedCommand, Write};
use keyval_messages::changes::Reader;
use keyval_messages::pool::Pool;
use keyval_messages::writes::{Ending, Target, WriteRef, Writes, changes_of, put_counted_write};
use keyval_types::{Epoch, RangeId, Sequence, ShardId, Stamp};

/// The overhead of a write in the backlog, on top of its encoded bytes.
const WRITE_BYTES: usize = size_of::<Entry>();

/// The smallest and largest capacity of a segment, unless a single write needs more.
const SEGMENT_BYTES: RangeInclusive<usize> = 512..=16 << 10;

/// The newest writes of a shard after `base`, in order and without gaps. They are stored in their wire encoding, except for writes with
/// a large value or a command to replay, which are kept *out of line*. Segments are filled and freed, but never moved.
#[derive(Clone, Debug)]
pub(crate) struct Backlog {
    /// The id of the shard.
    shard: ShardId,
    /// Whether any entry since the backlog began is not a whole write to the range `shard`.
    has_targets: bool,
    /// The stamp (epoch and sequence number) of the write just before the oldest one kept.
    base: Stamp,
    /// The cumulative size of all writes up to `base`.
    trimmed: u64,
    /// The stamp of the newest write. It is cached here, like `total`, because reading it from a segment would be a cache miss.
    last: Stamp,
    /// The cumulative size of all writes up to `last`.
    total: u64,
    segments: VecDeque<Segment>,
}

/// One or more consecutive writes of one epoch.
#[derive(Clone, Debug)]
struct Segment {
    epoch: Epoch,
    first: Sequence,
    /// The cumulative size of all earlier writes.
    before: u64,
    text: Vec<u8>,
    entries: Vec<Entry>,
    /// The size and content of the segment's last write, if that is kept outside `text` (a large value or a command to replay).
    out_of_line: Option<Box<(usize, Write)>>,
    /// The command to replay in place of the segment's last write, if that is in `text`.
    command: Option<Box<ReplicatedCommand>>,
}

#[derive(Clone, Copy, Debug)]
struct Entry {
    /// The end offset of the entry in its segment's `text`.
    end: u32,
    target: Target,
}

/// A batch of writes for one message.
#[derive(Debug)]
pub(crate) struct WriteBatch {
    pub writes: Writes,
    /// The epoch and sequence number of the last write in the batch.
    pub last: Stamp,
    /// The bytes that these writes take in the backlog.
    pub bytes: usize,
}

impl Segment {
    /// The epoch and sequence number of this segment's `count`-th write, counted from 1.
    fn stamp(&self, count: usize) -> Stamp {
        Stamp { epoch: self.epoch, sequence: Sequence(self.first.0 + count as u64 - 1) }
    }

    /// The cumulative size of all writes through this segment's `count`-th.
    fn cost(&self, count: usize) -> u64 {
        let out_of_line =
            self.out_of_line.as_deref().filter(|_| count == self.entries.len()).map_or(0, |(cost, _)| *cost);
        self.before + (self.end(count) + count * WRITE_BYTES + out_of_line) as u64
    }

    /// The end offset of this segment's `count`-th write.
    fn end(&self, count: usize) -> usize {
        count.checked_sub(1).map_or(0, |place| self.entries[place].end as usize)
    }

    /// The number of this segment's writes up to and including `sequence`.
    fn count_until(&self, sequence: Sequence) -> usize {
        (sequence.0 + 1 - self.first.0) as usize
    }

    /// The write at this index, counted from 0.
    fn write(&self, index: usize) -> WriteRef<'_> {
        match self.out_of_line.as_deref().filter(|_| index + 1 == self.entries.len()) {
            Some((_, write)) => WriteRef::Apart(write),
            None => WriteRef::Packed(changes_of(&self.text[self.end(index)..self.end(index + 1)])),
        }
    }
}

impl Backlog {
    pub fn new(shard: ShardId) -> Self {
        let start = Stamp::default();
        Self { shard, has_targets: false, base: start, trimmed: 0, last: start, total: 0, segments: VecDeque::new() }
    }

    /// Empties the backlog. The next write must follow `base`.
    #[inline]
    pub fn begin_after(&mut self, base: Stamp) {
        (self.base, self.trimmed, self.last, self.total) = (base, 0, base, 0);
        self.has_targets = false;
        if self.segments.capacity() > 0 {
            self.segments = VecDeque::new();
        }
    }

    /// The stamp of the write just before the oldest one kept.
    #[inline]
    pub fn base(&self) -> Stamp {
        self.base
    }

    /// The epoch and sequence number of the newest write.
    #[inline]
    pub fn last(&self) -> Stamp {
        self.last
    }

    /// Appends the next write, which has `count` changes.
    #[inline]
    pub fn push(&mut self, stamp: Stamp, target: Target, write: WriteRef<'_>, count: usize) {
        self.has_targets |= target != Target::whole(self.shard.first_range());
        let needed = write.max_encoded_len();
        let has_room = |segment: &Segment| {
            segment.epoch == stamp.epoch
                && segment.out_of_line.is_none()
                && segment.command.is_none()
                && segment.text.capacity() - segment.text.len() >= needed
        };
        if !self.segments.back().is_some_and(has_room) {
            let room = (self.bytes() / 4).clamp(*SEGMENT_BYTES.start(), *SEGMENT_BYTES.end()).max(needed);
            self.segments.push_back(Segment {
                epoch: stamp.epoch,
                first: stamp.sequence,
                before: self.total,
                text: Vec::with_capacity(room),
                entries: Vec::with_capacity(room / needed),
                out_of_line: None,
                command: None,
            });
        }
        let segment = self.segments.back_mut().expect("a segment with room was just ensured");
        put_counted_write(&mut segment.text, stamp.epoch.0 - self.last.epoch.0, write, count);
        segment.entries.push(Entry { end: segment.text.len() as u32, target });
        if write.is_out_of_line() {
            let write = write.to_write();
            segment.out_of_line = Some(Box::new((size(&write), write)));
        }
        (self.last, self.total) = (stamp, segment.cost(segment.entries.len()));
        // No more writes go into this segment, so its spare capacity would be memory that is not accounted for.
        if segment.out_of_line.is_some() || needed > *SEGMENT_BYTES.end() {
            segment.text.shrink_to_fit();
            segment.entries.shrink_to_fit();
        }
    }

    /// Gives the write that was just pushed, if it was, a command to replay in its place.
    pub fn attach_command(&mut self, command: ReplicatedCommand) {
        if let Some(segment) = self.segments.back_mut() {
            segment.command = Some(Box::new(command));
            segment.text.shrink_to_fit();
            segment.entries.shrink_to_fit();
        }
    }

    /// Whether `stamp` names a kept write or the one just before them. Both epoch and sequence number must match (guard G6 in
    /// docs/internals/protocol.md).
    pub fn knows(&self, stamp: Stamp) -> bool {
        let found = match self.segment(stamp.sequence) {
            Some(segment) => Some(segment.stamp(segment.count_until(stamp.sequence))),
            None => Some(self.base).filter(|base| base.sequence == stamp.sequence),
        };
        found == Some(stamp) || planted::is(Bug::StampBySequence) && found.is_some()
    }

    /// The last stamp of each epoch that the backlog knows, in ascending order.
    pub fn epoch_ends(&self) -> Vec<Stamp> {
        let mut ends = vec![self.base];
        for segment in &self.segments {
            ends.pop_if(|end| end.epoch == segment.epoch);
            ends.push(segment.stamp(segment.entries.len()));
        }
        ends
    }

    /// The writes after `previous`, until their size reaches `limit`. Returns at least one write
    /// if there is any. A write after `commands_after` is sent as its command, if it has one to
    /// replay. All others are sent as values.
    pub fn batch_after(
        &self,
        previous: Stamp,
        commands_after: Option<Sequence>,
        limit: usize,
        pool: &mut Pool,
    ) -> WriteBatch {
        let is_replayed = |sequence: Sequence| commands_after.is_some_and(|after| sequence > after);
        let replay = |command: &ReplicatedCommand| Write { changes: Vec::new(), recipe: Some(command.clone()) };
        let encode = |sequence: Sequence, write: &Write| match &write.recipe {
            Some(recipe) if is_replayed(sequence) => replay(recipe),
            _ => Write { recipe: None, ..write.clone() },
        };
        // The receiver numbers the writes from `previous` on, so any other starting point would give them wrong sequence numbers.
        assert!(self.knows(previous), "recent writes from {} to {} do not reach {previous}", self.base, self.last());
        let (mut last, from) = (previous.sequence, self.cost(previous.sequence));
        let (mut out_of_line, mut until) = (Vec::new(), from);
        let mut is_continued = false;
        let text = pool.write_buffer(|text| {
            while (until - from < limit as u64 || is_continued)
                && let Some(segment) = self.segment(last.next())
            {
                let first = segment.count_until(last);
                let mut count = first + 1;
                // A batch never ends inside a write, so every replica applies a write whole (guard S7).
                let continues = |count: usize| {
                    segment.entries[count - 1].target.ending == Ending::Continued && !planted::is(Bug::WriteTorn)
                };
                while count < segment.entries.len() && (segment.cost(count) - from < limit as u64 || continues(count)) {
                    count += 1;
                }
                is_continued = continues(count);
                (last, until) = (segment.stamp(count).sequence, segment.cost(count));
                let command =
                    segment.command.as_deref().filter(|_| count == segment.entries.len() && is_replayed(last));
                let inline_end = segment.end(count - usize::from(command.is_some()));
                text.extend_from_slice(&segment.text[segment.end(first)..inline_end]);
                if let Some(write) = command.map(replay) {
                    let epochs = Reader::new(&segment.text[inline_end..]).number().expect("a write begins with it");
                    put_counted_write(text, epochs, WriteRef::Apart(&write), 0);
                    out_of_line.push(write);
                }
                out_of_line.extend(
                    segment
                        .out_of_line
                        .as_deref()
                        .filter(|_| count == segment.entries.len())
                        .map(|(_, write)| encode(last, write)),
                );
            }
        });
        let epoch = self.segment(last).map_or(self.base.epoch, |segment| segment.epoch);
        let last = Stamp { epoch, sequence: last };
        let mut writes = Writes::new(text.freeze(), out_of_line);
        if self.has_targets {
            let count = (last.sequence.0 - previous.sequence.0) as usize;
            let entries = self.segments_after(previous.sequence).flat_map(|(segment, skip)| &segment.entries[skip..]);
            let targets = pool.write_buffer(|buffer| {
                entries.take(count).for_each(|entry| buffer.extend_from_slice(&entry.target.to_bytes()));
            });
            writes = writes.with_targets(targets.freeze());
        }
        WriteBatch { writes, last, bytes: (until - from) as usize }
    }

    /// The segments with writes after `sequence`, each with the number of its writes that are not.
    fn segments_after(&self, sequence: Sequence) -> impl Iterator<Item = (&Segment, usize)> {
        let next = sequence.max(self.base.sequence).next();
        let first = self.segments.partition_point(|segment| segment.first <= next).saturating_sub(1);
        self.segments.range(first..).map(move |segment| (segment, next.0.saturating_sub(segment.first.0) as usize))
    }

    /// The entries after `sequence`, as far as they are kept.
    pub fn entries_after(&self, sequence: Sequence) -> impl Iterator<Item = (Stamp, Target, WriteRef<'_>)> {
        self.segments_after(sequence).flat_map(|(segment, skip)| {
            let entries = segment.entries.iter().enumerate().skip(skip);
            entries.map(move |(index, entry)| (segment.stamp(index + 1), entry.target, segment.write(index)))
        })
    }

    /// The writes to one range after `sequence`, as far as they are kept.
    pub fn writes_to(&self, range: RangeId, sequence: Sequence) -> impl Iterator<Item = (Stamp, WriteRef<'_>)> {
        // Without an early exit, the search of a segment compiles to vector instructions.
        let has_range =
            move |segment: &Segment| segment.entries.iter().fold(false, |has, it| has | (it.target.range == range));
        self.segments_after(sequence).filter(move |(segment, _)| has_range(segment)).flat_map(move |(segment, skip)| {
            let entries = segment.entries.iter().enumerate().skip(skip);
            let own = entries.filter(move |(_, it)| it.target.range == range && it.target.ending != Ending::Seal);
            own.map(move |(index, _)| (segment.stamp(index + 1), segment.write(index)))
        })
    }

    /// The size of the writes after `sequence`.
    #[inline]
    pub fn bytes_after(&self, sequence: Sequence) -> usize {
        (self.total - self.cost(sequence)) as usize
    }

    /// Whether the writes after `sequence` take less than `bytes`.
    #[inline]
    pub fn is_less_after(&self, sequence: Sequence, bytes: usize) -> bool {
        self.bytes() < bytes || self.bytes_after(sequence) < bytes
    }

    /// Whether the backlog is within both limits.
    #[inline]
    pub fn is_within(&self, bytes: usize, count: usize) -> bool {
        self.bytes() <= bytes && self.count() <= count
    }

    #[inline]
    fn count(&self) -> usize {
        (self.last.sequence.0 - self.base.sequence.0) as usize
    }

    /// Drops the oldest writes while the backlog exceeds `bytes` or `count`. Keeps all after `floor`, and the newest `last` writes.
    /// Calls `dropped` for each.
    pub fn trim(
        &mut self,
        floor: Sequence,
        (bytes, count): (usize, usize),
        last: usize,
        mut dropped: impl FnMut(Stamp, Target),
    ) {
        while let Some(segment) = self.segments.front().filter(|_| self.base.sequence < floor) {
            if self.count() <= last || self.is_within(bytes, count) {
                return;
            }
            let trimmed = segment.count_until(self.base.sequence) + 1;
            (self.base, self.trimmed) = (segment.stamp(trimmed), segment.cost(trimmed));
            dropped(self.base, segment.entries[trimmed - 1].target);
            if trimmed == segment.entries.len() {
                self.segments.pop_front();
            }
        }
    }

    /// About how much memory the writes take.
    #[inline]
    pub fn bytes(&self) -> usize {
        (self.total - self.trimmed) as usize
    }

    /// The cumulative size of all writes up to `sequence`.
    fn cost(&self, sequence: Sequence) -> u64 {
        if sequence >= self.last.sequence {
            return self.total;
        }
        self.segment(sequence).map_or(self.trimmed, |segment| segment.cost(segment.count_until(sequence)))
    }

    /// The segment that contains a write, if the write is still kept.
    fn segment(&self, sequence: Sequence) -> Option<&Segment> {
        if sequence <= self.base.sequence || sequence > self.last.sequence {
            return None;
        }
        // Most lookups are for the newest segment.
        let newest = self.segments.back().filter(|segment| segment.first <= sequence);
        newest.or_else(|| self.segments.get(self.segments.partition_point(|segment| segment.first <= sequence) - 1))
    }
}

/// The approximate memory of a write that is stored out of line.
fn size(write: &Write) -> usize {
    let changes = write.changes.iter().map(|change| ChangeRef::from(change).data_bytes() + size_of_val(change));
    size_of::<Write>()
        + write.recipe.as_ref().map_or(0, |command| command_bytes(&command.words))
        + changes.sum::<usize>()
}

/// The approximate size of a replicated command with these arguments, in bytes.
pub fn command_bytes(arguments: &[impl AsRef<[u8]>]) -> usize {
    const COMMAND_OVERHEAD: usize = 20;
    const ARGUMENT_OVERHEAD: usize = 3;
    COMMAND_OVERHEAD + arguments.iter().map(|argument| ARGUMENT_OVERHEAD + argument.as_ref().len()).sum::<usize>()
}

#[cfg(test)]
mod tests {
    use bytes::Bytes;

    use super::*;
    use keyval_messages::chain::{Change, DataRef, ReplicatedCommand, Value};
    use keyval_messages::changes::LARGE_CHANGE_BYTES;

    const WHOLE: Target = Target { range: RangeId(4), ending: Ending::Complete };
    const SHARD: ShardId = ShardId::starting_at(WHOLE.range);

    fn push(backlog: &mut Backlog, stamp: Stamp, target: Target, write: WriteRef<'_>) {
        backlog.push(stamp, target, write, write.changes().count());
    }

    fn stamp(epoch: u64, sequence: u64) -> Stamp {
        Stamp { epoch: Epoch(epoch), sequence: Sequence(sequence) }
    }

    fn pool() -> Pool {
        Pool::new(1 << 10)
    }

    fn backlog() -> Backlog {
        let mut backlog = Backlog::new(SHARD);
        backlog.begin_after(stamp(1, 3));
        for sequence in 4..=8 {
            push(
                &mut backlog,
                stamp(2, sequence),
                WHOLE,
                WriteRef::One(ChangeRef::Delete(format!("k{sequence}").as_bytes())),
            );
        }
        backlog
    }

    /// The stamps and keys of a batch.
    fn stamps_and_keys(run: &WriteBatch, previous: Stamp) -> Vec<(Stamp, Vec<u8>)> {
        let key = |write: WriteRef<'_>| {
            write.changes().next().and_then(ChangeRef::key).expect("the write has a key").to_vec()
        };
        run.writes.iter_after(previous).map(|(stamp, write)| (stamp, key(write))).collect()
    }

    #[test]
    fn a_stamp_must_match_in_both_epoch_and_sequence() {
        let backlog = backlog();
        assert!(backlog.knows(stamp(1, 3)) && backlog.knows(stamp(2, 4)) && backlog.knows(stamp(2, 8)));
        assert!(!backlog.knows(stamp(1, 4)) && !backlog.knows(stamp(1, 2)) && !backlog.knows(stamp(2, 9)));
        assert_eq!(backlog.last(), stamp(2, 8));
    }

    #[test]
    fn a_batch_has_the_following_writes_with_their_stamps() {
        let backlog = backlog();
        let all = backlog.batch_after(stamp(1, 3), None, usize::MAX, &mut pool());
        let expected: Vec<_> =
            (4..=8).map(|sequence| (stamp(2, sequence), format!("k{sequence}").into_bytes())).collect();
        assert_eq!((stamps_and_keys(&all, stamp(1, 3)), all.last), (expected.clone(), stamp(2, 8)));
        let one = backlog.batch_after(stamp(2, 5), None, 1, &mut pool());
        assert_eq!((stamps_and_keys(&one, stamp(2, 5)), one.last), (expected[2..3].to_vec(), stamp(2, 6)));
        assert!(backlog.batch_after(stamp(2, 8), None, 1, &mut pool()).writes.is_empty());
    }

    #[test]
    #[should_panic(expected = "do not reach 1.4")]
    fn a_batch_after_an_unknown_stamp_panics() {
        backlog().batch_after(stamp(1, 4), None, usize::MAX, &mut pool());
    }

    #[test]
    fn the_backlog_is_trimmed_as_far_as_the_floor_allows() {
        let mut backlog = backlog();
        // An encoded write takes six bytes: one each for epoch, change count, kind and key length, and two for the key.
        let each = WRITE_BYTES + 6;
        let kept = |backlog: &Backlog| backlog.last().sequence.0 - backlog.base().sequence.0;
        assert_eq!(backlog.bytes_after(Sequence(3)), 5 * each);
        assert_eq!(backlog.bytes_after(Sequence(6)), 2 * each);
        backlog.trim(Sequence(5), (0, 0), 0, |_, _| {});
        assert_eq!((backlog.base(), kept(&backlog)), (stamp(2, 5), 3));
        assert_eq!((backlog.bytes_after(Sequence(5)), backlog.bytes()), (3 * each, 3 * each));
        assert_eq!(
            stamps_and_keys(&backlog.batch_after(stamp(2, 6), None, usize::MAX, &mut pool()), stamp(2, 6)).len(),
            2
        );
        backlog.trim(Sequence(8), (2 * each, 100), 0, |_, _| {});
        assert_eq!(kept(&backlog), 2);
        backlog.trim(Sequence(8), (0, 0), 1, |_, _| {});
        assert_eq!((kept(&backlog), backlog.last()), (1, stamp(2, 8)));
        backlog.trim(Sequence(8), (0, 0), 0, |_, _| {});
        assert_eq!((backlog.segments.len(), backlog.bytes(), backlog.base()), (0, 0, stamp(2, 8)));
    }

    #[test]
    fn a_large_value_is_shared_and_a_command_is_sent_only_for_replay() {
        let mut backlog = backlog();
        let data = Bytes::from(vec![7; LARGE_CHANGE_BYTES]);
        push(&mut backlog, stamp(2, 9), WHOLE, WriteRef::One(ChangeRef::Put(b"large", DataRef::Alone(&data), None)));
        let recipe = ReplicatedCommand { words: vec![Bytes::from_static(b"incr")], wall_ms: 1, digest: 2 };
        let put = Change::Put(Bytes::from_static(b"n"), Value { data: Bytes::from_static(b"1"), expires_ms: Some(3) });
        let made = Write { changes: vec![put], recipe: Some(recipe.clone()) };
        push(&mut backlog, stamp(3, 10), WHOLE, WriteRef::Apart(&made));
        push(&mut backlog, stamp(3, 11), WHOLE, WriteRef::One(ChangeRef::Clear));
        let writes =
            |run: WriteBatch| run.writes.iter_after(stamp(2, 8)).map(|(_, write)| write.to_write()).collect::<Vec<_>>();
        let values = writes(backlog.batch_after(stamp(2, 8), None, usize::MAX, &mut pool()));
        let [Write { changes, .. }, second, third] = &values[..] else { panic!("{values:?}") };
        let [Change::Put(_, value)] = &changes[..] else { panic!("{changes:?}") };
        assert_eq!(value.data.as_ptr(), data.as_ptr());
        assert_eq!((&second.changes, &second.recipe, &third.changes[..]), (&made.changes, &None, &[Change::Clear][..]));
        let recipes = writes(backlog.batch_after(stamp(2, 8), Some(Sequence(9)), usize::MAX, &mut pool()));
        assert_eq!(recipes[1], Write { changes: Vec::new(), recipe: Some(recipe) });
        assert_eq!(writes(backlog.batch_after(stamp(2, 8), Some(Sequence(10)), usize::MAX, &mut pool())), values);
        backlog.trim(Sequence(9), (0, 0), 0, |_, _| {});
        assert_eq!((backlog.segments.len(), backlog.base()), (2, stamp(2, 9)));
    }

    #[test]
    fn batches_and_trimming_work_across_segments() {
        let mut backlog = Backlog::new(SHARD);
        backlog.begin_after(stamp(1, 0));
        let value = [7; 100];
        for sequence in 1..=2_000 {
            let put = ChangeRef::Put(b"k", DataRef::Among(&value), None);
            push(&mut backlog, stamp(1 + sequence / 900, sequence), WHOLE, WriteRef::One(put));
        }
        let each = WRITE_BYTES + 106;
        let room = backlog.segments.iter().map(|segment| segment.text.capacity()).sum::<usize>();
        assert!(backlog.segments.len() > 15 && room < 2_300 * each, "{} in {}", room, backlog.segments.len());
        for (from, limit, count) in
            [(0, usize::MAX, 2_000), (5, 1, 1), (850, 100 * each, 100), (1_999, 9, 1), (2_000, 9, 0)]
        {
            let run = backlog.batch_after(stamp(1 + from / 900, from), None, limit, &mut pool());
            let stamps: Vec<Stamp> =
                run.writes.iter_after(stamp(1 + from / 900, from)).map(|(stamp, _)| stamp).collect();
            let expected: Vec<Stamp> = (from + 1..=from + count).map(|it| stamp(1 + it / 900, it)).collect();
            assert_eq!((stamps, run.bytes), (expected, count as usize * each));
            assert!(run.last == stamp(1 + (from + count) / 900, from + count) && backlog.knows(run.last));
            assert_eq!(backlog.bytes_after(Sequence(from)), (2_000 - from as usize) * each);
        }
        backlog.trim(Sequence(1_990), (0, 0), 0, |_, _| {});
        assert_eq!((backlog.bytes(), backlog.base(), backlog.segments.len()), (10 * each, stamp(3, 1_990), 1));
    }

    #[test]
    fn spare_capacity_stays_within_the_accounted_size() {
        let mut backlog = Backlog::new(SHARD);
        let (large, many) =
            (Bytes::from(vec![7; LARGE_CHANGE_BYTES]), Write { changes: vec![Change::Clear; 9_000], recipe: None });
        for round in 0..100 {
            let first = round * 3 + 1;
            push(&mut backlog, stamp(1, first), WHOLE, WriteRef::One(ChangeRef::Delete(b"k")));
            push(
                &mut backlog,
                stamp(1, first + 1),
                WHOLE,
                WriteRef::One(ChangeRef::Put(b"k", DataRef::Alone(&large), None)),
            );
            push(&mut backlog, stamp(1, first + 2), WHOLE, WriteRef::Apart(&many));
        }
        let room = |segment: &Segment| segment.text.capacity() + segment.entries.capacity() * WRITE_BYTES;
        let room = backlog.segments.iter().map(room).sum::<usize>() + 100 * LARGE_CHANGE_BYTES;
        assert!(room < backlog.bytes() + *SEGMENT_BYTES.end(), "{room} for {}", backlog.bytes());
    }

    #[test]
    fn a_batch_never_ends_inside_a_write_to_several_ranges() {
        let mut backlog = Backlog::new(SHARD);
        let large = Bytes::from(vec![7; LARGE_CHANGE_BYTES]);
        let targets = [(5, Ending::Continued), (6, Ending::Continued), (4, Ending::Complete), (5, Ending::Complete)];
        let targets = targets.map(|(range, ending)| Target { range: RangeId(range), ending });
        for (sequence, target) in (1..).zip(targets) {
            let data = if sequence == 2 { DataRef::Alone(&large) } else { DataRef::Among(b"v") };
            push(&mut backlog, stamp(1, sequence), target, WriteRef::One(ChangeRef::Put(b"k", data, None)));
        }
        let batch = backlog.batch_after(Stamp::default(), None, 1, &mut pool());
        let sent: Vec<Target> = batch.writes.entries_after(Stamp::default(), WHOLE.range).map(|it| it.1).collect();
        assert_eq!(sent, targets[..3]);
        let stamps_of =
            |range, after| backlog.writes_to(RangeId(range), Sequence(after)).map(|it| it.0).collect::<Vec<_>>();
        assert_eq!(stamps_of(5, 0), [stamp(1, 1), stamp(1, 4)]);
        assert_eq!(stamps_of(5, 1), [stamp(1, 4)]);
        assert_eq!(stamps_of(6, 2), []);
    }
}
