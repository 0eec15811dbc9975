//! `CONFIG SET` and `CONFIG GET`: the same values are accepted, refused and reported.

use crate::mesh::Mesh;
use crate::valkey::Valkey;

const INTEGERS: &str = "0 7 -1 -3 01 x 1k 2KB 600 2147483648 9223372036854775808";

/// Each parameter with the values to try. A large `maxclients` would keep Valkey busy for minutes.
const CASES: &[(&str, &str)] = &[
    ("maxmemory", "1g 1GB 900mb 1.5gb -1 10% 99999999999999999999 0"),
    ("maxmemory-policy", "ALLKEYS-LRU volatile-ttl nosuch noeviction"),
    ("notify-keyspace-events", "KEA Kx An Elshzxe$gtmn Kg$lshzxetdmn Q"),
    ("timeout", "600 -1 1k 2147483648 0"),
    ("maxclients", "100 0 x 4294967296"),
    ("save", "1 x"),
    ("hz", INTEGERS),
    ("hash-max-listpack-entries", INTEGERS),
    ("hash-max-ziplist-value", INTEGERS),
    ("hll-sparse-max-bytes", INTEGERS),
    ("list-compress-depth", INTEGERS),
    ("list-max-ziplist-size", INTEGERS),
    ("set-max-intset-entries", INTEGERS),
    ("set-max-listpack-entries", INTEGERS),
    ("set-max-listpack-value", INTEGERS),
    ("stream-node-max-bytes", INTEGERS),
    ("stream-node-max-entries", INTEGERS),
    ("tracking-table-max-keys", INTEGERS),
    ("zset-max-ziplist-entries", INTEGERS),
    ("zset-max-listpack-value", INTEGERS),
    ("lazyfree-lazy-user-del", "NO 1 yes"),
    ("slave-read-only", "no x yes"),
    ("active-expire-effort", INTEGERS),
    ("repl-backlog-size", "0 1mb x 2000000"),
    ("slave-priority", INTEGERS),
    ("sanitize-dump-payload", "CLIENTS x no"),
    ("acl-pubsub-default", "ALLCHANNELS x resetchannels"),
    ("acllog-max-len", INTEGERS),
];

#[test]
fn parameters_have_the_defaults_and_take_the_values_of_valkey() {
    let Some(mut valkey) = Valkey::start() else { return };
    let mesh = Mesh::start(1);
    let mut ours = mesh.connect(0);
    let mut compare = |line: String| assert_eq!(ours.call(&line), valkey.connection.call(&line), "{line}");
    for (name, values) in CASES {
        // The first two defaults depend on the host, and this Valkey was started with another `hz`.
        if !["maxclients", "maxmemory", "hz"].contains(name) {
            compare(format!("CONFIG GET {name}"));
        }
        for value in values.split(' ') {
            compare(format!("CONFIG SET {name} {value}"));
            compare(format!("CONFIG GET {name}"));
        }
    }
}

#[test]
fn every_parameter_of_valkey_is_known() {
    let Some(mut valkey) = Valkey::start() else { return };
    let mesh = Mesh::start(1);
    let [ours, theirs] = [mesh.connect(0).call("CONFIG GET *"), valkey.connection.call("CONFIG GET *")].map(|reply| {
        let names = reply.items().iter().step_by(2);
        names.map(|name| String::from_utf8_lossy(name.bytes()).into_owned()).collect::<Vec<_>>()
    });
    let missing: Vec<&String> = theirs.iter().filter(|name| !ours.contains(name)).collect();
    // keyval returns no password.
    assert_eq!(missing, ["requirepass"]);
}
