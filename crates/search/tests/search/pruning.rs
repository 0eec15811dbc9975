//! Queries that count most of their matches from the postings, and check only a few records.

use keyval_search::{Budget, PlainHash, Protocol, Query, QueryKind, QueryRun};
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::mesh::{Mesh, arguments, hash, merge, show};

const SCORERS: [&str; 7] = ["BM25STD", "BM25STD.TANH", "BM25", "TFIDF", "TFIDF.DOCNORM", "DISMAX", "DOCSCORE"];
const OPTIONS: [&str; 4] = ["", "SCORE_FIELD s", "NOFREQS", "SCORE 0.5"];
const FIELDS: &str = "SCHEMA t TEXT u TEXT WEIGHT 3 PHONETIC dm:en g TAG n NUMERIC SORTABLE";
/// Several have the same stem or sound, which a document can then have more often than any word.
const WORDS: [&str; 12] = ["run", "runs", "running", "dog", "dogs", "dock", "cat", "kat", "cart", "fox", "owl", "elk"];

fn words(random: &mut ChaCha8Rng, most: usize) -> Vec<&'static str> {
    let word = |random: &mut ChaCha8Rng| WORDS[random.gen_range(0..12).min(random.gen_range(0..16))];
    (0..random.gen_range(1..=most)).map(|_| word(random)).collect()
}

fn document(random: &mut ChaCha8Rng) -> PlainHash {
    let texts = format!("t `{}` u `{}`", words(random, 6).join(" "), words(random, 2).join(" "));
    let score = ["1", "1", "0.25", "0", "-1", "3"].choose(random).unwrap();
    let mut document = hash(&format!("{texts} g g{} n {} s {score}", random.gen_range(0..3), random.gen_range(0..9)));
    document.fields.retain(|_, _| random.gen_ratio(4, 5));
    document.expires_at = random.gen_ratio(1, 30).then(|| random.gen_range(1..6));
    document
}

fn condition(random: &mut ChaCha8Rng, depth: usize) -> String {
    let choice = random.gen_range(0..if depth == 0 { 6 } else { 14 });
    let mut inner = || condition(random, depth - 1);
    match choice {
        0..3 => words(random, 3).join("|"),
        3 => (*["ru*", "@t:do*", "%cat%", "*", "\"run dog\""].choose(random).unwrap()).to_owned(),
        4 => format!("@g:{{g{}}}", random.gen_range(0..3)),
        5 => format!("@n:[{} +inf]", random.gen_range(0..9)),
        6 | 7 => format!("({}) ({})", inner(), inner()),
        8 | 9 => format!("({}) | ({})", inner(), inner()),
        10 => format!("({}) -({})", inner(), inner()),
        11 | 12 => format!("~({})", inner()),
        _ => format!("({})=>{{$weight: {}}}", inner(), ["0", "0.3", "7"].choose(random).unwrap()),
    }
}

fn query(random: &mut ChaCha8Rng, scorer: &str) -> (QueryKind, String) {
    let (kind, options) = match random.gen_range(0..12) {
        0 => (QueryKind::Search, "LIMIT 0 0"),
        1 => (QueryKind::Search, "SORTBY n WITHSCORES NOCONTENT"),
        2 => (QueryKind::Aggregate, "LOAD 1 @__key LIMIT 1 3"),
        3 => (QueryKind::Aggregate, "ADDSCORES LOAD 1 @__key SORTBY 4 @__score DESC @n ASC MAX 4"),
        4 => (QueryKind::Aggregate, "ADDSCORES LOAD 1 @__key FILTER @n>3 SORTBY 2 @__score DESC MAX 4"),
        5 => (QueryKind::Aggregate, "ADDSCORES LOAD 1 @__key SORTBY 2 @__score ASC MAX 4"),
        _ => (QueryKind::Search, "WITHSCORES NOCONTENT LIMIT 1 6"),
    };
    (kind, format!("`{}` {options} SCORER {scorer} DIALECT 2", condition(random, 2)))
}

#[test]
fn a_page_is_that_of_a_scan_for_every_scorer() {
    for (seed, options) in (0..).zip(OPTIONS) {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut mesh = Mesh::new(&format!("i {options} {FIELDS}"), 1 + seed as usize % 2, 4);
        for round in 0..3 {
            for _ in 0..400 {
                let key = random.gen_range(0..600).to_string();
                if random.gen_ratio(1, 8) { mesh.delete(&key) } else { mesh.put(&key, document(random)) }
            }
            mesh.now = 2 * round;
            for scorer in SCORERS.repeat(2) {
                let (kind, text) = query(random, scorer);
                mesh.indexed_partitions = 0;
                let scanned = mesh.answer(kind, &arguments(&text));
                assert!(scanned.starts_with('['), "{text}: {scanned}");
                mesh.indexed_partitions = 4;
                mesh.slice = *[0, 5_000, 1 << 40].choose(random).unwrap();
                assert_eq!(mesh.answer(kind, &arguments(&text)), scanned, "seed {seed}: {text}");
            }
        }
    }
}

/// A run sees each document as it is when the walk reaches it. So writes to the documents that it has
/// yet to reach give the reply of a scan after the last write.
#[test]
fn a_page_is_that_of_a_scan_with_writes_between_slices() {
    for (seed, scorer) in (0..).zip(SCORERS.repeat(3)) {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut mesh = Mesh::new(&format!("i {FIELDS}"), 1, 1);
        (0..600).for_each(|key| mesh.put(&key.to_string(), document(random)));
        mesh.now = seed % 3;
        let text = format!("`~({})` WITHSCORES NOCONTENT SCORER {scorer} DIALECT 2", condition(random, 1));
        let text = if seed % 2 == 0 { text } else { text.replacen('~', "(run|owl) ~", 1) };
        let query = Query::parse(&mesh.definition, QueryKind::Search, &arguments(&text)).unwrap();
        let statistics = mesh.statistics(&query);
        let [mut indexed, mut scanned] = [0, 1].map(|_| QueryRun::new(query.clone(), (0..1).collect(), &statistics));

        // Without a budget, a step checks at most one record. The tenth is far from the last block.
        while indexed.effort().checked_records < 10 {
            assert!(!indexed.step(&mesh.workers[0], &mesh.documents, mesh.now, &mut Budget::new(0)).unwrap());
            for key in (0..3).map(|_| random.gen_range(300..600).to_string()).collect::<Vec<_>>() {
                match mesh.documents.get(key.as_bytes()).cloned() {
                    Some(_) if random.gen_ratio(1, 4) => mesh.delete(&key),
                    Some(same) if random.gen_ratio(1, 4) => mesh.put(&key, PlainHash { expires_at: Some(1), ..same }),
                    Some(_) => mesh.put(&key, document(random)),
                    None => {}
                }
            }
        }
        while !indexed.step(&mesh.workers[0], &mesh.documents, mesh.now, &mut Budget::new(9_000)).unwrap() {}
        for (key, document) in &mesh.documents {
            scanned.scan(key, document, mesh.now, &mut Budget::slice()).unwrap();
        }
        let reply = |run| show(&merge(&query, [run], 1000).unwrap().into_reply(Protocol::Resp2));
        assert_eq!(reply(indexed), reply(scanned), "seed {seed}: {text}");
    }
}

#[test]
fn a_word_counts_however_often_a_document_repeats_it() {
    let mut mesh = Mesh::new("i SCHEMA t TEXT", 1, 1);
    for (key, text) in [("1", "dog ".repeat(66_000)), ("2", "dog ".repeat(67_000))] {
        mesh.put(key, hash(&format!("t `{text}`")));
    }
    assert_eq!(mesh.search("dog SCORER DISMAX NOCONTENT LIMIT 0 1"), "[2 2]");
    // The stem has three positions, and no word more than one.
    for (key, text) in [("3", "runs running"), ("4", "runs running runned")] {
        mesh.put(key, hash(&format!("t `{text}`")));
    }
    assert_eq!(mesh.search("run SCORER DISMAX NOCONTENT LIMIT 0 1"), "[2 4]");
}

#[test]
fn any_of_eight_words_checks_at_most_500_records_of_100_000() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    // Zipf's law, from the hundredth word on.
    let mut words = |count: usize, separator: &str| {
        let word = |_| format!("w{}", (100.0 * 300_f64.powf(random.gen_range(0.0..1.0))) as u32);
        (0..count).map(word).collect::<Vec<_>>().join(separator)
    };
    let mut mesh = Mesh::new("i SCHEMA t TEXT NOSTEM", 1, 8);
    (0..100_000).for_each(|key| mesh.put(&key.to_string(), hash(&format!("t `{}`", words(4 + key % 7, " ")))));
    for (options, most) in [("", 500), ("LIMIT 0 0", 0)] {
        for prefix in ["", "~"].repeat(5) {
            let text = format!("{prefix}({}) {options} DIALECT 2", words(8, "|"));
            let query = Query::parse(&mesh.definition, QueryKind::Search, &arguments(&text)).unwrap();
            let checked = mesh.effort(&query, 0..8).checked_records;
            assert!(checked <= most, "{text}: {checked} records");
        }
    }
}
