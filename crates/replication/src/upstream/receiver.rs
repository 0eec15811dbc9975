//! The receiving end of a full copy: tracks which message (*part*) is expected, reassembles large values, and detects a stalled sender.

use bytes::Bytes;

use keyval_messages::rewind::Patch;
use keyval_messages::writes::Writes;
use keyval_types::{Instant, Sequence, Stamp, Timing};

use crate::downstream::{Piece, stall_timeout};

/// The most memory reserved up front for a value. No client can write a larger one.
const MAX_RESERVED_BYTES: u64 = 512 << 20;

/// The full copies that are received from one predecessor in one epoch.
#[derive(Clone, Debug, Default)]
pub(crate) struct TransferReceiver {
    /// The number of the current or last full copy. Zero if there was none.
    number: u32,
    /// The number of the next message expected of the current copy. None if the copy was abandoned.
    next_part: Option<u32>,
    /// While the copy is incomplete: since when this replica has been waiting for its next message.
    waiting_since: Option<Instant>,
    /// When the sender has probed this replica, if no message of the incomplete copy has arrived since. A sender probes
    /// after a reconnect, which ends its copy, and which this node may not have noticed.
    probed_at: Option<Instant>,
    /// Whether this replica has abandoned a copy and has not told the sender yet, which would otherwise wait for ever.
    is_abandoned: bool,
    /// A large value that is arriving in pieces.
    partial_value: Option<Box<PartialValue>>,
    /// The copy number and message number last received, until they are confirmed to the sender.
    unconfirmed: Option<(u32, u32)>,
    /// What a later copy from the same predecessor need not send again. Empty unless the replica's copy is partial.
    kept: KeptRanges,
    /// Present while the current transfer is a rewind that lacks some writes.
    rewind: Option<Box<PendingRewind>>,
}

/// The complete ranges of a joiner's partial copy. They may be ahead of the source's checkpoint,
/// because confirmations can be lost.
#[derive(Clone, Copy, Debug, Default)]
struct KeptRanges {
    count: usize,
    /// The last write that was streamed into them. A resumed copy may send it again.
    streamed: Sequence,
}

/// The messages of a rewind that a joiner has received so far.
#[derive(Clone, Debug)]
pub(crate) struct PendingRewind {
    pub patch: Patch,
    /// The batches of missed writes, each with the stamp that it follows.
    pub batches: Vec<(Stamp, Writes)>,
    /// The last write in `batches`.
    pub last: Stamp,
}

/// A large value that a joining replica is reassembling from its pieces.
#[derive(Clone, Debug)]
struct PartialValue {
    key: Bytes,
    data: Vec<u8>,
}

impl TransferReceiver {
    /// The state for the next epoch, if that has the same predecessor.
    pub(super) fn for_next_epoch(&self) -> Self {
        Self { kept: self.kept, ..Self::default() }
    }

    pub(super) fn has_kept_ranges(&self) -> bool {
        self.kept.count > 0
    }

    /// Records that the first `count` ranges of the partial copy are complete.
    pub fn keep_ranges(&mut self, count: usize) {
        self.kept.count = count;
    }

    /// Records that the copy is no longer partial, because it is complete or was dropped.
    pub fn forget_kept_ranges(&mut self) {
        self.kept = KeptRanges::default();
    }

    /// Records a streamed write. Returns false if the kept ranges have it already.
    pub fn note_streamed(&mut self, sequence: Sequence) -> bool {
        let is_new = sequence > self.kept.streamed;
        if is_new && self.has_kept_ranges() {
            self.kept.streamed = sequence;
        }
        is_new
    }

    /// Keeps only the first `ranges` ranges, for a copy that leaves those out. Returns whether this replica has them.
    pub fn resume(&mut self, ranges: usize) -> bool {
        let has_ranges = (1..=self.kept.count).contains(&ranges);
        if has_ranges {
            self.kept.count = ranges;
        }
        has_ranges
    }

    /// Takes the messages so far, if the current transfer is a rewind.
    pub fn take_rewind(&mut self) -> Option<Box<PendingRewind>> {
        self.rewind.take()
    }

    /// Keeps the messages of a rewind that still lacks some writes.
    pub fn keep_rewind(&mut self, rewind: Box<PendingRewind>) {
        self.rewind = Some(rewind);
    }

    /// The number of the current or last full copy. Zero if there was none.
    pub(super) fn number(&self) -> u32 {
        self.number
    }

    /// Whether a full copy has started to arrive but is not complete yet.
    #[inline]
    pub(super) fn is_incomplete(&self) -> bool {
        self.waiting_since.is_some()
    }

    /// Whether forwarded writes must be refused: the copy is incomplete, or its sender does not know that it was abandoned.
    #[inline]
    pub(super) fn blocks_forwards(&self) -> bool {
        self.is_incomplete() || self.is_abandoned
    }

    /// When an incomplete copy counts as stalled. None while the sender is waiting for this replica's confirmation.
    pub(super) fn stall_deadline(&self, timing: &Timing) -> Option<Instant> {
        let since = self.waiting_since.filter(|_| self.unconfirmed.is_none())?;
        // The probe at the start of an epoch may overtake messages of the copy, so it proves nothing at once.
        let after_probe = self.probed_at.map(|probed_at| probed_at + timing.failure_timeout * 2);
        Some(after_probe.unwrap_or(since + stall_timeout(timing)))
    }

    /// Records a probe that arrives during an incomplete copy.
    pub(super) fn note_probe(&mut self, now: Instant) {
        self.probed_at.get_or_insert(now);
    }

    /// Abandons the current transfer. Returns whether it leaves an incomplete copy.
    pub fn abandon(&mut self) -> bool {
        self.is_abandoned |= self.next_part.take().is_some();
        self.partial_value = None;
        self.rewind = None;
        self.probed_at = None;
        self.waiting_since.take().is_some()
    }

    /// Records that a `Hello` was sent, which tells the predecessor that its copy was abandoned.
    pub(super) fn note_hello_sent(&mut self) {
        self.is_abandoned = false;
    }

    /// Records the arrival of the copy's next message, which then needs a confirmation. Returns false if none was expected.
    pub(super) fn finish_part(&mut self, complete: bool, now: Instant) -> bool {
        self.unconfirmed = self.next_part.map(|part| (self.number, part));
        let Some(part) = self.next_part else { return false };
        self.next_part = Some(part + 1);
        let is_incomplete = !complete && (part == 0 || self.waiting_since.is_some());
        self.waiting_since = is_incomplete.then_some(now);
        self.probed_at = None;
        true
    }

    pub(super) fn start(&mut self, number: u32) {
        self.number = number;
        self.next_part = Some(0);
        self.is_abandoned = false;
        self.partial_value = None;
        self.rewind = None;
    }

    /// Ignores the copies up to this number from now on, and reports them as refused.
    pub(super) fn skip_through(&mut self, number: u32) {
        self.number = number;
    }

    pub fn expects(&self, number: u32, part: u32) -> bool {
        number == self.number && self.next_part == Some(part)
    }

    /// The copy number and message number to confirm to the sender, if any. Restarts the timeout for the next message.
    #[inline]
    pub(super) fn take_confirmation(&mut self, now: Instant) -> Option<(u32, u32)> {
        let confirmation = self.unconfirmed.take()?;
        self.waiting_since = self.waiting_since.map(|_| now);
        Some(confirmation)
    }

    /// Appends a piece to the large value that is arriving. Returns false if the piece is out of order.
    pub fn add_piece(&mut self, piece: &Piece) -> bool {
        if piece.offset == 0 {
            // Reserve all the memory at once. A growing buffer would be copied repeatedly while clients wait.
            let data = Vec::with_capacity(piece.size.min(MAX_RESERVED_BYTES) as usize);
            self.partial_value = Some(Box::new(PartialValue { key: piece.key.clone(), data }));
        }
        let fits = |value: &&mut PartialValue| value.data.len() as u64 == piece.offset;
        let Some(value) = self.partial_value.as_deref_mut().filter(fits) else { return false };
        value.data.extend_from_slice(&piece.data);
        true
    }

    /// The key and data of the large value, after its last piece.
    pub fn take_value(&mut self) -> Option<(Bytes, Bytes)> {
        let PartialValue { key, mut data } = *self.partial_value.take()?;
        data.shrink_to_fit();
        Some((key, data.into()))
    }

    /// Discards a partly received value, because the sender has moved on to other keys.
    pub fn discard_pieces(&mut self) {
        self.partial_value = None;
    }
}
