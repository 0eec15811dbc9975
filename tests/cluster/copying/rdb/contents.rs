//! Reads everything that a server or a mesh holds with ordinary commands, in a form that can be compared.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_client::Client;
use keyval_messages::client::Reply;

use super::connect;

/// The lines that describe each key, by database and name. The function libraries are a key of no database.
pub type Contents = BTreeMap<(Option<u8>, Bytes), Vec<String>>;

pub fn contents(address: &str, databases: &[u8]) -> Contents {
    contents_of(&mut connect(address), databases)
}

/// Leaves the client in the last of the databases.
pub fn contents_of(client: &mut Client, databases: &[u8]) -> Contents {
    let libraries = list(client, &[b"FUNCTION", b"LIST", b"WITHCODE"]);
    let sources = sorted(libraries.iter().map(|library| text(field(library, "library_code"))));
    let mut contents = Contents::from([((None, "libraries".into()), sources)]);
    for database in databases {
        client.call(&["SELECT", &database.to_string()]).expect("the database exists");
        for key in list(client, &[b"KEYS", b"*"]) {
            let Reply::Bulk(key) = key else { panic!("{key:?}") };
            contents.insert((Some(*database), key.clone()), describe(client, &key));
        }
    }
    contents
}

/// Names the first difference, instead of printing everything.
#[track_caller]
pub fn assert_same(actual: &Contents, expected: &Contents, what: &str) {
    for key in actual.keys().chain(expected.keys()) {
        let (Some(actual), Some(expected)) = (actual.get(key), expected.get(key)) else {
            panic!("{what}: {key:?} is {}", if actual.contains_key(key) { "unexpected" } else { "missing" });
        };
        actual.iter().zip(expected).for_each(|(actual, expected)| assert_eq!(actual, expected, "{what}: {key:?}"));
        assert_eq!(actual.len(), expected.len(), "{what}: {key:?}");
    }
}

fn describe(client: &mut Client, key: &[u8]) -> Vec<String> {
    let [type_name, expiry] = [&b"TYPE"[..], b"PEXPIRETIME"].map(|name| text(&call(client, &[name, key])));
    let elements = match type_name.as_str() {
        "string" => vec![text(&call(client, &[b"GET", key]))],
        "list" => list(client, &[b"LRANGE", key, b"0", b"-1"]).iter().map(text).collect(),
        "set" => sorted(list(client, &[b"SMEMBERS", key]).iter().map(text)),
        "zset" => list(client, &[b"ZRANGE", key, b"0", b"-1", b"WITHSCORES"]).chunks(2).map(scored_member).collect(),
        "hash" => hash(client, key),
        "stream" => stream(&call(client, &[b"XINFO", b"STREAM", key, b"FULL", b"COUNT", b"0"])),
        _ => Vec::new(),
    };
    [type_name, expiry].into_iter().chain(elements).collect()
}

/// Servers print the same score with different digits.
fn scored_member(pair: &[Reply]) -> String {
    format!("{} {:?}", text(&pair[0]), text(&pair[1]).parse::<f64>().expect("a score"))
}

fn hash(client: &mut Client, key: &[u8]) -> Vec<String> {
    let pairs = list(client, &[b"HGETALL", key]);
    let count = (pairs.len() / 2).to_string();
    let mut command: Vec<&[u8]> = vec![b"HPEXPIRETIME", key, b"FIELDS", count.as_bytes()];
    command.extend(pairs.chunks(2).map(|pair| if let Reply::Bulk(name) = &pair[0] { &name[..] } else { panic!() }));
    let expiries = match ask(client, &command) {
        Reply::Error(why) if why.contains("unknown command") => vec![Reply::Integer(-1); pairs.len() / 2],
        reply => items(&reply).to_vec(),
    };
    sorted(
        pairs
            .chunks(2)
            .zip(&expiries)
            .map(|(pair, time)| format!("{}={} {}", text(&pair[0]), text(&pair[1]), text(time))),
    )
}

fn stream(info: &Reply) -> Vec<String> {
    let fields = |reply, names: &str| names.split(' ').map(|name| text(field(reply, name))).collect::<Vec<_>>();
    let mut lines = fields(info, "last-generated-id max-deleted-entry-id entries-added");
    lines.extend(items(field(info, "entries")).iter().map(text));
    for group in items(field(info, "groups")) {
        lines.extend(fields(group, "name last-delivered-id entries-read pending"));
        lines.extend(items(field(group, "consumers")).iter().flat_map(|consumer| fields(consumer, "name pending")));
    }
    lines
}

fn ask(client: &mut Client, command: &[&[u8]]) -> Reply {
    client.send(&keyval_client::command(command)).and_then(|()| client.receive()).expect("a reply")
}

/// Sends a command with binary arguments, which must succeed.
pub fn call(client: &mut Client, command: &[&[u8]]) -> Reply {
    let reply = ask(client, command);
    assert!(!matches!(reply, Reply::Error(_)), "{}: {reply:?}", command[0].escape_ascii());
    reply
}

fn list(client: &mut Client, command: &[&[u8]]) -> Vec<Reply> {
    items(&call(client, command)).to_vec()
}

fn items(reply: &Reply) -> &[Reply] {
    if let Reply::Array(items) = reply { items } else { panic!("not an array: {reply:?}") }
}

fn field<'a>(reply: &'a Reply, name: &str) -> &'a Reply {
    &items(reply).chunks(2).find(|pair| text(&pair[0]) == name).unwrap_or_else(|| panic!("no field {name}"))[1]
}

fn text(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(bytes) => bytes.escape_ascii().to_string(),
        Reply::Simple(text) => text.to_string(),
        Reply::Array(items) => format!("{:?}", items.iter().map(text).collect::<Vec<_>>()),
        other => format!("{other:?}"),
    }
}

fn sorted(lines: impl Iterator<Item = String>) -> Vec<String> {
    let mut lines: Vec<_> = lines.collect();
    lines.sort();
    lines
}
