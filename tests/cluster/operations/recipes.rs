//! Runs the recipes of `docs/backups.md` as they are written, on a mesh with TLS and a password.

mod model;
mod site;

use std::fs;

use rand::RngCore;

use self::site::{DELETION, DEPLOYMENT, FLUSH, LOST_MESH, Site, load_library, recipe, undo_command};
use super::{small, wall_ms};
use crate::copying::rdb::data::{expire_fields, repeat, write_every_type};

const SHOP: &str = "SET order:1 paid\nHSET order:2 total 7000\nRPUSH jobs a b\nSELECT 2\nSADD tags a\nSELECT 0
    FT.CREATE orders PREFIX 1 order: SCHEMA total NUMERIC";

/// A site with the shop's keys in its log, and a time after them.
fn start_shop() -> (Site, String) {
    let site = Site::start(small(1));
    site.run(SHOP);
    load_library(&mut site.connect(), "billing", &["charge", "refund"], 1).unwrap();
    let time = site.await_log();
    (site, time)
}

#[test]
fn the_recipe_for_a_flush_blends_no_values_and_leaves_earlier_flushes() {
    let site = Site::start(small(1));
    let old = |prefix: &str| format!("SET {prefix}ids 1\nHSET {prefix}user:1 role admin\nRPUSH {prefix}feed a b c");
    site.run(&format!("SET test 1\nFLUSHALL\n{SHOP}\n{}\nINCR ids\nFLUSHALL", old("")));
    let new = "INCR ids\nHSET user:1 name Bob\nLPUSH feed new";
    site.run(new);
    let output = site.expect(0, &recipe(FLUSH, "", ""));
    assert!(output.contains("as `flushed:user:1`") && output.contains("another flush is not undone"), "{output}");
    let restored = site.state();
    site.run(&format!("FLUSHALL\n{SHOP}\n{}\nINCR flushed:ids\n{new}", old("flushed:")));
    assert_eq!(restored, site.state());
}

#[test]
fn the_recipe_for_deleted_keys_changes_no_other_and_refuses_a_time_in_the_future() {
    let (site, time) = start_shop();
    site.run("SET order:1 shipped\nSET order:3 new\nDEL jobs");
    let expected = site.state();
    site.run("DEL order:2");
    site.expect(0, "keyval ctl backup manual/today");
    let in_an_hour = recipe(DELETION, &(wall_ms() + 3_600_000).to_string(), "");
    for script in [in_an_hour.replace("backups", "manual"), in_an_hour] {
        let output = site.expect(1, &script);
        assert!(output.contains("in the future"), "{output}");
    }
    site.expect(0, &recipe(DELETION, &time, ""));
    assert_eq!(site.state(), expected);
}

#[test]
fn the_recipe_for_a_bad_deployment_also_removes_the_later_keys() {
    let (site, time) = start_shop();
    let shop = site.state();
    site.run("SET order:1 garbled\nEXPIRE order:2 9000\nSET order:3 garbled\nDEL jobs\nSELECT 2\nSET junk 1");
    site.run("FT.DROPINDEX orders\nFT.CREATE later SCHEMA name TAG\nFT.ALIASADD orders later");
    load_library(&mut site.connect(), "billing", &["charge"], 2).unwrap();
    load_library(&mut site.connect(), "refunds", &["refund"], 2).unwrap();
    let deployed = site.state();
    let output = site.expect(1, &format!("keyval restore backups --before {time} --over --dry-run"));
    assert!(output.contains("refund of the library `billing` is now in `refunds`"), "{output}");
    let output = site.expect(0, &(recipe(DEPLOYMENT, &time, "") + " --dry-run"));
    assert!(output.contains("2 keys to delete, 2 to replace and 1 to add"), "{output}");
    assert_eq!(site.state(), deployed);

    let output = site.expect(0, &recipe(DEPLOYMENT, &time, ""));
    assert_eq!(site.state(), shop);
    site.expect(0, undo_command(&output).expect("a command"));
    assert_eq!(site.state(), deployed);
}

#[test]
fn the_recipe_for_a_lost_mesh_restores_its_settings_and_no_deleted_user() {
    const FIRST_USER: &str = "ACL SETUSER contractor on >first ~* +@all";
    let mut site = Site::start(small(1).with_spread("auto"));
    site.run(&format!("{FIRST_USER}\n{SHOP}\nACL DELUSER contractor\nACL SETUSER shop on >other +get"));
    for setting in ["placement.spread always", "backup.schedule @monthly", "backup.keep 30"] {
        site.expect(0, &format!("keyval ctl config set {setting}"));
    }
    site.await_log();
    let old = site.state();
    let id = site.reinstall();
    site.run(FIRST_USER);
    let output = site.expect(0, &format!("keyval restore backups --mesh {id} --before now --all --dry-run"));
    assert!(output.contains("the user contractor"), "{output}");
    site.expect(0, &recipe(LOST_MESH, "", &id));
    assert_eq!(site.state(), old);
}

#[test]
fn an_exact_restore_finds_no_difference_in_a_value_of_any_type() {
    let site = Site::start(small(1));
    let client = &mut site.connect();
    write_every_type(client);
    expire_fields(client);
    site.run("JSON.SET document $ [1,2.5,{}]\nBF.ADD seen a\nXADD produced IDMP first one * a 1");
    site.run("SET brief 1 PX 1500\nHSETEX fading PX 1500 FIELDS 1 a 1\nHSET fading b 2");
    site.expect(0, "keyval ctl backup manual");
    site.run("FLUSHALL\nSET later 1");
    let output = site.expect(0, "keyval restore manual --exact");
    assert!(output.contains("1 other keys deleted"), "{output}");
}

#[test]
fn an_exact_restore_that_cannot_succeed_changes_nothing() {
    let site = Site::start(small(1));
    let client = &mut site.connect();
    for number in 0..60 {
        let mut value = vec![0; 100_000];
        rand::thread_rng().fill_bytes(&mut value);
        crate::copying::rdb::contents::call(client, &[b"SET", format!("key:{number}").as_bytes(), &value]);
    }
    site.run("RPUSH jobs a");
    site.expect(0, "keyval ctl backup manual");
    site.run("FLUSHALL\nSET later 1\nACL SETUSER limited on >secret ~* +@all -rpush\nCONFIG SET maxmemory 4mb");
    let before = site.state();
    let refusal = |flags: &str, reason: &str| {
        let output = site.expect(1, &format!("keyval restore manual --exact {flags}"));
        assert!(output.contains(reason) && undo_command(&output).is_none(), "{output}");
        assert_eq!(site.state(), before);
    };
    refusal("", "has room for 4.00 MiB");
    refusal("--user limited --password secret", "no permissions to run the 'rpush'");
    refusal("--user limited --password secret --users", "log in as one that it has");
    refusal("--match 'l*'", "no key that has not expired matches");
    fs::write(site.path("file"), "").unwrap();
    refusal("--match jobs --save file", "cannot back up the mesh first");
}

#[test]
fn an_exact_restore_replaces_the_keys_of_another_mesh_only_on_request_and_names_a_later_write() {
    let mut site = Site::start(small(1));
    site.run(&format!("MSET {}", repeat("key:# 1", 500)));
    site.expect(0, "keyval ctl backup manual");
    let id = site.reinstall();
    site.run("SET own 1");
    assert!(site.expect(1, "keyval restore manual --exact").contains(&format!("--mesh {id}")));
    let mut restore = site.shell(&format!("exec keyval restore manual --exact --mesh {id} 2> errors")).spawn().unwrap();
    let client = &mut site.connect();
    let status = loop {
        client.call(&["INCR", "own"]).unwrap();
        if let Some(status) = restore.try_wait().unwrap() {
            break status;
        }
    };
    let errors = fs::read_to_string(site.path("errors")).unwrap();
    assert!(status.code() == Some(1) && errors.contains("`own` in database 0 is not in the source"), "{errors}");
    assert!(errors.contains("This brings back what the mesh had before: keyval restore"), "{errors}");
}
