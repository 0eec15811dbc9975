//! `KNN` and `VECTOR_RANGE`, against distances that the tests compute themselves.

use bytes::Bytes;
use keyval_search::{Protocol, Query, QueryKind, Reply};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::mesh::{Mesh, arguments, blob, hash, show};

/// Encodes integers that every element type holds exactly.
fn encode(element: &str, vector: &[f64]) -> Bytes {
    let bytes = |number: &f64| {
        let single = (*number as f32).to_bits();
        let half =
            if *number == 0.0 { 0 } else { (single >> 16 & 0x8000) | (((single & 0x7fff_ffff) >> 13) - (112 << 10)) };
        match element {
            "FLOAT16" => (half as u16).to_le_bytes().to_vec(),
            "BFLOAT16" => single.to_le_bytes()[2..].to_vec(),
            "FLOAT32" => single.to_le_bytes().to_vec(),
            "FLOAT64" => number.to_le_bytes().to_vec(),
            _ => vec![*number as i64 as u8],
        }
    };
    vector.iter().flat_map(bytes).collect()
}

fn distance(metric: &str, left: &[f64], right: &[f64]) -> f64 {
    let dot = |left: &[f64], right: &[f64]| left.iter().zip(right).map(|(a, b)| a * b).sum::<f64>();
    match metric {
        "L2" => left.iter().zip(right).map(|(a, b)| (a - b) * (a - b)).sum(),
        "IP" => 1.0 - dot(left, right),
        _ => 1.0 - dot(left, right) / (dot(left, left) * dot(right, right)).sqrt(),
    }
}

fn put(mesh: &mut Mesh, number: usize, vector: Bytes) {
    let mut document = hash(&format!("n {number}"));
    document.fields.insert("v".into(), vector);
    mesh.put(&format!("{number:04}"), document);
}

pub fn with_vector(text: &str, vector: Bytes) -> Vec<Bytes> {
    arguments(&format!("{text} DIALECT 2 PARAMS 2 v")).into_iter().chain([vector]).collect()
}

pub fn found(mesh: &Mesh, text: &str, vector: Bytes) -> Vec<usize> {
    let rows = mesh.run(QueryKind::Search, &with_vector(&format!("{text} NOCONTENT LIMIT 0 999"), vector)).unwrap();
    let Reply::Array(items) = rows.into_reply(Protocol::Resp2) else { panic!("not an array") };
    items[1..].iter().map(|key| show(key).parse().unwrap()).collect()
}

fn by_distance(metric: &str, vectors: &[Vec<f64>], query: &[f64]) -> Vec<(f64, usize)> {
    let mut distances: Vec<_> = vectors.iter().map(|vector| distance(metric, vector, query)).zip(0..).collect();
    distances.sort_by(|left, right| left.partial_cmp(right).unwrap());
    distances
}

#[test]
fn flat_fields_are_exact_for_every_type_and_metric() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    for element in ["FLOAT16", "BFLOAT16", "FLOAT32", "FLOAT64", "INT8", "UINT8"] {
        for metric in ["L2", "IP", "COSINE"] {
            let dimensions = random.gen_range(5..40);
            let schema =
                format!("i SCHEMA n NUMERIC v VECTOR FLAT 6 TYPE {element} DIM {dimensions} DISTANCE_METRIC {metric}");
            let mut mesh = Mesh::new(&schema, 1, 3);
            // The vectors are so alike that their codes alone would order them wrongly.
            let least = if element == "UINT8" { 200 } else { -120 };
            let center: Vec<i32> = (0..dimensions).map(|_| random.gen_range(least..least + 50)).collect();
            let mut vector =
                || center.iter().map(|middle| f64::from(middle + random.gen_range(0..4))).collect::<Vec<_>>();
            let vectors: Vec<_> = (0..300).map(|_| vector()).collect();
            vectors.iter().enumerate().for_each(|(number, vector)| put(&mut mesh, number, encode(element, vector)));

            let query = vector();
            let order = by_distance(metric, &vectors, &query);
            let keys = || order.iter().map(|(_, number)| *number);
            let search = |text: &str| found(&mesh, text, encode(element, &query));
            assert_eq!(search("`*=>[KNN 7 @v $v]`"), keys().take(7).collect::<Vec<_>>(), "{schema}");
            let filtered: Vec<_> = keys().filter(|number| *number > 280).take(7).collect();
            assert_eq!(search("`(-@n:[0 280])=>[KNN 7 @v $v]`"), filtered, "{schema}");
            if metric != "IP" {
                let radius = order[20].0 * 1.000_001;
                let inside = order.iter().take_while(|(distance, _)| *distance <= radius).count();
                let text = format!("`@v:[VECTOR_RANGE {radius} $v]=>{{$YIELD_DISTANCE_AS: d}}` SORTBY d");
                assert_eq!(search(&text), keys().take(inside).collect::<Vec<_>>(), "{schema}");
            }
        }
    }
}

fn documents_read(mesh: &Mesh, text: &str, vector: Bytes) -> u64 {
    let query = Query::parse(&mesh.definition, QueryKind::Search, &with_vector(text, vector)).unwrap();
    mesh.effort(&query, 0..mesh.partitions).read_documents
}

#[test]
fn a_small_hnsw_field_is_exact_whatever_the_layout() {
    let mut random = ChaCha8Rng::seed_from_u64(2);
    let mut mesh = Mesh::new("i SCHEMA v VECTOR HNSW 6 TYPE FLOAT32 DIM 200 DISTANCE_METRIC L2", 1, 4);
    let centers: Vec<Vec<f32>> = (0..10).map(|_| (0..200).map(|_| random.gen_range(0.0..1.0)).collect()).collect();
    let mut vector = |number: usize| -> Vec<f64> {
        centers[number % 10].iter().map(|middle| f64::from(middle + random.gen_range(0.0..0.8))).collect()
    };
    let vectors: Vec<_> = (0..700).map(&mut vector).collect();
    vectors.iter().enumerate().for_each(|(number, vector)| put(&mut mesh, number, encode("FLOAT32", vector)));
    assert!(mesh.workers[0].statistics(&[].into_iter().collect()).vector_bytes < 700 * 200 * 4 / 2);

    let mut hits = 0;
    for number in 0..10 {
        let query = vector(number);
        let nearest = found(&mesh, "`*=>[KNN 10 @v $v]`", encode("FLOAT32", &query));
        hits += by_distance("L2", &vectors, &query)[..10].iter().filter(|(_, number)| nearest.contains(number)).count();
        mesh.indexed_partitions = 3;
        assert_eq!(found(&mesh, "`*=>[KNN 10 @v $v]`", encode("FLOAT32", &query)), nearest);
        mesh.indexed_partitions = 4;
    }
    assert_eq!(hits, 100);

    let read = documents_read(&mesh, "`*=>[KNN 3 @v $v]` NOCONTENT", encode("FLOAT32", &vector(0)));
    assert!(read < 70, "{read} of 700 vectors were read");
}

#[test]
fn few_of_many_near_duplicates_are_read_to_find_the_nearest() {
    let mut random = ChaCha8Rng::seed_from_u64(3);
    for metric in ["L2", "IP", "COSINE"] {
        let mut mesh =
            Mesh::new(&format!("i SCHEMA v VECTOR FLAT 6 TYPE FLOAT64 DIM 64 DISTANCE_METRIC {metric}"), 1, 4);
        let original: Vec<f64> = (0..64).map(|_| random.gen_range(-1.0..1.0)).collect();
        let mut copy = || original.iter().map(|it| it + random.gen_range(-0.003..0.003)).collect::<Vec<_>>();
        let vectors: Vec<_> = (0..1_000).map(|_| copy()).collect();
        vectors.iter().enumerate().for_each(|(number, vector)| put(&mut mesh, number, encode("FLOAT64", vector)));

        let query = copy();
        let nearest: Vec<_> = by_distance(metric, &vectors, &query)[..5].iter().map(|(_, number)| *number).collect();
        assert_eq!(found(&mesh, "`*=>[KNN 5 @v $v]`", encode("FLOAT64", &query)), nearest, "{metric}");
        let read = documents_read(&mesh, "`*=>[KNN 5 @v $v]` NOCONTENT", encode("FLOAT64", &query));
        assert!(read < 100, "{metric}: {read} of 1,000 vectors were read");
    }
}

#[test]
fn the_neighbours_are_chosen_before_they_are_sorted_or_grouped() {
    let mut mesh = Mesh::new("i SCHEMA n NUMERIC v VECTOR FLAT 6 TYPE FLOAT32 DIM 1 DISTANCE_METRIC L2", 2, 4);
    (0..9).for_each(|number| put(&mut mesh, number, blob(&[number as f32])));
    let ask = |kind, text| mesh.answer(kind, &with_vector(text, blob(&[2.25])));
    assert_eq!(
        ask(QueryKind::Search, "`*=>[KNN 3 @v $v]` SORTBY n DESC LIMIT 0 2 RETURN 1 __v_score"),
        "[3 0003 [__v_score 0.5625] 0002 [__v_score 0.0625]]"
    );
    assert_eq!(ask(QueryKind::Aggregate, "`*=>[KNN 3 @v $v]` GROUPBY 0 REDUCE SUM 1 @n AS s"), "[1 [s 6]]");
    assert_eq!(ask(QueryKind::Aggregate, "`*=>[KNN 2 @v $v AS d]`"), "[2 [d 0.0625] [d 0.5625]]");
    let with_options = |options: &str| {
        let text = arguments(&format!("`@n:[3 9] => [ knn 1 @v $v]` NOCONTENT {options} PARAMS 2 v"));
        mesh.answer(QueryKind::Search, &[text, vec![blob(&[2.25])]].concat())
    };
    assert_eq!(with_options(""), "[1 0003]");
    assert!(with_options("DIALECT 1").starts_with("Syntax error"));
    assert_eq!(ask(QueryKind::Search, "`*=>[KNN 0 @v $v]`"), "[0]");
    assert_eq!(
        mesh.answer(QueryKind::Search, &with_vector("`*=>[KNN 1 @v $v]`", blob(&[1.0, 2.0]))),
        "Error parsing vector similarity query: query vector blob size (8) does not match index's expected size (4)."
    );
}
