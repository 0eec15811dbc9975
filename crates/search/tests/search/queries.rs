//! What query strings and the options of `FT.SEARCH` mean.

use keyval_search::{Budget, Document, FieldValue, Index, PlainHash, Protocol, QueryKind};

use crate::mesh::{Mesh, arguments, definition, hash, show};

fn shop() -> Mesh {
    let schema = "shop SCHEMA title TEXT WEIGHT 2 body TEXT INDEXEMPTY tags TAG INDEXMISSING code TAG CASESENSITIVE \
        price NUMERIC SORTABLE place GEO owner TEXT NOSTEM PHONETIC dm:en";
    let documents = [
        r"title `Running dogs` body `the quick brown fox` tags `red, Dark Blue` code Ab price 10 place 2.35,48.85 owner Jon",
        r"title `A cat` body `a dog runs after a quick cat` tags a-b,red code ab price 20.5 place -0.12,51.5 owner John",
        r"title `Café a\.b` body `brown and quick` tags reddish price -3 owner Smith",
        r"title cat body `` price 10",
    ];
    Mesh::with(schema, &documents)
}

fn assert_matches(mesh: &Mesh, options: &str, cases: &[(&str, &str)]) {
    for (query, keys) in cases {
        let expected = format!("[{} {keys}", keys.split_whitespace().count()).trim_end().to_owned() + "]";
        assert_eq!(mesh.search(&format!("`{query}` NOCONTENT SCORER DOCSCORE {options}")), expected, "{query}");
    }
}

#[test]
fn the_examples_of_the_manual_have_the_replies_that_it_shows() {
    let mut mesh = Mesh::new("books ON HASH PREFIX 1 book: SCHEMA title TEXT genre TAG year NUMERIC SORTABLE", 2, 3);
    mesh.put("book:1", hash("title `Sailing alone` genre travel year 1900"));
    assert_eq!(mesh.search("`sail @year:[1800 1950]` RETURN 1 title"), "[1 book:1 [title Sailing alone]]");
    assert_eq!(mesh.aggregate("* GROUPBY 1 @genre REDUCE COUNT 0 AS books"), "[1 [genre travel books 1]]");
}

#[test]
fn words_match_by_stem_sound_pattern_and_position() {
    let cases = [
        ("dog", "1 2"),
        ("RUN", "1 2"),
        ("@title:dog", "1"),
        ("@title|owner:(dog | smith)", "1 3"),
        ("CAFÉ", "3"),
        (r"a\.b", "3"),
        (r#"@title:("a\.b")"#, "3"),
        ("the", ""),
        ("the fox", "1"),
        (r#""quick brown""#, "1"),
        (r#""brown and quick""#, "3"),
        (r#""dogs quick""#, ""),
        (r#""dog""#, "2"),
        ("(quick fox)=>{$slop: 0}", ""),
        ("(fox quick)=>{$slop: 1}", "1"),
        ("(fox quick)=>{$slop: 1; $inorder: true}", ""),
        ("ca*", "2 3 4"),
        ("*ox", "1"),
        ("*row*", "1 3"),
        ("w'c?t'", "2 4"),
        ("%brawn%", "1 3"),
        ("%brawl%", ""),
        ("%%brawl%%", "1 3"),
        ("@owner:jon", "1 2"),
        ("@owner:smyth", "3"),
        ("@owner:jon=>{$phonetic: false}", "1"),
        (r#"@body:"""#, "4"),
        ("cat ~dog", "2 4"),
        ("$word", "1"),
    ];
    assert_matches(&shop(), "PARAMS 2 word fox DIALECT 2", &cases);
    assert_matches(&shop(), "VERBATIM", &[("dog", "2")]);
    assert_matches(&shop(), "INFIELDS 1 body", &[("cat", "2")]);
    assert_matches(&shop(), "SLOP 0 INORDER", &[("brown quick", "3")]);
}

#[test]
fn tags_numbers_and_points_match_by_value() {
    let cases = [
        ("@tags:{RED}", "1 2"),
        ("@tags:{ dark blue | reddish }", "1 3"),
        (r"@tags:{a\-b}", "2"),
        (r#"@tags:{"a-b"}"#, "2"),
        ("@tags:{red*}", "1 2 3"),
        ("@tags:{*ish}", "3"),
        ("@code:{Ab}", "1"),
        ("ismissing(@tags)", "4"),
        ("@price:[10 20.5]", "1 2 4"),
        ("@price:[(10 +inf]", "2"),
        ("@price:[-inf (10]", "3"),
        ("@price:[-$n $n]", "1 3 4"),
        ("@price:[5 1]", ""),
        ("@price:[10]", "1 4"),
        ("@price != 10", "2 3"),
        ("@price>=1e1 -@tags:{red}", "4"),
        ("@place:[2.3 48.8 10 km]", "1"),
        ("@place:[2.3 48.8 250 mi]", "1 2"),
    ];
    assert_matches(&shop(), "PARAMS 2 n 10 DIALECT 2", &cases);
    assert_matches(&shop(), "FILTER price (0 inf INKEYS 3 1 2 3", &[("*", "1 2")]);
    assert_matches(&shop(), "GEOFILTER place 0 51.5 10 km", &[("*", "2")]);
}

#[test]
fn the_dialects_bind_operators_differently() {
    let cases = [
        ("-dog cat", "1 3 4", "4"),
        ("~fox -dog", "1 2 3 4", "3 4"),
        ("@title:cat quick", "", "2"),
        (r#"fox | "cat" dog"#, "1 2", "1 2"),
        (r#"brown | "cat" dog"#, "1 2", "1 2 3"),
        ("(-@tags:{red}) (@price:[10 10])", "4", "4"),
    ];
    assert_matches(&shop(), "", &cases.map(|(query, first, _)| (query, first)));
    assert_matches(&shop(), "DIALECT 2", &cases.map(|(query, _, second)| (query, second)));
    assert_matches(&shop(), "", &[("@unknown:{a}", "")]);
}

#[test]
fn results_are_sorted_paged_and_projected() {
    let mesh = shop();
    assert_eq!(
        mesh.search("* SORTBY price DESC LIMIT 1 2 RETURN 4 price code AS c"),
        "[4 1 [price 10 c Ab] 4 [price 10]]"
    );
    assert_eq!(mesh.search("* SORTBY code DESC NOCONTENT WITHSORTKEYS"), "[4 2 $ab 1 $Ab 3 nil 4 nil]");
    assert_eq!(mesh.search("* LIMIT 0 0"), "[4]");
    assert_eq!(mesh.search("`@title:cat -dog`"), "[1 4 [body  price 10 title cat]]");
    let rows = mesh.run(QueryKind::Search, &arguments("fox WITHSCORES SCORER DISMAX RETURN 1 code")).unwrap();
    assert_eq!(
        show(&rows.into_reply(Protocol::Resp3)),
        "{attributes: [], total_results: 1, format: STRING, \
        results: [{id: 1, score: 1.0, extra_attributes: {code: Ab}, values: []}], warning: []}"
    );
}

#[test]
fn scores_follow_their_formulas_over_all_workers() {
    let mesh = Mesh::with("i SCHEMA t TEXT", &["t `red green`", "t `red red blue gray`", "t `blue pink teal`"]);
    let rarity = (1.0_f64 + 1.5 / 2.5).ln();
    let bm25 =
        |frequency: f64, length: f64| rarity * frequency * 2.2 / (frequency + 1.2 * (0.25 + 0.75 * length / 3.0));
    assert_eq!(mesh.search("red NOCONTENT WITHSCORES"), format!("[2 2 {} 1 {}]", bm25(2.0, 4.0), bm25(1.0, 2.0)));
    assert_eq!(mesh.search("green|blue NOCONTENT WITHSCORES SCORER TFIDF"), "[3 1 2 3 1 2 0.5]");
    assert_eq!(mesh.search("`green | pink=>{$weight: 3}` NOCONTENT DIALECT 2"), "[2 3 1]");
}

#[test]
fn an_expired_document_is_neither_counted_nor_returned() {
    let mut mesh = shop();
    mesh.put("1", PlainHash { expires_at: Some(5), ..hash("title dog") });
    mesh.now = 4;
    assert_eq!(mesh.search("dog LIMIT 0 0"), "[2]");
    mesh.now = 5;
    assert_eq!(mesh.search("dog NOCONTENT"), "[1 2]");
}

#[test]
fn a_hash_is_outdated_from_the_expiry_of_a_field_until_it_is_indexed_again() {
    struct Expiring(Option<u64>);
    impl Document for Expiring {
        fn values(&self, _: &[u8]) -> Vec<FieldValue<'_>> {
            Vec::new()
        }
        fn next_field_expiry(&self) -> Option<u64> {
            self.0
        }
    }
    let mut index = Index::new(definition("i SCHEMA t TEXT").unwrap());
    index.upsert(3, b"k", &Expiring(Some(7)), &mut Budget::slice());
    assert_eq!([6, 7].map(|now| index.next_outdated(now)), [None, Some((3, "k".into()))]);
    index.upsert(3, b"k", &Expiring(None), &mut Budget::slice());
    assert_eq!(index.next_outdated(7), None);
}

#[test]
fn bad_queries_get_the_errors_of_redis() {
    let cases = [
        ("`(dog`", "Syntax error at offset 4 near "),
        ("`dog ) cat`", "Syntax error at offset 4 near )"),
        ("@tags:{}", "Syntax error at offset 7 near }"),
        ("`@price:[a b]`", "Syntax error at offset 8 near a"),
        ("`dog @color:{a}` DIALECT 2", "Unknown field at offset 4 near color"),
        ("@price:{1} DIALECT 2", "Expected a TAG field at offset 0 near price"),
        ("$x DIALECT 2", "No such parameter `x`"),
        ("ismissing(@code) DIALECT 2", "'ismissing' requires field 'code' to be defined with 'INDEXMISSING'"),
        ("`@place:[1 2 3 yd]`", "Invalid GeoFilter unit"),
        ("* SORTBY color", "Property `color` not loaded nor in schema"),
        ("* NOCONTENT FAST", "Unknown argument `FAST` at position 2 for <main>"),
        ("* HIGHLIGHT", "HIGHLIGHT (highlighting) is not supported by keyval (see docs/search.md)"),
    ];
    for (query, error) in cases {
        assert_eq!(shop().search(query), error);
    }
}

#[test]
fn a_chinese_document_is_found_by_any_of_its_words() {
    let documents = ["t 我喜欢北京烤鸭，和iPhone手机 l chinese", "t 北京 l english", "t 京北 l chinese"];
    let mesh = Mesh::with("i LANGUAGE_FIELD l SCHEMA t TEXT", &documents);
    for (query, count) in
        [("北京", 2), ("喜欢 烤鸭", 1), ("iphone", 1), ("手机", 1), ("*京烤*", 1), ("上海", 0), ("京", 2)]
    {
        for language in ["english", "chinese"] {
            assert_eq!(
                mesh.search(&format!("`{query}` LIMIT 0 0 LANGUAGE {language}")),
                format!("[{count}]"),
                "{query}"
            );
        }
    }
}
