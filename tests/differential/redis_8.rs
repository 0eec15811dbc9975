//! Compares what Redis has gained since 7.2 with Redis 8.8: random commands, blocked claims, ACL rules, events and scripts.

use std::io::{Read, Write};

use crate::compare::Rules;
use crate::mesh::Mesh;
use crate::resp::{Connection, Value, command};
use crate::valkey::{REDIS_ONLY, Valkey};
use crate::{ALL_RANGES, Client, NODES, ONE_RANGE, copy_templates, quoted_command, runner};

fn compare_mesh(spread: &str, prefix: &str, commands: usize) {
    let Some(mut redis) = Valkey::start_redis() else { return };
    let mesh = Mesh::start_with(NODES, spread);
    let mut client = Client { connection: mesh.connect(0), mesh };
    runner::run(&mut client, &mut redis, copy_templates("redis_8_templates", prefix).path(), commands);
    client.mesh.verify();
}

#[test]
fn a_mesh_replies_like_redis_with_keys_on_all_nodes() {
    compare_mesh("always", ALL_RANGES, 6_000);
}

#[test]
fn a_packed_mesh_replies_like_redis() {
    compare_mesh("never", ALL_RANGES, 6_000);
}

#[test]
#[ignore = "weekly: make test-weekly"]
fn a_mesh_replies_like_redis_to_many_commands() {
    compare_mesh("always", ONE_RANGE, 100_000);
    compare_mesh("always", ALL_RANGES, 100_000);
}

/// The replies to two claims that wait: until an entry has grown idle, and until it is released.
fn blocked_claims<S: Read + Write>([waiter, other]: [&mut Connection<S>; 2], prefix: &str) -> [Value; 2] {
    let line = |line: &str| line.replace(ONE_RANGE, prefix);
    let claim = |ms: u32| line(&format!("XREADGROUP GROUP g second BLOCK 0 CLAIM {ms} STREAMS {{t}}a {{t}}b > >"));
    waiter.reset(false);
    for setup in [
        "XGROUP CREATE {t}a g 0 MKSTREAM",
        "XGROUP CREATE {t}b g 0 MKSTREAM",
        "XADD {t}b 1 f v",
        "XREADGROUP GROUP g first STREAMS {t}b >",
    ] {
        assert!(!other.call(&line(setup)).is_error(), "{setup}");
    }
    let (grown_idle, read) = (waiter.call(&claim(200)), command(&claim(3_600_000)));
    waiter.send(std::slice::from_ref(&read));
    other.call(&line("XNACK {t}b g FAIL IDS 1 1"));
    [grown_idle, waiter.receive(&read)]
}

#[test]
fn a_blocked_claim_ends_as_in_redis() {
    let Some(mut redis) = Valkey::start_redis() else { return };
    let mesh = Mesh::start_with(NODES, "always");
    let mut other = redis.connect();
    let without_idle_time = Rules::parse("mask:0.1.0.2").expect("a rule");
    for prefix in [ONE_RANGE, ALL_RANGES] {
        let theirs = blocked_claims([&mut redis.connection, &mut other], prefix);
        let ours = blocked_claims([&mut mesh.connect(0), &mut mesh.connect(1)], prefix);
        for (ours, theirs) in ours.iter().zip(&theirs) {
            assert!(without_idle_time.agree(ours, theirs, 0), "keyval: {ours:?}\nRedis: {theirs:?}");
        }
    }
}

#[test]
fn acl_rules_name_and_permit_the_commands_as_in_redis() {
    let Some(mut redis) = Valkey::start_redis() else { return };
    let mesh = Mesh::start_with(1, "always");
    let mut ours = mesh.connect(0);
    let by_name = REDIS_ONLY.map(|name| format!("~* +{name}"));
    let by_category = ["read", "write", "string", "stream", "fast", "slow"].map(|name| format!("~* +@{name}"));
    let by_access = ["+@all %R~*", "+@all %W~*"].map(String::from);
    for rules in by_name.into_iter().chain(by_category).chain(by_access) {
        let mut commands = vec![command(&format!("ACL SETUSER u reset {rules}"))];
        commands.extend(REDIS_ONLY.map(|name| {
            let arity = keyval_dispatch::lookup(name.as_bytes()).expect("a command").arity.unsigned_abs();
            command(&format!("ACL DRYRUN u {name}{}", " 1".repeat(arity as usize - 1)))
        }));
        assert_eq!(ours.pipeline(&commands), redis.connection.pipeline(&commands), "{rules}");
    }
}

#[test]
fn acl_rules_may_name_what_only_redis_and_its_modules_have() {
    let mesh = Mesh::start_with(1, "never");
    let mut ours = mesh.connect(0);
    let rules = "+@all -@timeseries -@cuckoo -@cms -@topk -@tdigest -@vectorset -@array -ts.add -vadd -hotkeys";
    assert!(!ours.call(&format!("ACL SETUSER u ~* {rules}")).is_error());
    assert_eq!(ours.call("ACL DRYRUN u GET k"), ours.call("SET k v"));
    assert!(ours.call("ACL SETUSER u -@timeserie").is_error());
}

/// The events of the key `k` that a command sends.
fn events<S: Read + Write>([client, subscriber]: [&mut Connection<S>; 2], old: &str, line: &str) -> Vec<Value> {
    for setup in ["FLUSHALL", "SET string 1", "RPUSH list 1", "SADD set 1", "ZADD zset 1 a", old] {
        assert!(!client.call(setup).is_error(), "{setup}");
    }
    assert!(!client.call("CONFIG SET notify-keyspace-events KAnoc").is_error());
    client.pipeline(&[quoted_command(line)]);
    assert!(!client.pipeline(&[quoted_command(r#"CONFIG SET notify-keyspace-events """#)])[0].is_error());
    client.call("PUBLISH end end");
    let is_event = |message: &Value| message.items()[1].bytes() != b"end";
    std::iter::repeat_with(|| subscriber.receive(&command(line))).take_while(is_event).collect()
}

#[test]
fn a_command_that_replaces_a_value_sends_the_events_of_redis() {
    const LINES: &str = "SET k v;SET k v GET;SETEX k 100 v;GETSET k v;MSET k v other v;MSETEX 1 k v;APPEND k v;INCR k;\
        RENAME string k;RENAME list k;COPY string k REPLACE;COPY list k REPLACE;SUNIONSTORE k set;SUNIONSTORE k none;\
        ZUNIONSTORE k 1 zset;ZRANGESTORE k zset 0 -1;SORT list STORE k;BITOP OR k string;RPUSH k v;\
        RESTORE k 0 \"\0\u{c0}\x01\x09\0\u{f6}\u{8a}\u{b6}\x7a\u{85}\u{87}\x72\x4d\" REPLACE";
    let Some(mut redis) = Valkey::start_redis() else { return };
    let mut their_subscriber = redis.connect();
    let subscribe = ["SUBSCRIBE __keyspace@0__:k", "SUBSCRIBE end"].map(command);
    their_subscriber.pipeline(&subscribe);
    for spread in ["never", "always"] {
        let mesh = Mesh::start_with(1, spread);
        let [mut client, mut subscriber] = [(); 2].map(|()| mesh.connect(0));
        subscriber.pipeline(&subscribe);
        for (line, old) in LINES.split(';').flat_map(|line| ["SET k 1", "RPUSH k 1", "PING"].map(|old| (line, old))) {
            let expected = events([&mut redis.connection, &mut their_subscriber], old, line);
            assert_eq!(events([&mut client, &mut subscriber], old, line), expected, "{old}, {line}, {spread}");
        }
    }
}

#[test]
fn scripts_and_libraries_see_what_they_do_in_redis() {
    let Some(mut redis) = Valkey::start_redis() else { return };
    let mesh = Mesh::start_with(1, "never");
    let mut ours = mesh.connect(0);
    assert!(!ours.call("CONFIG SET redis-version 8.8.0").is_error());
    let library = "#!lua name=l\nlocal v = redis.REDIS_VERSION_NUM local major = (v - v % 65536) / 65536 \
        redis.register_function('v' .. major, function() return major end)";
    let marked = "local json = cjson.new() json.decode_array_with_array_mt(true)";
    for line in [
        format!(r#"FUNCTION LOAD "{library}""#),
        "FCALL v8 0".into(),
        r#"EVAL "return {tostring(cjson.decode_array_with_array_mt()), cjson.encode(cjson.decode('[]'))}" 0"#.into(),
        format!(r#"EVAL "{marked} return json.encode(json.decode('[[], {{}}, [1, []]]'))" 0"#),
        format!(r#"EVAL "{marked} local t = json.decode('[1]') t.x = 2 return json.encode(t)" 0"#),
        r#"EVAL "return cjson.encode(setmetatable({}, {__is_cjson_array = true}))" 0"#.into(),
    ] {
        let command = [quoted_command(&line)];
        let expected = redis.connection.pipeline(&command);
        assert!(!expected[0].is_error(), "{line}: {expected:?}");
        assert_eq!(ours.pipeline(&command), expected, "{line}");
    }
}

/// Commands whose replies are equal to the letter, and a few whose replies are equal in any order.
fn corner_cases<S: Read + Write>(client: &mut Connection<S>) -> Vec<String> {
    let fields: String = (0..100).map(|number| format!(" field:{number} {}", "v".repeat(60))).collect();
    let members: String = (0..100).map(|number| format!(" {number} {number:040}")).collect();
    let lines = [
        "XADD s 1 f v",
        "XADD s 2 f v",
        "XGROUP CREATE s g 1 ENTRIESREAD 9",
        "XINFO GROUPS s",
        "XGROUP SETID s g 1 ENTRIESREAD 7",
        "XINFO GROUPS s",
        "XTRIM s MAXLEN 1",
        "XSETID s 2 ENTRIESADDED 1",
        "XINFO GROUPS s",
        "HSET h c 1",
        "HGETDEL h a 1 c",
        "HTTL h a 1 c",
        "HPERSIST h a 1 c",
        "HGET h c",
        "SADD set pear apple fig",
        "EVAL \"return redis.call('SORT', KEYS[1], 'BY', 'constant')\" 1 set",
        "EVAL \"redis.call('GET', 'a') redis.call('GET', 'b') return redis.call('SORT', 'set', 'BY', 'constant')\" 0",
        "EVAL \"return redis.call('SORT_RO', KEYS[1], 'BY', 'constant', 'GET', '#', 'GET', 'other:*')\" 1 set",
        &format!("HSET cart{fields}"),
        &format!("ZADD ranking{members}"),
    ];
    let mut call = |line: &str| client.pipeline(&[quoted_command(line)]).remove(0);
    let mut replies: Vec<String> = lines.iter().map(|line| format!("{line:.60}: {:?}", call(line))).collect();
    for line in ["HSCAN cart 0", "HSCAN cart 0 COUNT 3 MATCH field:1*", "ZSCAN ranking 0"] {
        let mut leaves = call(line).leaves();
        leaves.sort();
        replies.push(format!("{line}: {}", String::from_utf8_lossy(&leaves.join(&b' '))));
    }
    replies
}

#[test]
fn corner_cases_have_the_replies_of_redis() {
    let Some(redis) = Valkey::start_redis() else { return };
    let mesh = Mesh::start_with(NODES, "always");
    let theirs = corner_cases(&mut redis.connect());
    let ours = corner_cases(&mut mesh.connect(0));
    let differences: Vec<_> = ours.iter().zip(&theirs).filter(|(ours, theirs)| ours != theirs).collect();
    assert!(differences.is_empty(), "{differences:#?}");
}
