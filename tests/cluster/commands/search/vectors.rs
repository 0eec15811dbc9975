//! The recall of `KNN` on real nodes, whose replicas have different cells.

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::{PATIENCE, spread_mesh};
use crate::client::{Client, Reply};
use crate::commands::cross_range::connect;
use crate::commands::cross_range::loads::write_all;
use crate::mesh::until;
use crate::placement::pinned::{ask, expect};

const DIMENSIONS: usize = 128;
const QUERIES: usize = 20;

/// Vectors of `UINT8` in clusters. Their elements are letters, so that a command can be a line of text.
fn vectors(seed: u64, count: usize) -> Vec<String> {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let centres: Vec<[u8; DIMENSIONS]> = (0..60).map(|_| std::array::from_fn(|_| random.gen_range(0..12))).collect();
    let vector =
        |number: usize| centres[number % 60].map(|middle| char::from(b'a' + middle + random.gen_range(0..14_u8)));
    (0..count).map(vector).map(String::from_iter).collect()
}

fn assert_high_recall(client: &mut Client, vectors: &[String]) {
    let (queries, stored) = vectors.split_at(QUERIES);
    let mut hits = 0;
    for query in queries {
        let distance = |vector: &String| -> u32 {
            vector.bytes().zip(query.bytes()).map(|(a, b)| u32::from(a.abs_diff(b)).pow(2)).sum()
        };
        let mut distances: Vec<u32> = stored.iter().map(distance).collect();
        distances.sort_unstable();
        let reply = client.ask(&["FT.SEARCH", "points", "*=>[KNN 10 @v $v]", "NOCONTENT", "PARAMS", "2", "v", query]);
        let Ok(Reply::Array(items)) = reply else { panic!("{reply:?}") };
        assert_eq!(items.len(), 11, "{items:?}");
        let numbers = items[1..].iter().map(|key| key.text().expect("a key").parse::<usize>().expect("a number"));
        hits += numbers.filter(|number| distance(&stored[*number]) <= distances[9]).count();
    }
    assert!(100 * hits >= 95 * 10 * QUERIES, "{hits} of {}", 10 * QUERIES);
}

#[test]
#[ignore = "slow: make test-long"]
fn recall_is_high_on_a_spread_mesh_after_all_vectors_were_replaced_and_after_a_failover() {
    let mesh = spread_mesh();
    let mut client = connect(&mesh, 0);
    expect(&mut client, &[("FT.CREATE points SCHEMA v VECTOR HNSW 6 TYPE UINT8 DIM 128 DISTANCE_METRIC L2", "OK")]);
    let generations = [1, 2].map(|seed| vectors(seed, 20_000));
    for vectors in &generations {
        write_all(&mut client, vectors[QUERIES..].iter().enumerate().map(|(key, it)| format!("HSET {key} v {it}")));
        assert_high_recall(&mut client, vectors);
    }
    mesh.kill(1);
    until("the other replicas answer", PATIENCE, || ask(&mut client, "FT.SEARCH points * LIMIT 0 0") == "[19980]");
    assert_high_recall(&mut client, &generations[1]);
}
