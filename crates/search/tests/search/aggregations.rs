//! The steps, expressions, reducers and cursors of `FT.AGGREGATE`.

use keyval_search::{Protocol, QueryKind};

use crate::mesh::{Mesh, arguments, hash, show};

fn sales() -> Mesh {
    let documents = ["city Oslo amount 3 note a,b", "city Rome amount 10 note b", "city Oslo amount 8", "amount 1"];
    Mesh::with("sales SCHEMA city TAG amount NUMERIC SORTABLE", &documents)
}

#[test]
fn reducers_summarize_each_group() {
    let cases = [
        ("COUNT 0", "4"),
        ("SUM 1 @amount", "22"),
        ("AVG 1 amount", "5.5"),
        ("MIN 1 @amount", "1"),
        ("MAX 1 @amount", "10"),
        ("STDDEV 1 @amount", "4.20317340431"),
        ("QUANTILE 2 @amount 0.5", "3"),
        ("COUNT_DISTINCT 1 @city", "2"),
        ("TOLIST 1 @city", "[Oslo Rome]"),
        ("FIRST_VALUE 4 @city BY @amount DESC", "Rome"),
    ];
    for (reducer, value) in cases {
        assert_eq!(sales().aggregate(&format!("* GROUPBY 0 REDUCE {reducer} AS x")), format!("[1 [x {value}]]"));
    }
    let sample = sales()
        .aggregate("* GROUPBY 0 REDUCE RANDOM_SAMPLE 2 @amount 2 AS x GROUPBY 0 REDUCE COUNT_DISTINCT 1 @x AS n");
    assert_eq!(sample, "[1 [n 2]]");
}

#[test]
fn steps_run_in_their_order() {
    let cases = [
        ("* LOAD 4 @__key @note AS n LIMIT 1 2", "[4 [__key 2 n b] [__key 3]]"),
        ("@city:{rome} LOAD *", "[1 [amount 10 city Rome note b]]"),
        ("* FILTER `@amount > 2` SORTBY 2 @amount DESC MAX 2", "[3 [amount 10] [amount 8]]"),
        ("* SORTBY 1 @amount MAX 2 APPLY -@amount AS amount", "[2 [amount -1] [amount -3]]"),
        ("* LIMIT 1 1 SORTBY 1 @amount", "[4 [amount 3]]"),
        (
            "* GROUPBY 1 @city REDUCE SUM 1 @amount AS s SORTBY 1 @s",
            "[3 [city nil s 1] [city Rome s 10] [city Oslo s 11]]",
        ),
        (
            "* LOAD 1 note FILTER exists(@note) APPLY split(@note) AS p GROUPBY 1 @p REDUCE COUNT 0",
            "[2 [p a __generated_aliascount 1] [p b __generated_aliascount 2]]",
        ),
        ("* GROUPBY 1 @city APPLY @amount AS x", "Property `amount` not loaded nor in schema"),
        ("* GROUPBY 1 @city REDUCE MEDIAN 1 @amount", "No such reducer: MEDIAN"),
    ];
    for (query, reply) in cases {
        assert_eq!(sales().aggregate(query), reply, "{query}");
    }
}

#[test]
fn expressions_have_the_usual_precedence_and_functions() {
    let cases = [
        ("1 + 2 * 3 - 8 / 4 % 3", "5"),
        ("2 ^ 3 ^ 2 - -1e-1", "512.1"),
        ("1 < 2 && !(2 <= 1) || 0", "1"),
        ("'10' == 10 && 'a' != 'b'", "1"),
        ("'a' * 2", "nan"),
        ("format('%s%%-%s', upper('é'), floor(2.5))", "É%-2"),
        ("substr('keyval', 3, 9)", "val"),
        ("contains('banana', 'an') + strlen('ab') + startswith('ab', 'a')", "5"),
        ("case(0, 'a', 'b')", "b"),
        ("timefmt(1709210096)", "2024-02-29T12:34:56Z"),
        ("timefmt(month(1735689599), '%a %d %B, day %j')", "Sun 01 December, day 336"),
        ("geodistance('0,0', 1, 0)", "111226.3"),
    ];
    for (expression, value) in cases {
        assert_eq!(sales().aggregate(&format!("@city:{{rome}} APPLY `{expression}` AS x")), format!("[1 [x {value}]]"));
    }
}

#[test]
fn a_cursor_returns_each_row_once_and_then_ends() {
    let mut rows = sales().run(QueryKind::Aggregate, &arguments("* LOAD 1 amount WITHCURSOR COUNT 2")).unwrap();
    let pages = [None, Some(1), None].map(|count| {
        let page = rows.take_page(count);
        show(&page.into_page_reply(if rows.is_empty() { 0 } else { 7 }, Protocol::Resp2))
    });
    assert_eq!(pages, ["[[4 [amount 3] [amount 10]] 7]", "[[4 [amount 8]] 7]", "[[4 [amount 1]] 0]"]);
    assert_eq!(rows.memory(), 0);
}

#[test]
fn a_large_group_is_merged_and_reduced_in_pieces() {
    let mut mesh = Mesh::new("i SCHEMA n NUMERIC", 1, 1);
    (0..3000).for_each(|number| mesh.put(&number.to_string(), hash(&format!("n {}", number % 2500))));
    let reducers = "REDUCE COUNT_DISTINCT 1 @n AS d REDUCE QUANTILE 2 @n 0.9 AS q REDUCE COUNT 0 AS c";
    assert_eq!(mesh.aggregate(&format!("* GROUPBY 0 {reducers}")), "[1 [d 2500 q 2199 c 3000]]");
}

#[test]
fn tag_values_are_those_that_the_index_has_in_any_document() {
    let schema = "i SCHEMA g TAG c TAG CASESENSITIVE SEPARATOR ; t TEXT";
    let mut mesh = Mesh::with(schema, &["g `B, a` c X,y;z", "g a,c", "t none", "g d"]);
    mesh.put("4", hash("g a"));
    let values = |field| mesh.answer(QueryKind::TagValues, &arguments(field));
    assert_eq!(["g", "c", "t", "x"].map(values), ["[a b c]", "[X,y z]", "Not a tag field", "No such field"]);
}
