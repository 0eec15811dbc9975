//! Compares the engine with Valkey on random commands, without a node or a network. tests/differential at the root of the
//! repository has the shared code and the templates.

#[path = "../../../tests/differential/compare.rs"]
mod compare;
#[path = "../../../tests/differential/generator.rs"]
mod generator;
#[path = "../../../tests/differential/resp.rs"]
mod resp;
#[path = "../../../tests/differential/runner.rs"]
mod runner;
#[path = "../../../tests/differential/template.rs"]
mod template;
#[path = "../../../tests/differential/valkey.rs"]
mod valkey;

use std::collections::BTreeMap;
use std::os::unix::net::UnixStream;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use keyval_engine::commands::{
    Args, COMMANDS, Call, ChangeLog, CommandError, DataCommand, Flags, KeyMap, Options, ReplyWriter, SUBCOMMANDS, Txn,
};
use keyval_engine::keyspace::{Amount, Keyspace};
use keyval_messages::chain::MAX_COPIED_BYTES;
use keyval_resp::{Protocol, encode};
use keyval_types::{Database, KeyspaceEvents, Now};

use crate::generator::{Random, generate};
use crate::resp::{Command, Connection, Value, command, display, parse};
use crate::runner::Subject;
use crate::template::Family;

/// Longer strings make the encoding writer fall back to a value.
const MAX_ENCODED_VALUE_BYTES: usize = 1000;
/// Small limits make large collections of a few elements.
const PACKED_BYTES: [usize; 4] = [0, 24, 100, MAX_COPIED_BYTES];
/// So little is swept after each command that commands run beside the elements of deleted collections.
const SWEEP: Amount = Amount { keys: 2, bytes: usize::MAX };

#[derive(Default)]
struct Engine {
    keyspace: Keyspace,
    /// Receives only the changes.
    replica: Keyspace,
    log: ChangeLog,
    protocol: Protocol,
    options: Options,
    encodes_in_place: bool,
    /// Every command is rolled back once before it counts, as on a head that has to block it.
    retries: bool,
    /// The notifications so far, each as its channel and payload.
    events: Vec<String>,
}

impl Engine {
    fn execute(&mut self, command: &Command) -> Value {
        let arguments: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let Some(call) = Call::new(Args(&arguments)) else {
            let error = lookup(command).map(|found| CommandError::WrongArity(found.name).to_string());
            return Value::error(error.as_deref().unwrap_or("ERR unknown command"));
        };
        if self.retries {
            self.run(call, false);
            self.log.roll_back(&mut self.keyspace);
        }
        let output = self.run(call, self.encodes_in_place).or_else(|| self.run(call, false)).expect("a reply");
        self.commit();
        let mut rest = &output[..];
        let reply = Value::read(&mut rest).expect("a complete reply");
        assert!(rest.is_empty(), "bytes follow the reply {reply:?}");
        reply
    }

    fn commit(&mut self) {
        self.events.extend(self.log.outbox.take().iter().map(|event| show_event(&event.channel, &event.message)));
        self.log.to_changes().iter().for_each(|change| self.replica.apply(change));
        self.log.apply(&mut self.keyspace, drop);
        self.log.finish(drop);
        for change in &self.keyspace.sweep(SWEEP) {
            self.keyspace.apply(change);
            self.replica.apply(change);
        }
        let contents = |keyspace: &Keyspace| (keyspace.digest(), keyspace.element_count(), keyspace.data_bytes());
        assert_eq!(contents(&self.replica), contents(&self.keyspace), "the replica differs from the head");
    }

    /// Returns the encoded reply, or None if it was too large to encode in place.
    fn run(&mut self, call: Call<'_>, encodes_in_place: bool) -> Option<BytesMut> {
        let mut output = BytesMut::new();
        let mut reply = match encodes_in_place {
            true => ReplyWriter::encoding(&mut output, self.protocol, MAX_ENCODED_VALUE_BYTES),
            false => ReplyWriter::building(),
        };
        let now = Now { wall_ms: runner::wall_ms(), ..Now::default() };
        let mut txn = Txn::new(&mut self.keyspace, &mut self.log, now);
        txn.configure(self.options);
        if let Err(error) = call.run(&mut txn, &mut reply) {
            self.log.roll_back(&mut self.keyspace);
            reply.replace(error.into());
        }
        if reply.overflowed() {
            self.log.roll_back(&mut self.keyspace);
            return None;
        }
        if let Some(value) = reply.take_value() {
            encode(&value, self.protocol, &mut output);
        }
        Some(output)
    }
}

/// The table entry that a command names, whatever its arity.
fn lookup(command: &Command) -> Option<&'static DataCommand> {
    let names = [command[0].clone(), command[..command.len().min(2)].join(&b'|')];
    let is_named = |entry: &&DataCommand| names.iter().any(|name| name.eq_ignore_ascii_case(entry.name.as_bytes()));
    COMMANDS.into_iter().chain(SUBCOMMANDS).find(is_named)
}

impl Subject for Engine {
    fn reset(&mut self, resp3: bool, variant: u64) -> String {
        let protocol = if resp3 { Protocol::Resp3 } else { Protocol::Resp2 };
        let (encodes_in_place, retries) = (variant & 1 != 0, variant & 2 != 0);
        let packed_bytes = PACKED_BYTES[(variant >> 2) as usize % PACKED_BYTES.len()];
        let options = Options { packed_bytes, follows_redis_8: self.options.follows_redis_8, ..Options::default() };
        *self = Self { protocol, options, encodes_in_place, retries, ..Self::default() };
        format!("packed_bytes {packed_bytes}, encodes_in_place {encodes_in_place}, retries {retries}")
    }

    /// Unknown subcommands, `HELP` and commands that reach another database or slot are answered outside the engine.
    fn accepts(&self, command: &Command) -> bool {
        let arguments: Vec<&[u8]> = command.iter().map(Vec::as_slice).collect();
        let leaves =
            |call: Call<'_>| call.leaves_database(Database::ZERO) || call.leaves_slot(KeyMap::Sharded(1).into());
        if Call::new(Args(&arguments)).is_some_and(leaves) {
            return false;
        }
        let parent = format!("{}|", String::from_utf8_lossy(&command[0]).to_lowercase());
        !SUBCOMMANDS.iter().any(|entry| entry.name.starts_with(&parent)) || lookup(command).is_some()
    }

    fn pipeline(&mut self, commands: &[Command]) -> Vec<Value> {
        let mut replies = Vec::new();
        for command in commands {
            let Ok(reply) = catch_unwind(AssertUnwindSafe(|| self.execute(command))) else { break };
            replies.push(reply);
        }
        replies.resize(commands.len(), Value::error("the engine panicked"));
        replies
    }
}

#[test]
fn the_engine_replies_like_valkey() {
    let Some(mut valkey) = valkey::Valkey::start() else { return };
    runner::run(&mut Engine::default(), &mut valkey, &templates(), 30_000);
}

#[test]
fn the_engine_replies_like_redis_to_what_valkey_lacks() {
    let Some(mut redis) = valkey::Valkey::start_redis() else { return };
    let mut engine = Engine::default();
    engine.options.follows_redis_8 = true;
    runner::run(&mut engine, &mut redis, &templates().with_file_name("redis_8_templates"), 15_000);
}

#[test]
fn the_engine_notifies_like_redis_of_what_valkey_lacks() {
    let Some(mut redis) = valkey::Valkey::start_redis() else { return };
    let (mut subscriber, mut engine) = (redis.connect(), Engine::default());
    subscriber.call("PSUBSCRIBE *");
    redis.connection.call("CONFIG SET notify-keyspace-events EAnm");
    engine.options.events = KeyspaceEvents::parse(b"EAnm").expect("known flags");
    let lines = "DIGEST k;DELEX k;DELEX k IFEQ v;SET k v IFNE w;DELEX k IFNE w;INCREX n EX 100;INCREX n UBOUND 0;\
        INCREX n EX 200 ENX;INCREX n BYFLOAT 1 PERSIST;INCREX n PERSIST;BITOP ONE b n;INCREX n PXAT 1;\
        XDELEX s IDS 1 1;XACKDEL s g IDS 1 1;XADD s 1 f v;XADD s 2 f v;XADD s 3 f v;XGROUP CREATE s g 0;\
        XREADGROUP GROUP g c CLAIM 0 STREAMS s >;XNACK s g FAIL IDS 1 1;XDELEX s ACKED IDS 1 1;XACKDEL s g IDS 1 1;\
        XTRIM s MAXLEN 0 ACKED;XTRIM s MAXLEN 1 DELREF;XCFGSET s IDMP-MAXSIZE 5;XADD s IDMP p i * f v;XADD s IDMP p i * f v";
    for line in lines.split(';') {
        engine.execute(&command(line));
        redis.connection.call(line);
        assert_eq!(std::mem::take(&mut engine.events), received_events(&mut subscriber), "{line}");
    }
}

fn templates() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../../tests/differential/templates")
}

fn show_event(channel: &[u8], payload: &[u8]) -> String {
    format!("{} {}", channel.escape_ascii(), payload.escape_ascii())
}

/// The notifications that have reached a subscriber of Valkey.
fn received_events(subscriber: &mut Connection<UnixStream>) -> Vec<String> {
    let ping = command("PING");
    subscriber.send(std::slice::from_ref(&ping));
    let messages =
        std::iter::repeat_with(|| subscriber.receive(&ping).leaves()).take_while(|message| message.len() == 4);
    messages.map(|message| show_event(&message[2], &message[3])).collect()
}

/// How often a command reports one missing key depends on how often it looks the key up, and their order on that of a set.
fn without_repeated_misses(events: Vec<String>) -> Vec<String> {
    let is_new = |(index, event): &(usize, &String)| !event.contains("keymiss") || !events[..*index].contains(event);
    let mut events: Vec<String> = events.iter().enumerate().filter(is_new).map(|(_, event)| event.clone()).collect();
    events.chunk_by_mut(|one, next| one.contains("keymiss") && next.contains("keymiss")).for_each(<[String]>::sort);
    events
}

fn has_past_expiry(command: &Command) -> bool {
    let is_absolute = |option: &[u8]| option.to_ascii_uppercase().ends_with(b"XAT");
    command.windows(2).any(|pair| is_absolute(&pair[0]) && parse::<u64>(&pair[1]).is_some_and(|time| time < 1 << 30))
}

#[test]
fn the_engine_notifies_like_valkey() {
    let Some(mut valkey) = valkey::Valkey::start() else { return };
    let (families, mut subscriber) = (Family::load_all(&templates(), None), valkey.connect());
    subscriber.call("PSUBSCRIBE *");
    let (mut random, mut engine) = (Random(runner::setting("DIFFERENTIAL_SEED", 1) as u64), Engine::default());
    let (mut differences, mut compared) = (BTreeMap::new(), 0);
    for round in 0..runner::setting("DIFFERENTIAL_COMMANDS", 30_000) / 100 {
        let flags = ["EAnm", "EAnm", "KEA", "Kg$lx", "Eshzt"][random.below(5)];
        valkey.connection.reset(false);
        received_events(&mut subscriber);
        valkey.connection.call(&format!("CONFIG SET notify-keyspace-events {flags}"));
        engine.reset(false, random.next());
        engine.options.events = KeyspaceEvents::parse(flags.as_bytes()).expect("known flags");
        let chosen = [round, round, round, random.below(families.len())].map(|index| &families[index % families.len()]);
        for _ in 0..100 {
            let (command, template) = generate(chosen[random.below(chosen.len())], &mut random);
            // After a random result the two would hold different data.
            if template.rules.is_random || template.rules.has_auto_id || !engine.accepts(&command) {
                continue;
            }
            // A command that fails sends nothing here, unless it is a script that has written. Valkey might wait for ever in place of a null.
            let (digest, reply) = (engine.keyspace.digest(), engine.execute(&command));
            let may_block = lookup(&command).is_some_and(|entry| entry.flags.has(Flags::BLOCKING));
            if (reply.is_error() || may_block && matches!(reply, Value::Null(_))) && engine.keyspace.digest() == digest
            {
                engine.events.clear();
                continue;
            }
            // Valkey's events name the wrong key if that is spelled like an option.
            if command[0].eq_ignore_ascii_case(b"HSETEX") && !command[1].starts_with(b"{t}") {
                break;
            }
            // Valkey leaves such keys for its expiry cycle, so their events come at any time.
            if command[0].eq_ignore_ascii_case(b"MSETEX") && has_past_expiry(&command) {
                break;
            }
            let reply = valkey.connection.pipeline(std::slice::from_ref(&command));
            let ours = without_repeated_misses(std::mem::take(&mut engine.events));
            let theirs = without_repeated_misses(received_events(&mut subscriber));
            compared += ours.len();
            if ours != theirs {
                let report =
                    format!("{:.300}\n  keyval: {ours:?}\n  valkey: {theirs:?} with {reply:?}\n", display(&command));
                differences.insert(command[0].to_ascii_uppercase(), report);
                break;
            }
        }
    }
    assert!(differences.is_empty() && compared > 0, "{}", differences.into_values().collect::<String>());
}
