//! Scripts in a transaction: what stays after an error, which commands are admitted, and when a retry is needed.

use keyval_messages::client::Reply;
use keyval_messages::scripts::Script;
use keyval_types::RangeId;

use super::*;
use crate::commands::{Args, CallRules, ChangeLog, KeyScope, Txn, errors};
use crate::keyspace::Keyspace;

const STOPPED_CLOCK: Clock = || Duration::ZERO;

/// The reply, and the number of changes.
fn run(scripting: &Scripting, rules: CallRules<'_>, args: &[&str]) -> (Reply, usize) {
    let (mut keyspace, mut log) = (Keyspace::new(), ChangeLog::default());
    let context = crate::commands::CallContext { rules, scripting: Some(scripting), ..Default::default() };
    let mut txn = Txn::begin(&mut keyspace, &mut log, context);
    let reply = txn.call(Args(&args.iter().map(|argument| argument.as_bytes()).collect::<Vec<_>>()));
    (reply, log.changes().count())
}

#[track_caller]
fn assert_fails(rules: CallRules<'_>, source: &str, prefix: &str, changes: usize) {
    let result = run(&Scripting::on_worker(Arc::default(), None, false), rules, &["EVAL", source, "0"]);
    assert!(
        matches!(&result, (Reply::Error(text), count) if text.starts_with(prefix) && *count == changes),
        "{result:?}"
    );
}

#[test]
fn writes_stay_after_an_error_and_are_rolled_back_after_a_stop() {
    let (rules, stopped) = (CallRules::default(), "ERR the script was stopped and rolled back");
    assert_fails(rules, "redis.call('set', 'a', 1) error('x')", "ERR user_script:1: x", 1);
    assert_fails(rules, "redis.call('set', 'a', 1) while true do end", stopped, 0);
    assert_fails(rules, "redis.call('set', 'a', 1) local function f() f() end f()", stopped, 0);
    assert_fails(rules, "local s = ('x'):rep(1e6) for i = 1, 20 do redis.pcall('set', i, s) end", stopped, 0);
}

#[test]
fn a_script_that_leaves_its_range_is_rolled_back_even_in_pcall() {
    let rules =
        CallRules { scope: KeyScope::Shard { range: RangeId::of_key(b"a", 16), ranges: 16 }, ..CallRules::default() };
    assert_fails(rules, "redis.call('set', '{a}1', 1) redis.pcall('set', 'b', 1)", "CROSSSLOT Script attempted", 0);
    assert_fails(rules, "redis.call('set', '{a}1', 1) redis.call('select', 1)", "CROSSSLOT Script attempted", 0);
}

#[test]
fn full_memory_refuses_a_script_only_before_its_first_write() {
    let full = errors::out_of_memory("n1");
    let rules = CallRules { out_of_memory: Some(&full), ..CallRules::default() };
    assert_fails(rules, "redis.call('get', 'a') redis.call('set', 'a', 1)", "OOM", 0);
    assert_fails(rules, "#!lua\nreturn 1", "OOM", 0);
    assert_fails(rules, "#!lua flags=allow-oom\nredis.call('set', 'a', 1) error('end', 0)", "ERR end", 1);
    assert_fails(rules, "#!lua flags=no-writes\nredis.call('del', 'a')", "ERR Write commands", 0);
}

#[test]
fn a_script_that_exceeds_the_limits_of_a_worker_asks_for_a_thread() {
    let scripting = Scripting::on_worker(Arc::default(), Some(STOPPED_CLOCK), false);
    run(&scripting, CallRules::default(), &["EVAL", "return #('x'):rep(2e7)", "0"]);
    assert_eq!(scripting.retry(), Some(Retry::OnOwnThread));
    let scripting = Scripting::on_own_thread(Arc::default(), STOPPED_CLOCK, Arc::default());
    assert_eq!(
        run(&scripting, CallRules::default(), &["EVAL", "return #('x'):rep(2e7)", "0"]).0,
        Reply::Integer(20_000_000)
    );
}

#[test]
fn a_head_waits_for_the_scripts_that_the_session_knew() {
    let (sha, script) = (Sha::of(b"return 7"), Script { source: "return 7".into(), cached_at: None });
    let scripts =
        Arc::new(Scripts { revision: 3, scripts: [(sha.as_str().into(), script)].into(), ..Scripts::default() });
    let attempt = |name: &str, is_direct| {
        let scripting = Scripting::on_worker(scripts.clone(), None, is_direct);
        let (reply, _) = run(&scripting, CallRules::default(), &["EVALSHA", name, "0"]);
        scripting.retry().map_or(Ok(reply), Err)
    };
    let (known, unknown) = (sha.as_str(), "0".repeat(40));
    assert_eq!(with_revision(known.as_bytes(), 3), format!("{known}@3"));
    assert_eq!(attempt(&format!("{known}@3"), false), Ok(Reply::Integer(7)));
    assert_eq!(attempt(&format!("{known}@4"), false), Err(Retry::Later));
    assert_eq!(attempt(&format!("{unknown}@3"), false), Ok(no_script()));
    assert_eq!(attempt(known, true), Ok(Reply::Integer(7)));
    assert_eq!(attempt(&unknown, true), Err(Retry::Later));
}

#[test]
fn config_set_overrides_the_limits_until_it_restores_the_default() {
    let own = ScriptLimits { time: Some(Duration::from_secs(9)), memory: 32 << 20, node_memory: None };
    let with = |time: &str, memory: &str| {
        let values = [(ScriptLimits::TIME_PARAMETER, time), (ScriptLimits::MEMORY_PARAMETER, memory)];
        let limits = own.with_parameters(&values.map(|(name, value)| (name.to_owned(), value.to_owned())).into());
        (limits.time, limits.memory)
    };
    assert_eq!(with("250", "default"), (Some(Duration::from_millis(250)), own.memory));
    assert_eq!(with("0", "1073741824"), (None, 1 << 30));
    assert_eq!(with("default", "default"), (own.time, own.memory));
}

#[test]
fn a_script_on_its_own_thread_writes_at_most_half_of_the_nodes_memory() {
    let source = "local s = ('x'):rep(2 ^ 20) for i = 1, 24 do redis.call('set', i, s) end";
    let changes = [None, Some(40 << 20)].map(|node_memory| {
        let scripting = Scripting::on_own_thread(Arc::default(), STOPPED_CLOCK, Arc::default());
        let scripting = scripting.with_limits(ScriptLimits { node_memory, ..ScriptLimits::default() });
        run(&scripting, CallRules::default(), &["EVAL", source, "0"]).1
    });
    assert!(matches!(changes, [(24..), 0]), "{changes:?}");
}
