//! The fixed cases of `script_cases.txt`, which depend on each other: errors, `SCRIPT` and `FUNCTION`.

use crate::mesh::Mesh;
use crate::resp::{Command, command, display};
use crate::valkey::Valkey;
use crate::{ALL_RANGES, NODES, ONE_RANGE};

fn cases(prefix: &str) -> Vec<Command> {
    let lines = include_str!("script_cases.txt").lines().filter(|line| !line.is_empty() && !line.starts_with('#'));
    let case = |line: &str| {
        let arguments =
            line.strip_prefix("> ").map_or_else(|| vec!["EVAL", line, "1", "{t}"], |it| it.split(" | ").collect());
        arguments
            .into_iter()
            .map(|argument| argument.replace('¶', "\n").replace(ONE_RANGE, prefix).into_bytes())
            .collect()
    };
    lines.map(case).collect()
}

#[test]
fn scripts_and_functions_reply_like_valkey_on_every_node() {
    compare(ONE_RANGE);
}

#[test]
fn scripts_and_functions_reply_like_valkey_with_keys_on_all_nodes() {
    compare(ALL_RANGES);
}

fn compare(prefix: &str) {
    let Some(mut valkey) = Valkey::start() else { return };
    compare_cases(&Mesh::start(NODES), &mut valkey, prefix);
}

pub fn compare_cases(mesh: &Mesh, valkey: &mut Valkey, prefix: &str) {
    let (cases, mut differences) = (cases(prefix), Vec::new());
    for node in 0..NODES {
        let mut ours = mesh.connect(node);
        ours.reset(node == 1);
        valkey.connection.reset(node == 1);
        // Valkey refuses these in a pipeline.
        for line in ["SCRIPT DEBUG no", "SCRIPT DEBUG x"] {
            assert_eq!(ours.call(line), valkey.connection.call(line));
        }
        for (case, (ours, theirs)) in
            cases.iter().zip(ours.pipeline(&cases).into_iter().zip(valkey.connection.pipeline(&cases)))
        {
            if ours != theirs {
                differences.push(format!("node {node}: {}\n  keyval: {ours:?}\n  Valkey: {theirs:?}", display(case)));
            }
        }
    }
    assert!(differences.is_empty(), "\n{}", differences.join("\n"));
    mesh.verify();
}

#[test]
fn each_server_restores_the_libraries_of_the_other() {
    let Some(mut valkey) = Valkey::start() else { return };
    let mesh = Mesh::start(1);
    let mut ours = mesh.connect(0);
    // Valkey compresses a source that repeats itself.
    let source = format!("#!lua name=lib\nredis.register_function('f', function() return '{}' end)", "ab".repeat(99));
    let with = |line, argument: &[u8]| [command(line), vec![argument.to_vec()]].concat();
    valkey.connection.pipeline(&[with("FUNCTION LOAD", source.as_bytes())]);
    let theirs = valkey.connection.call("FUNCTION DUMP");
    assert!(!ours.pipeline(&[with("FUNCTION RESTORE", theirs.bytes())])[0].is_error());
    valkey
        .connection
        .pipeline(&[command("FUNCTION FLUSH"), with("FUNCTION RESTORE", ours.call("FUNCTION DUMP").bytes())]);
    assert_eq!(valkey.connection.call("FUNCTION DUMP"), theirs);
    assert_eq!(ours.call("FCALL f 0"), valkey.connection.call("FCALL f 0"));
}
