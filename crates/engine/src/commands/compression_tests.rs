//! Commands on compressed values, and the walk that compresses them.

use std::sync::Arc;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_types::{Database, Now};
use twox_hash::XxHash3_64;

use super::{Options, execute_with};
use crate::keyspace::Keyspace;
use crate::keyspace::compression::{
    Compressor, Cursor, Encoder, Goal, Loader, Sizes, TrainingSample, allow_expansion, copies, take_copied_bytes,
};

fn random(seed: u64, number: u64) -> u64 {
    XxHash3_64::oneshot_with_seed(seed, &number.to_le_bytes())
}

/// A value without spaces, of about 50 bytes for each part, that resembles the others.
fn record(number: u64, parts: u64) -> String {
    let part = |part| format!("package:lib{:x},section:utils,priority:optional;", random(part, number) >> 40);
    (0..parts).map(part).collect()
}

fn encoder(number: u64) -> Encoder {
    Encoder::new(Database::ZERO, record(number, 8).as_bytes())
}

fn run_with(options: Options, keyspace: &mut Keyspace, line: &str) -> Reply {
    let arguments: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
    let executed = execute_with(options, keyspace, Now::default(), &arguments);
    executed.changes.iter().for_each(|change| keyspace.apply(change));
    executed.reply
}

fn run(keyspace: &mut Keyspace, line: &str) -> Reply {
    run_with(Options::default(), keyspace, line)
}

/// Strings, packed hashes, and one large collection of each kind, with 2,000 values each.
fn filled() -> Keyspace {
    let mut keyspace = Keyspace::new();
    for number in 1..=2_000 {
        for line in ["SET k# $", "HSET p# f $", "RPUSH l $$", "HSET h # $", "SADD s $", "ZADD z # $", "XADD x #-0 f $"]
        {
            run(&mut keyspace, &line.replace('#', &number.to_string()).replace('$', &record(number, 16)));
        }
    }
    keyspace
}

fn compressed() -> Keyspace {
    let mut keyspace = filled();
    Compressor::run(Goal::AllButHot, &encoder(0), &mut keyspace);
    keyspace
}

fn compressor(goal: Goal, budget: usize) -> Compressor {
    let mut compressor = Compressor::default();
    compressor.goal = goal;
    compressor.budget = budget;
    compressor.room = usize::MAX;
    compressor
}

#[test]
fn commands_cannot_tell_which_values_are_compressed() {
    let lines: Vec<&str> = "SET k# $|GET k#|APPEND k# $|STRLEN k#|DEL k# p# k1|PEXPIRE k# 9#|RENAME k# k7|HSET p# f $|\
        HPEXPIRE p# 7# FIELDS 1 f|HGETALL p#|RPUSH l $ #|LPUSH l $|LPOP l|LSET l # $|LREM l -1 #|LINSERT l BEFORE # $|\
        LPOS l # RANK -1|LRANGE l # 2#|HSET h # $|HDEL h #|HGET h #|HPEXPIRE h 5# FIELDS 1 #|SADD s $|SREM s $|ZADD z # $|\
        ZREM z $|ZRANK z $|ZRANGE z 0 #|XADD x MAXLEN 3# * f $|XREVRANGE x + - COUNT #|JSON.SET j# . [\"$\",\"$\"]|JSON.GET j#|\
        HKEYS h|HMGET h # 1# 2#|SINTERCARD 2 s t|SADD t $|SDIFF s t|SINTER s t|ZINTER 2 z s WITHSCORES|ZDIFF 2 z t|ZSCORE z $|\
        ZINTERCARD 2 s z|SORT l ALPHA LIMIT # 2|LINDEX l #"
        .split('|')
        .collect();
    let ballast = compressed();
    for seed in 0..3 {
        let mut plain = Keyspace::new();
        let mut keyspace = Keyspace::new();
        let mut cursor = Cursor::default();
        let encoders = [0, 1, 2].map(encoder);
        for step in 0..5_000 {
            let [line, number, parts, goal, budget, chosen, ..] = random(seed, step).to_le_bytes().map(usize::from);
            let value = record(number as u64, [1, 3, 15, 30][parts % 4]);
            let line = lines[line % lines.len()].replace('#', &number.to_string()).replace('$', &value);
            // Lookups and writes take other paths when the budget for plain bytes is spent.
            if step % 1_000 < 500 {
                take_copied_bytes(0);
            }
            while step % 1_000 >= 500 && !copies::are_piling_up() {
                run(&mut ballast.clone(), "LRANGE l 0 -1");
            }
            allow_expansion(if step % 3 == 0 { usize::MAX } else { 0 });
            assert_eq!(run(&mut keyspace, &line), run(&mut plain, &line), "seed {seed}: {line:.40}");
            let goal = [Goal::Nothing, Goal::AllButHot, Goal::Everything, Goal::Everything][goal % 4];
            let mut compressor = compressor(goal, 16 * budget);
            compressor.retries = chosen < 32;
            if compressor.step(&encoders[chosen % 3], &mut keyspace, &mut cursor) {
                cursor = Cursor::default();
            }
        }
        assert!(Sizes::of(&keyspace).saved() > 0);
        assert_eq!((keyspace.digest(), keyspace.data_bytes()), (plain.digest(), plain.data_bytes()));
        assert_eq!(keyspace.expire_fields(u64::MAX - 1, 9_999), plain.expire_fields(u64::MAX - 1, 9_999));
        let mut rebuilt = Keyspace::new();
        keyspace.for_each_record(|record| rebuilt.apply(record));
        assert_eq!(rebuilt.digest(), plain.digest());
        Compressor::run(Goal::Nothing, &encoders[0], &mut keyspace);
        assert_eq!(Sizes::of(&keyspace), Sizes::default());
        assert!(encoders.iter().all(|encoder| Arc::strong_count(encoder.codebook()) == 1));
    }
}

#[test]
fn each_step_compresses_no_more_than_its_budget_and_one_leaf() {
    let mut keyspace = filled();
    let plain_bytes = keyspace.bytes();
    let trained = TrainingSample::draw(Database::ZERO, &[&keyspace], 1).train(None);
    let encoder = trained.encoder.unwrap();
    let mut cursor = Cursor::default();
    let mut is_done = false;
    while !is_done {
        let before = Sizes::of(&keyspace).plain;
        let mut compressor = compressor(Goal::AllButHot, 64 << 10);
        is_done = compressor.step(&encoder, &mut keyspace, &mut cursor);
        assert!(compressor.spent < 80 << 10, "{}", compressor.spent);
        assert!(Sizes::of(&keyspace).plain - before < 2 * compressor.spent);
    }
    assert!(keyspace.bytes() < plain_bytes / 3 && trained.gain > 0.66, "{} of {plain_bytes}", keyspace.bytes());
}

#[test]
fn scans_deletions_searches_and_digests_keep_no_plain_copies() {
    let mut keyspace = compressed();
    take_copied_bytes(0);
    for line in
        ["DEL k1 k2 p1 p2", "PEXPIRE k3 100", "STRLEN k4", "TYPE p3", "MEMORY USAGE p4", "LPOS l a", "LREM l 0 a"]
    {
        assert!(!matches!(run(&mut keyspace, line), Reply::Error(_)), "{line}");
        assert_eq!(take_copied_bytes(0), Some(0), "{line}");
    }
    keyspace.sample(0, 1_000);
    keyspace.digest();
    keyspace.for_each_record(|_| {});
    assert_eq!(take_copied_bytes(0), Some(0));
}

#[test]
fn a_key_that_is_read_often_becomes_plain_and_still_holds_its_value() {
    let mut keyspace = Keyspace::new();
    run(&mut keyspace, &format!("MSET hot {0} cold {0}", record(1, 2_000)));
    let data = keyspace.peek(b"hot").unwrap().to_data();
    Compressor::run(Goal::AllButHot, &encoder(0), &mut keyspace);
    (0..1_000).for_each(|_| keyspace.touch(b"hot"));
    let mut compressor = compressor(Goal::Idle, usize::MAX);
    compressor.hot_bytes = 1 << 20;
    compressor.step(&encoder(0), &mut keyspace, &mut Cursor::default());
    let entries = ["hot", "cold"].map(|key| keyspace.peek(key.as_bytes()).unwrap());
    assert_eq!(entries.map(|entry| (entry.is_compressed(), entry.still_holds(&data))), [(false, true), (true, true)]);
    assert!(matches!(run(&mut keyspace, "MEMORY USAGE cold"), Reply::Integer(bytes) if bytes as usize > data.len()));
}

#[test]
fn the_walk_frees_a_retired_codebook() {
    let mut keyspace = filled();
    let old = encoder(1);
    Compressor::run(Goal::AllButHot, &old, &mut keyspace);
    let digest = keyspace.digest();
    old.codebook().retire();
    Compressor::run(Goal::Idle, &encoder(2), &mut keyspace);
    assert_eq!((Arc::strong_count(old.codebook()), keyspace.digest()), (1, digest));
}

#[test]
fn a_quick_walk_finds_a_written_value_without_looking_at_the_others() {
    let mut keyspace = Keyspace::new();
    (0..5_000).for_each(|number| _ = run(&mut keyspace, &format!("SET k{number} {}", record(number, 8))));
    // The second walk settles the pages that the first has merged.
    (0..2).for_each(|_| Compressor::run(Goal::AllButHot, &encoder(0), &mut keyspace));
    run(&mut keyspace, &format!("MSET k7 {0} new {0}", record(1, 8)));
    let mut compressor = compressor(Goal::AllButHot, 5_000);
    compressor.skips_settled = true;
    assert!(compressor.step(&encoder(0), &mut keyspace, &mut Cursor::default()));
    assert!(keyspace.keys().all(|entry| entry.is_compressed()));
}

#[test]
fn a_loaded_range_is_compressed_as_well_after_a_range_of_other_values() {
    let load = |loader: &mut Loader, seed: u64, count: u64| {
        let mut keyspace = Keyspace::new();
        for number in 0..count {
            // Only a codebook of this seed's values knows the field names.
            let field = |field| format!("{:x}={:x};", random(seed, field), random(number, field) >> 52);
            run(&mut keyspace, &format!("SET k{number} {}", (0..16).map(field).collect::<String>()));
        }
        loader.finish(Database::ZERO, &mut keyspace);
        keyspace.bytes()
    };
    let mut loader = Loader::default();
    let first = load(&mut loader, 1, 400);
    load(&mut loader, 2, 4_000);
    let again = load(&mut loader, 1, 400);
    assert!(again <= first + first / 10, "{again} bytes after {first}");
}
