//! `KNN` on `HNSW` fields, whose cells decide which vectors are looked at.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_search::{Budget, CellSizes, Index, Protocol, Query, QueryKind, QueryRun, Reply, TermStatistics};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::mesh::{Mesh, blob, hash, merge, show};
use crate::vectors::{found, with_vector};

const DIMENSIONS: usize = 128;
const TOPICS: usize = 40;
const QUERIES: usize = 15;

type Vector = [f32; DIMENSIONS];
type Predicate = fn(usize) -> bool;

fn mesh(metric: &str, workers: usize) -> Mesh {
    Mesh::new(&format!("i SCHEMA g TAG v VECTOR HNSW 6 TYPE FLOAT32 DIM 128 DISTANCE_METRIC {metric}"), workers, 6)
}

fn uniform(random: &mut ChaCha8Rng) -> Vector {
    std::array::from_fn(|_| random.gen_range(-1.0..1.0))
}

/// The vector with a number has the topic `number % TOPICS`, and a length of its own.
fn clustered(random: &mut ChaCha8Rng, count: usize) -> Vec<Vector> {
    let centres: Vec<_> = (0..TOPICS).map(|_| uniform(random)).collect();
    let vector = |number: usize| {
        let scale = random.gen_range(0.7..1.4);
        centres[number % TOPICS].map(|middle| scale * (middle + random.gen_range(-1.2..1.2)))
    };
    (0..count).map(vector).collect()
}

fn put(mesh: &mut Mesh, number: usize, vector: &Vector) {
    let mut document = hash(&format!("g tenth{},few{},topic{}", number / 7 % 10, number % 199, number % TOPICS / 4));
    document.fields.insert("v".into(), blob(vector));
    mesh.put(&number.to_string(), document);
}

fn distance(metric: &str, left: &Vector, right: &Vector) -> f64 {
    let mut product = 0.0;
    let mut left_square = 0.0;
    let mut right_square = 0.0;
    for (a, b) in left.iter().zip(right).map(|(a, b)| (f64::from(*a), f64::from(*b))) {
        product += a * b;
        left_square += a * a;
        right_square += b * b;
    }
    match metric {
        "L2" => left_square + right_square - 2.0 * product,
        "IP" => -product,
        _ => -product / (left_square * right_square).sqrt(),
    }
}

fn assert_high_recall(mesh: &Mesh, metric: &str, vectors: &[Vector], queries: &[Vector], what: &str) {
    let filters: [(&str, Predicate); 4] = [
        ("*", |_| true),
        ("@g:{tenth3}", |number| number / 7 % 10 == 3),
        ("@g:{few5}", |number| number % 199 == 5),
        ("@g:{topic2}", |number| number % TOPICS / 4 == 2),
    ];
    let to_all = |query| vectors.iter().map(|vector| distance(metric, query, vector)).collect::<Vec<_>>();
    let distances: Vec<_> = queries.iter().map(to_all).collect();
    for (filter, passes) in filters {
        let mut hits = 0;
        for (query, distances) in queries.iter().zip(&distances) {
            let mut passing: Vec<f64> = (0..vectors.len()).filter(|it| passes(*it)).map(|it| distances[it]).collect();
            let (_, tenth, _) = passing.select_nth_unstable_by(9, f64::total_cmp);
            let nearest = found(mesh, &format!("`{filter}=>[KNN 10 @v $v]`"), blob(query));
            assert!(nearest.len() == 10 && nearest.iter().all(|number| passes(*number)), "{filter}: {nearest:?}");
            hits += nearest.iter().filter(|number| distances[**number] <= *tenth).count();
        }
        assert!(100 * hits >= 95 * 10 * queries.len(), "{metric}, {what}, {filter}: {hits} of {}", 10 * queries.len());
    }
}

/// Each kind of data replaces the one before it.
fn assert_high_recall_on_all_data(metric: &str, count: usize) {
    let random = &mut ChaCha8Rng::seed_from_u64(1);
    let mut mesh = mesh(metric, 1);
    mesh.slice = 500_000;
    for what in ["sorted", "offset", "random"] {
        let mut vectors = clustered(random, count + QUERIES);
        let mut order: Vec<usize> = (0..count).collect();
        match what {
            "sorted" => order.sort_by_key(|number| number % TOPICS),
            "offset" => vectors.iter_mut().flatten().for_each(|element| *element += 10.0),
            _ => vectors.fill_with(|| uniform(random)),
        }
        let queries = vectors.split_off(count);
        order.into_iter().for_each(|number| put(&mut mesh, number, &vectors[number]));
        assert_high_recall(&mesh, metric, &vectors, &queries, what);
    }
}

fn nearest(mesh: &Mesh, filter: &str, count: usize, vector: &Vector) -> std::sync::Arc<Query> {
    let text = format!("`{filter}=>[KNN {count} @v $v AS d]` RETURN 3 g v d LIMIT 0 999");
    Query::parse(&mesh.definition, QueryKind::Search, &with_vector(&text, blob(vector))).unwrap()
}

#[test]
fn recall_is_high_for_each_metric_with_filters_and_after_all_vectors_were_replaced() {
    ["COSINE", "L2", "IP"].into_iter().for_each(|metric| assert_high_recall_on_all_data(metric, 3_000));
}

#[test]
#[ignore = "manual: takes minutes unless it is optimised"]
fn recall_is_high_when_the_filters_too_leave_enough_vectors_for_the_cells() {
    ["COSINE", "L2", "IP"].into_iter().for_each(|metric| assert_high_recall_on_all_data(metric, 40_000));
}

#[test]
fn a_query_leaves_most_cells_out_and_recall_is_high_for_a_share_of_the_partitions_and_after_deletions() {
    let random = &mut ChaCha8Rng::seed_from_u64(2);
    let mut mesh = mesh("COSINE", 2);
    let mut vectors = clustered(random, 24_000 + QUERIES);
    let queries = vectors.split_off(24_000);
    vectors.iter().enumerate().for_each(|(number, vector)| put(&mut mesh, number, vector));
    assert_high_recall(&mesh, "COSINE", &vectors, &queries, "on two workers");
    let efforts: Vec<_> = queries.iter().map(|query| mesh.effort(&nearest(&mesh, "*", 10, query), 0..6)).collect();
    assert!(efforts.iter().all(|it| (1..14_000).contains(&it.scanned_rows) && it.read_documents <= 60), "{efforts:?}");

    let memory = mesh.workers[0].memory();
    (4_500..24_000).for_each(|number| mesh.delete(&number.to_string()));
    assert_high_recall(&mesh, "COSINE", &vectors[..4_500], &queries, "after deletions");
    assert!(mesh.workers[0].memory() < memory / 4);
}

#[test]
fn no_write_and_no_slice_takes_long_among_identical_vectors() {
    let mut mesh = mesh("L2", 1);
    let mut document = hash("g a");
    document.fields.insert("v".into(), blob(&[1.5; DIMENSIONS]));
    for key in (0..12_000).map(|number| Bytes::from(number.to_string())) {
        let mut budget = Budget::slice();
        mesh.workers[0].upsert(0, &key, &document, &mut budget);
        assert!(budget.spent() < 300_000, "{key:?} took {} units", budget.spent());
        mesh.documents.insert(key, document.clone());
    }
    put(&mut mesh, 12_000, &[2.0; DIMENSIONS]);
    mesh.slice = 100_000;
    assert_eq!(found(&mesh, "`*=>[KNN 10 @v $v]`", blob(&[1.5; DIMENSIONS])).len(), 10);
    assert!(mesh.longest_slice.get() < 150_000, "a slice took {} units", mesh.longest_slice.get());
}

#[test]
fn vectors_of_any_size_are_found_among_ordinary_ones() {
    for metric in ["COSINE", "L2"] {
        let random = &mut ChaCha8Rng::seed_from_u64(3);
        let mut mesh = mesh(metric, 1);
        mesh.workers[0] = Index::with_cell_sizes(mesh.definition.clone(), CellSizes::TINY);
        let scales = [3e37, 1.0, 0.0, 1.0, 1e-15, 1.0, 1e18];
        let vectors: Vec<_> = (0..140).map(|number| uniform(random).map(|it| it * scales[number % 7])).collect();
        vectors.iter().enumerate().for_each(|(number, vector)| put(&mut mesh, number, vector));
        for number in (0..70).filter(|number| number % 7 != 2) {
            assert_eq!(found(&mesh, "`*=>[KNN 1 @v $v]`", blob(&vectors[number])), [number], "{metric}");
        }
    }
}

#[test]
fn no_row_is_repeated_stale_filtered_out_or_lacking_while_tiny_cells_change() {
    for (seed, metric) in (0..).zip(["COSINE", "L2", "IP"].repeat(2)) {
        let random = &mut ChaCha8Rng::seed_from_u64(seed);
        let mut mesh = mesh(metric, 1);
        mesh.workers[0] = Index::with_cell_sizes(mesh.definition.clone(), CellSizes::TINY);
        let vectors = clustered(random, 120);
        // A key below 60 always exists, though its vector changes. The others come and go.
        let write = |mesh: &mut Mesh, random: &mut ChaCha8Rng| match random.gen_range(0..200) {
            number if number >= 60 && random.r#gen() => mesh.delete(&number.to_string()),
            number => put(mesh, number, &vectors[random.gen_range(0..120)]),
        };
        (0..200).for_each(|number| put(&mut mesh, number, &vectors[number % 120]));
        for count in [1, 5, 30, 500].repeat(3) {
            let probe = vectors[random.gen_range(0..120)];
            let query = nearest(&mesh, "-@g:{topic1}", count, &probe);
            let mut run = QueryRun::new(query.clone(), (0..6).collect(), &TermStatistics::default());
            while !run.step(&mesh.workers[0], &mesh.documents, 0, &mut Budget::new(4_000)).unwrap() {
                (0..3).for_each(|_| write(&mut mesh, random));
            }
            assert!(run.effort().scanned_rows > 0);

            let Reply::Array(reply) = merge(&query, [run], 0).unwrap().into_reply(Protocol::Resp2) else { panic!() };
            let keys: BTreeSet<usize> = reply[1..].chunks(2).map(|row| show(&row[0]).parse().unwrap()).collect();
            assert_eq!(reply[0], Reply::Integer(keys.len() as i64), "seed {seed}");
            assert!(keys.iter().all(|number| number % TOPICS / 4 != 1), "seed {seed}: {keys:?}");
            assert!(keys.len() == count || keys.range(..60).count() == 52, "seed {seed}: {keys:?}");
        }

        // At rest, each vector is found where it is now.
        for (key, document) in mesh.documents.iter().filter(|_| metric != "IP") {
            let nearest = found(&mesh, "`*=>[KNN 1 @v $v]`", document.fields[&b"v"[..]].clone());
            assert_eq!(
                mesh.documents[nearest[0].to_string().as_bytes()].fields[&b"v"[..]],
                document.fields[&b"v"[..]],
                "{key:?}"
            );
        }
        mesh.workers[0].clear();
        while !mesh.workers[0].reclaim(&mut Budget::slice()) {}
        assert_eq!(mesh.workers[0].memory(), 0);
    }
}
