//! Walks the command table, and shows that a restricted user is refused on every route that a command can take.

use bytes::Bytes;
use keyval_dispatch::{Flags, Spec, TABLE, Work, keys};
use keyval_types::RangeId;

use super::{PATIENCE, call, connect, expect, log_in, mesh_of, show};
use crate::client::Client;
use crate::mesh::{Plan, until};

/// What the tests need to open transactions and run scripts.
const GRANTED: [&str; 3] = ["multi", "exec", "eval"];

/// The first arguments of the commands whose keys are not at fixed positions.
const SHAPES: [&[&str]; 5] = [&[], &["1"], &["0", "1"], &["STREAMS"], &["GROUP", "g", "c", "STREAMS"]];

type Command = (&'static Spec, Vec<String>);

fn has_key(spec: &Spec, words: &[String]) -> bool {
    keys(spec, &words.iter().cloned().map(Bytes::from).collect::<Vec<_>>()).next().is_some()
}

/// Every command that needs a permission, with `key` wherever it takes one.
fn table(key: &str) -> Vec<Command> {
    let all = TABLE.iter().flat_map(|spec| std::iter::once(*spec).chain(spec.subcommands));
    let command = |spec: &'static Spec| {
        let shapes = SHAPES.map(|shape| {
            let words = spec.name.split('|').chain(shape.iter().copied()).chain(std::iter::repeat(key));
            words
                .take(spec.arity.unsigned_abs() as usize + usize::from(spec.flags.has(Flags::NO_MANDATORY_KEYS)))
                .map(String::from)
                .collect::<Vec<_>>()
        });
        (spec, shapes.iter().find(|words| has_key(spec, words)).unwrap_or(&shapes[0]).clone())
    };
    all.filter(|spec| !matches!(spec.work, Work::Subcommands) && !spec.flags.has(Flags::NO_AUTH)).map(command).collect()
}

/// Sends the commands in one write, each after `prefix`, and returns their replies.
fn pipeline(client: &mut Client, prefix: &[&str], commands: &[Command]) -> Vec<String> {
    let encode = |(_, words): &Command| {
        let all = prefix.iter().copied().chain(words.iter().map(String::as_str));
        let bulks: String = all.map(|word| format!("${}\r\n{word}\r\n", word.len())).collect();
        format!("*{}\r\n{bulks}", prefix.len() + words.len())
    };
    client.raw(commands.iter().map(encode).collect::<String>().as_bytes()).expect("sent");
    commands.iter().map(|_| show(client.reply().expect("a reply"))).collect()
}

fn assert_refused(client: &mut Client, tag: &str, commands: &[Command]) {
    let assert_all = |route: &str, replies: Vec<String>| {
        commands
            .iter()
            .zip(replies)
            .for_each(|((_, it), reply)| assert!(reply.starts_with("NOPERM"), "{route} {it:?}: {reply}"));
    };
    assert_all("alone", commands.chunks(1).flat_map(|command| pipeline(client, &[], command)).collect());
    assert_all("pipelined", pipeline(client, &[], commands));
    expect(client, "MULTI", "OK");
    assert_all("queued", pipeline(client, &[], commands));
    expect(client, "EXEC", "EXECABORT");
    let script = ["EVAL", "return redis.pcall(unpack(ARGV))", "1", &format!("own{tag}")];
    for ((spec, words), reply) in commands.iter().zip(pipeline(client, &script, commands)) {
        let runs_in_scripts = matches!(spec.work, Work::Data(..)) && !spec.flags.has(Flags::NOSCRIPT);
        let is_unavailable = reply.contains("not allowed from script") || reply.contains("Unknown command called");
        assert!(
            reply.starts_with("ERR ACL failure") || !runs_in_scripts && is_unavailable,
            "script {words:?}: {reply}"
        );
    }
}

#[test]
fn a_restricted_user_is_refused_every_command_on_every_path() {
    let mesh = mesh_of(Plan::of(3, 2).spread(), 3);
    let mut admin = connect(&mesh, 1);
    expect(&mut admin, &format!("ACL SETUSER no-commands on >p ~* &* +{}", GRANTED.join(" +")), "OK");
    expect(&mut admin, "ACL SETUSER no-keys on >p ~own* +@all", "OK");
    let [mut no_commands, mut no_keys] = ["no-commands p", "no-keys p"].map(|user| log_in(&mesh, 0, user));
    // The ranges are spread over this worker, the other worker and the other nodes.
    for range in 0..16 {
        let mut tags = (0..).map(|number| format!("{{{number}}}"));
        let tag = tags.find(|tag| RangeId::of_key(tag.as_bytes(), 16) == RangeId(range)).expect("endless");
        let mut commands = table(&format!("secret{tag}"));
        let keyed: Vec<Command> = commands.iter().filter(|(spec, words)| has_key(spec, words)).cloned().collect();
        assert!(keyed.len() > 180, "{}", keyed.len());
        assert_refused(&mut no_keys, &tag, &keyed);
        commands.retain(|(spec, _)| !GRANTED.contains(&spec.name));
        assert_refused(&mut no_commands, &tag, &commands);
        expect(&mut no_keys, &format!("INCR own{tag}"), "1");
        expect(&mut no_keys, &format!("MGET own{tag} own{{0}} secret{tag}"), "NOPERM");
    }
    assert_eq!(call(&mut admin, "DBSIZE"), "16");
    let mut on_cluster_port = Client::connect(&mesh.nodes[0].cluster, PATIENCE).expect("the node listens");
    expect(&mut on_cluster_port, "AUTH no-keys p", "OK");
    expect(&mut on_cluster_port, "GET secret", "NOPERM");
}

#[test]
fn long_scripts_functions_and_pinned_databases_keep_the_rules() {
    let mesh = mesh_of(Plan::of(2, 1).spread(), 2);
    let mut admin = connect(&mesh, 0);
    expect(&mut admin, "ACL SETUSER app on >p ~own* +@all -@dangerous db=0,1", "OK");
    until("the range is served", PATIENCE, || call(&mut admin, "SET own{t} 1") == "OK");
    let library =
        "#!lua name=lib\nredis.register_function('steal', function() return redis.pcall('set', 'x{t}', 1) end)";
    assert_eq!(show(admin.ask(&["FUNCTION", "LOAD", library]).expect("a reply")), "lib");
    let slow = "local start = os.clock() while os.clock() < start + 0.2 do end return redis.pcall('set', 'x{t}', 1)";
    for node in 0..2 {
        let mut app = log_in(&mesh, node, "app p");
        expect(&mut app, "FCALL steal 1 own{t}", "ERR ACL failure");
        assert!(show(app.ask(&["EVAL", slow, "1", "own{t}"]).expect("a reply")).starts_with("ERR ACL failure"));
        expect(&mut app, "SELECT 2", "NOPERM");
        expect(&mut app, "SELECT 1", "OK");
        expect(&mut app, "EVAL return(redis.pcall('keys','*')) 0", "ERR ACL failure");
        expect(&mut app, "EVAL return(redis.pcall('set','own',1)) 0", "OK");
    }
    expect(&mut admin, "GET x{t}", "nil");
}

#[test]
fn a_user_with_some_keys_flushes_only_if_a_rule_names_the_command() {
    let mesh = mesh_of(Plan::of(1, 1), 1);
    let mut admin = connect(&mesh, 0);
    expect(&mut admin, "ACL SETUSER app on >p ~own* +@write +@scripting", "OK");
    expect(&mut admin, "SET other 1", "OK");
    let mut app = log_in(&mesh, 0, "app p");
    ["FLUSHALL", "FLUSHDB", "SWAPDB 1 2"].iter().for_each(|line| expect(&mut app, line, "NOPERM"));
    expect(&mut app, "EVAL return(redis.pcall('flushall')) 0", "ERR ACL failure");
    expect(&mut admin, "GET other", "1");
    expect(&mut admin, "ACL SETUSER app +flushdb", "OK");
    expect(&mut app, "FLUSHDB", "OK");
}

#[test]
fn only_an_administrator_redirects_sentinel_clients() {
    let mesh = mesh_of(Plan::of(1, 1), 1);
    let mut admin = connect(&mesh, 0);
    expect(&mut admin, "ACL SETUSER app on >p ~* &* +@all -@admin +publish", "OK");
    let mut app = log_in(&mesh, 0, "app p");
    expect(&mut app, "PUBLISH +switch-master elsewhere", "NOPERM");
    expect(&mut app, "EVAL return(redis.pcall('publish','+switch-master','elsewhere')) 0", "ERR ACL failure");
    expect(&mut app, "SUBSCRIBE +switch-master", "subscribe");
    expect(&mut admin, "PUBLISH +switch-master planned", "1");
}
