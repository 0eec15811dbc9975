//! The commands of a pipeline take effect in order, also around transactions and scripts that turn out to span ranges.

use super::*;

/// Each step appends a number to the lists `a` to `d` in one way, and reads one of them back.
fn assert_order(client: &mut Client, salt: usize) {
    pipeline(client, "DEL a b c d");
    let (mut lines, mut last_elements) = (Vec::new(), Vec::new());
    for number in 1..=24 {
        // The salt makes the scripts unknown to the node at first.
        let script =
            format!("EVAL \"for _, key in ipairs{{'a','b','c','d'}} do redis.call('RPUSH',key,ARGV[1]) end --{salt}\"");
        let each = bank::ACCOUNTS.map(|key| format!("RPUSH {key} {number}")).join(";");
        lines.push(match number % 6 {
            0 | 3 => each,
            1 => format!("{script} 1 a {number}"),
            2 => format!("MULTI;{each};EXEC"),
            4 => format!("MULTI;{script} 1 b {number};EXEC"),
            _ => format!("{script} 0 {number}"),
        });
        lines.push(format!("LRANGE {} -1 -1", bank::ACCOUNTS[(number + salt) % 4]));
        last_elements.push(Reply::Array(vec![Reply::Bulk(number.to_string())]));
    }
    let mut replies = try_pipeline(client, &lines.join(";")).expect("replies");
    assert!(!show(&replies).contains(char::is_uppercase), "{replies:?}");
    replies.retain(|reply| matches!(reply, Reply::Array(items) if matches!(items[..], [Reply::Bulk(_)])));
    assert_eq!(replies, last_elements);
    let all = format!("[{}]", (1..=24).map(|number| number.to_string()).collect::<Vec<_>>().join(" "));
    bank::ACCOUNTS.iter().for_each(|key| expect(client, &[(&format!("LRANGE {key} 0 -1"), &all)]));
}

#[test]
fn a_pipeline_keeps_its_order_on_every_worker_of_one_node() {
    let mesh = start_apart(plan(1, 1));
    (0..8).for_each(|salt| assert_order(&mut connect(&mesh, 0), salt / 2));
}

#[test]
fn a_pipeline_keeps_its_order_on_every_node() {
    let mesh = three_nodes();
    (0..9).for_each(|salt| assert_order(&mut connect(&mesh, salt % 3), salt));
}

#[test]
fn a_script_without_a_hash_tag_keeps_its_place_when_it_first_leaves_its_range() {
    let mesh = three_nodes();
    for (round, key) in bank::ACCOUNTS[1..].iter().enumerate() {
        let client = &mut connect(&mesh, round % 3);
        let push = format!("EVAL \"return(redis.call('RPUSH',ARGV[1],'script'))--{round}\" 1 a");
        pipeline(client, &format!("{push} a;{push} a;DEL a"));
        let replies = pipeline(client, &format!("RPUSH {key} before;{push} {key};RPUSH {key} after"));
        assert_eq!(replies, "1 2 3", "round {round}");
    }
}

#[test]
fn a_script_that_has_once_left_its_range_keeps_its_place_from_then_on() {
    for mesh in [1, 3].into_iter().map(|nodes| start_apart(plan(nodes, 1))) {
        for (round, key) in bank::ACCOUNTS[1..].repeat(3).into_iter().enumerate() {
            let client = &mut connect(&mesh, round % mesh.nodes.len());
            let push = format!("EVAL \"return(redis.call('RPUSH',ARGV[1],'script'))--{round}\" 1 {{a}}");
            pipeline(client, &format!("{push} a;{push} {key};{push} a;DEL a {key}"));
            let replies = pipeline(client, &format!("RPUSH {key} before;{push} {key};RPUSH {key} after"));
            assert_eq!(replies, "1 2 3", "round {round}");
        }
    }
}

#[test]
fn a_plain_read_never_sees_half_of_a_plain_write() {
    const ROUNDS: usize = 150;
    let mesh = three_nodes();
    let write = |client: &mut Client, value: usize| {
        let lines = format!("MSET a {value} b {value} c {value} d {value}");
        expect(client, &[(&lines, "OK")]);
        assert!(matches!(&*pipeline(client, &format!("UNLINK d c b a;{lines}")), "0 OK" | "4 OK"));
    };
    let read = |client: &mut Client| {
        let values = pipeline(client, "MGET a b c d");
        let distinct: std::collections::BTreeSet<&str> = values.trim_matches(['[', ']']).split(' ').collect();
        assert!(values.starts_with('[') && distinct.len() == 1, "{values}");
        assert!(matches!(&*pipeline(client, "EXISTS a b c d"), "0" | "4"));
    };
    std::thread::scope(|scope| {
        for node in 0..3 {
            let (mut writer, mut reader) = (connect(&mesh, node), connect(&mesh, node));
            let writing = scope.spawn(move || (0..ROUNDS).for_each(|round| write(&mut writer, 3 * round + node)));
            scope.spawn(move || {
                while !writing.is_finished() {
                    read(&mut reader);
                }
            });
        }
    });
}

#[test]
fn a_series_of_multi_key_commands_keeps_its_place_among_other_commands() {
    let mesh = three_nodes();
    let lines = "SET a 0;MGET a b;MSET a 1 b 1;MSET b 2 c 2;DEL a;MSET a;MGET a b c;EXISTS a b;INCR b;MSET a 4 c 4;GET c;\
                 MSET c 5 d 5;SELECT 1;MGET c d;SELECT 0;TOUCH a d;DEL a b c d;GET a";
    let replies = "OK [0 nil] OK OK 1 ERR [nil 2 2] 1 3 OK 4 OK OK [nil nil] OK 2 4 nil";
    (0..12).for_each(|round| expect(&mut connect(&mesh, round % 3), &[(lines, replies)]));
    expect_error(&mut connect(&mesh, 0), "MSET a 1 b 1;MSET a 1 b", "wrong number of arguments");
}

#[test]
fn a_write_to_several_shards_is_a_transaction_also_with_the_retired_setting() {
    let mesh = start_apart(plan(1, 1).with("KEYVAL__CLIENT__MULTI_KEY", "split"));
    let client = &mut connect(&mesh, 0);
    expect(client, &[("CONFIG SET slowlog-log-slower-than 0", "OK"), ("MSET a 1 b 2;MGET a b", "OK [1 2]")]);
    assert!(pipeline(client, "SLOWLOG GET").contains("MSET a 1 b 2 (cross-range: ranges=2"));
}
