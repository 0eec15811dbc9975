//! What the tools accept and print: import files, `--at`, `--json`, and keys with terminal escapes.

use std::fs;
use std::process::{Command, Output};

use serde_json::{Value, json};

use crate::mesh::{Mesh, Plan, binary};
use crate::values::Noise;

fn small_mesh() -> Plan {
    Plan::of(1, 1).with("KEYVAL__MESH__RANGES", "16")
}

fn ctl(mesh: &Mesh, arguments: &[&str]) -> Output {
    Command::new(binary()).args(["ctl", "--at", &mesh.nodes[0].client]).args(arguments).output().expect("it starts")
}

/// The JSON that an import of these bytes prints.
fn import(mesh: &Mesh, bytes: &[u8], flags: &[&str]) -> Value {
    let path = mesh.folder().join("keys.jsonl");
    fs::write(&path, bytes).expect("written");
    let output = ctl(mesh, &[&["import", "--json", path.to_str().expect("text")], flags].concat());
    let printed: Value = serde_json::from_slice(&output.stdout).unwrap_or_else(|_| panic!("{output:?}"));
    assert_eq!(output.status.success(), printed["error"].is_null(), "{output:?}");
    printed
}

fn get(mesh: &Mesh, key: &str) -> Option<String> {
    mesh.ask(0, &["GET", key]).expect("a reply").text()
}

#[test]
fn files_from_windows_and_other_programs_are_imported() {
    let mesh = Mesh::of(small_mesh());
    let text = "\u{feff}{\"key\":\"größe\",\"value\":1.50,\"expires_ms\":-1}\r\n\r\n\
                {\"key\":\"old\",\"value\":\"x\",\"expires_ms\":1000000000000}\r\n";
    let utf16: Vec<u8> = text.encode_utf16().flat_map(u16::to_le_bytes).collect();
    for bytes in [text.as_bytes(), &utf16] {
        mesh.ask(0, &["FLUSHALL"]).expect("a reply");
        assert_eq!(import(&mesh, bytes, &[]), json!({ "keys": 1, "expired": 1 }));
        assert_eq!(get(&mesh, "größe").as_deref(), Some("1.50"));
    }
    let file = mesh.folder().join("export.jsonl");
    let summary = |bytes: &[u8]| serde_json::from_slice::<Value>(bytes).expect("JSON");
    let to_file = summary(&ctl(&mesh, &["export", "--json", file.to_str().expect("text")]).stdout);
    assert_eq!((&to_file["keys"], &to_file["bytes"]), (&json!(1), &json!(11)));
    let piped = ctl(&mesh, &["export", "--json", "-"]);
    assert_eq!((piped.stdout, summary(&piped.stderr)), (fs::read(file).expect("an export"), to_file));
}

#[test]
fn an_import_that_stops_reports_the_line_and_the_keys_written() {
    let mesh = Mesh::of(small_mesh().with("KEYVAL__MEMORY__MAX", "4MiB"));
    let long = format!(r#""value":"{}""#, "x".repeat(2_000));
    for (fields, why) in [
        (r#""value":{"hex":"00","kind":"x"}"#, "unknown field `kind`"),
        (r#""value":"v","expires_ms":2000000000"#, "in 1970, and looks like seconds"),
        (r#""value":"v","expires_ms":60000"#, "looks like a TTL"),
        (&long, "longer than 1024 bytes"),
    ] {
        mesh.ask(0, &["FLUSHALL"]).expect("a reply");
        let text = format!("{{\"key\":\"a\",\"value\":\"1\"}}\n\n{{\"key\":\"b\",{fields}}}\n");
        let stopped = import(&mesh, text.as_bytes(), &["--max-line", "1KiB"]);
        let error = stopped["error"].as_str().expect("an error");
        assert!([why, "line 3: ", "after writing 1 keys"].iter().all(|part| error.contains(part)), "{error}");
        assert_eq!((&stopped["line"], &stopped["keys"]), (&json!(3), &json!(1)));
        assert_eq!((get(&mesh, "a").as_deref(), get(&mesh, "b")), (Some("1"), None));
    }

    mesh.ask(0, &["FLUSHALL"]).expect("a reply");
    let line = |key| format!("{{\"key\":\"{key}\",\"value\":\"{}\"}}\n", Noise(2_000));
    let too_much: String = (0..6_000).map(line).collect();
    let stopped = import(&mesh, too_much.as_bytes(), &[]);
    assert!(stopped["error"].as_str().is_some_and(|error| error.contains("OOM")), "{stopped}");
    assert_eq!(stopped["keys"], mesh.ctl(0, &["verify"]).expect("a reply")["keys"]);
    assert!(stopped["line"].as_u64() <= stopped["keys"].as_u64().map(|keys| keys + 1), "{stopped}");
}

#[test]
fn printed_keys_and_names_carry_no_terminal_escapes() {
    let mesh = Mesh::of(small_mesh());
    let key = "a\u{1b}[31m\u{9b}0m\nb";
    mesh.ask(0, &["SET", key, key]).expect("a reply");
    for arguments in [&["locate", key][..], &["locate", key, "--json"], &["import", key], &["export", "-"]] {
        let output = ctl(&mesh, arguments);
        let printed = String::from_utf8([output.stdout, output.stderr].concat()).expect("text");
        assert!(printed.contains("\\u009b") && !printed.contains(['\u{1b}', '\u{9b}']), "{printed:?}");
    }
    assert!(String::from_utf8_lossy(&ctl(&mesh, &["locate", key]).stdout).contains("0m\\u000ab\n"));
    assert_eq!(mesh.ctl(0, &["locate", key]).expect("JSON")["key"], key);
}

#[test]
fn the_password_comes_from_a_url_or_a_variable_with_single_underscores() {
    let mesh = Mesh::of(small_mesh().with("KEYVAL__CLIENT__PASSWORD", "open sesame"));
    let at = &mesh.nodes[0].client;
    let lists_nodes = |at: &str, variables: &[(&str, &str)]| {
        let mut command = Command::new(binary());
        command.args(["ctl", "nodes", "--at", at]).env_clear().envs(variables.iter().copied());
        command.output().expect("it starts").status.success()
    };
    assert!(!lists_nodes(at, &[]));
    assert!(lists_nodes(&format!("redis://default:open%20sesame@{at}/0"), &[]));
    assert!(lists_nodes(at, &[("KEYVAL_CLIENT_PASSWORD", "open sesame")]));
}

#[test]
fn config_set_ignores_case_and_refuses_a_capital_m() {
    let mesh = Mesh::of(small_mesh());
    let refused = ctl(&mesh, &["config", "set", "node_expiry", "20M"]);
    assert!(String::from_utf8_lossy(&refused.stderr).contains("20m for minutes or 20month"), "{refused:?}");
    let accepted = ctl(&mesh, &["config", "set", "replication.on_total_loss", "Wait"]);
    assert!(accepted.status.success(), "{accepted:?}");
}

#[test]
fn empty_input_is_imported_with_a_warning() {
    let mesh = Mesh::of(small_mesh());
    let output = ctl(&mesh, &["import", "-"]);
    let stderr = String::from_utf8_lossy(&output.stderr);
    assert!(output.status.success() && stderr.contains("warning: standard input is empty"), "{output:?}");
}
