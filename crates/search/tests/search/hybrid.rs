//! `FT.HYBRID`: a reply is the fusion of the two plain queries.

use std::collections::BTreeMap;
use std::time::Duration;

use bytes::Bytes;
use keyval_search::{Error, HybridQuery, Protocol, QueryKind, Reply};

use crate::mesh::{Mesh, arguments, blob, hash, show};

fn products(algorithm: &str, workers: usize) -> Mesh {
    let schema = format!(
        "i SCHEMA t TEXT g TAG price AS cost NUMERIC my-v VECTOR {algorithm} TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2"
    );
    let mut mesh = Mesh::new(&schema, workers, 7);
    for number in 0..40 {
        let text = ["red shoes", "blue shoes", "red red hat", "green hat with a red band"][number % 4];
        let mut document = hash(&format!("t `{text}` g g{} price {number}", number % 3));
        document.fields.insert("my-v".into(), blob(&[(number * 7 % 40) as f32 / 8.0]));
        mesh.put(&format!("k{number:02}"), document);
    }
    mesh
}

fn with_vector(text: &str) -> Vec<Bytes> {
    arguments(&format!("{text} PARAMS 2 v")).into_iter().chain([blob(&[0.0])]).collect()
}

fn hybrid(mesh: &Mesh, text: &str, protocol: Protocol) -> Result<Reply, Error> {
    let query = HybridQuery::parse(&mesh.definition, &with_vector(text))?;
    let [text, vector] = query.queries().clone().map(|(_, arguments)| mesh.run(QueryKind::Aggregate, &arguments));
    Ok(mesh.finish(query.fuse([text?, vector?]))?.into_hybrid_reply(Duration::from_micros(1500), protocol))
}

fn items(reply: &Reply) -> &[Reply] {
    let Reply::Array(items) = reply else { panic!("{reply:?} is no array") };
    items
}

/// The keys of a plain search, each with the number that follows it.
fn plain(mesh: &Mesh, text: &str) -> Vec<(String, f64)> {
    let reply = mesh.run(QueryKind::Search, &with_vector(text)).unwrap().into_reply(Protocol::Resp2);
    let number = |reply: &Reply| show(reply).trim_start_matches("[d ").trim_end_matches(']').parse().unwrap();
    items(&reply)[1..].chunks(2).map(|row| (show(&row[0]), number(&row[1]))).collect()
}

#[test]
fn a_reply_equals_the_fusion_of_the_two_plain_queries_on_any_layout() {
    for mesh in [products("FLAT 6", 1), products("SVS-VAMANA 10 COMPRESSION LVQ8 GRAPH_MAX_DEGREE 40", 3)] {
        let text = plain(&mesh, "red|shoes WITHSCORES NOCONTENT LIMIT 0 12 DIALECT 2");
        let near = plain(&mesh, r"`@g:{g0|g1}=>[KNN 9 @my\-v $v AS d]` RETURN 1 d DIALECT 2");
        type Contribution = fn(usize, usize, f64) -> f64;
        let fusions: [(&str, Contribution); 2] = [
            ("RRF 4 CONSTANT 10 WINDOW 12", |_, rank, _| 1.0 / (10.0 + rank as f64)),
            (
                "LINEAR 6 ALPHA 0.4 BETA 0.6 WINDOW 12",
                |side, _, it| if side == 0 { 0.4 * it } else { 0.6 / (1.0 + it) },
            ),
        ];
        for (combination, contribution) in fusions {
            let mut scores: BTreeMap<&str, f64> = BTreeMap::new();
            for (side, list) in [&text, &near].into_iter().enumerate() {
                for (rank, (key, number)) in (1..).zip(list) {
                    *scores.entry(key).or_default() += contribution(side, rank, *number);
                }
            }
            let mut expected: Vec<_> = scores.into_iter().collect();
            expected.sort_by(|left, right| right.1.total_cmp(&left.1));

            let command = format!(
                "SEARCH red|shoes VSIM @my-v $v KNN 2 K 9 FILTER @g:{{g0|g1}} COMBINE {combination} LIMIT 0 99"
            );
            let reply = hybrid(&mesh, &command, Protocol::Resp2).unwrap();
            assert_eq!(items(&reply)[1], Reply::Integer(expected.len() as i64));
            let rows = items(&items(&reply)[3]);
            assert_eq!(rows.len(), expected.len());
            for (row, (key, score)) in rows.iter().zip(expected) {
                assert_eq!(show(&items(row)[1]), key, "{combination}");
                assert!((show(&items(row)[3]).parse::<f64>().unwrap() - score).abs() < 1e-9, "{combination}: {key}");
            }
        }
    }
}

#[test]
fn the_steps_run_on_the_fused_rows() {
    let mesh = products("HNSW 6", 2);
    let results = |options: &str| {
        let reply = hybrid(&mesh, &format!("SEARCH `@cost:[1 2]` {options}"), Protocol::Resp2);
        reply.map_or_else(|error| error.to_string(), |reply| show(&items(&reply)[3]))
    };
    let cases = [
        (
            "YIELD_SCORE_AS a VSIM @my-v $v KNN 2 K 1 YIELD_SCORE_AS b COMBINE LINEAR 2 YIELD_SCORE_AS c LOAD 4 @__key @cost AS p",
            "[[b 1 c 0.7 __key k00 p 0] [a 0 c 0 __key k01 p 1] [a 0 c 0 __key k02 p 2]]",
        ),
        (
            "VSIM @my-v $v RANGE 2 RADIUS 0.02 LOAD 1 @cost SORTBY 2 @cost DESC LIMIT 0 3",
            "[[cost 23] [cost 2] [cost 1]]",
        ),
        ("VSIM @my-v $v KNN 2 K 2 GROUPBY 1 @g REDUCE SUM 1 @cost AS s FILTER @s>1", "[[g g2 s 25]]"),
        ("VSIM @t $v", "Expected a VECTOR field `t`"),
        ("VSIM @my-v $w", "No such parameter `w`"),
        ("VSIM @my-v $v COMBINE RRF 2 ALPHA 1", "Unknown argument `ALPHA` in COMBINE"),
        ("VSIM @my-v $v COMBINE RRF 2 WINDOW 10001", "WINDOW exceeds maximum of 10000"),
    ];
    for (options, expected) in cases {
        assert_eq!(results(options), expected);
    }
    let reply = hybrid(&mesh, "SEARCH none VSIM @my-v $v COMBINE LINEAR LIMIT 0 1", Protocol::Resp3).unwrap();
    assert_eq!(
        show(&reply),
        "{total_results: 10, results: [{__key: k00, __score: 0.7}], warnings: [], execution_time: 1.5}"
    );
}

#[test]
fn a_filter_that_excludes_nothing_changes_no_ranking() {
    let mesh = products("FLAT 6", 2);
    let filters = ["@g:{g0|g1|g2} @cost:[0 99]", "(@g:{g0} | @cost:[0 99])", "-@g:{none}", "-@t:none"];
    for (text, filter) in
        ["*", "red", "~red", "~blue ~@g:{g1}"].into_iter().flat_map(|it| filters.map(|filter| (it, filter)))
    {
        let filtered = format!("`{} {filter}`", text.trim_start_matches('*'));
        let text = format!("`{text}`");
        for fusion in ["RRF", "LINEAR"] {
            let rows = |text: &str| {
                let command = format!("SEARCH {text} VSIM @my-v $v COMBINE {fusion} LIMIT 0 99");
                show(&hybrid(&mesh, &command, Protocol::Resp2).unwrap())
            };
            assert_eq!(rows(&filtered), rows(&text), "{filtered} with {fusion}");
        }
        let scores = |text: &str| plain(&mesh, &format!("{text} WITHSCORES NOCONTENT LIMIT 0 99 DIALECT 2"));
        assert_eq!(scores(&filtered), scores(&text), "{filtered}");
    }
}

#[test]
fn the_clauses_may_be_counted_and_the_options_come_in_any_order() {
    let mesh = products("FLAT 6", 2);
    let rows = |text: &str| {
        hybrid(&mesh, text, Protocol::Resp2).map_or_else(|error| error.to_string(), |reply| show(&items(&reply)[3]))
    };
    let expected = rows("SEARCH red VSIM @my-v $v COMBINE LINEAR LIMIT 0 3");
    assert_eq!(rows("2 SEARCH red VSIM @my-v $v LIMIT 0 3 PARAMS 2 x y COMBINE LINEAR"), expected);
    assert_eq!(rows("3 SEARCH red VSIM @my-v $v"), "FT.HYBRID currently supports only two subqueries");
    let normalized = "SEARCH red SCORER BM25STD.NORM VSIM @my-v $v COMBINE LINEAR 4 ALPHA 1 BETA 0 LIMIT 9 2";
    assert!(rows(normalized).starts_with("[[__key k38 __score 1] [__key k00 __score 0."), "{}", rows(normalized));
}
