//! Compares what Redis's tools report after the same commands: `INFO`, the command logs, `LATENCY` and `MONITOR`.

use std::io::{Read, Write};

use crate::mesh::Mesh;
use crate::resp::{Connection, Value, command};
use crate::valkey::Valkey;

const WORKLOAD: &str = "SET a 1,GET a,GET nosuch,MGET a b nosuch,EXISTS a nosuch,HSET h f v,HGET h nosuch,HGET nosuch f,GET h,\
    INCR h,GET,NOSUCH,TTL a,TYPE nosuch,SET a 2 GET,GETDEL nosuch,SADD {s}1 m,SINTER {s}1 {s}2,DEL b,CLIENT ID x,CLIENT GETNAME,\
    MULTI,SET a x,INCR a,GET a,EXEC,MULTI,GET a,DISCARD,MULTI,GET,GET a,EXEC,AUTH user secret,PING";

const SCRIPT: &str = "EVAL redis.pcall('INCR',KEYS[1]);return(redis.call('GET',KEYS[1])) 1 a";

fn text(value: &Value) -> String {
    String::from_utf8_lossy(value.bytes()).into_owned()
}

fn run_workload<S: Read + Write>(connection: &mut Connection<S>) {
    WORKLOAD.split(',').for_each(|line| drop(connection.call(line)));
}

/// The reply with every number and every address replaced.
fn shape(value: &Value) -> String {
    match value {
        Value::List(kind, items) => {
            format!("{}[{}]", *kind as char, items.iter().map(shape).collect::<Vec<_>>().join(" "))
        }
        Value::Scalar(b':', _) => "number".into(),
        _ if text(value).contains(':') => "address".into(),
        _ => text(value),
    }
}

fn counters<S: Read + Write>(connection: &mut Connection<S>) -> [Vec<String>; 2] {
    connection.call("CONFIG RESETSTAT");
    run_workload(connection);
    let errors = untimed_info(connection, &["errorstat_", "total_error_replies", "acl_access_denied_auth"]);
    // Only Valkey counts an error that a script catches in `errorstats` (docs/differences/server.md).
    connection.call(SCRIPT);
    [errors, untimed_info(connection, &["cmdstat_", "keyspace_"])]
}

fn untimed_info<S: Read + Write>(connection: &mut Connection<S>, prefixes: &[&str]) -> Vec<String> {
    let info = text(&connection.call("INFO everything"));
    let lines = info.lines().filter(|line| prefixes.iter().any(|prefix| line.starts_with(prefix)));
    let untimed = |line: &str| line.split(',').filter(|field| !field.starts_with("usec")).collect::<Vec<_>>().join(",");
    let mut lines: Vec<String> = lines.map(untimed).collect();
    lines.sort();
    lines
}

#[test]
fn info_counts_what_valkey_counts() {
    let Some(mut valkey) = Valkey::start() else { return };
    let mesh = Mesh::start(1);
    assert_eq!(counters(&mut mesh.connect(0)), counters(&mut valkey.connection));
}

fn logs<S: Read + Write>(connection: &mut Connection<S>) -> Vec<String> {
    connection.reset(true);
    connection.call("CLIENT SETNAME tester");
    connection.call(
        "CONFIG SET slowlog-log-slower-than 0 commandlog-request-larger-than 200 commandlog-reply-larger-than 200",
    );
    run_workload(connection);
    connection.call(&format!("SET long {}", "v".repeat(300)));
    connection.call("GET long");
    connection.call(&format!("DEL{}", " key".repeat(40)));
    connection
        .call("CONFIG SET slowlog-log-slower-than -1 commandlog-reply-larger-than -1 latency-monitor-threshold 1");
    let mut shapes = Vec::new();
    for line in ["SLOWLOG GET 30", "COMMANDLOG GET -1 large-request", "COMMANDLOG GET -1 large-reply"] {
        shapes.extend(connection.call(line).items().iter().map(shape));
    }
    shapes.push(text(&connection.call("COMMANDLOG GET 1 large-reply").items()[0].items()[2]));
    connection.call("EVAL for\ti=1,3000000\tdo\tend 0");
    let latest = connection.call("LATENCY LATEST");
    shapes.extend(latest.items().iter().filter(|event| text(&event.items()[0]) == "command").map(shape));
    shapes.push(shape(&connection.call("LATENCY HISTORY command").items()[0]));
    shapes.push(shape(&connection.call("LATENCY HISTOGRAM ttl")));
    shapes
}

#[test]
fn the_logs_hold_what_those_of_valkey_hold() {
    let Some(mut valkey) = Valkey::start() else { return };
    let mesh = Mesh::start(1);
    assert_eq!(logs(&mut mesh.connect(0)), logs(&mut valkey.connection));
}

fn monitored<S: Read + Write>(mut monitor: Connection<S>, mut client: Connection<S>) -> Vec<String> {
    let mut lines = vec![text(&monitor.call("MONITOR"))];
    run_workload(&mut client);
    client.call("CONFIG GET port");
    client.pipeline(&[vec![b"ECHO".into(), b"\"'\\\n\x07\xff".into()], command("ECHO end")]);
    while !lines[lines.len() - 1].ends_with("\"end\"") {
        let line = text(&monitor.receive(&command("MONITOR")));
        lines.push(line.split_once("] ").expect("a time and a client").1.into());
    }
    lines.extend(["GET a", "RESET", "GET nosuch"].map(|line| text(&monitor.call(line))));
    lines
}

#[test]
fn a_monitor_sees_what_it_sees_in_valkey() {
    let Some(valkey) = Valkey::start() else { return };
    let mesh = Mesh::start(1);
    assert_eq!(monitored(mesh.connect(0), mesh.connect(0)), monitored(valkey.connect(), valkey.connect()));
}
