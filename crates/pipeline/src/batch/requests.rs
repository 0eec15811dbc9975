//! The requests of a batch, which go to the router one stage at a time, and a large stage in parts.

use std::collections::BTreeMap;

use keyval_messages::request::RangeRequest;
use keyval_types::RangeId;

/// The most arguments that are sent to the router at a time, which is a few milliseconds of work. A larger request is sent alone.
pub(super) const MAX_SUBMITTED_ARGUMENTS: usize = 8192;

/// The position of a command in its batch, and the index of one of its requests.
pub(super) type RequestIndex = (u32, u32);

#[derive(Debug)]
pub(super) struct Unsent {
    pub request: RangeRequest,
    pub part: RequestIndex,
    pub stage: u16,
    /// The request repeats a command whose outcome is unknown.
    pub is_resent: bool,
    /// For a resent command whose shard has several ranges: that shard. Its first send was in order
    /// with the shard's other commands, which a router cannot keep across ranges.
    pub shard: Option<RangeId>,
    /// An earlier command has failed, so the request gets an error in place of being sent.
    pub is_refused: bool,
}

#[derive(Debug, Default)]
pub(super) struct Requests {
    /// In command order.
    unsent: Vec<Unsent>,
    /// What the requests that were last sent to the router belong to.
    submitted: Vec<(RequestIndex, Option<RangeId>)>,
    /// The stage of those requests, and how many have no reply yet.
    stage: u16,
    in_flight: usize,
    has_resent: bool,
    /// A bitmap of the ranges that have had requests: one bit per range number, modulo 256.
    ranges: [u64; 4],
}

impl Requests {
    #[inline]
    pub fn unsent(&self) -> usize {
        self.unsent.len()
    }

    /// Whether no request is unsent or in flight.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.unsent.is_empty() && self.in_flight == 0
    }

    /// Whether there may be a request for the range. False positives are possible.
    #[inline]
    pub fn may_have(&self, range: RangeId) -> bool {
        let (word, bit) = filter_position(range);
        self.ranges[word] & bit != 0
    }

    /// Whether there may be a request for any range.
    #[inline]
    pub fn may_have_any(&self) -> bool {
        self.ranges != [0; 4]
    }

    pub fn push(&mut self, unsent: Unsent) {
        let (word, bit) = filter_position(unsent.request.range);
        self.ranges[word] |= bit;
        self.has_resent |= unsent.is_resent;
        self.unsent.push(unsent);
    }

    pub fn push_front(&mut self, unsent: Unsent) {
        self.push(unsent);
        self.unsent.rotate_right(1);
    }

    /// Marks some unsent requests as refused. A resent one is spared, because only a head can tell its outcome. The cross-range
    /// transactions behind a refused one are refused too, since they may have the same keys.
    pub fn refuse(&mut self, is_affected: impl Fn(&Unsent) -> bool) {
        let mut has_refused_transaction = false;
        for unsent in &mut self.unsent {
            let is_spanning = unsent.request.is_spanning();
            unsent.is_refused |= !unsent.is_resent && (is_affected(unsent) || is_spanning && has_refused_transaction);
            has_refused_transaction |= is_spanning && unsent.is_refused;
        }
    }

    /// Gives up the resent commands that wait behind the submitted request with this index, as a
    /// router does with those for its range.
    pub fn give_up_behind(&mut self, index: u32) {
        let Some(&(_, Some(shard))) = self.submitted.get(index as usize) else { return };
        self.unsent.iter_mut().filter(|unsent| unsent.shard == Some(shard)).for_each(|unsent| unsent.is_refused = true);
    }

    /// The stage of the requests that were sent last.
    pub fn stage(&self) -> u16 {
        self.stage
    }

    /// Whether a resent request may be unanswered.
    #[inline]
    pub fn may_resend(&self) -> bool {
        self.has_resent && !self.is_empty()
    }

    /// Removes the refused requests, if there are any.
    pub fn take_refused(&mut self) -> Option<Vec<Unsent>> {
        let refused: Vec<_> = self.unsent.extract_if(.., |unsent| unsent.is_refused).collect();
        (!refused.is_empty()).then_some(refused)
    }

    /// Whether the next requests continue the stage of the last ones, all of which are answered.
    pub fn is_between_parts(&self) -> bool {
        let continues = |unsent: &Unsent| unsent.stage == self.stage && !unsent.is_refused;
        self.in_flight == 0 && !self.submitted.is_empty() && self.unsent.iter().any(continues)
    }

    /// Removes the next requests of the first stage, up to [`MAX_SUBMITTED_ARGUMENTS`]. None while others are in flight.
    pub fn take(&mut self) -> Option<Vec<RangeRequest>> {
        let stage = self.unsent.iter().map(|unsent| unsent.stage).min().filter(|_| self.in_flight == 0)?;
        if self.has_resent && self.unsent.iter().any(|unsent| unsent.shard.is_some()) {
            return Some(self.take_resent());
        }
        let (mut arguments, mut requests) = (0, Vec::with_capacity(self.unsent.len().min(MAX_SUBMITTED_ARGUMENTS)));
        // A write that is resent may join the stage of a cross-range transaction, but not its submission.
        let is_spanning = self.unsent.iter().find(|unsent| unsent.stage == stage)?.request.is_spanning();
        let is_next = |unsent: &mut Unsent| {
            let is_due = unsent.stage == stage && unsent.request.is_spanning() == is_spanning;
            let is_first = arguments == 0;
            arguments += if is_due { unsent.request.words.len().max(1) } else { 0 };
            is_due && (is_first || arguments <= MAX_SUBMITTED_ARGUMENTS)
        };
        self.submitted.clear();
        for Unsent { request, part, .. } in self.unsent.extract_if(.., is_next) {
            self.submitted.push((part, None));
            requests.push(request);
        }
        (self.stage, self.in_flight) = (stage, requests.len());
        Some(requests)
    }

    /// Removes the first resent commands of each shard, as far as they are for one range.
    fn take_resent(&mut self) -> Vec<RangeRequest> {
        // For each shard, the range of its first command, until a command for another range comes.
        let mut ranges = BTreeMap::new();
        let is_next = |unsent: &mut Unsent| {
            let Some(shard) = unsent.shard else { return false };
            let range = ranges.entry(shard).or_insert(Some(unsent.request.range));
            *range = range.filter(|range| *range == unsent.request.range);
            range.is_some()
        };
        let taken = self.unsent.extract_if(.., is_next).map(|unsent| ((unsent.part, unsent.shard), unsent.request));
        let requests: Vec<RangeRequest>;
        (self.submitted, requests) = taken.unzip();
        self.stage = 0;
        self.in_flight = requests.len();
        requests
    }

    /// What the request with this index among those submitted last belongs to.
    pub fn part_of(&self, index: u32) -> Option<RequestIndex> {
        self.submitted.get(index as usize).map(|(part, _)| *part)
    }

    /// Counts a request as answered.
    pub fn finish(&mut self, index: u32) -> Option<RequestIndex> {
        self.part_of(index).inspect(|_| self.in_flight -= 1)
    }

    /// Forgets all requests, so that late replies are ignored. An idle connection keeps no memory.
    #[inline]
    pub fn clear(&mut self) {
        if self.may_have_any() {
            *self = Self::default();
        }
    }
}

#[inline]
fn filter_position(range: RangeId) -> (usize, u64) {
    (usize::from(range.0 / 64 % 4), 1 << (range.0 % 64))
}
