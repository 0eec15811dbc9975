//! Transactions: the commands of every family inside `MULTI`, and random sequences of the transaction commands themselves.

use crate::generator::Random;
use crate::mesh::Mesh;
use crate::resp::{Command, Value, command, display};
use crate::runner::{self, Subject};
use crate::valkey::Valkey;
use crate::{ALL_RANGES, Client, NODES, ONE_RANGE, templates};

/// Sends each pipeline to keyval as a transaction. Valkey gets the bare commands, which must have the same replies.
struct Wrapping {
    client: Client,
    wrapped: usize,
}

impl Subject for Wrapping {
    fn reset(&mut self, resp3: bool, variant: u64) -> String {
        self.client.reset(resp3, variant) + ", inside MULTI"
    }

    /// A transaction that is refused has no effect, so it is split until the refused command is alone.
    fn pipeline(&mut self, commands: &[Command]) -> Vec<Value> {
        let transaction = [&[command("MULTI")], commands, &[command("EXEC")]].concat();
        let reply = self.client.pipeline(&transaction).pop().expect("the reply to EXEC");
        if !reply.is_error() {
            assert_eq!(reply.items().len(), commands.len());
            self.wrapped += commands.len();
            return reply.items().to_vec();
        }
        assert!(reply.bytes().starts_with(b"EXECABORT"), "{reply:?}");
        match commands.split_at(commands.len() / 2) {
            ([], alone) => self.client.pipeline(alone),
            (first, second) => [self.pipeline(first), self.pipeline(second)].concat(),
        }
    }
}

fn compare_inside_multi(prefix: &str) {
    let Some(mut valkey) = Valkey::start() else { return };
    let mesh = Mesh::start(NODES);
    compare_wrapped(Client { connection: mesh.connect(0), mesh }, &mut valkey, prefix, 8_000);
}

pub fn compare_wrapped(client: Client, valkey: &mut Valkey, prefix: &str, commands: usize) -> Client {
    let mut subject = Wrapping { client, wrapped: 0 };
    runner::run(&mut subject, valkey, templates(prefix).path(), commands);
    assert!(subject.wrapped > 0);
    subject.client.mesh.verify();
    subject.client
}

#[test]
fn commands_inside_multi_reply_like_valkey() {
    compare_inside_multi(ONE_RANGE);
}

#[test]
fn commands_inside_multi_reply_like_valkey_with_keys_on_all_nodes() {
    compare_inside_multi(ALL_RANGES);
}

/// Each with its weight. `$` stands for a key.
const LINES: &[(usize, &str)] = &[
    (14, "MULTI"),
    (18, "EXEC"),
    (2, "DISCARD"),
    (6, "WATCH $"),
    (3, "WATCH $ $"),
    (2, "UNWATCH"),
    (4, "SET $ 7"),
    (2, "SET $ text NX"),
    (6, "INCR $"),
    (6, "GET $"),
    (2, "MGET $ $"),
    (3, "DEL $"),
    (3, "RPUSH $ a b"),
    (3, "LPOP $"),
    (2, "PEXPIREAT $ 4200000000000"),
    (1, "PEXPIREAT $ 1"),
    (2, "PERSIST $"),
    (1, "RENAME $ $"),
    (1, "MSET $ 1 $"),
    (2, "PING"),
    (1, "PING too many"),
    (1, "ECHO text"),
    (1, "SELECT 0"),
    (1, "SELECT x"),
    (1, "CLIENT SETNAME first"),
    (1, "CLIENT SETNAME second"),
    (2, "CLIENT GETNAME"),
    (1, "NOSUCH $"),
    (1, "GET"),
    (1, "EXEC now"),
    (1, "DISCARD now"),
    (1, "WATCH"),
    (1, "RESET"),
];

/// Commands that reach other databases, and scripts with keys that they do not declare.
const FAR_REACHING_LINES: &[(usize, &str)] = &[
    (5, "SELECT 0"),
    (2, "SELECT 1"),
    (2, "SELECT 2"),
    (2, "MOVE $ 0"),
    (2, "MOVE $ 1"),
    (1, "COPY $ $ DB 0"),
    (1, "COPY $ $ DB 2 REPLACE"),
    (1, "SWAPDB 1 2"),
    (1, "DBSIZE"),
    (1, "MSETNX $ 1 $ 2"),
    (2, "LMOVE $ $ LEFT RIGHT"),
    (2, "EVAL return{redis.pcall('incr',KEYS[1]),redis.pcall('incr',ARGV[1])} 1 $ $"),
    (1, "EVAL redis.call('select',1)return(redis.pcall('incr',KEYS[1])) 1 $"),
    (1, "EVAL redis.call('select',0)return(redis.call('move',ARGV[1],2)) 0 $"),
];

pub fn all_lines() -> Vec<(usize, &'static str)> {
    [LINES, FAR_REACHING_LINES].concat()
}

fn random_command(lines: &[(usize, &str)], prefix: &str, random: &mut Random) -> Command {
    let lines: Vec<&str> = lines.iter().flat_map(|(weight, line)| std::iter::repeat_n(*line, *weight)).collect();
    let line = lines[random.below(lines.len())];
    let argument = |word: &str| if word == "$" { format!("{prefix}{}", random.below(3)).into() } else { word.into() };
    line.split(' ').map(argument).collect()
}

#[test]
fn sequences_of_multi_exec_and_watch_reply_like_valkey() {
    compare_sequences(LINES, ONE_RANGE);
}

#[test]
fn sequences_over_all_ranges_and_several_databases_reply_like_valkey() {
    compare_sequences(&all_lines(), ALL_RANGES);
}

fn compare_sequences(lines: &[(usize, &str)], prefix: &str) {
    let Some(mut valkey) = Valkey::start() else { return };
    compare_rounds(&Mesh::start(NODES), &mut valkey, lines, prefix, 30, Watches::Exact);
}

/// Whether keyval may fail a `WATCH` of keys that nobody has changed.
#[derive(Clone, Copy, PartialEq, Eq)]
pub enum Watches {
    Exact,
    MayFail,
}

/// Follows the watches of a connection, and returns whether this is an `EXEC` that one of them has failed.
fn is_failed_watch(command: &Command, reply: &Value, is_watching: &mut bool) -> bool {
    let has_failed = *is_watching && command[0] == b"EXEC" && matches!(reply, Value::Null(_));
    let has_run = if reply.is_error() { reply.bytes().starts_with(b"EXECABORT") } else { reply.bytes() != b"QUEUED" };
    if has_run {
        match &command[0][..] {
            b"WATCH" => *is_watching = true,
            b"EXEC" | b"DISCARD" | b"UNWATCH" | b"RESET" => *is_watching = false,
            _ => {}
        }
    }
    has_failed
}

pub fn compare_rounds(
    mesh: &Mesh,
    valkey: &mut Valkey,
    lines: &[(usize, &str)],
    prefix: &str,
    rounds: usize,
    watches: Watches,
) {
    let mut random = Random(runner::setting("DIFFERENTIAL_SEED", 1) as u64);
    for round in 0..rounds {
        let (mut ours, mut history, mut is_watching) = (mesh.connect(round % NODES), Vec::new(), false);
        valkey.connection.call("RESET");
        valkey.connection.reset(round % 2 == 1);
        ours.reset(round % 2 == 1);
        for _ in 0..40 {
            let batch: Vec<Command> =
                (0..=random.below(12)).map(|_| random_command(lines, prefix, &mut random)).collect();
            let (mut expected, mut forwarded) = (ours.pipeline(&batch), batch.clone());
            for (sent, reply) in forwarded.iter_mut().zip(&mut expected) {
                // Valkey must drop the transaction that keyval has dropped.
                if watches == Watches::MayFail && is_failed_watch(sent, reply, &mut is_watching) {
                    (*sent, *reply) = (command("DISCARD"), Value::Scalar(b'+', b"OK".to_vec()));
                }
            }
            let replies = expected.into_iter().zip(valkey.connection.pipeline(&forwarded));
            for (command, (ours, theirs)) in forwarded.iter().zip(replies) {
                history.push(display(command));
                assert_eq!(ours, theirs, "round {round}: {:#?}", &history[history.len().saturating_sub(20)..]);
            }
        }
    }
    mesh.verify();
}
