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
    let mesh = start(plan(1, 1));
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
    for mesh in [1, 3].into_iter().map(|nodes| start(plan(nodes, 1))) {
        for (round, key) in bank::ACCOUNTS[1..].repeat(3).into_iter().enumerate() {
            let client = &mut connect(&mesh, round % mesh.nodes.len());
            let push = format!("EVAL \"return(redis.call('RPUSH',ARGV[1],'script'))--{round}\" 1 {{a}}");
            pipeline(client, &format!("{push} a;{push} {key};{push} a;DEL a {key}"));
            let replies = pipeline(client, &format!("RPUSH {key} before;{push} {key};RPUSH {key} after"));
            assert_eq!(replies, "1 2 3", "round {round}");
        }
    }
}
