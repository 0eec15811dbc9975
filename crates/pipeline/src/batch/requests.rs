//! The requests of a batch, which go to the router one stage at a time, and a large stage in parts.

use keyval_messages::request::RangeRequest;
use keyval_types::{Address, Database};

use crate::order::MIN_SERIES_STAGES;

/// The most arguments that are sent to the router at a time, which is a few milliseconds of work. A larger request is sent alone.
pub(super) const MAX_SUBMITTED_ARGUMENTS: usize = 8192;

/// The position of a command in its batch, and the index of one of its requests.
pub(super) type RequestIndex = (u32, u32);

#[derive(Debug)]
pub(super) struct Unsent {
    pub request: RangeRequest,
    pub part: RequestIndex,
    pub stage: u16,
    /// Present if the request may join a series: the connection's database.
    pub joinable: Option<Database>,
    /// An earlier command has failed, so the request gets an error in place of being sent.
    pub is_refused: bool,
}

#[derive(Debug, Default)]
pub(super) struct Requests {
    /// In command order.
    unsent: Vec<Unsent>,
    /// What the requests that were last sent to the router belong to.
    submitted: Vec<RequestIndex>,
    /// The stage of those requests, and how many have no reply yet.
    stage: u16,
    in_flight: usize,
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

    /// Whether there may be a request with this address. False positives are possible.
    #[inline]
    pub fn may_have(&self, to: Address) -> bool {
        let (word, bit) = filter_position(to);
        self.ranges[word] & bit != 0
    }

    /// Whether there may be a request for any range.
    #[inline]
    pub fn may_have_any(&self) -> bool {
        self.ranges != [0; 4]
    }

    pub fn push(&mut self, unsent: Unsent) {
        let (word, bit) = filter_position(unsent.request.to);
        self.ranges[word] |= bit;
        self.unsent.push(unsent);
    }

    /// Marks some unsent requests as refused. The cross-range transactions behind a refused one are
    /// refused too, since they may have the same keys.
    pub fn refuse(&mut self, is_affected: impl Fn(&Unsent) -> bool) {
        let mut has_refused_transaction = false;
        for unsent in &mut self.unsent {
            let is_spanning = unsent.request.is_spanning();
            unsent.is_refused |= is_affected(unsent) || is_spanning && has_refused_transaction;
            has_refused_transaction |= is_spanning && unsent.is_refused;
        }
    }

    /// The stage of the requests that were sent last.
    pub fn stage(&self) -> u16 {
        self.stage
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

    /// Lets the last request join a series. The stages must not fall from one request to the next.
    pub fn allow_series(&mut self, database: Database) {
        self.unsent.last_mut().expect("a request was added").joinable = Some(database);
    }

    /// Addresses the first requests to the coordinator, if that saves enough stages.
    fn form_series(&mut self) {
        let Some(&Unsent { stage, joinable: Some(database), .. }) = self.unsent.first() else { return };
        let count = self.unsent.iter().take_while(|unsent| unsent.joinable == Some(database)).count();
        if usize::from(self.unsent[count - 1].stage - stage) + 1 < MIN_SERIES_STAGES {
            return;
        }
        for unsent in &mut self.unsent[..count] {
            unsent.request.to = Address::Coordinator(database);
            unsent.stage = stage;
            unsent.joinable = None;
        }
    }

    /// Removes the next requests of the first stage, up to [`MAX_SUBMITTED_ARGUMENTS`]. None while others are in flight.
    pub fn take(&mut self) -> Option<Vec<RangeRequest>> {
        let stage = self.unsent.iter().map(|unsent| unsent.stage).min().filter(|_| self.in_flight == 0)?;
        self.form_series();
        let (mut arguments, mut requests) = (0, Vec::with_capacity(self.unsent.len().min(MAX_SUBMITTED_ARGUMENTS)));
        // A submission is for the coordinator or for the router, never for both.
        let is_spanning = self.unsent.iter().find(|unsent| unsent.stage == stage)?.request.is_spanning();
        let is_next = |unsent: &mut Unsent| {
            let is_due = unsent.stage == stage && unsent.request.is_spanning() == is_spanning;
            let is_first = arguments == 0;
            arguments += if is_due { unsent.request.words.len().max(1) } else { 0 };
            is_due && (is_first || arguments <= MAX_SUBMITTED_ARGUMENTS)
        };
        self.submitted.clear();
        for Unsent { request, part, .. } in self.unsent.extract_if(.., is_next) {
            self.submitted.push(part);
            requests.push(request);
        }
        (self.stage, self.in_flight) = (stage, requests.len());
        Some(requests)
    }

    /// What the request with this index among those submitted last belongs to.
    pub fn part_of(&self, index: u32) -> Option<RequestIndex> {
        self.submitted.get(index as usize).copied()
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
fn filter_position(to: Address) -> (usize, u64) {
    let range = to.id();
    (usize::from(range.0 / 64 % 4), 1 << (range.0 % 64))
}
