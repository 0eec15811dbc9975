//! Random commands on a head whose sweep lags, and a reader of level 9 that copies and follows it.

use keyval_messages::chain::ChangeRef;
use proptest::prelude::*;
use proptest::test_runner::RngSeed;

use super::model::{any_steps, command};
use super::*;
use crate::keyspace::readers::{Downgrade, level_of};
use crate::keyspace::{RecordKey, is_deferred_write};
use crate::values::{StoredValue, Value};

const LEVEL: FeatureLevel = FeatureLevel(9);

#[derive(Default)]
struct OlderReader {
    copy: Keyspace,
    end: Option<RecordKey>,
    has_all: bool,
    applied: usize,
}

impl OlderReader {
    fn catch_up(&mut self, head: &Head) {
        self.follow(head);
        while !self.has_all {
            self.follow(head);
        }
    }

    fn follow(&mut self, head: &Head) {
        let mut downgrade = Downgrade::new(&head.keyspace, LEVEL);
        let mut changes = Vec::new();
        for change in head.writes[self.applied..].iter().flatten() {
            if downgrade.admit(change.into()).expect("level 9 has every type") {
                changes.push(change.clone());
            }
        }
        self.applied = head.writes.len();
        if downgrade.needs_completion() {
            changes.extend(downgrade.completion().expect("the collections are small"));
        }
        if !self.has_all {
            let page = downgrade.page(self.end.as_ref(), 1_000).expect("level 9 has every type");
            changes.extend(page.changes);
            self.has_all = page.end.is_none();
            self.end = page.end;
        }
        for change in changes.iter().map(ChangeRef::from) {
            assert!(!is_deferred_write(change) && level_of(change) <= LEVEL, "{change:?}");
            self.copy.apply(change);
        }
        if self.has_all {
            assert_eq!(values(&self.copy), values(&head.keyspace));
        }
    }
}

fn values(keyspace: &Keyspace) -> Vec<(Bytes, Value)> {
    keyspace.keys().map(|entry| (entry.to_key(), StoredValue::of(keyspace, entry).to_value())).collect()
}

fn filter_command(seed: u64) -> String {
    let items = |count: u64| repeated(&format!(" {seed}-#"), 0..count as usize);
    let draw = seed >> 8;
    match seed % 16 {
        0 => "DEL k".into(),
        1 => format!("DEL k;BF.RESERVE k 0.001 {}", [300, 3_000, 9_000][draw as usize % 3]),
        2 => "COPY k other REPLACE".into(),
        3 => "RENAME other k".into(),
        4 => format!("BF.MADD k{}", items(200)),
        _ => format!("BF.INSERT k CAPACITY 3000 ERROR 0.001 ITEMS{}", items(1 + draw % 4)),
    }
}

proptest! {
    #![proptest_config(ProptestConfig { cases: 40, rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

    /// The kinds from 4 on are Bloom filters.
    #[test]
    fn an_older_reader_has_every_value_without_a_tombstone_or_a_log(kind in 0..7_usize, steps in any_steps()) {
        let mut head = Head { options: Options { packed_bytes: 0, ..Options::default() }, ..Head::default() };
        let mut readers: Vec<OlderReader> = Vec::new();
        for (step, (seed, swept, is_read)) in steps.into_iter().enumerate() {
            head.wall_ms += 1;
            let line = if kind < 4 { command(kind, seed) } else { filter_command(seed) };
            for command in line.split(';') {
                head.run(command);
            }
            if swept > 0 {
                head.sweep(if kind < 4 { swept } else { swept * 20 });
            }
            if step % 15 == 0 {
                readers.push(OlderReader { applied: head.writes.len(), ..OlderReader::default() });
            }
            if is_read {
                readers.iter_mut().for_each(|reader| reader.follow(&head));
            }
        }
        prop_assume!(head.writes.iter().flatten().any(|change| is_deferred_write(change.into())));
        readers.iter_mut().for_each(|reader| reader.catch_up(&head));
    }
}

#[test]
fn a_new_filter_gets_no_bit_of_a_deleted_one_with_the_same_id() {
    let mut head = Head::default();
    let mut reader = OlderReader::default();
    for item in ["first", "second"] {
        head.write("BF.RESERVE k 0.001 100000");
        head.write(&format!("BF.ADD k {item}"));
        reader.catch_up(&head);
        head.write("DEL k");
        head.sweep(usize::MAX);
        reader.follow(&head);
    }
}
