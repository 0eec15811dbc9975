//! JSON documents: their types, their arrays, and what a query returns of them.

use bytes::Bytes;
use keyval_search::{
    Budget, CellSizes, Document, FieldValue, Index, Protocol, Query, QueryKind, QueryRun, Source, TermStatistics,
};
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use serde_json::{Value, json};

use crate::mesh::{arguments, blob, definition, merge, show};

/// Knows the paths `$`, `$.name` and `$.name[*]`.
#[derive(Clone)]
struct Json(Value);

impl Json {
    fn matches(&self, path: &[u8]) -> Vec<&Value> {
        let Some(name) = std::str::from_utf8(path).unwrap().strip_prefix("$.") else { return vec![&self.0] };
        match name.strip_suffix("[*]") {
            Some(name) => self.0[name].as_array().into_iter().flatten().collect(),
            None => self.0.get(name).into_iter().collect(),
        }
    }
}

fn convert(value: &Value) -> FieldValue<'_> {
    match value {
        Value::Null => FieldValue::Null,
        Value::Bool(truth) => FieldValue::Boolean(*truth),
        Value::Number(number) => FieldValue::Number(number.as_f64().unwrap()),
        Value::String(text) => FieldValue::Text(text.as_bytes().into()),
        Value::Array(items) => FieldValue::Array(items.iter().map(convert).collect()),
        Value::Object(_) => FieldValue::Object,
    }
}

impl Document for Json {
    fn values(&self, path: &[u8]) -> Vec<FieldValue<'_>> {
        self.matches(path).into_iter().map(convert).collect()
    }

    fn json(&self, path: &[u8]) -> Vec<Bytes> {
        self.matches(path).iter().map(|value| value.to_string().into()).collect()
    }
}

/// The key of a document is the byte of the digit of its position.
struct Documents(Vec<Value>);

impl Source for Documents {
    fn document(&self, _: u32, key: &[u8]) -> Option<Box<dyn Document + '_>> {
        Some(Box::new(Json(self.0[usize::from(key[0] - b'0')].clone())))
    }
}

fn search(text: &str) -> String {
    let schema = "i ON JSON SCHEMA $.tags[*] AS tags TAG INDEXMISSING $.new AS new TAG $.n AS n NUMERIC $.t AS t TEXT \
        $.v AS v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";
    let documents = Documents(vec![
        json!({"tags": ["a,b", "c"], "new": false, "n": [1, 9], "t": ["red fox", "den"], "v": [0.1, 2]}),
        json!({"new": true, "n": 5, "t": "fox \"den\"", "v": [[9, 9], [0.1, 1]], "more": {"x": null}}),
        json!({"n": null}),
        json!({"n": "5"}),
        json!({"t": 5}),
        json!({"v": [1, 2, 3]}),
    ]);
    let mut arguments = arguments(&format!("{text} PARAMS 2 v"));
    arguments.push(blob(&[0.1, 1.0]));
    answer(schema, &documents, QueryKind::Search, &arguments)
}

fn answer(schema: &str, documents: &Documents, kind: QueryKind, arguments: &[Bytes]) -> String {
    let mut index = Index::new(definition(schema).unwrap());
    for (key, document) in (b'0'..).zip(&documents.0) {
        index.upsert(0, &[key], &Json(document.clone()), &mut Budget::slice());
    }
    answer_from(&index, documents, kind, arguments)
}

fn answer_from(index: &Index, documents: &Documents, kind: QueryKind, arguments: &[Bytes]) -> String {
    let query = Query::parse(index.definition(), kind, arguments).unwrap();
    let mut run = QueryRun::new(query.clone(), [0].into_iter().collect(), &TermStatistics::default());
    while !run.step(index, documents, 0, &mut Budget::slice()).unwrap() {}
    show(&merge(&query, [run], 1000).unwrap().into_reply(Protocol::Resp2))
}

#[test]
fn a_value_of_the_wrong_type_leaves_its_document_out() {
    assert_eq!(search("* NOCONTENT"), "[3 0 1 2]");
}

#[test]
fn each_item_of_an_array_is_indexed() {
    assert_eq!(search(r"`@tags:{a\,b} @new:{false} @n:[8 10]` NOCONTENT"), "[1 0]");
    assert_eq!(search("ismissing(@tags) NOCONTENT DIALECT 2"), "[2 1 2]");
    assert_eq!(search(r#"`"fox den"` NOCONTENT"#), "[1 1]");
    assert_eq!(search("`*=>[KNN 5 @v $v AS d]` RETURN 1 d DIALECT 2"), "[2 1 [d 0] 0 [d 1]]");
}

#[test]
fn a_path_returns_its_first_match_or_in_dialect_3_all() {
    assert_eq!(search("-@n:[0,9]"), r#"[1 2 [$ {"n":null}]]"#);
    assert_eq!(
        search("@new:{true|false} RETURN 5 tags new t $.more more"),
        r#"[2 0 [tags a,b new 0 t ["red fox","den"]] 1 [new 1 t fox "den" $.more {"x":null}]]"#
    );
    assert_eq!(search("@new:{false} RETURN 1 tags DIALECT 3"), r#"[1 0 [tags ["a,b","c"]]]"#);
}

fn aggregate(text: &str) -> String {
    let documents = Documents(vec![
        json!({"price": 2, "rank": 10, "name": "A \"b\"", "sizes": [1, 5], "new": true}),
        json!({"price": 4, "rank": 9, "name": "c", "sizes": [3], "new": false}),
    ]);
    let schema = "i ON JSON SCHEMA $.price AS price NUMERIC $.name AS name TEXT $.sizes AS sizes NUMERIC";
    answer(schema, &documents, QueryKind::Aggregate, &arguments(text))
}

#[test]
fn dialect_3_shows_all_matches_of_a_path_and_computes_with_the_first() {
    let cases = [
        ("LOAD 1 @price GROUPBY 0 REDUCE SUM 1 @price AS x", "[1 [x 6]]"),
        ("LOAD 1 @sizes GROUPBY 0 REDUCE SUM 1 @sizes AS x", "[1 [x 4]]"),
        ("LOAD 1 @price FILTER @price>3 APPLY @price AS x APPLY @x*2 AS y", "[1 [price [4] x [4] y 8]]"),
        ("LOAD 1 @name APPLY upper(@name) AS name", r#"[2 [name A "B"] [name C]]"#),
        ("LOAD 3 $.new AS x FILTER @x==1", "[1 [x [true]]]"),
        ("LOAD 3 $.rank AS x SORTBY 1 @x", "[2 [x [9]] [x [10]]]"),
        ("LOAD 3 $.rank AS x GROUPBY 1 @x SORTBY 1 @x", "[2 [x [9]] [x [10]]]"),
        ("LOAD 1 @price GROUPBY 0 REDUCE FIRST_VALUE 4 @price BY @price DESC AS x APPLY @x+1 AS y", "[1 [x [4] y 5]]"),
    ];
    for (steps, reply) in cases {
        assert_eq!(aggregate(&format!("* {steps} DIALECT 3")), reply, "{steps}");
    }
}

#[test]
fn a_number_outside_the_schema_sorts_as_a_number() {
    assert_eq!(aggregate("* LOAD 3 $.rank AS x SORTBY 1 @x"), "[2 [x 9] [x 10]]");
}

#[test]
fn a_string_without_a_separator_is_one_tag_with_its_spaces() {
    let documents = Documents(vec![json!({"key": " a"}), json!({"key": "a"})]);
    let find = |query| answer("i ON JSON SCHEMA $.key AS key TAG", &documents, QueryKind::Search, &arguments(query));
    assert_eq!(find("@key:{a} NOCONTENT"), "[1 1]");
    assert_eq!(find(r"`@key:{\ a}` NOCONTENT"), "[1 0]");
}

#[test]
fn a_sortable_string_keeps_its_case() {
    let documents = Documents(vec![json!({"name": "a"}), json!({"name": "B"})]);
    let schema = "i ON JSON SCHEMA $.name AS name TAG SORTABLE";
    let reply = answer(schema, &documents, QueryKind::Aggregate, &arguments("* SORTBY 1 @name"));
    assert_eq!(reply, "[2 [name B] [name a]]");
}

/// The expected groups are those of RediSearch 2.10.
#[test]
fn an_array_of_tags_groups_as_a_whole() {
    let documents = Documents(vec![json!({"tags": ["gift", "rush"]}), json!({"tags": ["gift"]}), json!({"tags": "x"})]);
    let schema = "i ON JSON SCHEMA $.tags AS tags TAG";
    let groups = answer(schema, &documents, QueryKind::Aggregate, &arguments("* GROUPBY 1 @tags REDUCE COUNT 0 AS n"));
    assert_eq!(groups, r#"[3 [tags ["gift","rush"] n 1] [tags ["gift"] n 1] [tags x n 1]]"#);
}

#[test]
fn each_vector_of_a_document_is_found_after_its_cells_have_changed() {
    let mut random = ChaCha8Rng::seed_from_u64(1);
    let schema = "i ON JSON SCHEMA $.v[*] AS v VECTOR HNSW 6 TYPE FLOAT32 DIM 128 DISTANCE_METRIC L2";
    let mut index = Index::with_cell_sizes(definition(schema).unwrap(), CellSizes::TINY);
    let mut all: Vec<Vec<Vec<f32>>> = vec![Vec::new(); 10];
    for key in (0..10).cycle().take(45) {
        let count = random.gen_range(0..9);
        all[key] = (0..count).map(|_| (0..128).map(|_| random.gen_range(-1.0..1.0)).collect()).collect();
        index.upsert(0, &[b'0' + key as u8], &Json(json!({"v": all[key]})), &mut Budget::slice());
    }
    let documents = Documents(all.iter().map(|vectors| json!({"v": vectors})).collect());
    for (key, vectors) in all.iter().enumerate() {
        for vector in vectors {
            let mut arguments = arguments("`*=>[KNN 3 @v $v]` LIMIT 0 1 NOCONTENT PARAMS 2 v");
            arguments.push(blob(vector));
            assert_eq!(answer_from(&index, &documents, QueryKind::Search, &arguments), format!("[3 {key}]"));
        }
    }
}
