//! The short way and the long way answer the same, and leave the same behind.

use super::*;
use crate::commands::{Ask, brief};
use crate::store::{Told, Written};
use keyval_engine::keyspace::Entry;
use keyval_messages::ownership::Pause;
use rand::{Rng, SeedableRng, seq::SliceRandom};
use rand_chacha::ChaCha8Rng;

/// Asked in batches of some. Keys repeat, end, and are dirty now and then; some commands are wrong.
const COMMANDS: &[&str] = &[
    "GET a",
    "GET b",
    "GET c",
    "GET a",
    "GET",
    "GET a b",
    "SET a 1",
    "SET a 22",
    "SET b 3",
    "set c 4",
    "SET a",
    "SET a 1 NX",
    "SET b 5 PX 40",
    "SET c 6 PX 40 GET",
    "SET a 7 KEEPTTL",
    "SET c 8 EX 1",
    "SETEX b 1 9",
    "SETEX b 0 9",
    "PSETEX c 40 10",
    "PSETEX c -1 10",
    "MSET b 11",
    "MSET b",
    "MSET a 12 c 13",
    "SET b 5 PXAT 1",
    "INCR a",
    "DECR b",
    "INCRBY c 9223372036854775807",
    "INCRBY a -3",
    "SET a x",
    "DEL b",
    "DEL a",
    "UNLINK c",
    "DEL a c",
    "PEXPIRE a 30",
    "PEXPIRE b 0",
    "EXPIRE b 1",
    "EXPIRE c 1 NX",
    "EXPIRE c 9223372036854775807",
    "PTTL a",
    "TTL b",
    "EXISTS a",
    "EXISTS c",
    "EXISTS a b",
    "DBSIZE",
    "FLUSHALL",
];

/// What may happen besides commands.
fn happen(world: &mut World, what: u32, random: &mut ChaCha8Rng) {
    match what {
        0..40 => world.deliver(),
        40..70 => world.advance(random.gen_range(1..60)),
        70..80 => world.lease_all(),
        // The leases end.
        80..84 => world.advance(3_000),
        84..88 => world.break_link(A, B),
        88..94 => world.mend_link(A, B),
        _ => {
            let pause = world.dictionary.paused.is_none().then_some(Pause { by: A, since_ms: 0, for_ms: None });
            world.apply(&Command::Pause(pause));
            world.adopt_all();
        }
    }
}

#[test]
fn both_ways_answer_the_same() {
    for seed in 0..200 {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let members = if seed % 2 == 0 { &[A][..] } else { &[A, B] };
        let mut short = World::chain_of(members, 2, members.len() as u8);
        let mut long = short.clone();
        long.nodes.values_mut().for_each(|node| node.store.go_the_long_way());
        for _ in 0..60 {
            let commands: Vec<&str> =
                (0..random.gen_range(0..5)).map(|_| *COMMANDS.choose(&mut random).expect("some")).collect();
            let (what, luck) = (random.gen_range(0..100), random.clone());
            for world in [&mut short, &mut long] {
                if !commands.is_empty() {
                    world.ask_batch(A, &commands);
                }
                happen(world, what, &mut luck.clone());
            }
            let all = short.outcomes.keys().chain(long.outcomes.keys());
            let other = all.copied().find(|ticket| short.outcome(*ticket) != long.outcome(*ticket));
            let both = other.map(|ticket| (ticket, short.outcome(ticket), long.outcome(ticket)));
            assert!(both.is_none(), "seed {seed}: {both:?} after {commands:?} and {what}");
        }
        assert_eq!(short.see(A), long.see(A), "seed {seed}");
    }
}

/// Keys of the range that all stories are about.
fn keys() -> Vec<String> {
    (0..).map(|n| format!("key{n}")).filter(|key| RangeId::of_key(key.as_bytes(), 16) == R).take(3).collect()
}

#[test]
fn a_session_is_told_what_a_batch_would_be_told() {
    let keys = keys();
    for (seed, members) in (0..200).zip([&[A][..], &[A, B]].into_iter().cycle()) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut world = World::chain_of(members, 2, members.len() as u8);
        let (mut told, mut numbered) = (0, 0);
        for value in 0..90 {
            let key = keys.choose(&mut random).expect("some");
            let now = world.now_of(A);
            let mut other = world.clone();
            other.nodes.values_mut().for_each(|node| node.store.go_the_long_way());
            let store = &mut world.nodes.get_mut(&A).expect("a node").store;
            let way = store.way(key.as_bytes(), true).expect("its range is held");
            let command = match random.gen_range(0..16) {
                0..5 => format!("GET {key}"),
                5..8 => format!("SET {key} {value}"),
                8 => format!("SET {key} {value} PX 40"),
                9..11 => format!("DEL {key}"),
                11 => format!("PEXPIRE {key} 40"),
                12 => format!("EXISTS {key}"),
                13 => format!("PTTL {key}"),
                _ => format!("INCRBY {key} {value}"),
            };
            let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
            let brief = brief(&words, now.wall_ms).expect("one of them");
            if !brief.ask.writes() {
                let value = |entry: Option<Entry<'_>>| entry.map_or(Reply::Null, |entry| Reply::Bulk(entry.to_data()));
                let reply = match brief.ask {
                    Ask::Look(fact) => store.look_at_once(now, way, brief.key, fact, false).map(Reply::Integer),
                    _ => store.get_at_once(now, way, brief.key, false).map(value),
                };
                if let Some(reply) = reply {
                    let ticket = other.ask(A, &command);
                    assert_eq!(other.outcome(ticket), Some(&Outcome::Replied(reply)), "seed {seed}");
                    told += 1;
                }
            } else {
                let ticket = world.tickets;
                let written = store.write_at_once(now, way, &brief, (ticket, 0));
                if written != Written::No {
                    world.tickets += 1;
                    world.tell(A, Input::Timer);
                    assert_eq!(other.ask(A, &command), ticket);
                    let at_once =
                        if let Written::Clean(told) = written { Some(Outcome::Replied(told.into())) } else { None };
                    assert_eq!(other.outcome(ticket), at_once.as_ref(), "seed {seed}: {command}");
                    assert!(world.outcome(ticket).is_none(), "what is clean is told at once, what is numbered later");
                    assert_eq!(world.see(A).digest, other.see(A).digest, "seed {seed}");
                    if written == Written::Numbered {
                        numbered += 1;
                        let mut world = world.clone();
                        world.deliver();
                        other.deliver();
                        assert_eq!(world.outcome(ticket), other.outcome(ticket), "seed {seed}: {command}");
                    }
                }
            }
            let what = random.gen_range(0..94);
            happen(&mut world, what, &mut random);
        }
        assert!(told > 0 && (numbered > 0) == (members.len() > 1), "seed {seed}: {told} told, {numbered} numbered");
    }
}

#[test]
fn what_a_session_wrote_goes_in_its_time() {
    let key = keys().remove(0);
    let commands = [format!("SET {key} v PX 40"), format!("PEXPIRE {key} 40")];
    for (members, command) in
        [&[A][..], &[A, B]].into_iter().flat_map(|members| commands.iter().map(move |it| (members, it)))
    {
        let mut world = World::chain_of(members, 2, members.len() as u8);
        world.ask(A, &format!("SET {key} lasting"));
        world.deliver();
        let now = world.now_of(A);
        let store = &mut world.nodes.get_mut(&A).expect("a node").store;
        let way = store.way(key.as_bytes(), true).expect("its range is held");
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let brief = brief(&words, now.wall_ms).expect("one of them");
        assert_ne!(store.write_at_once(now, way, &brief, (world.tickets, 0)), Written::No);
        assert!(store.is_unsettled(), "who asks has to see that somebody settles it");
        world.tell(A, Input::Timer);
        world.deliver();
        assert_eq!(world.nodes[&A].store.keys(R), 1);
        world.advance(45);
        assert_eq!(world.nodes[&A].store.keys(R), 0);
    }
}

#[test]
fn a_session_that_finds_no_key_to_change_leaves_nothing_to_be_settled() {
    let key = keys().remove(0);
    for command in [format!("PEXPIRE {key} 40"), format!("DEL {key}")] {
        let mut world = World::chain_of(&[A, B], 2, 2);
        let now = world.now_of(A);
        let store = &mut world.nodes.get_mut(&A).expect("a node").store;
        let way = store.way(key.as_bytes(), true).expect("its range is held");
        let words: Vec<&[u8]> = command.split(' ').map(str::as_bytes).collect();
        let brief = brief(&words, now.wall_ms).expect("one of them");
        assert_eq!(store.write_at_once(now, way, &brief, (world.tickets, 0)), Written::Clean(Told::Number(0)));
        assert!(!store.is_unsettled(), "{command}");
    }
}
