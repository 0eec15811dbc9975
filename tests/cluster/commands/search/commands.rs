//! What a client sees of the `FT.*` commands, whichever node it asks.

use std::io::{BufRead, BufReader, Write};

use super::{CREATE, PATIENCE, count, single_node, spread_mesh, write_books};
use crate::client::Client;
use crate::commands::cross_range::loads::{counter, write_all};
use crate::commands::cross_range::{connect, pipeline};
use crate::mesh::until;
use crate::placement::pinned::{self, ask, expect};

#[test]
fn a_search_on_any_node_sees_existing_keys_and_every_earlier_write() {
    let mesh = spread_mesh();
    let [mut first, mut second] = [0, 1].map(|node| connect(&mesh, node));
    write_books(&mut first, 0..600);
    expect(&mut first, &[(CREATE, "OK")]);
    expect(&mut second, &[(CREATE, "-Index already exists"), ("FT._LIST", "[books]")]);
    assert_eq!(count(&mut second, "@genre:{novel}"), "[200]");
    for round in 0..30 {
        let writes = format!("MULTI;HSET book:a{round} genre new;HSET book:b{round} genre new;DEL book:{round};EXEC");
        assert_eq!(pipeline(&mut first, &writes), "[1 1 1]");
        assert_eq!(count(&mut second, "@genre:{new}"), format!("[{}]", 2 * (round + 1)));
    }
    let in_one_pipeline =
        "HSET book:x genre last;FT.SEARCH books @genre:{last};RENAME book:x other;FT.SEARCH books @genre:{last}";
    assert_eq!(pipeline(&mut first, in_one_pipeline), "1 [1 book:x [genre last]] OK [0]");
    expect(
        &mut second,
        &[
            ("FT.SEARCH books word31|word32 NOCONTENT SORTBY number DESC LIMIT 1 2", "[12 book:531 book:432]"),
            (
                "FT.AGGREGATE books * GROUPBY 1 @genre REDUCE COUNT 0 AS n SORTBY 2 @n DESC",
                "[3 [genre manual n 380] [genre novel n 190] [genre new n 60]]",
            ),
        ],
    );
    expect(&mut second, &[("FT.TAGVALS books genre", "[manual new novel]")]);
    let scores =
        [0, 1, 2].map(|node| ask(&mut connect(&mesh, node), "FT.SEARCH books word7|word48 WITHSCORES NOCONTENT"));
    assert!(scores[0].starts_with("[11 ") && scores.iter().all(|it| *it == scores[0]), "{scores:?}");

    expect(&mut first, &[("HSET book:bad number many", "1"), ("FT.ALTER books SCHEMA ADD pages NUMERIC", "OK")]);
    assert_eq!(count(&mut second, "*"), "[630]");
    let info = ask(&mut second, "FT.INFO books");
    assert!(
        ["num_docs 630 ", "hash_indexing_failures 1 ", "indexing 0 ", "pages"].iter().all(|it| info.contains(it)),
        "{info}"
    );
    expect(&mut first, &[("FT.ALIASADD current books", "OK")]);
    expect(&mut second, &[("FT.DROPINDEX current DD", "OK"), ("DBSIZE", "2")]);
    expect(
        &mut first,
        &[
            ("FT.SEARCH current *", "-Index not found: current: no such index"),
            ("FT.INFO books", "-Index not found: books: no such index"),
        ],
    );
}

#[test]
fn a_script_reads_the_definition_of_an_index_that_its_user_may_use() {
    let mesh = single_node();
    let mut client = connect(&mesh, 0);
    let describe = |client: &mut Client, index: &str| {
        let script = "local info = redis.pcall('FT.INFO', KEYS[1]) return info.err or {info[2], #info[8]}";
        pinned::show(client.ask(&["EVAL_RO", script, "1", index]).expect("a reply"))
    };
    expect(&mut client, &[(CREATE, "OK"), ("ACL SETUSER narrow on nopass +@all ~books", "OK")]);
    assert_eq!(describe(&mut client, "books"), "[books 3]");
    assert_eq!(describe(&mut client, "films"), "Index not found: films: no such index");
    expect(&mut client, &[("AUTH narrow x", "OK")]);
    assert!(describe(&mut client, "books").starts_with("NOPERM"));
}

#[test]
fn json_expiry_databases_and_flushes_reach_the_index() {
    let mesh = single_node();
    let mut client = pinned::connect(&mesh.nodes[0].client, 2);
    expect(
        &mut client,
        &[
            ("FT.CREATE books ON JSON SCHEMA $.tags[*] AS tag TAG $.ok AS ok TAG $.n AS n NUMERIC", "OK"),
            (r#"JSON.SET a $ {"tags":["x","y"],"ok":true,"n":1}"#, "OK"),
            ("JSON.NUMINCRBY a $.n 4", "[5]"),
            ("FT.SEARCH books @tag:{y}@ok:{true} RETURN 1 n", "[1 a [n 5]]"),
            ("FT.CREATE bad ON JSON SCHEMA $[ TAG", "-Invalid JSONPath '$[' in attribute '$[' in index 'bad'"),
            ("PEXPIREAT a 1", "1"),
            ("FT.SEARCH books *", "[0]"),
            ("SELECT 0", "OK"),
            ("FT.SEARCH books *", "-Index not found: books: no such index"),
            (CREATE, "OK"),
            ("HSET book:1 genre novel number 1", "2"),
            ("HPEXPIRE book:1 100 FIELDS 1 genre", "[1]"),
        ],
    );
    until("the field has expired", PATIENCE, || count(&mut client, "@genre:{novel}") == "[0]");
    assert_eq!(count(&mut client, "*"), "[1]");
    assert_eq!(
        pipeline(&mut client, "MULTI;HSET book:2 number 2;FT.SEARCH books * NOCONTENT;EXEC"),
        "[1 [2 book:1 book:2]]"
    );
    let replies = ["MULTI", "FT.SEARCH books *", "DEL book:1", "EXEC"].map(|line| ask(&mut client, line));
    assert!(replies.concat().contains("cannot write after a search"), "{replies:?}");
    assert!(ask(&mut client, "FT.SUGADD a b 1").contains("suggestions"));
    expect(
        &mut client,
        &[
            ("FLUSHDB NOW", "-ERR syntax error"),
            ("FT._LIST", "[books]"),
            ("FLUSHDB", "OK"),
            ("FT._LIST", "[]"),
            ("SELECT 2", "OK"),
            ("FT._LIST", "[books]"),
            ("FLUSHALL", "OK"),
            ("FT._LIST", "[]"),
        ],
    );
}

#[test]
fn a_user_needs_access_to_the_prefixes_and_reads_only_its_own_cursors() {
    let mesh = single_node();
    let mut admin = connect(&mesh, 0);
    write_books(&mut admin, 0..3);
    expect(&mut admin, &[(CREATE, "OK"), ("ACL SETUSER reader on nopass +@search %R~bo*", "OK")]);
    expect(&mut admin, &[("ACL SETUSER narrow on nopass +@search ~book:1* ~book:", "OK")]);
    let first_page = ask(&mut admin, "FT.AGGREGATE books * SORTBY 1 @number MAX 9 WITHCURSOR COUNT 2");
    let cursor = first_page.strip_prefix("[[3 [number 0] [number 1]] ").expect(&first_page).trim_end_matches(']');
    let read = format!("FT.CURSOR READ books {cursor}");

    const DENIED: &str = "-NOPERM User does not have the required permissions to query the index";
    expect(
        &mut connect(&mesh, 0),
        &[
            ("AUTH narrow x", "OK"),
            ("FT.SEARCH books *", DENIED),
            ("FT.CREATE all SCHEMA title TEXT", DENIED),
            ("AUTH reader x", "OK"),
            ("FT.SEARCH books * LIMIT 0 0", "[3]"),
            ("FT.DROPINDEX books DD", DENIED),
            (&read, &format!("-Cursor not found, id: {cursor}")),
        ],
    );
    assert!(ask(&mut admin, "ACL LOG").contains("object book:"));
    expect(&mut admin, &[(&read, "[[3 [number 2]] 0]"), (&read, &format!("-Cursor not found, id: {cursor}"))]);
}

#[test]
fn an_index_counts_toward_the_memory_limit_and_is_freed_with_it() {
    let plan = pinned::plan(1, 1).with("KEYVAL__MEMORY__MAX", "8MiB").with("KEYVAL__MEMORY__POLICY", "noeviction");
    let mesh = pinned::start(plan);
    let mut client = connect(&mesh, 0);
    let words = |book: usize| (0..40).map(|word| format!("w{book}x{word}")).collect::<Vec<_>>().join(",");
    write_all(&mut client, (0..3_000).map(|book| format!("HSET book:{book} title {}", words(book))));
    expect(&mut client, &[("SET probe 1", "OK"), (CREATE, "OK")]);
    assert_eq!(count(&mut client, "w7x7"), "[1]");
    until("the node is full", PATIENCE, || ask(&mut client, "SET probe 1").starts_with("-OOM"));
    until("the index is reported", PATIENCE, || counter(&mesh, "keyval_search_index_bytes") > 4e6);
    expect(&mut client, &[("FT.DROPINDEX books", "OK")]);
    until("the node has room", PATIENCE, || ask(&mut client, "SET probe 1") == "OK");
}

#[test]
fn a_hybrid_query_has_one_reply_on_every_node_and_layout() {
    let command = "FT.HYBRID h SEARCH red VSIM @v $v KNN 2 K 2 COMBINE RRF 4 CONSTANT 1 WINDOW 2 \
        LOAD 2 @__key @__score PARAMS 2 v A";
    for mesh in [single_node(), spread_mesh()] {
        expect(
            &mut connect(&mesh, 0),
            &[
                ("FT.CREATE h SCHEMA t TEXT v VECTOR SVS-VAMANA 6 TYPE UINT8 DIM 1 DISTANCE_METRIC L2", "OK"),
                ("HSET a t blue v A", "2"),
                ("HSET b t red v B", "2"),
                ("HSET c t red,hat v C", "2"),
                ("HSET d t red,hat,band v D", "2"),
                ("FT.CONFIG GET timeout", "[[TIMEOUT 0]]"),
                ("FT.GET h a", "-ERR FT.GET (replaced by HGETALL) is not supported by keyval (see docs/search.md)"),
            ],
        );
        for node in 0..mesh.nodes.len() {
            let reply = ask(&mut connect(&mesh, node), command);
            let rows = "[__key b __score 0.833333333333] [__key a __score 0.5] [__key c __score 0.333333333333]";
            assert!(
                reply.starts_with(&format!("[total_results 3 results [{rows}] warnings [] execution_time ")),
                "{reply}"
            );
        }
        let client = &mut connect(&mesh, 0);
        assert!(ask(client, "FT.INFO h").contains("algorithm SVS-VAMANA"));
        let cursors = ask(client, "FT.HYBRID h SEARCH red VSIM @v $v LOAD 1 @t WITHCURSOR COUNT 1 PARAMS 2 v A");
        let ["[SEARCH", text, "VSIM", vector, "warnings", "[]]"] = cursors.split(' ').collect::<Vec<_>>()[..] else {
            panic!("{cursors}");
        };
        for (cursor, row) in [(text, "__key b t red]"), (vector, "__key a t blue __score 1]")] {
            let page = ask(client, &format!("FT.CURSOR READ h {cursor}"));
            assert!(page.ends_with(&format!("{row}] {cursor}]")), "{page}");
        }
    }
}

#[test]
fn glide_gets_the_arrays_of_resp2_unless_the_mesh_keeps_older_defaults() {
    let mesh = single_node();
    expect(&mut connect(&mesh, 0), &[(CREATE, "OK")]);
    let reply_type = |library: &str| {
        let mut stream = std::net::TcpStream::connect(&mesh.nodes[0].client).expect("a connection");
        stream.set_read_timeout(Some(PATIENCE)).expect("a timeout");
        write!(stream, "HELLO 3\r\nCLIENT SETINFO LIB-NAME {library}\r\nFT.SEARCH books *\r\n").expect("a write");
        let mut lines = BufReader::new(stream).lines().map(|line| line.expect("a line"));
        lines.find(|line| line == "+OK").and_then(|_| lines.next()?.chars().next())
    };
    assert_eq!(["GlidePySync(langchain-aws)", "redis-py"].map(reply_type), [Some('*'), Some('%')]);
}
