//! A blocking command on its client's node: the state machine that attempts it, waits, and attempts it again.
//!
//! ```text
//!            BLOCKED            WOKEN
//! Attempt ────────────> Await ─────────> Attempt ...
//! ```
//!
//! - One request is outstanding at a time. The router takes it to the current head, so the command outlasts moves and failovers.
//! - An attempt is a numbered write, whose lost reply the router recovers.
//! - `PRESUMED` blocks the client like `BLOCKED`, but a timeout ends the command only after a `BLOCKED` or a refusal.
//! - If its keys move to another range, the command goes on at the coordinator, which follows them.
//! - A timeout or an interruption waits for an outstanding attempt, and a result takes precedence over both.

#[cfg(test)]
mod tests;

use std::time::Duration;

use bytes::Bytes;
pub use keyval_engine::commands::blocking::WaiterId;
use keyval_engine::commands::blocking::{AWAIT_TIME, BlockingReply};
use keyval_engine::commands::signal::is_uncertain;
use keyval_messages::client::{CommandArgs, Reply};
use keyval_messages::request::BlockingStep;
use keyval_messages::request::RangeRequest;
use keyval_messages::response::{Rejection, Response};
use keyval_types::Machine;
use keyval_types::{Address, Database, FeatureLevel, Instant, Now};

pub use super::action::Interruption;
use super::errors;

/// The pause after a refusal.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

/// How long a cross-range attempt may go on after the timeout. Withdrawing it restarts the other pops of its group.
const WITHDRAW_DELAY: Duration = Duration::from_millis(100);

/// A longer timeout counts as none, so that deadlines cannot overflow.
const MAX_TIMEOUT: Duration = Duration::from_secs(100 * 365 * 86_400);

/// What a command starts with.
#[derive(Clone, Debug)]
pub struct Config {
    /// Names the command.
    pub id: WaiterId,
    /// The command as planned for its range.
    pub request: RangeRequest,
    /// The connection's database.
    pub database: Database,
    /// The mesh's feature level.
    pub level: FeatureLevel,
    /// Zero means forever.
    pub timeout: Duration,
    /// `client.park`. No refusal ends the command sooner.
    pub park: Duration,
}

/// An input of [`BlockingCommand`].
#[derive(Clone, Debug)]
pub enum Input {
    /// The deadline has come. This input also starts the command.
    Timer,
    /// The reply to the outstanding request.
    Reply(Response),
    /// Ends the command as soon as no result can be lost by that.
    Interrupt(Interruption),
}

/// An effect of [`BlockingCommand`].
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Submits a request to the router, as the router session in [`RangeRequest::session`]. Its reply is an [`Input::Reply`].
    Send(RangeRequest),
    /// Likewise submits a request whose reply is dropped.
    Notify(RangeRequest),
    /// Has the router refuse the client's requests that are not on their way to a head.
    Withdraw,
    /// The command is over, with this reply if the client gets one. A reply to an outstanding request must be dropped.
    Finish(Option<Reply>),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Step {
    Attempt,
    Await,
}

/// One blocking command, from its first attempt to its reply.
#[derive(Clone, Debug)]
pub struct BlockingCommand {
    id: WaiterId,
    to: Address,
    arguments: CommandArgs,
    writes: bool,
    timeout_at: Option<Instant>,
    /// An earlier refusal is ignored. It may be that of another client, which has waited for longer.
    patient_until: Instant,
    step: Step,
    /// When the request of `step` is sent. None while it is outstanding.
    send_at: Option<Instant>,
    next_attempt: u64,
    /// Some head has put the command in line.
    has_joined: bool,
    /// The keys have been seen to hold nothing for this client.
    is_confirmed: bool,
    withdraw_at: Option<Instant>,
    /// Why the last attempt was not run.
    refusal: Option<Reply>,
    interruption: Option<Interruption>,
    error: Option<Reply>,
}

impl Machine for BlockingCommand {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        let now = now.instant;
        match input {
            Input::Timer => {}
            Input::Reply(reply) if reply.is(Rejection::Relocated) => self.relocate(now, effects),
            Input::Reply(reply) => {
                let is_transient = reply.is_for_waiting();
                if let Some(result) = self.on_reply(now, reply.into_reply().into(), is_transient) {
                    return effects.push(Effect::Finish(Some(result)));
                }
            }
            Input::Interrupt(interruption) => self.interrupt(now, interruption, effects),
        }
        if self.timeout_at.take_if(|timeout_at| *timeout_at <= now).is_some() {
            self.interrupt(now, Interruption::Timeout, effects);
        }
        effects.extend(self.withdraw_at.take_if(|at| *at <= now).map(|_| Effect::Withdraw));
        match self.interruption {
            Some(interruption) if self.may_end(interruption) => self.end(interruption, effects),
            _ if self.send_at.take_if(|send_at| *send_at <= now).is_some() => self.send(now, effects),
            _ => {}
        }
    }

    fn deadline(&self) -> Option<Instant> {
        self.timeout_at.into_iter().chain(self.send_at).chain(self.withdraw_at).min()
    }
}

impl BlockingCommand {
    /// A command that has not been attempted yet.
    pub fn new(Config { id, request, database, level, timeout, park }: Config, now: Instant) -> Self {
        // A head of 0.7.0 ignores the number of an attempt, and would run it twice. A coordinator sends none.
        let may_attempt = !request.write || level >= FeatureLevel::NUMBERED_POPS;
        Self {
            id,
            to: if may_attempt { request.to } else { Address::Coordinator(database) },
            arguments: request.words,
            writes: request.write,
            timeout_at: (!timeout.is_zero() && timeout <= MAX_TIMEOUT).then(|| now + timeout),
            patient_until: now + park,
            step: Step::Attempt,
            send_at: Some(now),
            next_attempt: id.first_attempt,
            has_joined: false,
            is_confirmed: false,
            withdraw_at: None,
            refusal: None,
            interruption: None,
            error: None,
        }
    }

    /// Names the command.
    pub fn id(&self) -> WaiterId {
        self.id
    }

    /// The lowest number that the client's next command may give to an attempt.
    pub fn next_attempt(&self) -> u64 {
        self.next_attempt
    }

    /// Whether the client counts as blocked.
    pub fn is_blocked(&self) -> bool {
        (self.has_joined || self.refusal.is_some()) && self.interruption.is_none()
    }

    /// Whether the outcome of an attempt is still open.
    pub fn is_in_doubt(&self) -> bool {
        self.step == Step::Attempt && self.send_at.is_none()
    }

    /// The effects of dropping the command together with its session.
    pub fn on_close(&self) -> Vec<Effect> {
        self.is_in_doubt().then_some(Effect::Withdraw).into_iter().chain([self.leave()]).collect()
    }

    /// Chooses the next step. Returns the client's reply if there is none. `is_transient` is whether the same request may
    /// succeed later.
    fn on_reply(&mut self, now: Instant, reply: BlockingReply, is_transient: bool) -> Option<Reply> {
        let (step, pause) = match (self.step, reply) {
            (Step::Await, BlockingReply::Idle) if self.is_confirmed => (Step::Await, Duration::ZERO),
            (Step::Await, BlockingReply::Result(error)) => {
                self.refusal = (now >= self.patient_until).then_some(error);
                (Step::Await, RETRY_PAUSE)
            }
            (Step::Attempt | Step::Await, BlockingReply::Blocked(ids)) => {
                self.join(ids);
                (Step::Await, Duration::ZERO)
            }
            (Step::Await, _) => (Step::Attempt, Duration::ZERO),
            (Step::Attempt, BlockingReply::Presumed) => {
                self.has_joined = true;
                (Step::Await, Duration::ZERO)
            }
            (Step::Attempt, BlockingReply::Result(error)) if is_transient && !is_uncertain(&error) => {
                self.refusal = (now >= self.patient_until).then_some(error);
                (Step::Attempt, RETRY_PAUSE)
            }
            (_, BlockingReply::Result(result)) => return Some(result),
            _ => return Some(errors::uncertain()),
        };
        (self.step, self.send_at, self.withdraw_at) = (step, Some(now + pause), None);
        None
    }

    /// Leaves the head's line, and addresses the next attempt to the coordinator. Only keys of database 0 move.
    fn relocate(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let is_at_head = self.to.range().is_some();
        effects.extend((is_at_head && self.has_joined).then(|| self.leave()));
        self.to = Address::Coordinator(Database::ZERO);
        let pause = if is_at_head { Duration::ZERO } else { RETRY_PAUSE };
        (self.step, self.send_at, self.withdraw_at) = (Step::Attempt, Some(now + pause), None);
    }

    /// Notes that the command is in line. The IDs replace its last arguments.
    fn join(&mut self, ids: Vec<Bytes>) {
        (self.has_joined, self.is_confirmed) = (true, true);
        if !ids.is_empty() {
            let kept = self.arguments.len().saturating_sub(ids.len());
            self.arguments = self.arguments[..kept].iter().cloned().chain(ids).collect();
        }
    }

    /// The client's command.
    pub fn arguments(&self) -> &CommandArgs {
        &self.arguments
    }

    /// Makes [`Interruption::Error`] end the command with this reply.
    pub fn set_error(&mut self, error: Reply) {
        self.error = Some(error);
    }

    fn interrupt(&mut self, now: Instant, interruption: Interruption, effects: &mut Vec<Effect>) {
        if self
            .interruption
            .is_some_and(|earlier| earlier == Interruption::Close || interruption != Interruption::Close)
        {
            return;
        }
        self.interruption = Some(interruption);
        // However short the timeout, the first attempt waits for a head like any command.
        let is_first = !self.is_confirmed && self.refusal.is_none() && interruption == Interruption::Timeout;
        if self.step == Step::Attempt && self.is_in_doubt() && !is_first {
            let is_delayed = interruption == Interruption::Timeout && self.to.range().is_none();
            self.withdraw_at = is_delayed.then(|| now + WITHDRAW_DELAY);
            effects.extend((!is_delayed).then_some(Effect::Withdraw));
        }
    }

    /// A timeout claims that there was nothing to take, so it needs an attempt that a head has run or that was refused.
    fn may_end(&self, interruption: Interruption) -> bool {
        !self.is_in_doubt() && (interruption != Interruption::Timeout || self.is_confirmed || self.refusal.is_some())
    }

    fn end(&mut self, interruption: Interruption, effects: &mut Vec<Effect>) {
        effects.extend(self.has_joined.then(|| self.leave()));
        effects.push(Effect::Finish(match interruption {
            Interruption::Timeout if self.is_confirmed => Some(Reply::NullArray),
            Interruption::Timeout => self.refusal.take(),
            Interruption::Error => self.error.take().or(Some(unblocked())),
            Interruption::Close => None,
        }));
    }

    fn send(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        let request = match self.step {
            Step::Attempt => {
                let attempt = self.request(BlockingStep::Attempt(self.next_attempt), self.writes);
                self.next_attempt += 1;
                RangeRequest { words: self.arguments.clone(), ..attempt }
            }
            // The client's later requests must not queue behind it in the router. The complement of a client id is no client's id.
            Step::Await => {
                RangeRequest { session: !self.id.client, ..self.request(BlockingStep::Await(self.hold(now)), false) }
            }
        };
        effects.push(Effect::Send(request));
    }

    /// How long the next `Await` is held. A command that is not confirmed makes another attempt when its timeout has passed.
    fn hold(&self, now: Instant) -> Duration {
        match (self.is_confirmed, self.interruption, self.timeout_at) {
            (false, Some(_), _) => RETRY_PAUSE,
            (false, None, Some(at)) => at.since(now).clamp(RETRY_PAUSE, AWAIT_TIME),
            _ => AWAIT_TIME,
        }
    }

    fn leave(&self) -> Effect {
        Effect::Notify(self.request(BlockingStep::Leave, false))
    }

    fn request(&self, step: BlockingStep, write: bool) -> RangeRequest {
        RangeRequest { write, session: self.id.client, ..RangeRequest::blocking(self.to, self.id, step) }
    }
}

/// The reply to a command that `CLIENT UNBLOCK ... ERROR` has ended.
pub fn unblocked() -> Reply {
    Reply::error("UNBLOCKED client unblocked via CLIENT UNBLOCK")
}
