//! Replaces a key with a collection in bounded commands, without letting a reader see part of it.
//!
//! The collection is built under a temporary key in the same slot, which has a TTL in case this process dies. When its length is
//! right, it gets the final expiry and is renamed over the destination.
//!
//! RPUSH and XADD cannot be repeated, and a command with an unknown outcome may still be applied later. So after any such outcome
//! the temporary key is deleted, and the collection is staged again under a new name. Only a RENAMENX is sent again,
//! because the key that it may have created could not be told from another client's.

use std::iter::Peekable;
use std::ops::RangeInclusive;
use std::sync::LazyLock;

use bytes::Bytes;
use keyval_client::{ClientError, command};
use keyval_engine::values::Kind;
use keyval_engine::values::rebuild::{Command, Commands};
use keyval_messages::client::Reply;
use keyval_os::clock::wall_ms;
use keyval_types::{SLOTS, Slot};

use super::Failure;
use super::heads::Outcome;
use super::scalars::Blob;
use super::value::{self, Key};

/// The TTL of a temporary key, renewed with every batch.
pub const TTL_MS: &[u8] = b"600000";

/// Commands are added to a batch until it has this size.
const BATCH_BYTES: usize = 64 << 10;

const MAX_ATTEMPTS: u32 = 10;

/// How far a node's clock may be ahead of ours.
pub const MAX_CLOCK_SKEW_MS: u64 = 60_000;

/// How the core commands, those of Bloom filters and those of JSON report a missing key.
const MISSING_KEY_ERRORS: [&str; 4] = [
    "ERR no such key",
    "ERR not found",
    "ERR new objects must be created at the root",
    "ERR could not perform this operation on a key that doesn't exist",
];

/// A collection that can be written under a temporary key, several times if an attempt fails.
pub trait Collection {
    fn name(&self) -> &Bytes;
    fn kind(&self) -> Kind;
    fn expires_ms(&self) -> Option<u64>;
    /// See [`value::ends_ms`].
    fn ends_ms(&self) -> u64;
    /// The commands that build the collection in the absent key `temporary`.
    fn commands(&self, temporary: Bytes) -> Commands<'_>;
    /// The lengths that the complete collection can have, given that hash fields may expire and the node's clock is at most
    /// `latest_ms`.
    fn expected_length(&self, latest_ms: u64) -> RangeInclusive<usize>;
}

impl Collection for Key {
    fn name(&self) -> &Bytes {
        &self.name
    }

    fn kind(&self) -> Kind {
        self.value.kind()
    }

    fn expires_ms(&self) -> Option<u64> {
        self.expires_ms
    }

    fn ends_ms(&self) -> u64 {
        value::ends_ms(&self.value, self.expires_ms)
    }

    fn commands(&self, temporary: Bytes) -> Commands<'_> {
        self.value.rebuild(temporary)
    }

    fn expected_length(&self, latest_ms: u64) -> RangeInclusive<usize> {
        let length = self.value.length();
        length - self.value.expiring_items().filter(|(_, time)| *time <= latest_ms).count()..=length
    }
}

/// The state of a write after a batch.
#[derive(Debug)]
pub enum WriteStep {
    /// Send the next batch.
    Continue,
    /// Send the next batch after a pause.
    Wait(ClientError),
    Written,
    /// The key was to be written only if absent.
    Exists,
    /// The key expired before it was complete.
    Expired,
    Failed(Failure),
}

/// The write of one collection. The caller sends [`Self::batch`] and passes the outcomes to [`Self::advance`], until it ends.
pub struct Staging<'a> {
    key: &'a dyn Collection,
    temporary: Bytes,
    attempt: u32,
    keeps_existing: bool,
    /// Whether a `RENAMENX` has had an unknown outcome.
    may_be_renamed: bool,
    phase: Phase,
    batch: Vec<Command>,
    unsent: Peekable<Commands<'a>>,
}

enum Phase {
    /// Asks whether the destination exists, to save building a collection that would be discarded.
    Checking,
    Building,
    /// The last batch is being sent. It ends by asking for the temporary key's length, to check that nothing is missing.
    Counting,
    /// The final expiry is being set, ahead of a `RENAMENX`. In one batch, a hand-over could refuse the first and apply the
    /// second. The next attempt would then leave the key as it is, with the TTL of a temporary key.
    SettingExpiry,
    Renaming,
    /// The temporary key is being deleted, because the destination exists.
    Yielding,
    /// The temporary key is being deleted. Afterwards the write fails with this error, or starts again if there is none.
    Discarding(Option<Failure>),
}

impl<'a> Staging<'a> {
    pub fn new(key: &'a dyn Collection) -> Self {
        Self::start(key, 1, false)
    }

    /// A write that leaves the key as it is if it exists.
    pub fn unless_exists(key: &'a dyn Collection) -> Self {
        Self::start(key, 1, true)
    }

    fn start(key: &'a dyn Collection, attempt: u32, keeps_existing: bool) -> Self {
        let temporary = temporary_name(Slot::of_key(key.name()));
        let unsent = key.commands(temporary.clone()).peekable();
        let mut staging = Self {
            key,
            temporary,
            attempt,
            keeps_existing,
            may_be_renamed: false,
            phase: Phase::Checking,
            batch: Vec::new(),
            unsent,
        };
        if keeps_existing {
            staging.batch.push(command(&[b"EXISTS", &key.name()[..]]));
        } else {
            staging.build();
        }
        staging
    }

    /// The commands to send next, in this order and on one connection.
    pub fn batch(&self) -> &[Command] {
        &self.batch
    }

    /// Takes the outcome of each command of the batch.
    pub fn advance(&mut self, outcomes: Vec<Outcome>) -> WriteStep {
        let applied = outcomes.iter().take_while(|outcome| matches!(outcome, Outcome::Done(_))).count();
        let is_resumable = outcomes[applied..].iter().all(|outcome| matches!(outcome, Outcome::NotApplied(_)));
        let is_renaming_if_absent = self.keeps_existing && matches!(self.phase, Phase::Renaming);
        let is_repeatable =
            is_renaming_if_absent || matches!(self.phase, Phase::Checking | Phase::Discarding(_) | Phase::Yielding);
        self.may_be_renamed |= is_renaming_if_absent && matches!(outcomes[0], Outcome::Uncertain(_));
        match outcomes.into_iter().take(applied + 1).next_back().expect("a batch is not empty") {
            Outcome::Done(last_reply) => self.finish_batch(&last_reply),
            Outcome::NotApplied(cause) | Outcome::Uncertain(cause) if is_resumable || is_repeatable => {
                self.batch.drain(..applied);
                WriteStep::Wait(cause)
            }
            Outcome::NotApplied(cause) | Outcome::Uncertain(cause) => self.restart(&cause.to_string()),
            Outcome::Refused(cause) => self.handle_refusal(cause),
        }
    }

    fn build(&mut self) {
        let mut bytes = 0;
        self.phase = Phase::Building;
        self.batch.clear();
        while let Some(command) = self.unsent.next_if(|_| bytes < BATCH_BYTES) {
            bytes += command.len();
            self.batch.push(command);
        }
        self.batch.push(command(&[b"PEXPIRE", &self.temporary[..], TTL_MS]));
        if self.unsent.peek().is_none() {
            let length_command = self.key.kind().descriptor().length_command;
            self.batch.push(command(&[length_command.as_bytes(), &self.temporary[..]]));
            self.phase = Phase::Counting;
        }
    }

    fn finish_batch(&mut self, last_reply: &Reply) -> WriteStep {
        match &mut self.phase {
            Phase::Checking if *last_reply != Reply::Integer(0) => return WriteStep::Exists,
            Phase::Checking | Phase::Building => self.build(),
            Phase::Counting => return self.rename_if_complete(last_reply),
            Phase::SettingExpiry => {
                self.batch = vec![command(&[b"RENAMENX", &self.temporary[..], self.key.name()])];
                self.phase = Phase::Renaming;
            }
            Phase::Renaming if *last_reply == Reply::Integer(0) => {
                self.batch = vec![command(&[b"DEL", &self.temporary[..]])];
                self.phase = Phase::Yielding;
            }
            Phase::Renaming => return WriteStep::Written,
            Phase::Yielding => return WriteStep::Exists,
            Phase::Discarding(failure) => match failure.take() {
                Some(failure) => return WriteStep::Failed(failure),
                None => *self = Self::start(self.key, self.attempt + 1, self.keeps_existing),
            },
        }
        WriteStep::Continue
    }

    fn rename_if_complete(&mut self, length: &Reply) -> WriteStep {
        let expected = self.key.expected_length(wall_ms() + MAX_CLOCK_SKEW_MS);
        if !matches!(length, Reply::Integer(length) if expected.contains(&(*length as usize))) {
            return self
                .restart("its temporary key lost elements, possibly to eviction, or the input repeats an element");
        }
        let temporary = &self.temporary[..];
        let set_expiry = match self.key.expires_ms() {
            Some(time) => command(&[b"PEXPIREAT", temporary, time.to_string().as_bytes()]),
            None => command(&[b"PERSIST", temporary]),
        };
        (self.batch, self.phase) = if self.keeps_existing {
            (vec![set_expiry], Phase::SettingExpiry)
        } else {
            (vec![set_expiry, command(&[b"RENAME", temporary, self.key.name()])], Phase::Renaming)
        };
        WriteStep::Continue
    }

    fn handle_refusal(&mut self, cause: ClientError) -> WriteStep {
        let is_gone = matches!(&cause, ClientError::Refused(why) if MISSING_KEY_ERRORS.contains(&why.as_str()));
        match &mut self.phase {
            Phase::Discarding(failure) => WriteStep::Failed(failure.take().unwrap_or(cause.into())),
            // The user may not ask, and `RENAMENX` decides.
            Phase::Checking => {
                self.build();
                WriteStep::Continue
            }
            Phase::Renaming if is_gone && self.may_be_renamed => WriteStep::Written,
            Phase::Renaming if is_gone && may_have_expired(self.key, wall_ms() + MAX_CLOCK_SKEW_MS) => {
                WriteStep::Expired
            }
            _ if is_gone => self.restart("its temporary key was deleted or evicted"),
            _ => self.discard(Some(cause.into())),
        }
    }

    fn restart(&mut self, why: &str) -> WriteStep {
        let give_up = || Failure::Staging { key: Blob(self.key.name().clone()).to_string(), why: why.to_owned() };
        self.discard((self.attempt >= MAX_ATTEMPTS).then(give_up))
    }

    fn discard(&mut self, failure: Option<Failure>) -> WriteStep {
        self.batch = vec![command(&[b"DEL", &self.temporary[..]])];
        self.phase = Phase::Discarding(failure);
        WriteStep::Continue
    }
}

/// A number whose decimal text hashes to this slot. It is the hash tag that puts a temporary key there.
pub fn tag_of(slot: Slot) -> u32 {
    static TAGS: LazyLock<Vec<u32>> = LazyLock::new(|| {
        let (mut tags, mut missing) = (vec![0; usize::from(SLOTS)], SLOTS);
        for number in 1u32.. {
            let tag = &mut tags[usize::from(Slot::of_key(number.to_string().as_bytes()).0)];
            if *tag == 0 {
                (*tag, missing) = (number, missing - 1);
            }
            if missing == 0 {
                break;
            }
        }
        tags
    });
    TAGS[usize::from(slot.0)]
}

pub fn temporary_name(slot: Slot) -> Bytes {
    format!("keyval-staging:{{{}}}:{:016x}", tag_of(slot), rand::random::<u64>()).into()
}

fn may_have_expired(key: &dyn Collection, latest_ms: u64) -> bool {
    let has_no_lasting_field =
        key.kind().descriptor().has_expiring_items && key.expected_length(latest_ms).contains(&0);
    has_no_lasting_field || key.expires_ms().is_some_and(|time| time <= latest_ms)
}

#[cfg(test)]
mod tests {
    use super::*;

    struct List(Bytes);

    impl Collection for List {
        fn name(&self) -> &Bytes {
            &self.0
        }

        fn kind(&self) -> Kind {
            Kind::List
        }

        fn expires_ms(&self) -> Option<u64> {
            None
        }

        fn ends_ms(&self) -> u64 {
            u64::MAX
        }

        fn commands(&self, temporary: Bytes) -> Commands<'_> {
            Box::new(std::iter::once(command(&[b"RPUSH", &temporary[..], b"x"])))
        }

        fn expected_length(&self, _: u64) -> RangeInclusive<usize> {
            1..=1
        }
    }

    #[test]
    fn a_key_that_is_never_overwritten_gets_its_name_only_after_its_final_expiry() {
        let list = List("list".into());
        let mut staging = Staging::unless_exists(&list);
        let temporary = staging.temporary.clone();
        let done = || Outcome::Done(Reply::Integer(1));
        staging.advance(vec![Outcome::Done(Reply::Integer(0))]);
        staging.advance(vec![done(), done(), done()]);
        let persist = [command(&[b"PERSIST", &temporary[..]])];
        assert_eq!(staging.batch(), persist);
        staging.advance(vec![Outcome::NotApplied(ClientError::Refused("MOVED 1 a:7234".into()))]);
        assert_eq!(staging.batch(), persist);
        staging.advance(vec![done()]);
        assert_eq!(staging.batch(), [command(&[b"RENAMENX", &temporary[..], b"list"])]);
        assert!(matches!(staging.advance(vec![done()]), WriteStep::Written));
    }

    #[test]
    fn a_key_whose_rename_had_an_unknown_outcome_is_not_taken_for_another_clients() {
        let list = List("list".into());
        let integer = |number| Outcome::Done(Reply::Integer(number));
        let renaming = || {
            let mut staging = Staging::unless_exists(&list);
            staging.advance(vec![integer(0)]);
            staging.advance(vec![integer(1), integer(1), integer(1)]);
            staging.advance(vec![integer(1)]);
            let rename = staging.batch().to_vec();
            staging.advance(vec![Outcome::Uncertain(ClientError::Refused("UNCERTAIN outcome".into()))]);
            assert_eq!(staging.batch(), rename);
            staging
        };
        let gone = Outcome::Refused(ClientError::Refused("ERR no such key".into()));
        assert!(matches!(renaming().advance(vec![gone]), WriteStep::Written));
        let mut staging = renaming();
        staging.advance(vec![integer(0)]);
        assert!(matches!(staging.advance(vec![integer(1)]), WriteStep::Exists));
    }
}
