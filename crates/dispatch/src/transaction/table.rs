//! The table entries of the transaction commands.

use super::Control;
use crate::spec::{DEFAULTS, Flags, KeyPlaces, Spec, Work};

const FLAGS: Flags = Flags::NOSCRIPT.and(Flags::LOADING).and(Flags::STALE);
const FAST: Flags = FLAGS.and(Flags::FAST).and(Flags::ALLOW_BUSY);
const TRANSACTION: Spec = Spec { flags: FAST, group: "transactions", categories: &["transaction"], ..DEFAULTS };

pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "multi",
        flags: FAST.and(Flags::NO_MULTI),
        since: "1.2.0",
        summary: "Starts to queue the commands of a transaction.",
        work: Work::Transaction(Control::Multi),
        ..TRANSACTION
    },
    Spec {
        name: "exec",
        flags: FLAGS.and(Flags::SKIP_COMMANDLOG),
        since: "1.2.0",
        summary: "Executes the queued commands atomically.",
        complexity: "That of the queued commands",
        work: Work::Transaction(Control::Exec),
        ..TRANSACTION
    },
    Spec {
        name: "discard",
        since: "2.0.0",
        summary: "Drops the queued commands and stops watching keys.",
        complexity: "O(N) in the number of queued commands",
        work: Work::Transaction(Control::Discard),
        ..TRANSACTION
    },
    Spec {
        name: "watch",
        arity: -2,
        flags: FAST.and(Flags::NO_MULTI),
        keys: KeyPlaces::ALL,
        key_flags: &["RO"],
        since: "2.2.0",
        summary: "Makes the next EXEC fail if one of these keys changes.",
        complexity: "O(1) per key",
        work: Work::Transaction(Control::Watch),
        ..TRANSACTION
    },
    Spec {
        name: "unwatch",
        since: "2.2.0",
        summary: "Stops watching keys.",
        work: Work::Transaction(Control::Unwatch),
        ..TRANSACTION
    },
];
