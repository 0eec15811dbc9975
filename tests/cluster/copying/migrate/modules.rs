//! Sources with modules, which a proxy and `DEBUG REPLICATE` imitate.

use std::process::Command;

use keyval_client::Client;
use keyval_messages::client::Reply;
use serde_json::json;

use super::{Tool, mock, sources};
use crate::copying::rdb::data::run;
use crate::copying::rdb::server::Program;
use crate::copying::rdb::{TIMEOUT, connect, start_mesh};
use crate::mesh::{Mesh, binary, until};
use crate::placement::pinned;

#[test]
fn a_json_write_and_a_new_filter_get_the_result_that_they_had_in_the_source() {
    let Some(path) = Program::Valkey.find() else { return };
    let mesh = start_mesh(1, 1);
    let server = sources::start(&path, &["--enable-debug-command", "yes"]);
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    let payload = |client: &mut Client, write: &str| {
        run(client, write);
        let payload = client.call(&["DUMP", "k"]).expect("a payload");
        run(client, "DEL k");
        payload
    };
    // What Valkey's modules make of the commands below, with a capacity other than the default.
    let cleared = payload(client, r#"JSON.SET k $ {"text":"","flag":false}"#);
    let filter = payload(client, "BF.INSERT k CAPACITY 5000 ITEMS ada");
    run(&mut server.client(), "SET document placeholder\nSET filter other-placeholder");
    let placeholders = ["document", "filter"].map(|key| server.client().call(&["DUMP", key]).expect("a payload"));
    run(&mut server.client(), "FLUSHALL");
    let from = mock::start(&server.address, move |arguments, forward| {
        let substitute = |reply: Reply| match placeholders.iter().position(|placeholder| *placeholder == reply) {
            Some(index) => [&cleared, &filter][index].clone(),
            None => reply,
        };
        match forward(arguments) {
            Reply::Array(replies) => Reply::Array(replies.into_iter().map(substitute).collect()),
            reply => reply,
        }
    });
    // The placeholders stand for the modules' keys, so their own writes must not be replicated.
    let write =
        "redis.set_repl(redis.REPL_NONE) redis.call('MSET', 'document', 'placeholder', 'filter', 'other-placeholder')";
    let tool = Tool::follow(&from, at, &[]);
    server.client().call(&["EVAL", write, "0"]).expect("the script runs");
    run(
        &mut server.client(),
        r#"DEBUG REPLICATE JSON.SET document $ {"text":"a","flag":true}
        DEBUG REPLICATE JSON.CLEAR document $.*
        DEBUG REPLICATE BF.ADD filter ada"#,
    );
    until("the filter arrives", TIMEOUT, || client.call(&["EXISTS", "filter"]).expect("a count") == Reply::Integer(1));
    // Only the stream has this item, so it must be replayed into the filter that exists.
    run(&mut server.client(), "DEBUG REPLICATE BF.ADD filter grace");
    tool.cut_over();
    assert_eq!(client.text(&["JSON.GET", "document"]).unwrap(), r#"{"text":"","flag":false}"#);
    assert_eq!(client.call(&["BF.INFO", "filter", "CAPACITY"]).unwrap(), Reply::Array(vec![Reply::Integer(5000)]));
    assert_eq!(client.call(&["BF.CARD", "filter"]).unwrap(), Reply::Integer(2));
}

#[test]
fn search_indexes_modules_and_scripts_are_named_by_the_check_the_run_and_the_cut_over() {
    let Some(path) = Program::Valkey.find() else { return };
    let mesh = start_mesh(1, 1);
    let server = sources::start(&path, &["--enable-debug-command", "yes"]);
    let at = &mesh.nodes[0].client;
    // The indexes are the elements of a list.
    let from = mock::start(&server.address, |arguments, forward| match &arguments[0][..] {
        b"FT._LIST" => forward(&["LRANGE", "indexes", "0", "-1"].map(Into::into)),
        b"INFO" => mock::replace(forward(arguments), "# Modules", "module:name=search,ver=1\r\nmodule:name=rg,ver=1"),
        _ => forward(arguments),
    });
    Tool::start(&from, at, &["--check"]).succeeds();
    run(&mut server.client(), "RPUSH indexes products");
    server.client().call(&["SCRIPT", "LOAD", "return 1"]).expect("the script loads");
    let report = Tool::start(&from, at, &["--check"]).fails_with("").last();
    assert_eq!(report["search_indexes"], json!(["products"]));
    let notes = report["not_copied"].to_string();
    assert!(notes.contains("module rg") && notes.contains("cached scripts") && !notes.contains("search"), "{notes}");

    let tool = Tool::follow(&from, at, &[]);
    assert!(tool.stderr().contains("warning: the search index `products` is not copied"), "{}", tool.stderr());
    run(&mut server.client(), "RPUSH indexes orders\nDEBUG REPLICATE FT.CREATE orders SCHEMA a TEXT");
    let indexes = ["the search index `orders`", "the search index `products`"];
    assert_eq!(tool.cut_over().last()["not_copied"], json!(indexes));

    let arguments = ["migrate", "--from", &from, "--at", at, "--replace", "--cut-over"];
    let output = Command::new(binary()).args(arguments).output().expect("keyval starts");
    let text = String::from_utf8_lossy(&output.stdout);
    assert!(text.ends_with(&format!("Switch only the clients that do not need {}.\n", indexes.join(" or "))), "{text}");
}

#[test]
fn the_indexes_of_the_source_are_created_and_followed() {
    let Some(path) = Program::Valkey.find() else { return };
    // The source's search module is played by another mesh.
    let [module, mesh] = [(); 2].map(|()| start_mesh(1, 1));
    let server = sources::start(&path, &["--enable-debug-command", "yes"]);
    let module_address = module.nodes[0].client.clone();
    let from = mock::start(&server.address, move |arguments, forward| match arguments[0].starts_with(b"FT.") {
        true => Client::connect(&module_address, None, TIMEOUT)
            .and_then(|mut client| client.send(&keyval_client::command(arguments)).and_then(|()| client.receive()))
            .expect("the module replies"),
        false => forward(arguments),
    });
    let ask = |mesh: &Mesh, line: &str| pinned::ask(&mut pinned::connect(&mesh.nodes[0].client, 0), line);
    let schema =
        "t AS title TEXT WEIGHT 2 NOSTEM g TAG SEPARATOR | v VECTOR FLAT 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2";
    assert_eq!(ask(&module, &format!("FT.CREATE products PREFIX 1 p: STOPWORDS 1 of SCHEMA {schema}")), "OK");
    assert_eq!(ask(&module, "FT.CREATE old SCHEMA n NUMERIC SORTABLE"), "OK");
    run(&mut server.client(), "HSET p:1 t kettle");
    let at = &mesh.nodes[0].client;
    Tool::start(&from, at, &["--check"]).succeeds();

    let tool = Tool::follow(&from, at, &[]);
    assert_eq!([ask(&module, "FT.DROPINDEX old"), ask(&module, "FT.CREATE orders SCHEMA a TEXT")], ["OK", "OK"]);
    run(&mut server.client(), "DEBUG REPLICATE FT.CREATE orders SCHEMA a TEXT");
    tool.cut_over();
    assert_eq!(ask(&mesh, "MESH INDEXES"), ask(&module, "MESH INDEXES"));
    assert_eq!(ask(&mesh, "FT.SEARCH products kettle NOCONTENT"), "[1 p:1]");
}

#[test]
fn a_source_that_refuses_to_list_its_indexes_is_not_taken_to_have_none() {
    let Some(path) = Program::Valkey.find() else { return };
    let server = sources::start(&path, &[]);
    let from = mock::start(&server.address, |arguments, forward| match &arguments[0][..] {
        b"FT._LIST" => Reply::error("NOPERM this user has no permissions"),
        _ => forward(arguments),
    });
    let unchecked = |from: &str| Tool::start(from, from, &["--check"]).succeeds().last()["not_checked"].to_string();
    assert!(unchecked(&from).contains("search indexes"));
    assert!(!unchecked(&server.address).contains("search indexes"));

    let mesh = start_mesh(1, 1);
    let report = Tool::start(&from, &mesh.nodes[0].client, &["--scan"]).succeeds().last();
    assert_eq!(report["not_copied"], json!(["search indexes, if the source has any"]));
}
