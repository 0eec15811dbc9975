//! `FT.CREATE`, `FT.ALTER` and `FT.INFO`, and documents that do not fit.

use keyval_search::{Command, Definition, IndexStatistics, Protocol};
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::mesh::{Mesh, arguments, definition, hash, show};

#[test]
fn a_definition_is_read_back_from_its_canonical_arguments() {
    let options = [
        "ON JSON",
        "PREFIX 2 a: SCHEMA",
        "PREFIX 0",
        "FILTER `@a > 1`",
        "LANGUAGE German",
        "LANGUAGE_FIELD $.l",
        "SCORE 0.1",
        "SCORE_FIELD $.s",
        "STOPWORDS 0",
        "STOPWORDS 3 İ The the",
        "NOOFFSETS skipinitialscan",
    ];
    let types = [
        "TEXT",
        "text WEIGHT 0.3 NOSTEM PHONETIC DM:EN",
        "TAG",
        "TAG SEPARATOR | CASESENSITIVE INDEXEMPTY",
        "NUMERIC",
        "GEO",
        "VECTOR FLAT 8 DIM 3 TYPE float64 DISTANCE_METRIC ip INITIAL_CAP 5",
        "VECTOR HNSW 10 TYPE INT8 DIM 9 DISTANCE_METRIC L2 epsilon 0.1 M 4",
    ];
    let flags = ["", "", "", "SORTABLE", "SORTABLE UNF", "INDEXMISSING", "SORTABLE NOINDEX", "WITHSUFFIXTRIE"];
    let names = ["$.a", "$.a AS b", "$.c AS AS", "$.d AS SORTABLE", "UNF AS UNF", "NOSTEM", "AS", "WEIGHT"];
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let mut valid = 0;
    for _ in 0..3000 {
        let count = random.gen_range(0..5);
        let chosen: Vec<_> = options.choose_multiple(&mut random, count).copied().collect();
        let mut field = || [&names, &types, &flags].map(|parts| *parts.choose(&mut random).unwrap()).join(" ");
        let Ok(created) = definition(&format!("i {} SCHEMA {} {}", chosen.join(" "), field(), field())) else {
            continue;
        };
        let altered = created.alter(&arguments(&format!("SCHEMA ADD {}", field())), &|_| true);
        assert!(!format!("{:?}", altered.as_ref().err()).contains("ambiguous"), "{created:?}");
        for original in altered.iter().chain([&*created]) {
            assert_eq!(Definition::parse(&original.to_arguments(), &|_| true).as_ref(), Ok(original));
            valid += 1;
        }
    }
    assert!(valid > 500, "only {valid} definitions were valid");
}

#[test]
fn an_added_field_may_be_named_like_an_option() {
    let altered = definition("i SCHEMA t TEXT").unwrap().alter(&arguments("SCHEMA ADD weight NUMERIC"), &|_| true);
    let canonical = "i ON HASH PREFIX 1 `` LANGUAGE english SCORE 1 SCHEMA t TEXT WEIGHT 1 weight AS weight NUMERIC";
    assert_eq!(altered.unwrap().to_arguments(), arguments(canonical));
}

#[test]
fn a_query_refuses_the_index_of_another_definition() {
    let mut mesh = Mesh::with("i SCHEMA t TEXT", &["t dog"]);
    mesh.definition = definition("i SCHEMA t TEXT u TEXT").unwrap();
    assert_eq!(mesh.search("dog"), "The index was changed while the query was running");
}

#[test]
fn bad_definitions_get_the_errors_of_redis() {
    let cases = [
        ("i PREFIX 1 a", "No schema found"),
        ("i SCHEMA", "Fields arguments are missing"),
        ("i FAST SCHEMA a TEXT", "Unknown argument `FAST`"),
        ("i LANGUAGE elvish SCHEMA a TEXT", "Invalid language"),
        ("i SCHEMA a", "Field `a` does not have a type"),
        ("i SCHEMA a BLOB", "Invalid field type for field `a`"),
        ("i SCHEMA a TEXT b AS a TAG", "Duplicate field in schema - a"),
        ("i ON JSON SCHEMA a TEXT", "Invalid JSONPath 'a' in attribute 'a' in index 'i'"),
        (
            "i SCHEMA v VECTOR FLAT 4 TYPE FLOAT32 DIM 2",
            "Missing mandatory parameter: cannot create FLAT index without specifying DISTANCE_METRIC argument",
        ),
        ("i SCHEMA v VECTOR FLAT 6 TYPE FLOAT32 DIM 32769 DISTANCE_METRIC L2", "DIM exceeds maximum of 32768"),
        ("i SCHEMA a GEOSHAPE", "GEOSHAPE (shapes) is not supported by keyval (see docs/search.md)"),
    ];
    for (text, error) in cases {
        assert_eq!(definition(text).unwrap_err().to_string(), error);
    }
}

#[test]
fn commands_are_told_apart_and_missing_features_are_named() {
    let words = arguments("READ i 7 COUNT 2");
    assert_eq!(
        Command::parse(b"ft.cursor", &words),
        Ok(Command::ReadCursor { index: &words[1], cursor: 7, count: Some(2) })
    );
    let words = arguments("i dd");
    assert_eq!(Command::parse(b"FT.DROPINDEX", &words), Ok(Command::Drop { index: &words[0], delete_documents: true }));
    let error = Command::parse(b"ft.sugadd", &words).unwrap_err();
    assert_eq!(error.to_string(), "FT.SUGADD (suggestions) is not supported by keyval (see docs/search.md)");
}

#[test]
fn only_keys_with_a_prefix_that_pass_the_filter_are_indexed() {
    let mut mesh = Mesh::new("i PREFIX 2 a: b: FILTER `@age >= 18 && @__key != 'b:2'` SCHEMA name TEXT", 1, 1);
    for (key, age) in [("a:1", 20), ("a:2", 20), ("a:2", 9), ("b:1", 18), ("b:2", 30), ("c:1", 30)] {
        mesh.put(key, hash(&format!("age {age}")));
    }
    assert_eq!(mesh.search("* NOCONTENT"), "[2 a:1 b:1]");
    let admitted = mesh.documents.iter().filter(|(key, document)| mesh.definition.admits(key, *document));
    assert!(admitted.map(|(key, _)| key).eq(["a:1", "b:1"]));
}

#[test]
fn a_document_that_does_not_fit_is_reported_until_it_is_corrected() {
    let mut mesh = Mesh::with("i SCHEMA t AS title TEXT SORTABLE n NUMERIC", &["t a n 1", "t b n 2"]);
    let info = |mesh: &Mesh, protocol| {
        let mut statistics = IndexStatistics::default();
        statistics.add(&mesh.workers[0].statistics(&(0..2).collect()));
        statistics.add(&mesh.workers[1].statistics(&(2..5).collect()));
        show(&mesh.definition.info(&statistics, protocol))
    };
    mesh.put("2", hash("t b n two"));
    assert_eq!(mesh.search("* NOCONTENT"), "[1 1]");
    let reply = info(&mesh, Protocol::Resp2);
    let start = "[index_name i index_options [] index_definition [key_type HASH prefixes [] default_score 1 \
        indexes_all false] attributes [[identifier t attribute title type TEXT WEIGHT 1 SORTABLE] \
        [identifier n attribute n type NUMERIC]] num_docs 1 ";
    assert!(reply.starts_with(start), "{reply}");
    assert!(reply.contains("failures 1 last indexing error Invalid numeric value: 'two' last indexing error key 2 "));
    assert!(
        reply.ends_with("field statistics [[identifier t attribute title] [identifier n attribute n]]]"),
        "{reply}"
    );

    mesh.put("2", hash("t b n 2"));
    let reply = info(&mesh, Protocol::Resp3);
    assert!(reply.contains("type: TEXT, WEIGHT: 1.0, flags: [SORTABLE]}") && reply.contains("num_docs: 2,"), "{reply}");
    assert!(reply.contains("hash_indexing_failures: 0, indexing: 0, percent_indexed: 1.0"), "{reply}");
}
