//! A second run of a restore brings back nothing that the application has removed since the first.

use std::process::{Command, Stdio};
use std::thread;
use std::time::Duration;

use super::{ask, fill, restore, start_packed};
use crate::copying::rdb::connect;
use crate::copying::rdb::contents::{assert_same, contents};
use crate::copying::rdb::data::{repeat, run};
use crate::mesh::{binary, until, until_every};
use crate::operations::{PATIENCE, small, start, tool};
use crate::values::Noise;

fn old_keys() -> String {
    let others = "HSET user a 1 b 2\nSET session 1\nJSON.SET doc $ [1]\nBF.ADD seen a\nSET invoice 7000";
    format!("ZADD jobs {}\nSADD todo {}\n{others}", repeat("# job#", 100), repeat("item#", 100))
}

const FINISHED_WORK: &str = "ZPOPMIN jobs 60\nSPOP todo 60\nHDEL user a\nDEL session doc seen";
const AMOUNTS: [&str; 4] = ["ZCARD jobs", "SCARD todo", "HLEN user", "EXISTS session doc seen"];

#[test]
fn the_second_run_after_a_flush_repeats_no_finished_work() {
    let mesh = start_packed();
    let client = &mut connect(&mesh.nodes[0].client);
    run(client, &format!("{}\nFLUSHALL\nINCR invoice", old_keys()));
    restore(&mesh, "--flushed").failed_with("`invoice`");
    run(client, FINISHED_WORK);
    let second = restore(&mesh, "--flushed --merge --rename-prefix flushed:").succeeded();
    assert_eq!(AMOUNTS.map(|line| ask(client, line)), ["40", "40", "1", "0"]);
    assert_eq!([&second.json["source_keys"], &second.json["restored_earlier"], &second.json["renamed"]], [7, 6, 1]);
    assert_eq!(ask(client, "KEYS flushed:*"), "flushed:invoice");
}

#[test]
fn a_second_run_from_a_backup_asks_whether_it_continues_the_first() {
    let mesh = start(small(1));
    let client = &mut connect(&mesh.nodes[0].client);
    run(client, &old_keys());
    let backup = mesh.folder().join("backup").display().to_string();
    tool(&mesh.nodes[0].client, &["ctl", "backup", &backup]).unwrap();
    run(client, "FLUSHALL\nINCR invoice");
    restore(&mesh, &format!("{backup} --merge")).failed_with("--resume");
    run(client, FINISHED_WORK);
    let unsure = restore(&mesh, &format!("{backup} --merge --keep-existing")).failed_with("--again");
    assert_eq!(unsure.json["uncertain"], 6);
    restore(&mesh, &format!("{backup} --merge --rename-prefix old: --resume")).succeeded();
    assert_eq!(AMOUNTS.map(|line| ask(client, line)), ["40", "40", "1", "0"]);
    restore(&mesh, &format!("{backup} --merge --keep-existing --again")).succeeded();
    assert_eq!(AMOUNTS.map(|line| ask(client, line)), ["100", "100", "2", "3"]);

    run(client, "FLUSHALL");
    assert_eq!(restore(&mesh, &format!("{backup} --resume")).succeeded().json["restored"], 7);
}

#[test]
fn a_second_run_for_the_same_time_repeats_no_work_although_it_reads_another_backup() {
    let mesh = start(small(1));
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    let target = mesh.folder().join("target");
    let back_up = |name: &str| tool(at, &["ctl", "backup", target.join(name).to_str().unwrap()]).unwrap();
    run(client, "SET {a}same 1\nSET {b}session 1");
    back_up("older");
    run(client, "SET {b}later 1");
    let time_ms = back_up("newer")["cut_ms"].as_u64().unwrap() + 1;
    let source = format!("{} --before {time_ms}", target.display());
    run(client, "FLUSHALL");
    assert_eq!(restore(&mesh, &source).succeeded().json["restored"], 3);

    run(client, "DEL {a}same {b}session");
    std::fs::remove_dir_all(target.join("newer")).unwrap();
    let second = restore(&mesh, &format!("{source} --keep-existing --resume")).failed_with("--again");
    assert_eq!([&second.json["restored_earlier"], &second.json["uncertain"]], [1, 1]);
    assert_eq!(ask(client, "KEYS *"), "{b}later");
}

#[test]
fn the_run_after_a_killed_one_writes_no_key_that_it_cannot_account_for() {
    let mesh = start(small(1));
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    fill(at, 4_000);
    let original = contents(at, &[0]);
    run(client, "FLUSHALL");
    let mut command = Command::new(binary());
    let mut killed =
        command.args(["restore", "--flushed", "--at", at]).stdout(Stdio::null()).spawn().expect("it starts");
    until_every(Duration::from_millis(1), "a key is back", PATIENCE, || ask(client, "EXISTS key:0") == "1");
    killed.kill().expect("it is ours");
    killed.wait().expect("it ends");
    run(client, "DEL key:0");

    // The kill may have come too late.
    let second = restore(&mesh, "--flushed --merge --rename-prefix old:");
    assert_eq!(ask(client, "EXISTS key:0 old:key:0"), "0");
    assert_eq!(second.has_succeeded, second.json["restored_earlier"] == 4_000, "{second:?}");
    restore(&mesh, "--flushed --again").succeeded();
    run(client, "SET key:0 vkey:0");
    for temporary in ask(client, "KEYS keyval-staging:*").split_whitespace() {
        run(client, &format!("DEL {temporary}"));
    }
    assert_same(&contents(at, &[0]), &original, "the mesh");
}

#[test]
fn keys_that_the_first_run_has_lost_to_eviction_do_not_count_as_restored() {
    let mesh = start(small(1));
    let client = &mut connect(&mesh.nodes[0].client);
    (0..100).for_each(|number| run(client, &format!("SET key:{number} {}", Noise(100_000))));
    let backup = mesh.folder().join("backup").display().to_string();
    tool(&mesh.nodes[0].client, &["ctl", "backup", &backup]).unwrap();
    run(client, "FLUSHALL\nCONFIG SET maxmemory-policy allkeys-lru maxmemory 5mb");
    restore(&mesh, &backup).failed_with("evicted");
    run(client, "CONFIG SET maxmemory 0");
    restore(&mesh, &format!("{backup} --resume")).failed_with("the mesh lost keys");
    restore(&mesh, &format!("{backup} --resume --again")).succeeded();
    assert_eq!(ask(client, "DBSIZE"), "100");
}

#[test]
fn keys_that_the_first_run_found_identical_are_restored_after_a_second_mistake() {
    let mesh = start(small(1));
    let client = &mut connect(&mesh.nodes[0].client);
    run(client, &format!("MSET {}{}", repeat("first:# 1", 500), repeat("second:# 1", 500)));
    let backup = mesh.folder().join("backup").display().to_string();
    tool(&mesh.nodes[0].client, &["ctl", "backup", &backup]).unwrap();
    for (mistake, flags) in [("first:#", ""), ("second:#", "--resume")] {
        run(client, &format!("DEL {}", repeat(mistake, 500)));
        let restored = restore(&mesh, &format!("{backup} --keep-existing {flags}")).succeeded();
        assert_eq!((&restored.json["restored"], ask(client, "DBSIZE").as_str()), (&500.into(), "1000"));
    }
}

#[test]
fn the_evictions_of_a_cache_in_another_database_do_not_fail_a_restore() {
    let mesh = start(small(1));
    let at = &mesh.nodes[0].client;
    let client = &mut connect(at);
    run(client, &format!("MSET {}", repeat("order:# 1", 100)));
    let backup = mesh.folder().join("backup").display().to_string();
    tool(at, &["ctl", "backup", &backup]).unwrap();
    run(client, "MESH MEMORY SET DATABASE 1 POLICY allkeys-lru LIMIT 1mb");
    let cache = &mut connect(at);
    run(cache, "SELECT 1");
    let mut pages = 0..;
    // A restore of one key may end between two evictions.
    until("a restore has run beside an eviction", PATIENCE, || {
        run(client, "DEL order:7");
        let restored = thread::scope(|scope| {
            let restoring = scope.spawn(|| restore(&mesh, &format!("{backup} --keep-existing --again")));
            for number in pages.by_ref().take_while(|_| !restoring.is_finished()) {
                let _ = cache.call(&["SET", &format!("page:{number}"), &Noise(100_000).to_string()]);
            }
            restoring.join().expect("no panic").succeeded()
        });
        assert_eq!(restored.json["restored"], 1, "{restored:?}");
        restored.stderr.contains("but no restored ones")
    });
}
