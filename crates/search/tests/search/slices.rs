//! How much work a slice does, by the counts of its budget.

use keyval_search::{Budget, Protocol, Query, QueryKind, QueryRun, TermStatistics};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::mesh::{Mesh, arguments, hash, merge, show};

const SLICE: u64 = 100_000;

/// The most that one pass over a document costs for each of its bytes.
const BYTE_WORK: usize = 50;

/// A document, and a query that takes many passes over it.
fn costly(kind: usize, random: &mut ChaCha8Rng) -> (String, QueryKind, String) {
    let size = random.gen_range(1_500..2_500);
    let terms = random.gen_range(100..=128);
    let list = |count: usize, separator: &str, item: &dyn Fn(usize) -> String| {
        (0..count).map(item).collect::<Vec<_>>().join(separator)
    };
    let words = list(size, " ", &|number| format!("word{number}"));
    let tags = format!("g {}", list(size / 2, ",", &|number| number.to_string()));
    let negation = if random.r#gen() { "-" } else { "" };
    let search = |text: String, condition: String| {
        (format!("t `{text}`"), QueryKind::Search, format!("`{condition}` DIALECT 2 RETURN 1 g"))
    };
    let aggregate = |steps: String| (tags.clone(), QueryKind::Aggregate, format!("* APPLY split(@g) AS x {steps}"));
    match kind {
        0 => search(words, list(terms, "|", &|number| format!("%%ward{number}%%"))),
        1 => search(
            list(2, " ", &|number| "a".repeat(size + number)),
            format!("{negation}w'*{}b'", "?".repeat(size / 2)),
        ),
        2 => search(format!("b {}", "a ".repeat(size)), format!("\"{}b\"", "a ".repeat(20 * terms))),
        3 => search(words, format!("({})=>{{$slop: 0; $inorder: true}}", "word* ".repeat(terms))),
        4 => search(words, list(terms, "|", &|_| "\"word1 the word2\"".into())),
        5 => aggregate("GROUPBY 1 @x REDUCE SUM 1 @x".into()),
        6 => aggregate(format!(
            "GROUPBY 0 {}",
            list(terms, " ", &|number| format!("REDUCE COUNT_DISTINCT 1 @x AS r{number}"))
        )),
        _ => aggregate("LIMIT 0 1 GROUPBY 1 @x REDUCE MAX 1 @x".into()),
    }
}

#[test]
fn no_slice_of_a_costly_query_does_more_than_one_pass_over_a_document() {
    for seed in 0..16 {
        let (document, kind, query) = costly(seed % 8, &mut ChaCha8Rng::seed_from_u64(seed as u64));
        let mut mesh = Mesh::with("i STOPWORDS 1 the SCHEMA t TEXT g TAG", &[&document, "t `a b`"]);
        mesh.slice = SLICE;
        let sliced = mesh.answer(kind, &arguments(&query));
        assert!(sliced.starts_with('['), "seed {seed}: {sliced}");
        let longest = mesh.longest_slice.take();
        // Merging one piece of a group takes up to a million units, whatever the document.
        let bound = 2 * SLICE as usize + (BYTE_WORK * document.len()).max(1 << 20);
        assert!(longest <= bound, "seed {seed}: a slice did {longest} units");

        mesh.slice = u64::MAX;
        assert!(mesh.answer(kind, &arguments(&query)) == sliced, "seed {seed}");
        assert!(
            mesh.longest_slice.get() > 2 * bound,
            "seed {seed}: the query took only {} units",
            mesh.longest_slice.get()
        );
    }
}

#[test]
fn a_check_that_takes_many_slices_ends_on_one_version_of_a_document_that_keeps_changing() {
    let version = |number: usize| hash(&format!("t `first the second v{number} third` body b{number}"));
    let mut mesh = Mesh::new("i SCHEMA t TEXT", 1, 1);
    mesh.put("key", version(0));
    let arguments = arguments(r#"`%v0% "first the second" thi*` DIALECT 2"#);
    let query = Query::parse(&mesh.definition, QueryKind::Search, &arguments).unwrap();
    let mut run = QueryRun::new(query.clone(), [0].into_iter().collect(), &TermStatistics::default());
    let mut steps = 0;
    while !run.step(&mesh.workers[0], &mesh.documents, 0, &mut Budget::new(0)).unwrap() {
        steps += 1;
        assert!(steps < 1_000, "the check starts over");
        mesh.put("key", version(steps % 10));
    }
    let reply = show(&merge(&query, [run], 0).unwrap().into_reply(Protocol::Resp2));
    assert!((0..10).any(|it| reply == format!("[1 key [body b{it} t first the second v{it} third]]")), "{reply}");
}

#[test]
fn a_new_expiry_or_a_field_outside_the_schema_is_not_indexed_again() {
    let mut document = hash(&format!("t `{}`", (0..600).map(|it| format!("w{it} ")).collect::<String>()));
    let mut mesh = Mesh::new("i FILTER !exists(@hidden) SCHEMA t TEXT", 1, 1);
    let work_of = |mesh: &mut Mesh, document: &keyval_search::PlainHash| {
        let mut budget = Budget::slice();
        mesh.workers[0].upsert(0, b"key", document, &mut budget);
        budget.spent()
    };
    let first = work_of(&mut mesh, &document);
    document.expires_at = Some(5);
    document.fields.insert("views".into(), "1".into());
    assert!(work_of(&mut mesh, &document) < first / 50);
    assert_eq!(mesh.search("w7 NOCONTENT"), "[1 key]");
    mesh.now = 5;
    assert_eq!(mesh.search("w7 NOCONTENT"), "[0]");

    mesh.now = 0;
    document.fields.insert("hidden".into(), "1".into());
    work_of(&mut mesh, &document);
    assert_eq!(mesh.search("w7 NOCONTENT"), "[0]");
}
