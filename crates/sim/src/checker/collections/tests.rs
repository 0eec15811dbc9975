//! Tests the collections checker on hand-written histories, and compares its reference model with the real engine.

use bytes::Bytes;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;
use crate::client::commands::Generator;
use keyval_engine::commands::{Options, execute_with};
use keyval_engine::keyspace::{Keyspace, Kind};
use keyval_types::{Instant, Now};

fn reply(text: &str) -> CallOutcome {
    CallOutcome::Answer(Reply::text(text))
}

/// Builds a history in which each command ends before the next starts.
fn sequential(calls: &[(&str, CallOutcome)]) -> Vec<CollectionCall> {
    let at = |time| (Time(time), Generation(1));
    let call = |((command, came), time): (&(&str, CallOutcome), u64)| CollectionCall {
        pair: 0,
        command: (*command).into(),
        is_read: false,
        came: came.clone(),
        start: at(time),
        end: at(time + 1),
    };
    calls.iter().zip((0..).step_by(2)).map(call).collect()
}

#[test]
fn a_lost_repeated_or_resurrected_element_is_found() {
    let wrong_histories: [&[(&str, CallOutcome)]; 6] = [
        &[("HSET A f 1 g 2", reply("2")), ("HGETALL A", reply("f 1"))],
        &[("RPUSH A x", CallOutcome::Unknown), ("LRANGE A 0 -1", reply("x x"))],
        &[("SADD A x", reply("1")), ("DEL A", reply("1")), ("SADD A y", reply("1")), ("SMEMBERS A", reply("x y"))],
        &[("ZADD A 1 x 2 y", reply("2")), ("ZINCRBY A 5 x", reply("6")), ("ZRANK A x", reply("0"))],
        &[("XADD A 1-* f v", CallOutcome::Refused), ("XLEN A", reply("1"))],
        &[("APPEND A x", reply("1")), ("RENAME A B", CallOutcome::Unknown), ("EXISTS A B", reply("2"))],
    ];
    for calls in wrong_histories {
        assert_eq!(check(&sequential(calls)), Err(Failure::Unexplained(calls.len() - 1)), "{calls:?}");
    }
}

#[test]
fn an_item_that_a_bloom_filter_has_lost_or_counted_twice_is_found() {
    for read in [("BF.EXISTS A x", reply("0")), ("BF.ADD A x", reply("1")), ("BF.CARD A", reply("2"))] {
        assert_eq!(check(&sequential(&[("BF.ADD A x", reply("1")), read])), Err(Failure::Unexplained(1)));
    }
}

#[test]
fn a_write_of_unknown_outcome_may_take_effect_late_but_is_never_undone() {
    let lengths = |first, second| {
        let mut checker = Collections::default();
        let history =
            sequential(&[("RPUSH A x", CallOutcome::Unknown), ("LLEN A", reply(first)), ("LLEN A", reply(second))]);
        history.iter().try_for_each(|call| checker.observe(Time(0), &Fact::CollectionCall(call)))?;
        checker.finish()
    };
    assert_eq!([lengths("0", "0"), lengths("0", "1"), lengths("1", "1")], [Ok(()), Ok(()), Ok(())]);
    assert!(lengths("1", "0").unwrap_err().contains("no order explains LLEN A"));
}

#[test]
fn the_model_agrees_with_the_engine_on_all_generated_commands() {
    let random = &mut ChaCha8Rng::seed_from_u64(1);
    let now = Now { instant: Instant(0), wall_ms: 1_000_000 };
    for (kind, packed_bytes) in Kind::ALL.into_iter().flat_map(|kind| [0, 64, 960].map(|bytes| (kind, bytes))) {
        let (mut keyspace, mut model) = (Keyspace::default(), Pair::default());
        for unique in 0..1_000 {
            let writes = random.gen_ratio(2, 3);
            let mut generator = Generator { unique, long: 10, random };
            let command = if writes { generator.write(kind) } else { generator.read(kind) };
            let arguments: Vec<Bytes> = command.split(' ').map(|word| word.to_owned().into()).collect();
            let executed = execute_with(Options { packed_bytes, ..Options::default() }, &mut keyspace, now, &arguments);
            executed.changes.iter().for_each(|change| keyspace.apply(change));
            assert_eq!(model.execute(&command), render(&executed.reply), "{command}");
            assert!(writes || executed.changes.is_empty(), "{command} is not a read");
        }
    }
}
