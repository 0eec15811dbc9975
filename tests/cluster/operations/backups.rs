//! Backups have users, settings and key groups, can be listed and verified, and can be taken by two nodes at once.

use std::os::unix::fs::PermissionsExt;
use std::path::Path;
use std::process::{Command, Output};
use std::sync::Arc;
use std::time::Duration;
use std::{env, fs, thread};

use keyval_client::Client;
use keyval_tools::backup::Target;
use keyval_tools::backup::scheduled::{self, Cancellation, Job};
use keyval_types::MeshId;
use serde_json::{Value, json};

use crate::copying::backup::{fill, keyval};
use crate::copying::object_store::Store;
use crate::mesh::{Mesh, Plan, binary, until};
use crate::placement::pinned::{ask, expect};

const PATIENCE: Duration = Duration::from_secs(60);
/// Set in the process in which a test runs itself again, with the environment of its object store.
const IN_CHILD: &str = "KEYVAL_TEST_HAS_STORE";

fn small_mesh() -> Mesh {
    let mesh = Mesh::of(Plan::of(1, 1).with("KEYVAL__MESH__RANGES", "16"));
    mesh.until_well(0, 1, PATIENCE);
    until("the mesh has all features", PATIENCE, || ask(&mut mesh.client(0), "CONFIG SET acllog-max-len 128") == "OK");
    mesh
}

fn text(path: &Path) -> &str {
    path.to_str().expect("UTF-8")
}

fn run(mesh: &Mesh, arguments: &[&str]) -> Output {
    Command::new(binary()).args(arguments).args(["--at", &mesh.nodes[0].client]).output().expect("it starts")
}

#[track_caller]
fn assert_ends(output: &Output, succeeds: bool, message: &str) {
    let has_message = String::from_utf8_lossy(&output.stderr).contains(message);
    assert!(output.status.success() == succeeds && has_message, "{output:?}");
}

fn states(listed: &Value) -> Vec<&str> {
    listed["backups"].as_array().expect("a list").iter().filter_map(|backup| backup["state"].as_str()).collect()
}

#[test]
fn users_settings_and_groups_are_restored_on_request_even_if_that_ends_the_login() {
    let (folder, old) = (tempfile::tempdir().expect("a folder"), small_mesh());
    let (backup, mut source) = (text(folder.path()), old.client(0));
    for line in [
        "SET jobs:1 queued",
        "CONFIG SET maxmemory-policy allkeys-lru hz 20 slowlog-max-len 7 notify-keyspace-events Ex",
        "MESH CONFIGURE node_expiry 90m",
        "MESH GROUP ADD jobs PREFIX jobs: KEY exact*",
        "MESH GROUP FORBID PREFIX cache:",
        "MESH MEMORY SET GROUP jobs POLICY noeviction",
        "MESH MEMORY SET DATABASE 1 LIMIT 2097152",
        "ACL SETUSER root on >secret ~* &* +@all",
        "ACL SETUSER shop on >other ~shop:* +get (~x:* +set)",
        "AUTH root secret",
        "ACL SETUSER default off -@all",
    ] {
        let reply = ask(&mut source, line);
        assert!(!reply.starts_with('-'), "{line}: {reply}");
    }
    assert_ends(&run(&old, &["ctl", "backup", backup, "--user", "root", "--password", "secret"]), true, "");
    let mode = fs::metadata(folder.path().join("manifest.json")).expect("a manifest").permissions().mode();
    assert_eq!(mode & 0o077, 0, "it has the hashes of passwords");
    let expected = ["ACL LIST", "MESH SETTINGS"].map(|line| (line, ask(&mut source, line)));
    drop(old);

    let new = small_mesh();
    let mut target = new.client(0);
    let untouched = ask(&mut target, "MESH SETTINGS");
    assert_ends(&run(&new, &["restore", backup]), true, "--users restores them");
    expect(&mut target, &[("ACL USERS", "[default]"), ("MESH SETTINGS", untouched.as_str())]);

    assert_ends(&run(&new, &["restore", backup, "--over", "--all"]), true, "");
    let mut target = new.client(0);
    assert!(ask(&mut target, "GET jobs:1").starts_with("-NOAUTH"));
    expect(&mut target, &[("AUTH root secret", "OK"), ("GET jobs:1", "queued"), ("CONFIG GET hz", "[hz 20]")]);
    for (line, reply) in expected {
        assert_eq!(ask(&mut target, line), reply);
    }
    assert!(ask(&mut target, "MESH GROUP LIST").contains("jobs:*"));
}

#[test]
fn a_user_who_may_not_list_users_gets_a_backup_and_a_warning() {
    let (folder, mesh) = (tempfile::tempdir().expect("a folder"), small_mesh());
    let backup = text(folder.path());
    expect(&mut mesh.client(0), &[("ACL SETUSER copier on >secret ~* +@all -acl", "OK")]);
    let made = run(&mesh, &["ctl", "backup", backup, "--user", "copier", "--password", "secret"]);
    assert_ends(&made, true, "warning: the backup has no users");
    assert_eq!(
        keyval(&["ctl", "backup", "list", backup, "--json"])["backups"][0]["includes"],
        json!(["settings", "groups"])
    );
    assert_ends(&run(&mesh, &["restore", backup, "--users"]), false, "+acl|list");
}

#[test]
fn backups_are_listed_verified_and_chosen_by_time() {
    let (folder, mesh) = (tempfile::tempdir().expect("a folder"), small_mesh());
    let (parent, mut client) = (text(folder.path()), mesh.client(0));
    for day in ["monday", "friday"] {
        ask(&mut client, &format!("SET day {day}"));
        assert_ends(&run(&mesh, &["ctl", "backup", text(&folder.path().join(day))]), true, "");
    }
    let listed = keyval(&["ctl", "backup", "verify", parent, "--json"]);
    assert_eq!((states(&listed), &listed["backups"][1]["name"]), (vec!["verified"; 2], &json!("friday")));
    assert_ends(&run(&mesh, &["restore", parent, "--over"]), false, "--before");
    for (before, day) in [(listed["backups"][1]["cut_ms"].to_string(), "monday"), ("now".to_owned(), "friday")] {
        assert_ends(&run(&mesh, &["restore", parent, "--over", "--before", &before]), true, day);
        assert_eq!(ask(&mut client, "GET day"), day);
    }

    let data = folder.path().join("monday/ranges.data");
    let mut bytes = fs::read(&data).expect("the data");
    *bytes.last_mut().expect("a record") ^= 1;
    fs::write(data, bytes).expect("written");
    let verified = run(&mesh, &["ctl", "backup", "verify", parent, "--json"]);
    assert_ends(&verified, false, "");
    assert_eq!(states(&serde_json::from_slice::<Value>(&verified.stdout).expect("JSON")), ["damaged", "verified"]);
}

#[test]
fn a_time_that_happens_twice_at_the_end_of_daylight_saving_is_the_earlier_one() {
    let (folder, mesh) = (tempfile::tempdir().expect("a folder"), small_mesh());
    assert_ends(&run(&mesh, &["ctl", "backup", text(folder.path())]), true, "");
    for (local, utc) in [("01:59", "25T23:59"), ("02:00", "26T00:00"), ("02:30", "26T00:30"), ("03:00", "26T02:00")] {
        let mut restore = Command::new(binary());
        restore.env("TZ", "CET-1CEST,M3.5.0,M10.5.0/3").args(["restore", text(folder.path())]);
        restore.args(["--at", &mesh.nodes[0].client, "--before", &format!("2025-10-26 {local}")]);
        assert_ends(&restore.output().expect("it starts"), false, &format!("before 2025-10-{utc}:00Z"));
    }
}

/// Takes three scheduled backups, the last one twice at once, and keeps two. Then it flushes
/// the mesh, which makes retention hold the third.
fn race_and_prune(target: &str) {
    let (staging, mesh) = (tempfile::tempdir().expect("a folder"), small_mesh());
    fill(&mesh, 500, 20);
    let status = mesh.ctl(0, &["status"]).expect("a status");
    let job = |node: &str| {
        let at = mesh.nodes[0].client.clone();
        Job {
            target: Target::of(target.into()).expect("a target"),
            mesh: MeshId(u128::from_str_radix(status["mesh"].as_str().expect("an id"), 16).expect("hexadecimal")),
            staging: staging.path().join(node),
            connect: Arc::new(move || Client::connect(&at, None, PATIENCE)),
            cancellation: Cancellation::default(),
        }
    };
    let jobs = [job("one"), job("two")];
    assert_ends(&run(&mesh, &["ctl", "backup", &format!("{target}/manual")]), true, "");
    let [oldest, _] = [1000, 2000].map(|due| scheduled::take(&jobs[0], due).expect("a backup"));
    let racing = thread::scope(|scope| {
        let threads = jobs.each_ref().map(|job| scope.spawn(move || scheduled::take(job, 3000)));
        threads.map(|thread| thread.join().expect("no panic"))
    });
    let settled = scheduled::take(&jobs[1], 3000).expect("a backup");
    assert_eq!((settled.keys, settled.paused_ms), (500, None), "{racing:?}");
    assert!(racing.iter().flatten().all(|outcome| outcome.cut_ms == settled.cut_ms), "{racing:?}");

    assert_eq!(scheduled::prune(&jobs[0], 2).expect("it prunes").deleted, [oldest.name]);
    assert_eq!(states(&keyval(&["ctl", "backup", "verify", target, "--json"])), ["verified"; 3]);
    assert_ends(&run(&mesh, &["restore", target, "--over", "--before", "now"]), true, &settled.name);

    ask(&mut mesh.client(0), "FLUSHALL");
    for due in [4000, 5000] {
        scheduled::take(&jobs[0], due).expect("a backup");
        let pruned = scheduled::prune(&jobs[0], 1).expect("it prunes");
        assert!(pruned.warnings[0].starts_with(&settled.name) && !pruned.deleted.contains(&settled.name), "{pruned:?}");
    }
    assert!(jobs.iter().all(|job| fs::read_dir(&job.staging).map_or(0, Iterator::count) == 0));
}

#[test]
fn two_nodes_that_take_one_backup_into_a_directory_leave_a_good_one() {
    let folder = tempfile::tempdir().expect("a folder");
    race_and_prune(text(folder.path()));
    assert_eq!(fs::read_dir(folder.path()).expect("a folder").count(), 3);
}

#[test]
fn two_nodes_that_take_one_backup_into_an_object_store_leave_a_good_one() {
    if env::var_os(IN_CHILD).is_some() {
        return race_and_prune("s3://backups/nightly");
    }
    let Some(store) = Store::start().map(Store::with_atomic_writes) else { return };
    let (_, module) = module_path!().split_once("::").expect("a module");
    let name = format!("{module}::two_nodes_that_take_one_backup_into_an_object_store_leave_a_good_one");
    let mut child = Command::new(env::current_exe().expect("this program"));
    child.args(["--exact", &name]).env_clear().env(IN_CHILD, "1").envs(store.environment());
    child.envs(env::vars().filter(|(name, _)| ["PATH", "TMPDIR", "KEYVAL_BINARY"].contains(&name.as_str())));
    let output = child.output().expect("it starts");
    assert!(String::from_utf8_lossy(&output.stdout).contains(" 1 passed"), "{output:?}");
}
