//! The steps of a blocking command, with the replies given by hand.

use keyval_messages::request::{BlockingStep, RangeOperation, RangeRequest};
use keyval_types::{Address, Incarnation, RangeId};

use super::*;

/// A request in short: its step with the waiter, if it has one, and its command.
fn describe(request: &RangeRequest) -> String {
    let words: Vec<_> = request.words.iter().map(|word| String::from_utf8_lossy(word)).collect();
    let command = words.join(" ");
    let RangeOperation::Blocking(waiter, step) = &request.operation else { return command };
    let waiter = format!("{}-{}-{}", waiter.incarnation, waiter.client, waiter.first_attempt);
    match step {
        BlockingStep::Attempt(number) => format!("ATTEMPT {} {waiter} {number} {command}", words[1]),
        BlockingStep::Join | BlockingStep::JoinFor(_) => format!("JOIN {waiter} {command}"),
        BlockingStep::Await(hold) => format!("AWAIT {waiter} {}", hold.as_millis()),
        BlockingStep::Leave => format!("LEAVE {waiter}"),
        BlockingStep::Recall(number) => format!("RECALL {waiter} {number}"),
    }
}

struct Case {
    command: BlockingCommand,
    now: Now,
}

impl Case {
    /// A command whose first attempt is outstanding.
    fn start(line: &str, timeout_ms: u64) -> Self {
        let words = line.split(' ').map(|word| Bytes::from(word.to_owned())).collect();
        let config = Config {
            id: WaiterId { incarnation: Incarnation(1), client: 7, first_attempt: 0 },
            request: RangeRequest::command(RangeId(0), words, true),
            database: Database::ZERO,
            level: FeatureLevel::NUMBERED_POPS,
            timeout: Duration::from_millis(timeout_ms),
            park: Duration::ZERO,
        };
        let mut case = Self { command: BlockingCommand::new(config, Instant(0)), now: Now::default() };
        let attempt = case.step(Input::Timer);
        assert!(attempt.starts_with("ATTEMPT ") && attempt.ends_with(&format!(" 1-7-0 0 {line}")), "{attempt}");
        case
    }

    /// A `BLPOP` that is woken, and whose second attempt is outstanding.
    fn woken(timeout_ms: u64) -> Self {
        let mut case = Self::start("BLPOP k 0", timeout_ms);
        assert_eq!(case.reply(BlockingReply::Blocked(Vec::new())), "AWAIT 1-7-0 30000");
        assert_eq!(case.reply(BlockingReply::Woken), "ATTEMPT k 1-7-0 1 BLPOP k 0");
        case
    }

    /// The effects in short.
    fn step(&mut self, input: Input) -> String {
        let mut effects = Vec::new();
        self.command.step(self.now, input, &mut effects);
        let show = |effect| match effect {
            Effect::Send(request) | Effect::Notify(request) => describe(&request),
            Effect::Finish(Some(Reply::Error(text))) => text.split(' ').next().unwrap_or_default().to_owned(),
            Effect::Finish(Some(reply)) => format!("{reply:?}"),
            effect => format!("{effect:?}"),
        };
        effects.into_iter().map(show).collect::<Vec<_>>().join("; ")
    }

    fn reply(&mut self, reply: impl Into<Reply>) -> String {
        self.step(Input::Reply(Response::Reply(reply.into())))
    }

    fn reject(&mut self, rejection: Rejection) -> String {
        self.step(Input::Reply(rejection.into()))
    }

    fn after(&mut self, span: Duration) -> String {
        self.now.instant = self.now.instant + span;
        self.step(Input::Timer)
    }
}

const ELEMENT: Reply = Reply::Integer(42);
const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_timeout_leaves_the_line_and_replies_with_a_null() {
    let mut case = Case::start("BLPOP k 1", 1_000);
    assert!(!case.command.is_blocked());
    case.reply(BlockingReply::Blocked(Vec::new()));
    assert!(case.command.is_blocked());
    assert_eq!(case.reply(BlockingReply::Idle), "AWAIT 1-7-0 30000");
    assert_eq!(case.after(SECOND), "LEAVE 1-7-0; NullArray");
}

#[test]
fn a_result_takes_precedence_over_a_timeout_or_an_interruption() {
    let mut case = Case::woken(1_000);
    assert_eq!(case.after(SECOND), "Withdraw");
    assert_eq!(case.step(Input::Interrupt(Interruption::Error)), "");
    assert_eq!(case.reply(ELEMENT), "Integer(42)");
}

#[test]
fn a_closed_connection_makes_no_further_attempt() {
    let mut case = Case::woken(0);
    assert_eq!(case.step(Input::Interrupt(Interruption::Close)), "Withdraw");
    assert_eq!(case.reply(errors::try_again()), "LEAVE 1-7-0; Finish(None)");
}

#[test]
fn further_attempts_of_xread_use_the_ids_of_the_first() {
    let mut case = Case::start("XREAD BLOCK 0 STREAMS k l $ +", 0);
    case.reply(BlockingReply::Blocked(vec!["5-1".into(), "0-0".into()]));
    assert_eq!(case.reply(BlockingReply::Woken), "ATTEMPT BLOCK 1-7-0 1 XREAD BLOCK 0 STREAMS k l 5-1 0-0");
}

#[test]
fn no_attempt_follows_one_whose_outcome_stays_unknown() {
    assert_eq!(Case::woken(0).reply(errors::uncertain()), "UNCERTAIN");
}

#[test]
fn refusals_are_retried_and_reported_only_if_no_head_was_reached_in_time() {
    let mut case = Case::start("BLPOP k 1", 1_000);
    assert_eq!(case.reply(errors::try_again()), "");
    assert_eq!(case.after(RETRY_PAUSE), "ATTEMPT k 1-7-0 1 BLPOP k 1");
    assert_eq!(case.after(SECOND), "Withdraw");
    assert_eq!(case.reply(errors::try_again()), "TRYAGAIN");
}

#[test]
fn a_timeout_waits_until_the_keys_were_seen_empty() {
    let mut case = Case::start("BLPOP k 0.1", 100);
    assert_eq!(case.reply(BlockingReply::Presumed), "AWAIT 1-7-0 100");
    assert!(case.command.is_blocked());
    assert_eq!(case.after(SECOND), "");
    assert_eq!(case.reply(BlockingReply::Idle), "ATTEMPT k 1-7-0 1 BLPOP k 0.1");
    assert_eq!(case.reply(BlockingReply::Presumed), "AWAIT 1-7-0 20");
    assert_eq!(case.reply(BlockingReply::Blocked(Vec::new())), "LEAVE 1-7-0; NullArray");
}

#[test]
fn a_timeout_gets_the_refusal_if_the_keys_cannot_be_seen() {
    let mut case = Case::start("BLPOP k 1", 1_000);
    case.reply(BlockingReply::Presumed);
    assert_eq!(case.after(SECOND), "");
    assert_eq!(case.reply(errors::try_again()), "LEAVE 1-7-0; TRYAGAIN");
}

#[test]
fn a_relocated_command_goes_on_at_the_coordinator_with_its_remaining_timeout() {
    let mut case = Case::woken(1_000);
    case.after(SECOND / 2);
    assert_eq!(case.reject(Rejection::Relocated), "LEAVE 1-7-0; ATTEMPT k 1-7-0 2 BLPOP k 0");
    assert_eq!(case.command.to, Address::Coordinator(Database::ZERO));
    case.reply(BlockingReply::Blocked(Vec::new()));
    assert_eq!(case.after(SECOND / 2), "LEAVE 1-7-0; NullArray");
}

#[test]
fn a_timeout_never_shows_that_the_command_was_relocated() {
    let mut case = Case::start("BLPOP k 1", 1_000);
    assert_eq!(case.after(SECOND), "");
    assert_eq!(case.reject(Rejection::Relocated), "ATTEMPT k 1-7-0 1 BLPOP k 1");
    assert_eq!(case.reply(BlockingReply::Blocked(Vec::new())), "LEAVE 1-7-0; NullArray");
}

#[test]
fn a_refusal_ends_a_command_that_has_timed_out_only_after_its_patience() {
    let mut case = Case::start("BLPOP k 1", 1_000);
    case.command.patient_until = Instant(0) + Duration::from_secs(30);
    let refuse = |case: &mut Case, second| {
        case.now.instant = Instant(0) + Duration::from_secs(second);
        case.step(Input::Timer);
        case.reply(BlockingReply::Result(errors::try_again()))
    };
    assert_eq!(refuse(&mut case, 2), "");
    assert_eq!(refuse(&mut case, 30), "TRYAGAIN");
}
