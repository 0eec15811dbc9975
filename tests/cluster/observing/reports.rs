//! `MESH TOP`, `MESH SLOWLOG` and `MESH HOTKEYS`, and `keyval ctl top` and `hotkeys`.

use std::process::{Command, Output};
use std::thread;
use std::time::Duration;

use serde_json::{Value, json};

use crate::copying::backup::keyval;
use crate::mesh::{Mesh, binary, until};
use crate::observing::events::ask_json;
use crate::placement::pinned::{self, ask, connect, expect};

const TIMEOUT: Duration = Duration::from_secs(60);

fn ctl(mesh: &Mesh, words: &[&str]) -> Output {
    Command::new(binary()).args(["ctl", "--at", &mesh.nodes[0].client]).args(words).output().expect("ctl starts")
}

#[test]
fn a_frozen_or_dead_node_has_an_error_and_the_others_a_report() {
    let mesh = pinned::start(pinned::plan(3, 2));
    let answered = |command| {
        let reply = ask_json(&mesh, 0, &["MESH", command]);
        let nodes = reply["nodes"].as_array().cloned().expect("a list");
        assert!(nodes.iter().all(|node| node["report"].is_null() != node["error"].is_null()), "{reply}");
        nodes.iter().map(|node| node["error"].is_null()).collect::<Vec<_>>()
    };
    let commands = ["TOP", "SLOWLOG", "HOTKEYS"];
    until("all nodes answer", TIMEOUT, || commands.iter().all(|command| answered(*command) == [true; 3]));
    mesh.pause(1);
    mesh.kill(2);
    assert_eq!(commands.map(answered), [[true, false, false]; 3]);
    let top = ctl(&mesh, &["top", "-n", "1"]);
    assert!(
        !top.status.success() && String::from_utf8_lossy(&top.stdout).contains("no figures from node-2"),
        "{top:?}"
    );
    mesh.resume(1);
}

#[test]
fn the_first_call_of_hotkeys_finds_the_large_keys_among_many_small_ones() {
    let mesh = pinned::start(pinned::plan(2, 2));
    let mut client = connect(&mesh.nodes[0].client, 0);
    // One range gets more keys than a step of the scan examines.
    for batch in 0..10 {
        let pairs: String = (0..1000).map(|index| format!(" {{small}}{batch}:{index} v")).collect();
        assert_eq!(ask(&mut client, &format!("MSET{pairs}")), "OK");
    }
    // The result of this scan must not hide the keys that follow.
    ask_json(&mesh, 0, &["MESH", "HOTKEYS"]);
    let long_name = format!("\x1b[2J{}", "k".repeat(5000));
    client.ask(&["SET", "{small}huge", &"x".repeat(1 << 20)]).expect("a reply");
    client.ask(&["SET", &long_name, "v"]).expect("a reply");
    assert_eq!(
        ask(&mut connect(&mesh.nodes[0].client, 3), &format!("RPUSH jobs{}", " 0123456789".repeat(5000))),
        "5000"
    );

    let found = keyval(&["ctl", "--at", &mesh.nodes[1].client, "--json", "hotkeys", "-n", "3"]);
    let large = found["large"].as_array().expect("a list");
    let shown: Vec<Value> =
        large.iter().map(|key| json!([key["type"], key["length"], key["database"], key["truncated"]])).collect();
    assert_eq!(
        shown,
        [json!(["string", 1 << 20, 0, false]), json!(["list", 5000, 3, false]), json!(["string", 1, 0, true])]
    );
    let text = String::from_utf8(ctl(&mesh, &["hotkeys"]).stdout).expect("text");
    assert!(text.contains(r"\x1b[2Jkkk") && !text.contains('\x1b') && !text.contains(&"k".repeat(300)), "{text}");
}

#[test]
fn top_hotkeys_and_the_slow_log_show_the_traffic_of_another_node() {
    let mesh = pinned::start(pinned::plan(2, 1));
    let mut client = connect(&mesh.nodes[1].client, 0);
    expect(&mut client, &[("SET popular 1", "OK"), ("CONFIG SET slowlog-log-slower-than 0", "OK")]);
    let json = |words: &[&str]| mesh.ctl(0, words).unwrap_or_default();
    thread::scope(|scope| {
        let watcher = scope.spawn(|| {
            until("top shows the reads", TIMEOUT, || {
                let node = &json(&["top", "-n", "1", "-i", "200ms"])["nodes"][1];
                node["commands_per_second"].as_f64() > Some(20.0) && node["p99_us"].is_u64()
            });
            until("the key is hot", TIMEOUT, || json(&["hotkeys"])["hot"][0]["key"]["text"] == "popular");
            until("the slow log has the reads", TIMEOUT, || {
                let commands = &ask_json(&mesh, 0, &["MESH", "SLOWLOG", "2"])["nodes"][1]["report"];
                commands[1]["arguments"] == json!(["GET", "popular"]) && commands[2].is_null()
            });
        });
        while !watcher.is_finished() {
            expect(&mut client, &[("GET popular", "1")]);
        }
    });
}

#[test]
fn reports_that_show_keys_need_the_admin_category_and_a_valid_count() {
    let mesh = pinned::start(pinned::plan(1, 1));
    let mut client = connect(&mesh.nodes[0].client, 0);
    let not_a_count = "-ERR value is not an integer or out of range";
    expect(
        &mut client,
        &[
            ("MESH SLOWLOG -1", not_a_count),
            ("MESH HOTKEYS many", not_a_count),
            ("MESH HOTKEYS 1 2", "-ERR syntax error"),
        ],
    );
    expect(&mut client, &[("ACL SETUSER viewer on >p ~* +@all -@admin", "OK"), ("AUTH viewer p", "OK")]);
    assert!(ask(&mut client, "MESH TOP").starts_with("{\"nodes\""));
    for command in ["MESH SLOWLOG", "MESH HOTKEYS", "MESH PREFIXES", "MESH LOAD"] {
        assert!(ask(&mut client, command).starts_with("-NOPERM"), "{command}");
    }
}
