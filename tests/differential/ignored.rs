//! Each setting and option that keyval accepts and ignores changes no reply of the reference servers, or the manual says what differs.

use std::fs;

use keyval_types::glob;

use crate::mesh::Mesh;
use crate::resp::{Command, Value, parse};
use crate::runner::{self, Subject};
use crate::valkey::Valkey;
use crate::{ONE_RANGE, quoted_command, templates};

fn manual(page: &str) -> String {
    fs::read_to_string(format!("{}/docs/{page}", env!("CARGO_MANIFEST_DIR"))).expect("a page")
}

/// The names and patterns in the first column of the table whose heading row begins so.
fn listed_in(page: &str, heading: &str) -> Vec<String> {
    let rows = page.lines().skip_while(|line| !line.starts_with(heading)).take_while(|line| line.starts_with('|'));
    let names = rows.flat_map(|row| row.split('|').nth(1).expect("a cell").split('`').skip(1).step_by(2));
    names.map(String::from).collect()
}

/// Values that may be valid for a parameter, and differ from the one that it has.
fn other_values(value: &str) -> Vec<String> {
    let others = match value.parse::<i64>() {
        Ok(number) => [number / 2, number + 1, number - 1].map(|number| number.to_string()).to_vec(),
        Err(_) => {
            "yes no relaxed swapdb best-effort panic logfmt iso8601 warning".split(' ').map(String::from).collect()
        }
    };
    others.into_iter().filter(|other| other != value).collect()
}

impl Subject for Valkey {
    fn reset(&mut self, resp3: bool, _variant: u64) -> String {
        self.connection.reset(resp3);
        "with other settings".into()
    }

    /// Leaves out what keyval refuses for its size, and so spares the reference server.
    fn accepts(&self, command: &Command) -> bool {
        let name = String::from_utf8_lossy(&command[0]).to_uppercase();
        let is_huge = |argument: &Vec<u8>| parse::<i64>(argument).is_some_and(|number| number.unsigned_abs() > 1 << 20);
        let can_allocate = name.contains("RAND") || matches!(name.as_str(), "SETRANGE" | "SETBIT" | "BITFIELD");
        !(can_allocate && command.iter().any(is_huge))
    }

    fn pipeline(&mut self, commands: &[Command]) -> Vec<Value> {
        self.connection.pipeline(commands)
    }
}

#[test]
fn an_ignored_setting_is_in_the_manual_or_changes_no_reply() {
    let page = manual("settings.md");
    let described = [listed_in(&page, "| Parameter | Overrides"), listed_in(&page, "| Ignored")].concat();
    let mesh = Mesh::start(1);
    let mut ours = mesh.connect(0);
    let all = ours.call("CONFIG GET *");
    let mut changes = Vec::new();
    for pair in all.items().chunks(2) {
        let [name, value] = [0, 1].map(|index| String::from_utf8_lossy(pair[index].bytes()).into_owned());
        let name_now = name.replace("slave", "replica").replace("ziplist", "listpack");
        if !described.iter().any(|pattern| glob::matches(pattern.as_bytes(), name_now.as_bytes())) {
            let mut lines = other_values(&value).into_iter().map(|other| format!("CONFIG SET {name} {other}"));
            let accepted = lines.find(|line| !ours.call(line).is_error());
            let is_read_only = |refusal: Value| String::from_utf8_lossy(refusal.bytes()).contains("immutable");
            assert!(
                accepted.is_some() || is_read_only(ours.call(&format!("CONFIG SET {name} ?"))),
                "no value for {name}"
            );
            changes.extend(accepted);
        }
    }
    assert!(changes.len() > 40, "{changes:?}");

    for start in [Valkey::start, Valkey::start_redis] {
        let (Some(mut changed), Some(mut reference)) = (start(), start()) else { return };
        let refused: Vec<_> = changes.iter().filter(|line| changed.connection.call(line).is_error()).collect();
        // Redis lacks some of Valkey's parameters.
        assert!(refused.len() < changes.len() / 3, "{refused:?}");
        runner::run(&mut changed, &mut reference, templates(ONE_RANGE).path(), 5_000);
    }
}

#[test]
fn an_ignored_option_is_in_the_manual_or_changes_no_reply() {
    let pages = manual("commands.md");
    let described = "SAMPLES SKIPINITIALSCAN WITHSUFFIXTRIE NOHL MAXTEXTFIELDS NOOFFSETS NOFIELDS NOSORT WITHOUTCOUNT \
        collectgarbage set_repl";
    described.split(' ').for_each(|option| assert!(pages.contains(option), "{option} is not in the manual"));

    // Each command is sent with and without what stands in brackets.
    let harmless = [
        "FLUSHALL [ASYNC]",
        "FLUSHDB [ASYNC]",
        "FLUSHDB [SYNC]",
        "SCRIPT FLUSH [ASYNC]",
        "FUNCTION FLUSH [ASYNC]",
        r#"EVAL "[cjson.encode_keep_buffer(false)] return cjson.encode({1})" 0"#,
        r#"EVAL "[redis.replicate_commands()] return redis.call('INCR', 'n')" 0"#,
        r#"EVAL "[redis.breakpoint() redis.debug(1)] return 1" 0"#,
    ];
    let Some(mut redis) = Valkey::start_redis() else { return };
    let mesh = Mesh::start_with(1, "never");
    let mut ours = mesh.connect(0);
    for line in harmless {
        let (before, rest) = line.split_once('[').expect("an option");
        let (option, after) = rest.split_once(']').expect("its end");
        let dialogue = |option| ["SET n 1", &format!("{before}{option}{after}"), "DBSIZE", "GET n"].map(quoted_command);
        let expected = redis.connection.pipeline(&dialogue(""));
        assert!(!expected[1].is_error(), "{line}: {expected:?}");
        assert_eq!(redis.connection.pipeline(&dialogue(option)), expected, "{line}");
        assert_eq!(ours.pipeline(&dialogue(option)), expected, "{line}");
    }
}
