//! Sources that are protected or restricted, and what stops a migration.

use keyval_messages::client::Reply;
use rustix::process::Signal;

use super::sources::{self, free_port};
use super::workload::Workload;
use super::{Tool, assert_migrated};
use crate::copying::rdb::data::run;
use crate::copying::rdb::refusals::count_keys;
use crate::copying::rdb::server::Program;
use crate::copying::rdb::{TIMEOUT, connect, start_mesh};
use crate::mesh::until;
use crate::security::certificates::Authority;
use crate::values::Noise;

#[test]
fn a_user_that_cannot_write_migrates_over_tls_and_its_password_is_never_printed() {
    let Some(path) = Program::Redis7.find() else { return };
    let (authority, port) = (Authority::new("source"), free_port());
    let (node, client) = (authority.node("server"), authority.client("tool"));
    let files = ["--tls-cert-file", &node.cert, "--tls-key-file", &node.key, "--tls-ca-cert-file", &authority.file];
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &[&["--tls-port", &port], &files[..]].concat()));
    let rules = "+@read +@connection +@transaction +info +psync +replconf +function|dump +cluster|slots +cluster|nodes";
    run(&mut server.client(), &format!("ACL SETUSER mover on >s3cret ~* {rules}\nRPUSH a 1"));
    let (from, at) = (format!("rediss://127.0.0.1:{port}"), &mesh.nodes[0].client);
    let tls = ["--from-cacert", &authority.file, "--from-cert", &client.cert, "--from-key", &client.key];

    Tool::start(&from, at, &[]).fails_with("--from-cacert");
    let refused = Tool::start(&from.replace("//", "//mover:wr0ng@"), at, &tls).fails_with("WRONGPASS");
    assert!(!refused.stderr().contains("wr0ng"));
    let file = authority.write("password", "s3cret\r\n");
    let tool = Tool::follow(&from, at, &[&tls[..], &["--from-user", "mover", "--from-password-file", &file]].concat());
    run(&mut server.client(), "RPUSH a 2\nRENAME a b");
    assert!(!tool.cut_over().stderr().contains("s3cret"));
    assert_migrated(&server.address, &mesh, 0, &[0]);
}

#[test]
fn a_key_of_an_unsupported_type_stops_the_migration_with_its_name() {
    let Some(path) = Program::Redis8.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &[]));
    let at = &mesh.nodes[0].client;
    let tool = Tool::follow(&server.address, at, &[]);
    run(&mut server.client(), "VADD vectors VALUES 2 1 2 a");
    tool.fails_with("the key `vectors` of database 0: the value holds data of a module");
    Tool::start(&server.address, at, &[]).fails_with("the key `vectors` of database 0 has the module type");
    let tool = Tool::follow(&server.address, at, &["--match", "app:*"]);
    run(&mut server.client(), "VADD vectors VALUES 2 3 4 b");
    tool.cut_over();
}

#[test]
fn unsupported_keys_are_named_and_left_out_on_request() {
    let Some(path) = Program::Redis8.find() else { return };
    let mesh = start_mesh(1, 1);
    let server = sources::start(&path, &[]);
    let at = &mesh.nodes[0].client;
    let long_group = |key: &str| format!("XGROUP CREATE {key} {} 0 MKSTREAM", "g".repeat(2_000));
    let client = &mut server.client();
    run(client, &format!("{}\n{}\nXADD late * f v\nSET a 1", long_group("early"), long_group("mended")));
    Tool::start(&server.address, at, &["--scan"]).fails_with("name of more than 1,024 bytes");

    let assert_left_out = |tool: Tool| {
        for name in ["early", "late", "vectors"] {
            assert!(tool.stderr().contains(&format!("skipped: the key `{name}`")), "{}", tool.stderr());
        }
        assert!(tool.stderr().contains("3 unsupported keys were skipped"), "{}", tool.stderr());
        assert_eq!(tool.last()["not_copied"][0], "the 3 skipped keys");
        assert_eq!(connect(at).call(&["EXISTS", "a", "mended"]).unwrap(), Reply::Integer(2));
        assert_eq!(count_keys(&mesh, 0), 2);
    };
    let tool = Tool::follow(&server.address, at, &["--replace", "--skip-unsupported"]);
    run(client, &format!("XADD early * f v\n{}\nVADD vectors VALUES 2 1 2 a\nSET mended 1", long_group("late")));
    assert_left_out(tool.cut_over());
    assert_left_out(Tool::start(&server.address, at, &["--scan", "--replace", "--skip-unsupported"]).succeeds());
}

#[test]
fn a_write_that_the_mesh_refuses_stops_the_migration_with_the_key_and_the_reason() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &[]));
    let at = &mesh.nodes[0].client;
    run(&mut connect(at), "ACL SETUSER mover on >secret +@all ~app:*");
    let tool = Tool::follow(&server.address, at, &["--user", "mover", "--password", "secret"]);
    run(&mut server.client(), "INCR app:a\nINCR forbidden");
    tool.fails_with("the key `forbidden` of database 0: NOPERM");
}

#[test]
fn a_cut_over_fails_while_the_source_is_written() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &[]));
    let workload = Workload::start(&server.address, false, &["INCR @counter"]);
    let flags = ["--cut-over", "--cut-over-timeout", "1s"];
    Tool::start(&server.address, &mesh.nodes[0].client, &flags).fails_with("still being written");
    workload.stop();
}

#[test]
fn a_cut_over_fails_while_a_client_deletes_from_a_hash_whose_other_fields_expire() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &[]));
    let client = &mut server.client();
    (0..5000).for_each(|field| run(client, &format!("HSET h {field} v")));
    let mut tool = Tool::follow(&server.address, &mesh.nodes[0].client, &["--cut-over-timeout", "1s"]);
    run(client, "HPEXPIRE h 100 FIELDS 1 0");
    tool.until("the expiry is set", |line| line["commands"] == 1);
    tool.signal(Signal::USR1);
    let mut fields = 1..;
    until("the cut-over ends", TIMEOUT, || {
        run(client, &format!("HDEL h {}", fields.next().unwrap()));
        ["done", "failed"].iter().any(|phase| tool.last()["phase"] == *phase)
    });
    tool.fails_with("still being written");
}

#[test]
fn a_library_that_the_source_loads_later_does_not_overwrite_one_of_the_mesh() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &[]));
    let at = &mesh.nodes[0].client;
    let library = |result| format!("#!lua name=lib\nredis.register_function('f', function() return '{result}' end)");
    connect(at).call(&["FUNCTION", "LOAD", &library("mine")]).unwrap();
    let tool = Tool::follow(&server.address, at, &[]);
    server.client().call(&["FUNCTION", "LOAD", &library("theirs")]).unwrap();
    tool.fails_with("another function library");
    assert_eq!(connect(at).text(&["FCALL", "f", "0"]).unwrap(), "mine");
}

#[test]
fn a_psync_that_fails_without_being_forbidden_does_not_fall_back_to_a_scan() {
    let Some(path) = Program::Valkey.find() else { return };
    let options = ["--rename-command", "PSYNC", "", "--rename-command", "LSET", "PSYNC"];
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &options));
    Tool::start(&server.address, &mesh.nodes[0].client, &[]).fails_with("PSYNC failed: ERR");
}

#[test]
fn a_migration_fails_if_the_mesh_evicts_keys() {
    let Some(path) = Program::Valkey.find() else { return };
    let plan =
        crate::commands::collections::plan(1).with("KEYVAL__FAILURE_TIMEOUT", "2s").with("KEYVAL__MEMORY__MAX", "8MiB");
    let mesh = crate::commands::collections::start(plan.with("KEYVAL__MEMORY__POLICY", "allkeys-lru"), 1);
    let server = sources::start(&path, &[]);
    (0..400).for_each(|key| run(&mut server.client(), &format!("SET key-{key} {}", Noise(60_000))));
    for mode in ["--cut-over", "--scan"] {
        Tool::start(&server.address, &mesh.nodes[0].client, &[mode, "--replace"]).fails_with("the copy is incomplete");
        let tool = Tool::start(&server.address, &mesh.nodes[0].client, &[mode, "--replace", "--cache"]).succeeds();
        assert!(tool.last()["evicted"].as_u64() > Some(0), "{}", tool.last());
    }
}

#[test]
fn mixed_up_addresses_are_refused_before_anything_is_deleted() {
    let Some(path) = Program::Valkey.find() else { return };
    let (mesh, server) = (start_mesh(1, 1), sources::start(&path, &[]));
    let at = &mesh.nodes[0].client;
    Tool::start(at, at, &["--replace"]).fails_with("is a keyval node");
    Tool::start(&server.address, &server.address, &["--replace"]).fails_with("is not a keyval node");
    Tool::start(&format!("redis://{}/3", server.address), at, &[])
        .fails_with("--from: the URL may name only database 0");
}
