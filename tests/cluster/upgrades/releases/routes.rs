//! Every stored form goes through every route by which records leave a node, to the released tools.
//! Each of them gets all keys right, or fails. `tools` has the copies that are made during writes.

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use super::data::{PATIENCE, add_group, connect, fill, plan, play_round, run, start};
use super::tools::{Mirror, contents, current, tool};
use super::{V0_6, V0_7};
use crate::mesh::{Mesh, Plan, until};
use crate::observing::events::ask_json;
use crate::postgres::Server;

/// Strings, packed and large collections, a packed hash with expiries, tombstones, the log of a
/// Bloom filter, dropped collections, a key group and a pinned database.
fn start_source(plan: Plan) -> Mesh {
    let mesh = start(plan);
    fill(&mut connect(&mesh));
    add_group(&mesh);
    (1..3).for_each(|round| play_round(&mut connect(&mesh), round));
    run(&mut connect(&mesh), "HPEXPIREAT large-hash 4102444800000 FIELDS 1 e0");
    mesh
}

fn succeeds(program: &Path, arguments: &[&str]) -> bool {
    let output = Command::new(program).args(arguments).output().expect("it starts");
    assert!(matches!(output.status.code(), Some(0 | 1)), "{arguments:?}: {output:?}");
    output.status.success()
}

/// The digest leaves out to which database a key belongs.
fn summary(mesh: &Mesh) -> impl PartialEq + std::fmt::Debug + use<> {
    (contents(mesh), run(&mut connect(mesh), "SELECT 3;DBSIZE"))
}

fn text(path: &Path) -> &str {
    path.to_str().expect("text")
}

#[test]
#[ignore = "upgrade: make test-long"]
fn released_tools_copy_every_form_from_a_running_mesh_and_undo_its_flush() {
    let source = start_source(plan(1));
    let target = start(plan(1));
    let expected = summary(&source);
    let program = &V0_7.binary();
    for (make, load, name) in [("export", "ctl import", "keys.jsonl"), ("backup", "restore", "backup")] {
        let path = target.folder().join(format!("{}-{name}", V0_7.version));
        tool(program, &["ctl", make], &path, &source);
        tool(program, &load.split(' ').collect::<Vec<_>>(), &path, &target);
        assert_eq!(summary(&target), expected, "the {make} of {}", V0_7.version);
        run(&mut connect(&target), "FLUSHALL");
    }
    let mirror = Mirror::start(program, &source, &target);
    until("the mirror runs", PATIENCE, || contents(&target).0 > 0);
    mirror.cut_over();
    assert_eq!(summary(&target), expected, "the mirror of {}", V0_7.version);
    run(&mut connect(&target), "FLUSHALL");
    for release in [V0_6, V0_7] {
        run(&mut connect(&source), "MESH FLUSHED ERASE");
        let since = (std::time::UNIX_EPOCH.elapsed().expect("a clock").as_millis()).to_string();
        run(&mut connect(&source), "FLUSHALL");
        let arguments = ["restore", "--flushed", "--since", &since, "--at", &source.nodes[0].client];
        assert!(succeeds(&release.binary(), &arguments));
        assert_eq!(summary(&source), expected, "restore --flushed of {}", release.version);
    }
}

#[test]
#[ignore = "upgrade: make test-long"]
fn released_tools_read_a_backup_and_a_log_rightly_or_fail() {
    let folder = tempfile::tempdir().expect("a folder");
    let [log, backup] = ["log", "backup"].map(|name| folder.path().join(name));
    let settings = [("TARGET", text(&log)), ("SCHEDULE", "@yearly"), ("CONTINUOUS", "true")];
    let source = start_source(
        settings.iter().fold(plan(1), |it, (key, value)| it.with(&format!("KEYVAL__BACKUP__{key}"), value)),
    );
    let expected = summary(&source);
    let cut_ms = tool(current(), &["ctl", "backup"], &backup, &source)["cut_ms"].as_u64();
    until("the log has all", PATIENCE, || {
        ask_json(&source, 0, &["MESH", "STATUS"])["followers"][0]["as_of_ms"].as_u64() > cut_ms
    });
    let target = start(plan(1));
    for release in [V0_6, V0_7] {
        for arguments in [&[text(&backup)][..], &[text(&log), "--to", "latest"]] {
            let is_restored =
                succeeds(&release.binary(), &[&["restore", "--at", &target.nodes[0].client], arguments].concat());
            assert!(is_restored && summary(&target) == expected, "{arguments:?} with {}", release.version);
            run(&mut connect(&target), "FLUSHALL");
        }
    }
}

#[test]
#[ignore = "upgrade: make test-long"]
fn released_tools_read_a_postgresql_archive_rightly_or_fail() {
    let target = start(plan(1));
    for is_shared in [false, true] {
        let Some(server) = Server::start() else { return };
        let url = server.url();
        // A write of thousands of rows takes seconds on a busy machine.
        let patient = plan(1).with("KEYVAL__FAILURE_TIMEOUT", "10s").with("KEYVAL__CLIENT__PARK", "60s");
        let archived = || patient.clone().with("KEYVAL__ARCHIVE__MODE", "through").with("KEYVAL__ARCHIVE__URL", &url);
        if is_shared {
            run(&mut connect(&start(archived())), "SET other 1");
        }
        let source = start_source(archived());
        let expected = summary(&source);
        let id = ask_json(&source, 0, &["MESH", "STATUS"])["mesh"].as_str().expect("an id").to_owned();
        drop(source);
        for program in [V0_6.binary(), V0_7.binary(), current().into()] {
            let is_restored = succeeds(&program, &["restore", &url, "--mesh", &id, "--at", &target.nodes[0].client]);
            assert!(!is_restored || summary(&target) == expected, "{program:?}, shared: {is_shared}");
            assert!(is_restored || program != current() && is_shared, "{program:?}");
            run(&mut connect(&target), "FLUSHALL");
        }
    }
}

#[test]
#[ignore = "upgrade: make test-long"]
fn released_tools_dump_a_data_directory_rightly_or_fail() {
    let target = start(plan(1));
    let archived = || plan(1).with("KEYVAL__ARCHIVE__MODE", "through");
    let only_strings = start(archived());
    run(&mut connect(&only_strings), "SET name zero;SELECT 3;SET name three");
    for mut source in [only_strings, start_source(archived())] {
        let expected = summary(&source);
        source.kill_all();
        let file = source.folder().join("keys.jsonl");
        let dump = ["dump", text(&source.nodes[0].data_dir), "--keys", text(&file)];
        for program in [V0_6.binary(), V0_7.binary(), current().into()] {
            if succeeds(&program, &dump) || program == current() {
                tool(current(), &["ctl", "import"], &file, &target);
                assert_eq!(summary(&target), expected, "{program:?}");
                run(&mut connect(&target), "FLUSHALL");
            }
        }
    }
}

#[test]
fn a_dump_without_a_dictionary_fails() {
    let mut mesh = start(plan(1).with("KEYVAL__ARCHIVE__MODE", "through"));
    run(&mut connect(&mesh), "SELECT 3;SET name three");
    mesh.kill_all();
    let directory = &mesh.nodes[0].data_dir;
    let dump = ["dump", text(directory), "--keys", "-"];
    assert!(succeeds(current(), &dump));
    std::fs::write(directory.join("node.redb"), "damaged").expect("written");
    assert!(!succeeds(current(), &dump));
}

#[test]
#[ignore = "upgrade: make test-long"]
fn a_mirror_creates_an_index_once_in_a_target_of_an_older_release() {
    let source = start(plan(1));
    let mut target = Mesh::without_nodes(plan(1));
    target.binary = V0_6.binary();
    target.add(0);
    target.until_well(0, 1, PATIENCE);
    let client = &mut connect(&source);
    run(client, "FT.CREATE first SCHEMA v VECTOR SVS-VAMANA 6 TYPE FLOAT32 DIM 2 DISTANCE_METRIC L2");
    let _mirror = Mirror::start(current(), &source, &target);
    let mut standby = connect(&target);
    for (name, next) in [("first", "second"), ("second", "third"), ("third", "fourth")] {
        until("the index is copied", Duration::from_secs(60), || standby.call(&["FT.INFO", name]).is_ok());
        run(client, &format!("FT.CREATE {next} SCHEMA name TAG"));
    }
    let statistics = standby.text(&["INFO", "commandstats"]).expect("a reply").to_lowercase();
    assert!(statistics.contains("ft.create") && !statistics.contains("ft.dropindex"), "{statistics}");
}
