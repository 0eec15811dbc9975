//! Entry points for fuzz targets. Each takes any bytes, and panics only if the library has a bug.

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;

use crate::{
    Budget, Definition, Error, Index, Merge, Partitions, PlainHash, Protocol, Query, QueryKind, QueryRun, Reply,
    StatisticsRun,
};

const SCHEMA: &str = "fuzz LANGUAGE_FIELD l SCORE_FIELD s SCHEMA t TEXT SORTABLE INDEXEMPTY \
    u TEXT PHONETIC dm:en WEIGHT 2 g TAG INDEXMISSING n NUMERIC SORTABLE p GEO \
    v VECTOR FLAT 6 TYPE FLOAT16 DIM 2 DISTANCE_METRIC COSINE";
const FIELDS: [&str; 8] = ["t", "u", "g", "n", "p", "v", "l", "s"];
const DOCUMENTS: [&str; 4] = [
    "running dogs and cats\nJohn\na,b c\n1\n1,2\nabcd",
    "a dog runs\nJon Smith\nb\n-2.5\n-170,80\n\0\0\0\0\nfrench\n0.5",
    "\nécole",
    "cats\n\n\nno number",
];
const OPTIONS: &str = "PARAMS 6 v abce n 2 w dog DIALECT";
const QUERIES: [&str; 4] =
    ["*", "dog* | %cat% | @g:{a | *b} | ismissing(@g)", "@n:[-inf 5] ~@p:[1 2 500 km]", "*=>[KNN 2 @v $v]"];

/// Runs a query string, whose further lines are arguments, as both commands and in two dialects.
pub fn query(input: &[u8]) {
    for dialect in ["1", "2"] {
        let arguments: Vec<_> = lines(input).chain(words(OPTIONS)).chain([dialect.into()]).collect();
        for kind in [QueryKind::Search, QueryKind::Aggregate] {
            compare(&documents(None), kind, &arguments);
        }
    }
}

/// Runs an expression in `APPLY`, and groups by its value.
pub fn expression(input: &[u8]) {
    let mut arguments = vec!["*".into(), "APPLY".into(), Bytes::copy_from_slice(input)];
    arguments.extend(words("AS x GROUPBY 1 @x REDUCE TOLIST 1 @x REDUCE SUM 1 @x REDUCE QUANTILE 2 @x 0.5"));
    compare(&documents(None), QueryKind::Aggregate, &arguments);
}

/// Indexes a hash whose values are the lines of the input, and searches for it.
pub fn document(input: &[u8]) {
    for text in QUERIES {
        let arguments: Vec<_> = [text.into()].into_iter().chain(words(OPTIONS)).chain(["2".into()]).collect();
        compare(&documents(Some(input)), QueryKind::Search, &arguments);
    }
}

/// Parses the lines of the input as the arguments of `FT.CREATE`, and prints them back.
pub fn definition(input: &[u8]) {
    if let Ok(definition) = Definition::parse(&lines(input).collect::<Vec<_>>(), &|_| true) {
        assert_eq!(Definition::parse(&definition.to_arguments(), &|_| true), Ok(definition));
    }
}

fn lines(input: &[u8]) -> impl Iterator<Item = Bytes> {
    input.split(|byte| *byte == b'\n').map(Bytes::copy_from_slice)
}

fn words(text: &'static str) -> impl Iterator<Item = Bytes> {
    text.split_whitespace().map(Bytes::from)
}

fn documents(extra: Option<&[u8]>) -> BTreeMap<Bytes, PlainHash> {
    let hash =
        |text| PlainHash { fields: FIELDS.map(Bytes::from).into_iter().zip(lines(text)).collect(), expires_at: None };
    let texts = DOCUMENTS.map(str::as_bytes).into_iter().chain(extra);
    texts.enumerate().map(|(number, text)| (number.to_string().into(), hash(text))).collect()
}

/// Asserts that the index and the scan give the same reply, and that the index frees all its
/// memory.
fn compare(documents: &BTreeMap<Bytes, PlainHash>, kind: QueryKind, arguments: &[Bytes]) {
    let schema: Vec<_> = words(SCHEMA).collect();
    let definition = Arc::new(Definition::parse(&schema, &|_| true).expect("the schema is valid"));
    let Ok(query) = Query::parse(&definition, kind, arguments) else { return };
    let budget = &mut Budget::new(u64::MAX);
    let mut index = Index::new(definition);
    for (key, document) in documents {
        index.upsert(0, key, document, budget);
    }
    assert_eq!(answer(&query, Some(&index), documents).ok(), answer(&query, None, documents).ok());
    index.clear();
    assert!(index.reclaim(budget) && index.memory() == 0);
}

fn answer(query: &Arc<Query>, index: Option<&Index>, documents: &BTreeMap<Bytes, PlainHash>) -> Result<Reply, Error> {
    let budget = &mut Budget::new(u64::MAX);
    let partitions = Partitions::from_iter([0]);
    let mut statistics = StatisticsRun::new(query.clone(), partitions.clone());
    match index {
        Some(index) => while !statistics.step(index, 0, budget) {},
        None => documents.iter().for_each(|(key, document)| statistics.scan(key, document, 0, budget)),
    }
    let mut run = QueryRun::new(query.clone(), partitions, &statistics.finish());
    match index {
        Some(index) => while !run.step(index, documents, 0, budget)? {},
        None => documents.iter().try_for_each(|(key, document)| run.scan(key, document, 0, budget))?,
    }
    let mut merge = Merge::new(query.clone());
    run.finish().for_each(|partial| merge.add(partial));
    loop {
        if let Some(rows) = merge.step(budget)? {
            return Ok(rows.into_reply(Protocol::Resp2));
        }
    }
}
