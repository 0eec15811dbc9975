//! An index gives no way to read or delete keys that a command is not meant to reach.

use super::single_node;
use crate::client::Client;
use crate::commands::cross_range::{connect, pipeline};
use crate::placement::pinned::{ask, expect, show};

const DENIED: &str = "-NOPERM User does not have the required permissions to query the index";

fn add_rules(admin: &mut Client, rules: &[&str]) {
    assert_eq!(show(admin.ask(&[&["ACL", "SETUSER", "u"], rules].concat()).expect("a reply")), "OK");
}

#[test]
fn one_selector_must_allow_both_the_command_and_the_keys_of_its_index() {
    let mesh = single_node();
    let mut admin = connect(&mesh, 0);
    expect(
        &mut admin,
        &[
            ("HSET b:1 t x", "1"),
            ("HSET b:2 t x", "1"),
            ("FT.CREATE a PREFIX 1 a: SCHEMA t TEXT", "OK"),
            ("FT.CREATE b PREFIX 1 b: SCHEMA t TEXT", "OK"),
            ("FT.CREATE both PREFIX 2 a: b: SCHEMA t TEXT", "OK"),
            ("FT.ALIASADD current b", "OK"),
        ],
    );
    add_rules(&mut admin, &["on", "nopass", "~a:*", "+@search", "+@transaction", "(~b:* +exists)"]);
    let mut client = connect(&mesh, 0);
    expect(&mut client, &[("AUTH u x", "OK"), ("FT.SEARCH a *", "[0]")]);
    let commands = [
        "FT.SEARCH b *",
        "FT.SEARCH current *",
        "FT.AGGREGATE b * LOAD *",
        "FT.INFO b",
        "FT.CREATE other PREFIX 1 b: SCHEMA t TEXT",
        "FT.ALTER b SCHEMA ADD u TEXT",
        "FT.ALIASADD other b",
        "FT.ALIASUPDATE current a",
        "FT.ALIASDEL current",
        "FT.DROPINDEX b",
        "FT.DROPINDEX b DD",
    ];
    expect(&mut client, &commands.map(|command| (command, DENIED)));
    assert_eq!(pipeline(&mut client, "MULTI;FT.SEARCH b *;EXEC"), "[NOPERM]");

    // Two selectors do not add up, and a cursor is checked at each read.
    add_rules(&mut admin, &["(~b:* +ft.search +ft.aggregate +ft.aliasupdate)"]);
    expect(
        &mut client,
        &[("FT.SEARCH b * LIMIT 0 0", "[2]"), ("FT.SEARCH both *", DENIED), ("FT.ALIASUPDATE current a", DENIED)],
    );
    let page = ask(&mut client, "FT.AGGREGATE b * WITHCURSOR COUNT 1");
    let cursor = page.strip_prefix("[[2 []] ").expect(&page).trim_end_matches(']');
    let read = format!("FT.CURSOR READ b {cursor}");
    expect(&mut client, &[(&read, DENIED)]);
    add_rules(&mut admin, &["(~b:* +ft.cursor)"]);
    expect(&mut admin, &[("DBSIZE", "2")]);
    expect(&mut client, &[(&read, "[[2 []] 0]")]);
}

#[test]
fn keys_that_the_initial_scan_was_to_skip_are_never_deleted() {
    let mesh = single_node();
    let mut client = connect(&mesh, 0);
    let create = "FT.CREATE n PREFIX 1 n: SKIPINITIALSCAN SCHEMA t TEXT";
    expect(
        &mut client,
        &[
            ("HSET n:old t x", "1"),
            (create, "OK"),
            ("HSET n:new t y", "1"),
            ("FT.ALTER n SKIPINITIALSCAN SCHEMA ADD u TEXT", "OK"),
            ("FT.SEARCH n y NOCONTENT", "[1 n:new]"),
        ],
    );
    let refusal = ask(&mut client, "FT.DROPINDEX n DD");
    assert!(refusal.starts_with("-ERR DD would also delete"), "{refusal}");
    expect(&mut client, &[("FT.DROPINDEX n", "OK"), ("UNLINK n:old n:new", "2")]);

    // With nothing to skip, the option takes nothing away.
    expect(&mut client, &[(create, "OK"), ("HSET n:new t x", "1"), ("FT.DROPINDEX n DD", "OK"), ("DBSIZE", "0")]);

    // A restore creates an index from its stored form, and may write the keys afterwards.
    let stored = "FT.CREATE n ON HASH PREFIX 1 n: LANGUAGE english SCORE 1 SKIPINITIALSCAN SCHEMA t TEXT WEIGHT 1";
    expect(&mut client, &[(stored, "OK"), ("HSET n:old t x", "1"), ("FT.ALTER n SCHEMA ADD u TEXT", "OK")]);
    let refusal = ask(&mut client, "FT.DROPINDEX n DD");
    assert!(refusal.starts_with("-ERR DD would also delete"), "{refusal}");
    expect(&mut client, &[("DBSIZE", "1")]);
}
