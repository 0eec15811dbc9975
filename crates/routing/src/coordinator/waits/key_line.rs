//! This coordinator's clients that wait for one key, and their one *registration* in the line at the key's head.
//!
//! The reply to a `Join` (a *look*) grants the line a *supply* of elements. Each client that is woken *claims* a part of the supply.
//! The registration keeps its place at the head until the first clients that it woke are done (its *turn*), and then leaves. Each
//! look moves it to the place of its first waiting client, so the head serves the clients of all nodes in the order of their arrival.
//!
//! - A line with clients and without supply has a `Join` or an `Await` under way, or a timer that leads to one. So no write is missed.
//! - The supply is a hint. Too much costs tries that find nothing, and too little costs a look.
//! - The head cannot look at a key that may still be at its source. The line then assumes an element, and the try finds the key.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use bytes::Bytes;
use keyval_engine::commands::blocking::{AWAIT_TIME, BlockingReply, Condition, Supply, WaiterId};
use keyval_messages::client::Reply;
use keyval_messages::request::BlockingStep;
use keyval_messages::request::RangeRequest;
use keyval_messages::response::{Rejection, Response};
use keyval_types::{Address, Instant, RangeId};

use super::{Arrival, Arrivals};
use crate::coordinator::lines::MAX_GROUP_MEMBERS;
use crate::coordinator::links::{Links, Purpose};

/// The pause after a request has failed.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

/// The pause before another look, if clients still need to see the key empty.
const LOOK_PAUSE: Duration = Duration::from_millis(10);

/// Claims are void once none has ended for this long, because their clients may be stuck on another key.
const CLAIM_PATIENCE: Duration = Duration::from_secs(1);

/// How often a consumer that keeps blocking is reported to its stream.
const TOUCH_INTERVAL: Duration = Duration::from_secs(10);

/// What the clients of a line wait for.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Subject {
    /// The coordinator's address for the key's database.
    pub database: Address,
    pub key: Bytes,
    pub condition: Condition,
}

/// What a look means for the clients that came before it and have not seen the key empty yet.
#[derive(Debug)]
pub(super) enum Finding {
    Empty,
    WrongType,
    Failed(Response),
}

#[derive(Debug)]
pub(super) struct KeyLine {
    id: u64,
    pub subject: Subject,
    /// The number of clients, woken ones included.
    pub members: usize,
    /// The clients that may be woken.
    pub waiting: BTreeSet<Arrival>,
    /// The clients since whose arrival the key has not been seen empty.
    pub unconfirmed: BTreeSet<Arrival>,
    /// Whether a head has ever replied.
    pub is_known: bool,
    /// When a line without clients is dropped.
    pub ends_at: Option<Instant>,
    supply: u64,
    claims: Claims,
    turn: Option<Turn>,
    registration: Option<Registration>,
    /// When the line must next check its key, for the first client that is not confirmed yet.
    look_at: Option<Instant>,
    retry_at: Option<Instant>,
    /// The consumers that were reported to the stream, and until when that counts.
    consumers: (BTreeSet<Bytes>, Instant),
}

#[derive(Debug, Default)]
struct Claims {
    demands: BTreeMap<Arrival, u32>,
    total: u64,
    void_at: Option<Instant>,
}

#[derive(Debug, Default)]
struct Turn {
    /// How many more claims must end. None until the first clients have been woken.
    claims_left: Option<usize>,
    has_taken: bool,
}

#[derive(Debug)]
struct Registration {
    waiter: WaiterId,
    range: RangeId,
    /// Present while a `Join` is unanswered. It is the number of the first client to arrive after that was sent.
    joining: Option<Arrival>,
    is_awaiting: bool,
    /// Whether the key may be ready, so that a `Join` must precede the next `Await`.
    needs_join: bool,
}

impl KeyLine {
    pub fn new(id: u64, subject: Subject) -> Self {
        Self {
            id,
            subject,
            members: 0,
            waiting: BTreeSet::new(),
            unconfirmed: BTreeSet::new(),
            is_known: false,
            ends_at: None,
            supply: 0,
            claims: Claims::default(),
            turn: None,
            registration: None,
            look_at: None,
            retry_at: None,
            consumers: (BTreeSet::new(), Instant(0)),
        }
    }

    /// Makes the line check its key no later than `at`.
    pub fn look_by(&mut self, at: Instant) {
        self.look_at = Some(self.look_at.map_or(at, |earlier| earlier.min(at)));
    }

    pub fn has_supply(&self) -> bool {
        self.supply > 0
    }

    /// Whether the line waits for a stream entry that exists, so that later readers will wait for another.
    pub fn is_outdated(&self) -> bool {
        !self.subject.condition.is_exclusive() && self.supply > 0
    }

    /// Creates the consumer of an `XREADGROUP` and resets its idle time, as a try that finds nothing would.
    pub fn touch_consumer(&mut self, consumer: &Bytes, links: &mut Links) {
        if self.consumers.1 <= links.now.instant {
            self.consumers = (BTreeSet::new(), links.now.instant + TOUCH_INTERVAL);
        }
        if self.consumers.0.insert(consumer.clone())
            && let Some(command) = self.subject.condition.touch_consumer(&self.subject.key, consumer)
        {
            let request = RangeRequest::command(self.range(links), command.into(), true);
            links.submit(Purpose::Ignored, vec![request]);
        }
    }

    /// The first waiting client, if there is an element for it.
    pub fn next_to_wake(&self) -> Option<Arrival> {
        let has_spare = match self.subject.condition.is_exclusive() {
            true => self.claims.total < self.supply && self.claims.demands.len() < MAX_GROUP_MEMBERS,
            false => self.supply > 0,
        };
        self.waiting.first().copied().filter(|_| has_spare)
    }

    pub fn claim(&mut self, arrival: Arrival, demand: u32, now: Instant) {
        self.claims.demands.insert(arrival, demand);
        self.claims.total += u64::from(demand);
        self.claims.void_at.get_or_insert(now + CLAIM_PATIENCE);
    }

    /// Ends a client's claim, if it has one.
    pub fn release(&mut self, arrival: Arrival, now: Instant) {
        let Some(demand) = self.claims.demands.remove(&arrival) else { return };
        self.claims.total -= u64::from(demand);
        self.claims.void_at = (!self.claims.demands.is_empty()).then(|| now + CLAIM_PATIENCE);
        if let Some(Turn { claims_left: Some(left), .. }) = &mut self.turn {
            *left = left.saturating_sub(1);
        }
    }

    pub fn note_taken(&mut self, count: u32) {
        if self.subject.condition.is_exclusive() {
            self.supply = self.supply.saturating_sub(count.into());
        }
        self.turn.iter_mut().for_each(|turn| turn.has_taken = true);
    }

    pub fn note_empty(&mut self) {
        self.supply = 0;
    }

    /// Takes the reply to a `Join`. Returns what it means for the unconfirmed clients, and which of them it concerns.
    pub fn on_joined(
        &mut self,
        waiter: WaiterId,
        reply: Response,
        links: &mut Links,
    ) -> Option<(Finding, Vec<Arrival>)> {
        let registration = self.registration.as_mut().filter(|it| it.waiter == waiter)?;
        let later = registration.joining.take()?;
        let supply = if let Response::Reply(reply) = &reply { Supply::of(reply) } else { None };
        let finding = match supply {
            _ if reply.is(Rejection::Relocated) => {
                self.fail(links);
                self.grant(1);
                None
            }
            _ if matches!(reply, Response::Reply(Reply::Error(_)) | Response::Rejected(_)) => {
                self.fail(links);
                Some(Finding::Failed(reply))
            }
            Some(Supply::Empty) => Some(Finding::Empty),
            Some(Supply::WrongType) => Some(Finding::WrongType),
            Some(Supply::Share(0)) | None => None,
            Some(Supply::Share(share)) => {
                self.grant(share);
                None
            }
        };
        self.is_known |= self.registration.is_some();
        if !matches!(finding, Some(Finding::Empty)) {
            self.look_by(links.now.instant + LOOK_PAUSE);
        }
        Some((finding?, self.unconfirmed.range(..later).copied().collect()))
    }

    pub fn on_awaited(&mut self, waiter: WaiterId, reply: BlockingReply, links: &mut Links) {
        let Some(registration) = self.registration.as_mut().filter(|it| it.waiter == waiter) else { return };
        registration.is_awaiting = false;
        match reply {
            BlockingReply::Idle => {}
            BlockingReply::Woken => registration.needs_join = true,
            // A `Join` that is under way ends in the same failure, which its clients must learn of, or else it succeeds.
            _ if registration.joining.is_some() => registration.needs_join = true,
            _ => self.fail(links),
        }
    }

    fn grant(&mut self, share: u32) {
        (self.supply, self.turn) = (share.into(), Some(Turn::default()));
        self.registration.iter_mut().for_each(|registration| registration.needs_join = true);
    }

    fn fail(&mut self, links: &mut Links) {
        self.retry_at = Some(links.now.instant + RETRY_PAUSE);
        self.leave(links);
    }

    /// Forgets all that is known about the key, and gives up the place at its head.
    pub fn reset(&mut self, links: &mut Links) {
        (self.supply, self.claims, self.turn) = (0, Claims::default(), None);
        self.leave(links);
    }

    fn leave(&mut self, links: &mut Links) {
        if let Some(Registration { waiter, range, .. }) = self.registration.take() {
            links.submit(Purpose::Ignored, vec![RangeRequest::blocking(range, waiter, BlockingStep::Leave)]);
        }
    }

    /// Sends the requests that are due. Call it after waking the clients for which there are elements.
    pub fn advance(&mut self, arrivals: Arrivals, links: &mut Links) {
        let now = links.now.instant;
        self.retry_at.take_if(|at| *at <= now);
        self.look_at.take_if(|_| self.unconfirmed.is_empty());
        if self.claims.void_at.is_some_and(|at| at <= now) {
            self.reset(links);
        }
        let claims = self.claims.demands.len();
        let ended = self.turn.take_if(|turn| *turn.claims_left.get_or_insert(claims) == 0);
        // A line whose elements were all taken by others keeps its place.
        let has_had_turn = ended.is_some_and(|turn| turn.has_taken || self.supply > 0);
        let needs_join = self.registration.as_ref().is_none_or(|it| it.needs_join);
        if has_had_turn || self.members == 0 && needs_join && !self.is_joining() {
            self.leave(links);
        }
        if self.may_look() && (needs_join || self.registration.is_none() || self.look_at.is_some_and(|at| at <= now)) {
            self.join(arrivals, links);
        }
        if let Some(it) = self.registration.as_mut().filter(|it| !it.needs_join && !it.is_awaiting)
            && it.joining.is_none()
        {
            it.is_awaiting = true;
            let request = RangeRequest::blocking(it.range, it.waiter, BlockingStep::Await(AWAIT_TIME));
            links.submit(Purpose::Await(it.waiter), vec![request]);
        }
    }

    pub fn deadline(&self) -> Option<Instant> {
        let (look_at, ends_at) =
            (self.look_at.filter(|_| self.may_look()), self.ends_at.filter(|_| !self.is_joining()));
        [look_at, self.retry_at, self.claims.void_at, ends_at].into_iter().flatten().min()
    }

    /// A line is not dropped meanwhile, since its `Leave` could overtake the `Join`.
    pub fn is_joining(&self) -> bool {
        self.registration.as_ref().is_some_and(|it| it.joining.is_some())
    }

    fn may_look(&self) -> bool {
        self.members > 0 && self.supply == 0 && self.turn.is_none() && self.retry_at.is_none() && !self.is_joining()
    }

    fn join(&mut self, arrivals: Arrivals, links: &mut Links) {
        let range = self.range(links);
        let registration = self.registration.get_or_insert_with(|| Registration {
            waiter: links.own_waiter(self.id),
            range,
            joining: None,
            is_awaiting: false,
            needs_join: false,
        });
        (registration.joining, registration.needs_join, self.look_at) = (Some(arrivals.next), false, None);
        let command = self.subject.condition.command(&self.subject.key);
        let step = BlockingStep::JoinFor(arrivals.first);
        let request = RangeRequest::blocking(registration.range, registration.waiter, step);
        links.submit(Purpose::Join(registration.waiter), vec![RangeRequest { words: command.into(), ..request }]);
    }

    fn range(&self, links: &Links) -> RangeId {
        links.locator(self.subject.database).range_of(&self.subject.key)
    }
}
