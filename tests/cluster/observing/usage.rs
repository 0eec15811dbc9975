//! Which keys take the memory, who causes the load, and what a slow command has waited for.

use std::process::Command;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::thread;
use std::time::Duration;

use serde_json::Value;

use crate::client::{Client, Reply};
use crate::clients::programs::process::Program;
use crate::commands::cross_range::loads::write_all;
use crate::mesh::{Mesh, Plan, binary, until};
use crate::observing::events::ask_json;
use crate::placement::pinned::{ask, connect, expect};

const PATIENCE: Duration = Duration::from_secs(90);

const LOUD_CLIENT: &str = "<b>crawler</b>";
const MARKUP: &str = "<img-src=x-onerror=alert()>";

/// Counts to its argument.
const SLOW_SCRIPT: &str = "for i = 1, tonumber(ARGV[1]) do end return redis.call('SET', KEYS[1], 1)";

fn client(mesh: &Mesh, node: usize) -> Client {
    connect(&mesh.nodes[node % mesh.nodes.len()].client, 0)
}

fn ctl_text(mesh: &Mesh, verb: &str) -> String {
    let output = Command::new(binary()).args(["ctl", "--at", &mesh.nodes[1].client, verb]).output().expect("it starts");
    assert!(output.status.success(), "{output:?}");
    String::from_utf8(output.stdout).expect("text")
}

fn number(value: &Value) -> f64 {
    value.as_f64().unwrap_or_else(|| panic!("{value} is no number"))
}

#[track_caller]
fn assert_close(reported: f64, truth: f64) {
    assert!((reported - truth).abs() <= truth / 10.0, "{reported} is not within a tenth of {truth}");
}

fn assert_large_prefix_is_named(mesh: &Mesh) {
    let client = &mut client(mesh, 0);
    let name = |number: u64| -> String {
        (0..4).map(|place| (b'g' + (number / 20u64.pow(place) % 20) as u8) as char).collect()
    };
    write_all(client, (0..1_000).map(|number| format!("SET user:{}:profile {} EX 9999", name(number), "p".repeat(60))));
    write_all(client, (0..200).map(|number| format!("SET {MARKUP}\x1b[J:{number} v EX 9999")));
    ctl_text(mesh, "prefixes");

    let session = |number: u64| format!("session:{:016x}", number.wrapping_mul(0x9e37_79b9_7f4a_7c15));
    let expiry = |number: u64| if number.is_multiple_of(4) { " EX 9999" } else { "" };
    write_all(
        client,
        (1..=3_000).map(|number| format!("SET {} {}{}", session(number), "s".repeat(60), expiry(number))),
    );
    let mut usage = |keys: Vec<String>| -> f64 {
        keys.iter().map(|key| ask(client, &format!("MEMORY USAGE {key}")).parse::<f64>().expect("bytes")).sum()
    };
    // A tenth of the keys stands for all.
    let sessions = usage((1..=300).map(session).collect());
    let profiles = (0..100).map(|number| format!("user:{}:profile", name(number)));
    let others = usage(profiles.chain((0..20).map(|number| format!("{MARKUP}\x1b[J:{number}"))).collect());

    let report = mesh.ctl(2, &["prefixes"]).expect("a report");
    let (first, second) = (&report["prefixes"][0], &report["prefixes"][1]);
    assert_eq!([&first["prefix"]["text"], &second["prefix"]["text"]], ["session:*", "user:*:profile"], "{report}");
    assert_eq!([&first["keys"], &first["persistent_keys"], &second["persistent_keys"]], [3_000, 2_250, 0]);
    assert_close(number(&first["bytes"]) / number(&report["total"]["bytes"]), sessions / (sessions + others));
    assert_eq!(first["grown_bytes"], first["bytes"]);
    // The size of a key includes a share of its page, which other keys change.
    assert!(number(&second["grown_bytes"]).abs() < number(&first["bytes"]) / 10.0, "{report}");
    let text = ctl_text(mesh, "prefixes");
    assert!(text.contains("session:*") && text.contains(r"\x1b[J:*") && !text.contains('\x1b'), "{text}");

    expect(client, &[("ACL SETUSER shop on nopass ~user:* +@all", "OK"), ("AUTH shop any", "OK")]);
    let limited: Value = serde_json::from_str(&ask(client, "MESH PREFIXES")).expect("JSON");
    assert_eq!(limited["prefixes"].as_array().map(Vec::len), Some(1), "{limited}");
    assert_eq!(
        (&limited["prefixes"][0]["prefix"], &limited["total"]["keys"]),
        (&second["prefix"], &Value::from(1_000))
    );
}

/// The loud client uses several nodes, and has disconnected when the report is made.
fn assert_loud_client_is_named(mesh: &Mesh) {
    let total = |report: &Value| number(&report["total"]);
    let before = total(&mesh.ctl(0, &["load"]).expect("a report"));
    for (node, name, commands) in [(0, LOUD_CLIENT, 6_000), (2, LOUD_CLIENT, 6_000), (1, "web", 2_000)] {
        let client = &mut client(mesh, node);
        expect(client, &[(&format!("CLIENT SETNAME {name}"), "OK")]);
        write_all(client, (0..commands).map(|number| format!("STRLEN page:{node}:{number}")));
    }
    let report = mesh.ctl(1, &["load"]).expect("a report");
    assert_eq!([&report["clients"][0]["name"], &report["commands"][0]["name"]], [LOUD_CLIENT, "strlen"], "{report}");
    assert_close(number(&report["clients"][0]["commands"]), 12_000.0);
    assert_close(number(&report["commands"][0]["commands"]), 14_000.0);
    // What was counted before may have left the minute by now.
    assert!((14_000.0..15_400.0 + before).contains(&total(&report)), "{report}");
    assert!(ctl_text(mesh, "load").contains(LOUD_CLIENT));
    assert_eq!(mesh.ctl(0, &["hotkeys"]).expect("a report")["hot"], Value::Array(Vec::new()), "the load was even");
}

/// More clients wait for the script than a slow log has entries.
fn assert_slow_script_is_named(mesh: &Mesh) {
    const WAITERS: usize = 150;
    let script_client = &mut client(mesh, 1);
    expect(script_client, &[("CLIENT SETNAME reports", "OK")]);
    let (is_done, steps) = (AtomicBool::new(false), AtomicU64::new(4_000_000));
    let mut waiters: Vec<Client> = (0..WAITERS).map(|_| client(mesh, 0)).collect();
    thread::scope(|scope| {
        scope.spawn(|| {
            while !is_done.load(Ordering::Relaxed) {
                waiters.iter_mut().for_each(|waiter| waiter.send(&["INCR", "{report}:views"]).expect("sent"));
                waiters.iter_mut().for_each(|waiter| assert!(matches!(waiter.reply(), Ok(Reply::Integer(_)))));
            }
        });
        let watcher = scope.spawn(|| {
            until("the waiting commands are folded behind the script", PATIENCE, || {
                let steps = steps.fetch_add(4_000_000, Ordering::Relaxed).to_string();
                script_client.ask(&["EVAL", SLOW_SCRIPT, "1", "{report}:daily", &steps]).expect("a reply");
                let logs = ask_json(mesh, 2, &["MESH", "SLOWLOG", "128"]);
                let nodes = logs["nodes"].as_array().into_iter().flatten();
                nodes.flat_map(|node| node["report"].as_array()).flatten().any(|entry| {
                    entry["behind"]["client_name"] == "reports" && number(&entry["similar"]) >= 0.9 * WAITERS as f64
                })
            });
        });
        let outcome = watcher.join();
        is_done.store(true, Ordering::Relaxed);
        outcome.expect("the script is named");
    });
    let output = Command::new(binary()).args(["ctl", "--at", &mesh.nodes[0].client, "slowlog", "-n", "128"]).output();
    let text = String::from_utf8(output.expect("it starts").stdout).expect("text");
    assert!(text.contains(" more)") && text.contains("reports: EVAL for i"), "{text}");
}

#[test]
fn a_large_prefix_a_loud_client_and_a_slow_script_are_named_on_a_packed_mesh_and_in_the_console() {
    let mesh = Mesh::of(Plan::of(3, 2).with("KEYVAL__FAILURE_TIMEOUT", "5s"));
    mesh.until_settled(0, PATIENCE);
    assert_large_prefix_is_named(&mesh);
    assert_loud_client_is_named(&mesh);
    assert_slow_script_is_named(&mesh);

    let Some(program) = Program::find("browser/usage.js") else { return };
    let mut browser = program.start(&[&format!("http://{}/", mesh.nodes[1].console)], &[], mesh.folder());
    let loud = &mut client(&mesh, 0);
    expect(loud, &[(&format!("CLIENT SETNAME {LOUD_CLIENT}"), "OK")]);
    until("the browser has ended", PATIENCE * 2, || ask(loud, "PING") == "PONG" && browser.exit_status().is_some());
    browser.finish();
}

#[test]
fn a_large_prefix_a_loud_client_and_a_slow_script_are_named_on_a_grown_mesh() {
    let mut mesh =
        Mesh::of(Plan::of(3, 2).spread().with("KEYVAL__FAILURE_TIMEOUT", "5s").with("KEYVAL__MESH__RANGES", "64"));
    for _ in 0..3 {
        mesh.add(0);
        mesh.until_settled(0, PATIENCE);
    }
    assert_large_prefix_is_named(&mesh);
    assert_loud_client_is_named(&mesh);
    assert_slow_script_is_named(&mesh);
}
