//! Writes keys of every type, in the sizes that make a server choose each of its encodings.

use keyval_client::{Client, command};

use super::contents::call;

/// The databases that [`write_every_type`] uses.
pub const DATABASES: [u8; 2] = [0, 2];

/// More elements than the import reads in one part.
const LARGE: usize = 9_000;

const SMALL_KEYS: &str = "
    SET empty _
    SET int8 -7
    SET int16 3000
    SET int32 -2000000000
    SET int64 9000000000000000000
    SET expiring v PXAT 4102444800123
    SETBIT bitmap 70000 1
    PFADD hyperloglog a b c
    GEOADD geo 13.361389 38.115556 Palermo
    RPUSH list a _ 1 -5000 70000 5000000000 a
    SADD intset16 1 -2
    SADD intset32 1 70000
    SADD intset64 1 5000000000
    SADD set a b 3
    ZADD zset -inf a 0.1 b 3 c 1e300 d inf e
    HSET hash a 1 _ _ 7 b
    PEXPIREAT hash 4102444800000
    XGROUP CREATE empty-stream g $ MKSTREAM
    XADD stream 1-1 a 1
    XADD stream 2-1 a 2
    XADD stream 3-1 b x c y";

/// Leaves pending entries, of which one is trimmed and one deleted, and a consumer and a group that have read nothing.
const GROUPS: &str = "
    XGROUP CREATE KEY workers 0
    XREADGROUP GROUP workers alice COUNT 2 STREAMS KEY >
    XREADGROUP GROUP workers bob COUNT 1 STREAMS KEY >
    XCLAIM KEY workers bob 0 2-1 RETRYCOUNT 7
    XGROUP CREATECONSUMER KEY workers carol
    XGROUP CREATE KEY idle $
    XDEL KEY 3-1
    XTRIM KEY MINID 2";

/// Runs one command a line. `_` is the empty string.
pub fn run(client: &mut Client, script: &str) {
    for line in script.lines().filter(|line| !line.trim().is_empty()) {
        let arguments: Vec<_> = line.split_whitespace().map(|word| if word == "_" { "" } else { word }).collect();
        client.call(&arguments).unwrap_or_else(|error| panic!("{line:.80}: {error}"));
    }
}

/// Repeats `pattern` for the numbers from 1 to `count`, which replace `#`.
pub fn repeat(pattern: &str, count: usize) -> String {
    (1..=count).map(|number| pattern.replace('#', &number.to_string()) + " ").collect()
}

pub fn write_every_type(client: &mut Client) {
    let library = "#!lua name=sample\nredis.register_function('one', function() return 1 end)";
    client.call(&["FUNCTION", "LOAD", library]).expect("the library loads");
    for database in DATABASES {
        run(client, &format!("SELECT {database}\n{SMALL_KEYS}\n{}", GROUPS.replace("KEY", "stream")));
        call(client, &[b"SET", b"\xff\x00\r\n", b"\x00\xfe"]);
    }
    run(client, &format!("SELECT 0\nSET compressed {0}\nRPUSH long-element a {0} b", "ab".repeat(10_000)));
    for (size, count) in [("medium", 600), ("large", LARGE)] {
        for (name, pattern) in [("RPUSH", "e#"), ("SADD", "m#"), ("ZADD", "#.5 m#"), ("HSET", "f# #")] {
            run(client, &format!("{name} {size}-{name} {}", repeat(pattern, count)));
        }
    }
    write_large_stream(client);
    run(client, "PEXPIREAT large-RPUSH 4102444800001");
}

fn write_large_stream(client: &mut Client) {
    let add = |number| command(&["XADD", "large-stream", &format!("{number}-1"), "field", "value"]);
    client.send(&(1..=LARGE / 2).flat_map(add).collect::<Vec<_>>()).expect("sent");
    (0..LARGE / 2).for_each(|_| drop(client.receive().expect("a reply")));
    run(client, &GROUPS.replace("KEY", "large-stream"));
}

/// Gives fields of the small, medium and large hashes of database 0 an expiry.
pub fn expire_fields(client: &mut Client) {
    run(client, "SELECT 0\nHPEXPIREAT hash 4102444800005 FIELDS 1 a");
    for key in ["medium-HSET", "large-HSET"] {
        run(client, &format!("HPEXPIREAT {key} 4102444800006 FIELDS 300 {}", repeat("f#", 300)));
        run(client, &format!("HPEXPIREAT {key} 4102444900000 FIELDS 1 f599"));
    }
}
