//! The invariants of the crate, on random documents and queries.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_search::{Budget, Protocol, Query, QueryKind, QueryRun, Reply, TermStatistics};
use rand::seq::SliceRandom;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::mesh::{Mesh, arguments, blob, hash, merge, show};

const SCHEMA: &str = "i SCHEMA t TEXT u TEXT WEIGHT 0.3 SORTABLE g TAG INDEXMISSING n NUMERIC SORTABLE p GEO \
    v VECTOR FLAT 6 TYPE FLOAT32 DIM 3 DISTANCE_METRIC COSINE";
const WORDS: [&str; 9] = ["dog", "dogs", "dot", "run", "running", "cat", "cart", "the", "zebra"];
const SEARCHES: [&str; 5] = [
    "",
    "WITHSCORES LIMIT 3 50",
    "SORTBY n DESC RETURN 2 t d",
    "SORTBY g NOCONTENT",
    "SCORER TFIDF WITHSCORES RETURN 0",
];
const AGGREGATIONS: [&str; 4] = [
    "ADDSCORES LOAD 2 @__key @t APPLY @__score*@n AS x SORTBY 3 @x DESC @u MAX 20",
    "GROUPBY 1 @g REDUCE SUM 1 @n REDUCE AVG 1 @n REDUCE STDDEV 1 @n REDUCE TOLIST 1 @u REDUCE FIRST_VALUE 1 @t",
    "FILTER @n>0 GROUPBY 2 @g @u REDUCE COUNT 0 AS c REDUCE RANDOM_SAMPLE 2 @n 2 GROUPBY 1 @c REDUCE COUNT 0",
    "LOAD * LIMIT 2 30",
];

struct Generator(ChaCha8Rng);

impl Generator {
    fn pick(&mut self, choices: &[&'static str]) -> &'static str {
        choices.choose(&mut self.0).unwrap()
    }

    fn words(&mut self, separator: &str) -> String {
        (0..self.0.gen_range(1..4)).map(|_| self.pick(&WORDS)).collect::<Vec<_>>().join(separator)
    }

    fn number(&mut self) -> f64 {
        f64::from(self.0.gen_range(-30..30)) / 10.0
    }

    fn vector(&mut self) -> Bytes {
        blob(&[(); 3].map(|()| self.0.gen_range(-2..3) as f32))
    }

    fn document(&mut self) -> keyval_search::PlainHash {
        let number = if self.0.gen_ratio(1, 20) { "bad".to_owned() } else { self.number().to_string() };
        let text = format!("t `{}` u `{}` g {}", self.words(" "), self.words(" "), self.words(","));
        let mut document = hash(&format!("{text} n {number} p {},{}", self.number(), self.number()));
        document.fields.insert("v".into(), self.vector());
        document.fields.retain(|_, _| self.0.gen_ratio(9, 10));
        document.expires_at = self.0.gen_ratio(1, 5).then(|| self.0.gen_range(0..10));
        document
    }

    fn condition(&mut self, depth: usize) -> String {
        match self.0.gen_range(0..if depth == 0 { 9 } else { 16 }) {
            0 => self.words(" "),
            1 => format!("@t:\"{}\"", self.words(" ")),
            2 => self.pick(&["do*", "*t", "@u:*un*", "%cat%", "w'd?g*'", "*"]).to_owned(),
            3 => format!("@g:{{{}}}", self.words("|")),
            4 => self.pick(&["@g:{ca*}", "@g:{*s|zebra}", "ismissing(@g)"]).to_owned(),
            5 | 6 => format!("@n:[({} {}]", self.number() - 1.0, self.number() + 1.0),
            7 => format!("@p:[{} {} 200 km]", self.number(), self.number()),
            8 => format!("@v:[VECTOR_RANGE {} $v]", self.number().abs() / 3.0),
            9..=11 => format!("({}) ({})", self.condition(depth - 1), self.condition(depth - 1)),
            12 | 13 => format!("({}) | ({})", self.condition(depth - 1), self.condition(depth - 1)),
            14 => format!("{}({})", self.pick(&["-", "~"]), self.condition(depth - 1)),
            _ => format!("({})=>{{$weight: 2; $slop: 1}}", self.condition(depth - 1)),
        }
    }

    fn query(&mut self) -> (QueryKind, Vec<Bytes>) {
        let condition = self.condition(2);
        let nearest = self.pick(&["", "", "=>[KNN 6 @v $v AS d]"]);
        let kind = if self.0.gen_ratio(2, 3) { QueryKind::Search } else { QueryKind::Aggregate };
        let options = self.pick(if kind == QueryKind::Search { &SEARCHES } else { &AGGREGATIONS });
        let mut arguments = arguments(&format!("`({condition}){nearest}` {options} DIALECT 2 PARAMS 2 v"));
        arguments.push(self.vector());
        (kind, arguments)
    }
}

#[test]
fn an_index_answers_like_a_scan_however_the_keys_are_divided() {
    let mut with_rows = 0;
    for seed in 0..6 {
        let mut generator = Generator(ChaCha8Rng::seed_from_u64(seed));
        let keys = if seed == 0 { 500 } else { 50 };
        let mut indexed = Mesh::new(SCHEMA, 1 + seed as usize % 3, 1 + 2 * seed as u32);
        let mut scanned = Mesh::new(SCHEMA, 1, 1);
        scanned.indexed_partitions = 0;
        for round in 0..if seed == 0 { 2 } else { 6 } {
            for _ in 0..keys {
                let key = generator.0.gen_range(0..keys).to_string();
                if generator.0.gen_ratio(1, 5) { indexed.delete(&key) } else { indexed.put(&key, generator.document()) }
            }
            if round % 3 == 2 {
                indexed.workers.iter_mut().for_each(|index| index.remove_partition(0));
                let documents = indexed.documents.clone().into_iter();
                indexed.documents = documents.filter(|(key, _)| indexed.partition(key) != 0).collect();
            }
            indexed.workers.iter_mut().for_each(|index| _ = index.reclaim(&mut Budget::new(10_000)));
            scanned.documents = indexed.documents.clone();
            indexed.now = round;
            scanned.now = round;
            for _ in 0..15 {
                indexed.slice = *[0, 3000, 1 << 40].choose(&mut generator.0).unwrap();
                indexed.indexed_partitions = indexed.partitions - u32::from(seed > 0 && generator.0.gen_ratio(1, 3));
                let (kind, arguments) = generator.query();
                let expected = scanned.answer(kind, &arguments);
                assert!(expected.starts_with('['), "{arguments:?}: {expected}");
                assert_eq!(indexed.answer(kind, &arguments), expected, "seed {seed}: {arguments:?}");
                with_rows += usize::from(expected != "[0]");
            }
        }
        for index in &mut indexed.workers {
            index.clear();
            while !index.reclaim(&mut Budget::new(0)) {}
            assert_eq!(index.memory(), 0);
        }
    }
    assert!(with_rows > 300, "only {with_rows} queries had rows");
}

#[test]
fn a_run_sees_each_lasting_match_once_while_the_index_changes() {
    let conditions = ["@n:[0 999]", "@g:{a*} @n:[0 999]", "@g:{a*} | @g:{none}", "-@g:{b*}"];
    for (seed, condition) in (0..).zip(conditions) {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let mut mesh = Mesh::new("i SCHEMA g TAG n NUMERIC", 1, 3);
        // A key below 300 always matches, though its terms change. The others come and go.
        let mut write = |mesh: &mut Mesh, key: Option<u32>| {
            let key = key.unwrap_or_else(|| random.gen_range(0..600));
            let number = random.gen_range(0..1000);
            match random.gen_range(0..3) {
                0 if key >= 300 => mesh.delete(&key.to_string()),
                1 if key >= 300 => mesh.put(&key.to_string(), hash("g b n -1")),
                _ => mesh.put(&key.to_string(), hash(&format!("g a{number} n {number}"))),
            }
        };
        (0..600).for_each(|key| write(&mut mesh, Some(key * 7 % 600)));

        let arguments = arguments(&format!("`{condition}` SORTBY n RETURN 1 g LIMIT 0 999"));
        let query = Query::parse(&mesh.definition, QueryKind::Search, &arguments).unwrap();
        let mut run = QueryRun::new(query.clone(), (0..3).collect(), &TermStatistics::default());
        while !run.step(&mesh.workers[0], &mesh.documents, 0, &mut Budget::new(3000)).unwrap() {
            (0..10).for_each(|_| write(&mut mesh, None));
        }

        let Reply::Array(reply) = merge(&query, [run], 0).unwrap().into_reply(Protocol::Resp2) else {
            panic!("not an array")
        };
        let keys: BTreeSet<u32> = reply[1..].chunks(2).map(|row| show(&row[0]).parse().unwrap()).collect();
        assert_eq!(reply[0], Reply::Integer(keys.len() as i64), "{condition}");
        assert_eq!(keys.range(..300).count(), 300, "{condition}");
        let numbers =
            reply[1..].chunks(2).map(|row| show(&row[1])["[g a".len()..].trim_end_matches(']').parse::<u32>().unwrap());
        assert!(numbers.is_sorted(), "a row mixes two versions of its document");
    }
}
