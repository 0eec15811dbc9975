//! The memory meter may stop any command at any point. The command then has no effect, and otherwise its usual one.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;
use keyval_engine::commands::transaction::{exec_call, exec_request};
use keyval_engine::commands::{Args, COMMANDS, Call, ChangeLog, ReplyWriter, SUBCOMMANDS, Txn, arg_list};
use keyval_engine::keyspace::Keyspace;
use keyval_engine::keyspace::compression::{Compressor, Encoder, Goal, release_copies, take_copied_bytes};
use keyval_messages::chain::Change;
use keyval_messages::client::Reply;
use keyval_meter::{Budget, OutOfMemory};
use keyval_types::{Database, Now};

use crate::wide::{SCRIPT, families};

#[global_allocator]
static ALLOCATOR: tikv_jemallocator::Jemalloc = tikv_jemallocator::Jemalloc;

const COUNT: usize = 1_200;

/// The budgets that are tried grow up to this size. Only the commands that fill a sparse value need more.
const MAX_BUDGET: usize = 32 << 20;

fn value(number: usize) -> String {
    format!(r#"{{"id":{number},"steps":"{}"}}"#, "render,queue,retry;".repeat(20))
}

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
}

/// The reply and the changes of a command, which is then rolled back.
fn run(keyspace: &mut Keyspace, words: &[Bytes]) -> (Reply, Vec<Change>) {
    let args = arg_list(words);
    let nested = || Txn::lookup(Args(&args)).map(|command| Call { command, args: Args(&args) });
    let call = exec_call(Args(&args)).or_else(nested).expect("a data command");
    let mut log = ChangeLog::default();
    let mut reply = ReplyWriter::building();
    Txn::new(keyspace, &mut log, Now::default()).execute(call, &mut reply);
    let changes = log.to_changes();
    log.roll_back(keyspace);
    release_copies(keyspace);
    take_copied_bytes(0);
    (reply.take_value().expect("a reply"), changes)
}

#[test]
fn every_data_command_has_a_wide_sample() {
    let samples = families().into_iter().flat_map(|family| family.samples);
    let name_of = |words: Vec<Bytes>| Txn::lookup(Args(&arg_list(&words))).expect("a data command").name;
    let covered: BTreeSet<&str> = samples.map(|sample| name_of(words(sample.text))).collect();
    let commands = COMMANDS.iter().chain(&SUBCOMMANDS);
    let of_data = commands.filter(|it| !matches!(it.group, "scripting" | "cluster") && !it.name.starts_with("mesh|"));
    let missing: Vec<&str> = of_data.map(|command| command.name).filter(|name| !covered.contains(name)).collect();
    assert_eq!(missing, [""; 0]);
}

fn assert_all_or_nothing(is_compressed: bool) {
    let budget = Arc::new(Budget::new(0));
    keyval_meter::attach(&budget);
    let mut refusals = 0;
    for family in families() {
        let mut data = Keyspace::new();
        budget.set_limit(usize::MAX);
        for line in family.setup(COUNT, value) {
            let (reply, changes) = run(&mut data, &words(&line));
            assert!(!matches!(reply, Reply::Error(_)), "{line:.40}: {reply:?}");
            changes.iter().for_each(|change| data.apply(change));
        }
        if is_compressed {
            Compressor::run(Goal::AllButHot, &Encoder::new(Database::ZERO, value(0).as_bytes()), &mut data);
        }
        let digest = data.digest();
        for sample in family.samples {
            let plain = words(&sample.line(COUNT));
            let in_multi =
                exec_request("k".into(), Vec::new(), vec![plain.iter().cloned().collect(), words("DBSIZE").into()]);
            let in_script = [words(&format!("EVAL {SCRIPT} 0")), plain.clone()].concat();
            for form in [plain, in_multi.to_vec(), in_script] {
                let mut run_within = |limit: usize| {
                    budget.set_limit(limit);
                    let (reply, changes) = run(&mut data.clone(), &form);
                    let is_refused = reply == Reply::error(OutOfMemory::MESSAGE);
                    assert!(!is_refused || changes.is_empty(), "{}", sample.text);
                    refusals += usize::from(is_refused);
                    (!is_refused).then_some((reply, changes))
                };
                let limits = std::iter::successors(Some(4 << 10), |limit| Some(limit * 5 / 2));
                let first = limits.take_while(|limit| *limit < MAX_BUDGET).find_map(&mut run_within);
                assert!(first.is_some() || !sample.is_small, "{}", sample.text);
                assert!(first.is_none() || first == run_within(usize::MAX), "{}", sample.text);
                budget.set_limit(256 << 10);
                run(&mut data, &form);
            }
            assert_eq!(data.digest(), digest, "{}", sample.text);
        }
    }
    assert!(refusals > 1_000, "only {refusals} runs were refused");
}

#[test]
fn a_command_on_plain_data_has_its_whole_effect_or_none_under_any_budget() {
    assert_all_or_nothing(false);
}

#[test]
fn a_command_on_compressed_data_has_its_whole_effect_or_none_under_any_budget() {
    assert_all_or_nothing(true);
}
