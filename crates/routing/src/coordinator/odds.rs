//! Remembers which shortcuts have paid lately. A wrong guess costs time, and changes no result.

use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use twox_hash::XxHash3_64;

/// Scripts whose names have the same hash modulo this share their record.
const SCRIPT_RECORDS: usize = 256;

/// A script that keeps failing is still tried once in two to the power of this many runs.
const MAX_FAILURES: u8 = 8;

/// The score of deletions rises with each that finds no key, and falls with any other. They read
/// first in its upper half.
const MAX_DELETION_SCORE: u8 = 7;

#[derive(Debug)]
pub(super) struct Odds {
    scripts: [ScriptRecord; SCRIPT_RECORDS],
    deletion_score: u8,
}

#[derive(Clone, Copy, Debug, Default)]
struct ScriptRecord {
    /// How many optimistic runs in a row have not committed.
    failures: u8,
    /// How many of the next runs go straight to the steps.
    skips: u16,
}

impl Default for Odds {
    fn default() -> Self {
        Self { scripts: [ScriptRecord::default(); SCRIPT_RECORDS], deletion_score: 0 }
    }
}

pub(super) fn is_deletion(request: &RangeRequest) -> bool {
    request.words.first().is_some_and(|name| name.eq_ignore_ascii_case(b"del") || name.eq_ignore_ascii_case(b"unlink"))
}

impl Odds {
    fn record_of(&mut self, script: &RangeRequest) -> &mut ScriptRecord {
        &mut self.scripts[XxHash3_64::oneshot(&script.words[1]) as usize % SCRIPT_RECORDS]
    }

    /// Whether this run of a script is to be optimistic.
    pub fn tries_script(&mut self, script: &RangeRequest) -> bool {
        let record = self.record_of(script);
        let skips = record.skips;
        record.skips = skips.saturating_sub(1);
        skips == 0
    }

    /// Notes how an optimistic run has ended.
    pub fn note_script(&mut self, script: &RangeRequest, has_committed: bool) {
        let record = self.record_of(script);
        record.failures = if has_committed { 0 } else { MAX_FAILURES.min(record.failures + 1) };
        record.skips = (1 << record.failures) - 1;
    }

    /// Whether a `DEL` is likely to find none of its keys, so that a read would spare it the commit.
    pub fn deletions_miss(&self) -> bool {
        self.deletion_score > MAX_DELETION_SCORE / 2
    }

    /// Notes the reply to any request.
    pub fn note_reply(&mut self, request: &RangeRequest, reply: &Reply) {
        self.deletion_score = match reply {
            Reply::Integer(0) if is_deletion(request) => MAX_DELETION_SCORE.min(self.deletion_score + 1),
            Reply::Integer(_) if is_deletion(request) => self.deletion_score.saturating_sub(1),
            _ => return,
        };
    }
}

#[cfg(test)]
mod tests {
    use keyval_types::{Address, Database};

    use super::*;

    fn request(words: &[&'static str]) -> RangeRequest {
        let words = words.iter().copied().map(bytes::Bytes::from).collect();
        RangeRequest::command(Address::Coordinator(Database::ZERO), words, true)
    }

    #[test]
    fn a_script_that_always_fails_is_rarely_tried_until_it_succeeds() {
        let script = request(&["EVALSHA", "abc", "0"]);
        let mut odds = Odds::default();
        let mut tries = |has_committed| {
            let mut run = || odds.tries_script(&script).then(|| odds.note_script(&script, has_committed));
            (0..1_000).filter_map(|_| run()).count()
        };
        assert_eq!(tries(false), 10);
        assert!(tries(true) > 700);
    }

    #[test]
    fn deletions_read_first_only_while_most_find_nothing() {
        let deletion = request(&["DEL", "a", "b"]);
        let mut odds = Odds::default();
        let mut after = |counts: &[i64]| {
            counts.iter().for_each(|count| odds.note_reply(&deletion, &Reply::Integer(*count)));
            odds.deletions_miss()
        };
        assert!(!after(&[0, 0, 0]));
        assert!(after(&[0, 0, 2, 0, 0, 0, 0]));
        assert!(!after(&[1, 2, 1, 1]));
    }
}
