//! The key browser's API: searches, every type in pages, and binary keys.

use std::collections::BTreeSet;

use serde_json::{Value, json};

use super::{Http, PATIENCE, plan, run, start};
use crate::client::Client;

/// The elements of one field, from all pages.
fn all_pages(http: &Http, path: &str, field: &str) -> Vec<Value> {
    let (mut elements, mut cursor) = (Vec::new(), String::new());
    loop {
        let page = http.get(&format!("{path}{cursor}")).json();
        elements.extend(page[field].as_array().expect("a list").iter().cloned());
        let Some(next) = page["next"].as_str() else { return elements };
        cursor = format!("&cursor={next}");
    }
}

/// Each row as its cells, separated by spaces.
fn rows(http: &Http, key: &str) -> Vec<String> {
    let text = |cell: &Value| cell["text"].as_str().expect("text").to_owned();
    let row = |row: &Value| Vec::from_iter(row["cells"].as_array().expect("a list").iter().map(text)).join(" ");
    all_pages(http, &format!("/api/value?key={key}"), "rows").iter().map(row).collect()
}

fn numbered(line: impl Fn(usize) -> String) -> Vec<String> {
    (0..250).map(line).collect()
}

#[test]
fn a_search_finds_the_keys_of_all_nodes_and_creates_no_database() {
    let mesh = start(plan(3).spread());
    run(&mesh, &[&format!("MSET {}", numbered(|n| format!("user:{n} v")).join(" ")), "SADD user:set a", "SET other v"]);
    let http = Http::of(&mesh, 2);
    let found = |query: &str| -> BTreeSet<String> {
        let keys = all_pages(&http, &format!("/api/keys?{query}"), "keys");
        keys.iter().map(|key| key["text"].as_str().expect("text").into()).collect()
    };
    assert_eq!(found("pattern=user:*&type=string"), BTreeSet::from_iter(numbered(|n| format!("user:{n}"))));
    assert_eq!([found("db=0").len(), found("type=set").len(), found("db=7").len()], [252, 1, 0]);
    assert_eq!(http.get("/api/keys").json()["total"], 252);
    http.get("/api/key?db=7&key=a").assert_error(404, "does not exist");
    assert_eq!(http.get("/api/map").json()["databases"], Value::Null);
    for query in ["keys?db=16", "keys?cursor=x", "key", "key?hex=f", "key?hex=%2B1", "value?key=other&cursor=-1"] {
        http.get(&format!("/api/{query}")).assert_error(400, "ERR");
    }
}

#[test]
fn the_pages_of_a_value_of_any_type_add_up_to_the_value() {
    let mesh = start(plan(1));
    let (members, text) = (numbered(|n| format!("member-{n}")), "€".repeat(20_000));
    let pairs = numbered(|n| format!("{n} member-{n}"));
    let mut commands = numbered(|n| format!("XADD stream {}-0 n {n}", n + 1));
    commands.extend(["RPUSH list", "SADD set"].map(|command| format!("{command} {}", members.join(" "))));
    commands.extend(["HSET hash", "ZADD zset"].map(|command| format!("{command} {}", pairs.join(" "))));
    commands.extend([format!("SET string {text}"), format!("RPUSH long {text}"), "XGROUP CREATE stream g 0".into()]);
    run(&mesh, &Vec::from_iter(commands.iter().map(String::as_str)));

    let http = Http::of(&mesh, 0);
    assert_eq!(rows(&http, "list"), pairs);
    assert_eq!(rows(&http, "zset"), numbered(|n| format!("{n} member-{n} {n}")));
    assert_eq!(rows(&http, "stream"), numbered(|n| format!("{}-0 n {}", 250 - n, 249 - n)));
    assert_eq!(BTreeSet::from_iter(rows(&http, "set")), BTreeSet::from_iter(members));
    assert_eq!(BTreeSet::from_iter(rows(&http, "hash")), BTreeSet::from_iter(pairs));
    let parts = rows(&http, "string");
    assert!(parts.len() == 4 && parts.concat() == text);

    assert_eq!(rows(&http, "long"), [format!("0 {}", "€".repeat(85))]);
    let end = http.get("/api/element?key=long&row=0&cell=1&offset=59997").json();
    assert_eq!(end, json!({ "text": "€", "hex": "e282ac", "length": 60_000 }));
    let stream = http.get("/api/key?key=stream").json();
    assert_eq!([&stream["length"], &stream["groups"][0]["name"]], [&json!(250), &json!("g")]);
}

#[test]
fn a_binary_key_can_be_listed_expired_and_deleted() {
    let mesh = start(plan(1));
    let mut client = Client::connect(&mesh.nodes[0].client, PATIENCE).expect("the node listens");
    client.raw(b"*3\r\n$3\r\nSET\r\n$4\r\n\xff\0\r\n\r\n$1\r\nv\r\n").and_then(|()| client.reply()).expect("a reply");
    let http = Http::of(&mesh, 0);
    let listed = &http.get("/api/keys").json()["keys"][0];
    assert_eq!([&listed["text"], &listed["hex"]], [r"\xff\x00\x0d\x0a", "ff000d0a"]);
    let ttl_after = |ttl_ms: Value| {
        assert_eq!(http.post("/api/key/ttl", &json!({ "hex": "ff000d0a", "ttl_ms": ttl_ms })).json()["changed"], true);
        http.get("/api/key?hex=ff000d0a").json()["ttl_ms"].as_u64()
    };
    assert!(ttl_after(json!(900_000)).is_some_and(|ttl| ttl > 600_000 && ttl <= 900_000));
    assert_eq!(ttl_after(Value::Null), None);
    assert_eq!(http.post("/api/key/delete", &json!({ "hex": "ff000d0a" })).json()["changed"], true);
    http.get("/api/key?hex=ff000d0a").assert_error(404, "does not exist");
}

#[test]
fn a_change_with_an_unknown_field_is_refused() {
    let mesh = start(plan(1));
    run(&mesh, &["SET k v"]);
    let http = Http::of(&mesh, 0);
    http.post("/api/key/delete", &json!({ "key": "k", "database": 3 })).assert_error(400, "unknown field");
    http.post("/api/key/ttl", &json!({ "key": "k", "database": 3, "ttl_ms": 1 })).assert_error(400, "unknown field");
    assert!(http.get("/api/key?key=k").json()["ttl_ms"].is_null());
}
