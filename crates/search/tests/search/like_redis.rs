//! Queries as people type them, with the replies of Redis unless a comment says otherwise.

use crate::mesh::{Mesh, hash};

/// The keys that a query finds, in their order.
fn keys(mesh: &Mesh, query: &str) -> String {
    let reply = mesh.search(&format!("{query} NOCONTENT SCORER DOCSCORE"));
    match reply.strip_prefix('[') {
        Some(reply) => reply.trim_end_matches(']').split_once(' ').map_or("", |(_, keys)| keys).to_owned(),
        None => reply,
    }
}

#[track_caller]
fn assert_keys(mesh: &Mesh, options: &str, cases: &[(&str, &str)]) {
    let found: Vec<_> = cases.iter().map(|(query, _)| (*query, keys(mesh, &format!("`{query}` {options}")))).collect();
    assert_eq!(found, cases.iter().map(|(query, keys)| (*query, (*keys).to_owned())).collect::<Vec<_>>());
}

#[track_caller]
fn assert_values(cases: &[(&str, &str)]) {
    let mesh = Mesh::with("i SCHEMA t TEXT", &["t x"]);
    for (expression, value) in cases {
        assert_eq!(mesh.aggregate(&format!("* APPLY `{expression}` AS x")), format!("[1 [x {value}]]"), "{expression}");
    }
}

#[test]
fn a_quoted_stop_word_is_never_left_out_of_a_query() {
    let documents = ["prefix team key profile", "prefix team.will key profile", "prefix `state of the art` key a"];
    let mesh = Mesh::with("i SCHEMA prefix TEXT key TAG", &documents);
    let only_stop_words = [
        (r#"(@prefix:("will") @key:{profile})"#, ""),
        (r#""the a" team"#, ""),
        (r#""!!" team"#, ""),
        (r#"-"the""#, "1 2 3"),
        ("@prefix:will @key:{profile}", "1 2"),
    ];
    assert_keys(&mesh, "", &only_stop_words);
    assert_keys(&mesh, "DIALECT 2", &only_stop_words);
    let cases = [
        (r#""will team""#, ""),
        (r#""state of an art""#, ""),
        (r#""state art""#, "3"),
        ("$word team", ""),
        ("w'will' team", ""),
        // Redis finds nothing for these two.
        (r#"@prefix:("team.will")"#, "2"),
        (r#""State of the art""#, "3"),
    ];
    assert_keys(&mesh, "PARAMS 2 word will DIALECT 2", &cases);
}

#[test]
fn a_hyphen_before_a_number_is_no_negation() {
    let documents = ["t covid-19", "t covid", "t `19 cases of covid`", r"t `3\.14 \-5`", "t `3.14 on 2024-01-15`"];
    let mesh = Mesh::with("i SCHEMA t TEXT", &documents);
    let cases = [
        ("covid -19", ""),
        ("covid - 19", "2"),
        ("covid -(19)", "2"),
        ("covid-cases", "1 2"),
        ("-5", "4"),
        // Redis finds only the documents that have these numbers with backslashes.
        ("covid-19", "1"),
        ("@t:covid-1*", "1"),
        ("2024-01-15", "5"),
        ("3.14", "4 5"),
        ("14.3", ""),
    ];
    for dialect in 1..=4 {
        assert_keys(&mesh, &format!("DIALECT {dialect}"), &cases);
    }
}

#[test]
fn a_parameter_is_unescaped_like_the_term_that_it_stands_for() {
    let mesh = Mesh::with("i SCHEMA mail TAG t TEXT", &[r"mail info@shop.example t info\@shop\.example"]);
    let cases = ["@mail:{$v}", "@mail:{$v*}", "@t:$v", "%$v%"].map(|query| (query, "1"));
    assert_keys(&mesh, r"PARAMS 2 v info\@shop\.example DIALECT 2", &cases);
    assert_keys(&mesh, "PARAMS 2 v info@shop.example DIALECT 2", &cases);
}

#[test]
fn a_backslash_before_a_letter_stays_in_a_tag_or_a_string() {
    let mesh = Mesh::with("i SCHEMA g TAG", &[r"g C:\dir", "g C:dir"]);
    let cases = [r#"@g:{"C:\dir"}"#, r#"@g:{"C:\\dir"}"#, r"@g:{C\:\\dir}", "@g:{$v}"].map(|query| (query, "1"));
    assert_keys(&mesh, r"PARAMS 2 v C:\dir DIALECT 2", &cases);
    assert_values(&[(r#""C:\dir""#, r"C:\dir"), (r"'it\'s a\\b'", r"it's a\b")]);
}

#[test]
fn a_quoted_term_may_be_a_prefix_or_a_suffix() {
    let mesh = Mesh::with("i SCHEMA t TEXT g TAG", &["t football g `new york`", "t foot g newark"]);
    let cases = [(r#""foot"*"#, "1 2"), (r#"*"ball""#, "1"), (r#"@g:{"new y"*}"#, "1"), (r#"@g:{*"w y"*}"#, "1")];
    assert_keys(&mesh, "DIALECT 2", &cases);
}

#[test]
fn a_field_also_takes_the_numbers_and_patterns_after_its_word() {
    let mesh = Mesh::with("i SCHEMA t TEXT u TEXT", &["t `phone 15 black`", "t phone u `15 black`"]);
    let cases = [
        ("@t:phone 15", "1"),
        ("@t:phone.bla*", "1"),
        ("@t:phone %block%", "1"),
        ("@t:phone $v", "1"),
        ("@t:phone black", "1 2"),
    ];
    assert_keys(&mesh, "PARAMS 2 v black DIALECT 2", &cases);
}

#[test]
fn options_and_attributes_take_effect_or_are_refused() {
    let mesh = Mesh::with("i SCHEMA t TEXT u TEXT", &["t `red big fox`", "t `red fox` u red"]);
    assert_keys(&mesh, "INFIELDS 1 u", &[("red", "2"), ("@t:red", "")]);
    assert_keys(&mesh, "INFIELDS 0", &[("red", "1 2")]);
    assert_keys(&mesh, "INKEYS 1 1 INKEYS 1 2", &[("*", "2")]);
    assert_keys(&mesh, "SORTBY t SORTBY u", &[("*", "Multiple SORTBY steps are not allowed")]);
    assert_eq!(mesh.search("big WITHSORTKEYS NOCONTENT"), "[1 1 nil]");
    let cases = [
        (r#""red fox"=>{$slop: 1}"#, "2"),
        ("((red fox)=>{$weight: 2})=>{$slop: 0}", "2"),
        ("red=>{$slop: x}", "Invalid value (x) for `slop`"),
        ("red=>{$phonetic: true}", "field does not support phonetics"),
        ("w'foxes'", ""),
    ];
    assert_keys(&mesh, "DIALECT 2", &cases);
}

#[test]
fn the_filter_of_an_index_passes_no_document_for_a_field_that_it_lacks() {
    let cases = [
        (r#"@state!="old""#, "2"),
        (r#"!(@state=="old")"#, "2"),
        ("!startswith(@state,'o')", "2"),
        ("lower(@state)!='old'", "2"),
        ("!@state", ""),
        ("!exists(@state) || @state!='old'", "2 3"),
        ("@t=='x' || @state=='old'", "1 3"),
        ("@state=='old' || @t=='x'", "1 3"),
    ];
    for (filter, expected) in cases {
        let mesh = Mesh::with(&format!("i FILTER `{filter}` SCHEMA t TEXT"), &["state old", "state new", "t x"]);
        assert_eq!(keys(&mesh, "*"), expected, "{filter}");
    }
}

#[test]
fn a_missing_value_is_unknown_in_a_document_and_the_least_in_a_group() {
    let mesh = Mesh::with("i SCHEMA t TEXT SORTABLE n NUMERIC", &["t Old n 1", "t new", "n 2"]);
    let cases = [
        ("* FILTER @t!='old'", "[1 [t new]]"),
        ("* GROUPBY 1 @t FILTER @t!='old' SORTBY 1 @t", "[2 [t nil] [t new]]"),
        ("* GROUPBY 1 @t FILTER @t<'old' SORTBY 2 @t DESC", "[2 [t new] [t nil]]"),
        ("* GROUPBY 1 @t FILTER @t==NULL", "[1 [t nil]]"),
        ("new GROUPBY 0 REDUCE SUM 1 @n AS s", "[1 [s nan]]"),
        ("* GROUPBY 0 REDUCE QUANTILE 3 @n 1 100 AS q", "[1 [q 2]]"),
        ("* GROUPBY 0 REDUCE FIRST_VALUE 4 @t BY @n DESC AS f", "[1 [f old]]"),
        ("old LOAD * APPLY @t AS u", "[1 [t Old u Old n 1]]"),
        // Redis gives an error for a missing value of a document.
        ("* FILTER NULL==@n", "[1 []]"),
    ];
    for (query, reply) in cases {
        assert_eq!(mesh.aggregate(query), reply, "{query}");
    }
}

#[test]
fn the_weight_of_a_field_counts_in_the_length_of_a_document() {
    let mut mesh = Mesh::new("i SCHEMA title TEXT WEIGHT 5 body TEXT", 2, 3);
    mesh.put("1", hash("title `one two three` body red"));
    mesh.put("2", hash("title one body `red two three four five`"));
    assert_eq!(mesh.search("red NOCONTENT"), "[2 2 1]");

    let documents = ["t `red fox` u `blue blue blue sky`", "t `fox big red red red` u cat", "t blue u red"];
    let scores = |definition: &str, scorer: &str| {
        Mesh::with(definition, &documents).search(&format!("red NOCONTENT WITHSCORES SCORER {scorer}"))
    };
    let weighted = "i SCHEMA t TEXT WEIGHT 5 u TEXT WEIGHT 0.5";
    assert_eq!(scores(weighted, "TFIDF.DOCNORM"), format!("[3 2 {} 1 {} 3 {}]", 15.0 / 26.0, 5.0 / 14.0, 1.0 / 6.0));
    assert_eq!(scores(weighted, "TFIDF"), "[3 1 1 2 1 3 0.2]");
    assert_eq!(scores("i SCHEMA t TEXT WEIGHT 2.7 u TEXT WEIGHT 0", "DISMAX"), "[3 2 6 1 2 3 1]");
    assert_eq!(scores("i NOFREQS SCHEMA t TEXT u TEXT", "DISMAX"), "[3 1 1 2 1 3 1]");
}

#[test]
fn functions_of_strings_and_numbers_agree_at_their_edges() {
    assert_values(&[
        ("contains('aaa', 'aa')", "2"),
        ("contains('abc', '')", "4"),
        ("substr('keyval', 3, -1)", "va"),
        ("substr('keyval', -3, 2)", "va"),
        ("substr('keyval', -30, 2)", ""),
        ("substr('keyval', -1.5, 9)", "l"),
        ("abs('a')", "nan"),
        ("-2^2", "4"),
        ("!NULL", "1"),
        ("exists(hour(-1))", "0"),
    ]);
    let mesh = Mesh::with("i SCHEMA t TEXT", &["t x"]);
    for call in ["format('%d',1)", "format('%s%s',1)", "format('5%')"] {
        assert!(mesh.aggregate(&format!("* APPLY {call} AS x")).starts_with("Bad format string"), "{call}");
    }
}

#[test]
fn a_time_is_printed_like_strftime() {
    assert_values(&[
        ("timefmt(-1)", "1969-12-31T23:59:59Z"),
        ("timefmt(-86400*365*100)", "1870-01-25T00:00:00Z"),
        ("timefmt(1709210096000)", "56132-09-17T06:13:20Z"),
        ("timefmt(1704164645, '%c|%C|%D|%h|%k|%P|%r')", "Tue Jan  2 03:04:05 2024|20|01/02/24|Jan| 3|am|03:04:05 AM"),
        ("timefmt(1704164645, '%R|%s|%u|%U|%V|%w|%W|%z|%Z')", "03:04|1704164645|2|00|01|2|01|+0000|GMT"),
        ("timefmt(1609459200, '%G-%V %g %U %W %I %l %p')", "2020-53 20 00 00 12 12 AM"),
        ("timefmt(1704164645, '%-d|%_m|%^b|%0e|%Ey|%q|%5d|%')", "2| 1|JAN|02|24|%q|00002|%"),
    ]);
}
