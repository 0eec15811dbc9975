//! A mirror that needs nobody beside it.

use std::net::TcpListener;
use std::time::{Duration, Instant};

use keyval_messages::client::Reply;
use rustix::process::Signal;

use super::mirror::{follow, mirror};
use super::{PATIENCE, small, start, tool};
use crate::copying::migrate::mock;
use crate::copying::rdb::connect;
use crate::copying::rdb::contents::{assert_same, contents};
use crate::copying::rdb::data::{repeat, run, write_every_type};
use crate::copying::rdb::server::{Program, Server};
use crate::mesh::until;
use crate::observing::events::ask_json;
use crate::values::Noise;

fn until_exists(at: &str, key: &str) {
    let mut client = connect(at);
    until(&format!("the target has {key}"), PATIENCE, || client.ask(&["EXISTS", key]).unwrap() == Reply::Integer(1));
}

#[test]
fn a_mirror_reports_its_lag_guards_its_target_repairs_it_and_stops_cleanly() {
    let (source, target) = (start(small(1)), start(small(1)));
    let (at, to) = (&source.nodes[0].client, &target.nodes[0].client);
    let closed = TcpListener::bind("127.0.0.1:0").unwrap().local_addr().unwrap();
    run(&mut connect(at), "MSET a 1 b 2\nSELECT 2\nSADD c 3");
    let stray = &mut connect(to);
    let running = follow(&format!("{closed},{at}"), &format!("{closed},{to}"), &["--read-only", "--name", "east"]);
    until("the source shows the lag", PATIENCE, || {
        source.metrics(0).contains("keyval_mirror_lag_seconds{mirror=\"east\"} ")
    });
    assert_eq!(ask_json(&source, 0, &["MESH", "STATUS"])["followers"][0]["mirror"], "east");

    for write in [&["SET", "a", "9"][..], &["EVAL", "return redis.call('DEL', 'a')", "0"], &["FLUSHALL"]] {
        assert!(stray.call(write).unwrap_err().to_string().starts_with("READONLY"), "{write:?}");
    }
    assert_eq!(stray.call(&["GET", "a"]).unwrap(), Reply::bulk("1"));
    run(&mut connect(at), "SET later 1");
    until_exists(to, "later");

    run(&mut connect(to), "MESH MIRROR WRITE\nSET a 9\nDEL b\nSET extra 1\nSELECT 2\nSADD c 4");
    mirror(at, to, &["--verify"]).fails_with("");
    mirror(at, to, &["--verify", "--repair"]).succeeds();
    running.signal(Signal::TERM);
    running.succeeds();
    mirror(at, to, &["--promote"]).succeeds();
    assert_same(&contents(to, &[0, 2]), &contents(at, &[0, 2]), "the target");
    run(stray, "SET a 9");
    run(&mut connect(at), "MESH MIRROR FORGET east");
    until("the source has forgotten it", PATIENCE, || tool(at, &["ctl", "status"]).unwrap()["followers"].is_null());
}

#[track_caller]
fn assert_read_only(at: &str) {
    let reply = connect(at).ask(&["SET", "a", "stray"]).unwrap();
    assert!(matches!(&reply, Reply::Error(why) if why.starts_with("READONLY")), "{reply:?}");
}

#[test]
fn a_target_mesh_is_read_only_by_default_until_it_is_promoted_or_cut_over() {
    let source = start(small(1));
    let mut target = start(small(2).with("KEYVAL__ARCHIVE__MODE", "through"));
    let at = &source.nodes[0].client;
    let [to, other] = [0, 1].map(|node| target.nodes[node].client.clone());
    run(&mut connect(at), "SET a 1");
    let running = follow(at, &to, &[]);
    assert_read_only(&other);
    drop(running);
    assert_read_only(&to);
    target.kill_all();
    target.start_again();
    assert_read_only(&other);

    let running = follow(at, &to, &[]);
    run(&mut connect(at), "SET later 1");
    until_exists(&to, "later");
    assert_read_only(&to);
    running.cut_over();
    run(&mut connect(&other), "SET a 2");
    // A service manager starts the mirror again, which must not disturb the clients.
    mirror(at, &to, &[]).fails_with("is not a mirror");
    run(&mut connect(&to), "SET a 3");

    drop(follow(at, &to, &["--replace"]));
    assert_read_only(&other);
    mirror(at, &to, &["--promote"]).succeeds();
    run(&mut connect(&other), "SET a 4");
}

#[test]
fn a_key_that_is_written_just_before_the_target_becomes_read_only_stops_the_mirror() {
    let source = start(small(1));
    let target = start(small(1));
    let at = &source.nodes[0].client;
    run(&mut connect(at), "SET a mirrored");
    let to = mock::start(&target.nodes[0].client, |arguments, forward| {
        if arguments.get(1).is_some_and(|name| name == "CONFIGURE") {
            forward(&["SETNX", "a", "acknowledged"].map(Into::into));
        }
        forward(arguments)
    });
    mirror(at, &to, &["--cut-over"]).fails_with("keys in database 0");
    let reply = connect(&target.nodes[0].client).call(&["SET", "a", "later", "GET"]).unwrap();
    assert_eq!(reply, Reply::bulk("acknowledged"));
}

#[test]
fn a_mirror_whose_user_cannot_guard_the_target_fails_and_leaves_it_writable() {
    let source = start(small(1));
    let target = start(small(1));
    let to = &target.nodes[0].client;
    for denied in ["configure", "mirror"] {
        run(&mut connect(to), &format!("ACL SETUSER copier reset on >secret ~* +@all -mesh|{denied}"));
        let flags = ["--cut-over", "--to-user", "copier", "--to-password", "secret"];
        mirror(&source.nodes[0].client, to, &flags).fails_with("cannot make the target read-only");
        run(&mut connect(to), "DEL a");
    }
}

#[test]
fn a_comparison_fails_if_its_user_cannot_see_every_key() {
    let source = start(small(1));
    let target = start(small(1));
    let at = &source.nodes[0].client;
    let to = &target.nodes[0].client;
    run(&mut connect(at), "MSET shop:1 a hidden b\nACL SETUSER shop on >secret ~shop:* +@all");
    run(&mut connect(to), "SET shop:1 a");
    mirror(at, to, &["--verify", "--user", "shop", "--password", "secret"]).fails_with("NOPERM");
}

#[test]
fn a_mirror_recovers_from_a_full_target_once_the_source_has_shrunk() {
    let source = start(small(1));
    let mesh = start(small(1).with("KEYVAL__MEMORY__MAX", "32MiB"));
    let valkey = Program::Valkey.find().map(|program| Server::start(&program, None, &["--maxmemory", "32mb"]).unwrap());
    let at = &source.nodes[0].client;
    let targets: Vec<&String> = valkey.iter().map(|server| &server.address).chain([&mesh.nodes[0].client]).collect();
    let tools: Vec<_> = targets.iter().map(|to| follow(at, to, &[])).collect();
    let client = &mut connect(at);
    let value = Noise(200_000);
    let mut number = 0;
    until("the targets are full", PATIENCE, || {
        number += 1;
        if number < 400 {
            run(client, &format!("SET key{number} {value}\nRPUSH queue {value}"));
        }
        tools.iter().all(|tool| tool.stderr().contains("OOM"))
    });
    run(client, &format!("DEL {}\nLTRIM queue 0 1\nSET marker 1", repeat("key#", 401)));
    for (tool, to) in tools.into_iter().zip(targets) {
        until_exists(to, "marker");
        tool.cut_over();
        mirror(at, to, &["--verify"]).succeeds();
    }
}

#[test]
fn a_mirror_gives_up_a_silent_link_by_itself() {
    let (source, target) = (start(small(1)), start(small(1)));
    let running = follow(&source.nodes[0].client, &target.nodes[0].client, &[]);
    target.pause(0);
    let paused = Instant::now();
    until("the mirror notices", Duration::from_secs(40), || running.stderr().contains("target is unavailable"));
    eprintln!("noticed after {:?}", paused.elapsed());
    target.resume(0);
    run(&mut connect(&source.nodes[0].client), "SET later 1");
    until_exists(&target.nodes[0].client, "later");
}

/// `KEYVAL_OLD_REDIS` may name a Redis 6.2.
#[test]
fn a_mirror_skips_the_types_that_its_target_lacks() {
    let old = std::env::var_os("KEYVAL_OLD_REDIS").map(std::path::PathBuf::from);
    let source = start(small(1));
    let at = &source.nodes[0].client;
    let client = &mut connect(at);
    write_every_type(client);
    run(client, "FUNCTION FLUSH\nJSON.SET document $ [1]\nBF.ADD filter a");
    for program in old.into_iter().chain(Program::Valkey.find()) {
        let server = Server::start(&program, None, &[]).expect("it starts");
        let flags = ["--skip-types", "json,bloom"];
        let running = follow(at, &server.address, &flags);
        run(client, "JSON.ARRAPPEND document $ 2\nXADD events * f v\nINCR counter");
        running.cut_over();
        mirror(at, &server.address, &[&flags[..], &["--verify"]].concat()).succeeds();
        mirror(at, &server.address, &["--verify"]).fails_with("");
    }
}
