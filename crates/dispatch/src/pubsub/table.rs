//! The table entries of the pub/sub commands.

use keyval_messages::client::Reply;
use keyval_messages::pubsub::Topic;

use super::{Command, channels, subscribers};
use crate::help::help;
use crate::spec::{DEFAULTS, Flags, KeyPlaces, Spec, Work};

const ALWAYS: Flags = Flags::LOADING.and(Flags::STALE);
const FLAGS: Flags = ALWAYS.and(Flags::PUBSUB);
const QUERY: Spec = Spec { arity: -2, flags: FLAGS, group: "pubsub", since: "2.8.0", ..DEFAULTS };
const SUBSCRIPTION: Spec =
    Spec { flags: FLAGS.and(Flags::NOSCRIPT), since: "2.0.0", complexity: "O(1) per name", ..QUERY };
const SHARDED: Spec = Spec { keys: KeyPlaces::ALL, key_flags: &["not_key"], since: "7.0.0", ..SUBSCRIPTION };
const PUBLISH: Spec = Spec {
    name: "publish",
    arity: 3,
    flags: FLAGS.and(Flags::FAST).and(Flags::MAY_WRITE),
    summary: "Sends a message to the subscribers of a channel on all nodes.",
    complexity: "O(N) in the number of subscribers and patterns",
    work: Work::PubSub(Command::Publish { is_sharded: false }),
    ..SUBSCRIPTION
};

pub(crate) const COMMANDS: &[Spec] = &[
    Spec {
        name: "subscribe",
        summary: "Listens to channels.",
        work: Work::PubSub(Command::Subscribe(Topic::Channel)),
        ..SUBSCRIPTION
    },
    Spec {
        name: "unsubscribe",
        arity: -1,
        summary: "Stops listening to channels.",
        work: Work::PubSub(Command::Unsubscribe(Topic::Channel)),
        ..SUBSCRIPTION
    },
    Spec {
        name: "psubscribe",
        summary: "Listens to the channels that match patterns.",
        work: Work::PubSub(Command::Subscribe(Topic::Pattern)),
        ..SUBSCRIPTION
    },
    Spec {
        name: "punsubscribe",
        arity: -1,
        summary: "Stops listening to patterns.",
        work: Work::PubSub(Command::Unsubscribe(Topic::Pattern)),
        ..SUBSCRIPTION
    },
    Spec {
        name: "ssubscribe",
        summary: "Listens to shard channels.",
        work: Work::PubSub(Command::Subscribe(Topic::ShardChannel)),
        ..SHARDED
    },
    Spec {
        name: "sunsubscribe",
        arity: -1,
        summary: "Stops listening to shard channels.",
        work: Work::PubSub(Command::Unsubscribe(Topic::ShardChannel)),
        ..SHARDED
    },
    PUBLISH,
    Spec {
        name: "spublish",
        arity: 3,
        flags: PUBLISH.flags,
        keys: KeyPlaces::ONE,
        summary: "Sends a message to the subscribers of a shard channel on all nodes.",
        complexity: "O(N) in the number of subscribers",
        work: Work::PubSub(Command::Publish { is_sharded: true }),
        ..SHARDED
    },
    Spec {
        name: "pubsub",
        flags: Flags::NONE,
        summary: "A container for queries about subscriptions.",
        complexity: "See the subcommands",
        subcommands: SUBCOMMANDS,
        ..QUERY
    },
];

const SUBCOMMANDS: &[Spec] = &[
    Spec {
        name: "pubsub|channels",
        summary: "Lists the channels that have subscribers.",
        complexity: "O(N) in the number of channels",
        work: Work::PubSub(Command::Query(|broker, scope, args| channels(broker, Topic::Channel, scope, args))),
        ..QUERY
    },
    Spec {
        name: "pubsub|numsub",
        summary: "Counts the subscribers of channels.",
        complexity: "O(1) per channel",
        work: Work::PubSub(Command::Query(|broker, scope, args| subscribers(broker, Topic::Channel, scope, args))),
        ..QUERY
    },
    Spec {
        name: "pubsub|numpat",
        arity: 2,
        summary: "Counts the distinct patterns that have subscribers.",
        complexity: "O(N) in the number of patterns",
        work: Work::PubSub(Command::Query(|broker, scope, _| {
            Reply::Integer(broker.names(Topic::Pattern, scope).count() as i64)
        })),
        ..QUERY
    },
    Spec {
        name: "pubsub|shardchannels",
        since: "7.0.0",
        summary: "Lists the shard channels that have subscribers.",
        complexity: "O(N) in the number of shard channels",
        work: Work::PubSub(Command::Query(|broker, scope, args| channels(broker, Topic::ShardChannel, scope, args))),
        ..QUERY
    },
    Spec {
        name: "pubsub|shardnumsub",
        since: "7.0.0",
        summary: "Counts the subscribers of shard channels.",
        complexity: "O(1) per channel",
        work: Work::PubSub(Command::Query(|broker, scope, args| subscribers(broker, Topic::ShardChannel, scope, args))),
        ..QUERY
    },
    Spec {
        name: "pubsub|help",
        arity: 2,
        flags: ALWAYS,
        since: "6.2.0",
        summary: "Lists the subcommands.",
        work: Work::Connection(|_, _, _| help(SUBCOMMANDS)),
        ..QUERY
    },
];
