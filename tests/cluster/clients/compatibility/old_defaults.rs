//! A mesh that an earlier release has founded keeps that release's defaults, until `keyval ctl compatibility` changes them.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::time::Duration;

use keyval_types::FeatureLevel;

use super::discovery::{GO_REDIS, RUEIDIS, finds_cluster, replay};
use super::keyspace_events::assert_cluster_port_reports_all_keys;
use crate::copying::backup::keyval;
use crate::memory::container::set_limit;
use crate::mesh::{Mesh, Plan, binary, until};
use crate::placement::pinned::{self, ask, connect, plan};
use crate::upgrades::fixture::unpack;

const PATIENCE: Duration = Duration::from_secs(120);
const MIB: u64 = 1 << 20;

/// Starts this build on the data directory of a release's node, and adds a node with an empty one.
fn upgraded(fixture: &str, plan: Plan) -> Mesh {
    let mut mesh = Mesh::without_nodes(plan.with("KEYVAL__ARCHIVE__MODE", "behind"));
    unpack(fixture, mesh.folder());
    mesh.add(0);
    mesh.until_well(0, 1, PATIENCE);
    until("the mesh is at the highest feature level", PATIENCE, || {
        mesh.ctl(0, &["status"]).is_some_and(|status| status["feature_level"]["committed"] == FeatureLevel::HIGHEST.0)
    });
    mesh.add(0);
    (0..2).for_each(|node| mesh.until_well(node, 2, PATIENCE));
    mesh.until_settled(0, PATIENCE);
    mesh
}

fn in_container(root: &Path) -> Plan {
    set_limit(root, &(32 * MIB).to_string());
    plan(2, 1).with("KEYVAL_CGROUP_ROOT", root.to_str().expect("UTF-8")).with("KEYVAL__NODE__WORKERS", "1")
}

fn setting(mesh: &Mesh, node: usize, key: &str) -> String {
    let value = mesh.ask(node, &["CONFIG", "GET", key]).ok().and_then(|reply| reply.field(key)?.text());
    value.unwrap_or_default()
}

fn change_to(mesh: &Mesh, release: &str) {
    let report = mesh.ctl(0, &["compatibility", release]).expect("a report");
    assert_eq!(report["compatibility"], release, "{report}");
    until("all nodes have the value", PATIENCE, || (0..2).all(|node| setting(mesh, node, "compatibility") == release));
}

fn evicted_keys(mesh: &Mesh) -> u64 {
    (0..2).map(|node| mesh.info(node, "stats", "evicted_keys")).sum()
}

#[test]
fn a_cache_of_0_2_0_in_a_container_evicts_nothing_until_its_compatibility_is_raised() {
    const KEYS: usize = 200;
    let root = tempfile::tempdir().expect("a folder");
    // The fixture has the policy allkeys-lru. A new mesh would limit each of these nodes to 4 MiB.
    let mut mesh = upgraded("0.2.0-state", in_container(root.path()));
    let value = "v".repeat(100_000);
    let write_all = |mesh: &Mesh| {
        let mut client = connect(&mesh.nodes[0].client, 0);
        (0..KEYS).map(|key| ask(&mut client, &format!("SET key:{key} {value}"))).filter(|reply| reply == "OK").count()
    };
    assert_eq!(write_all(&mesh), KEYS);

    mesh.terminate(1);
    mesh.ended(1);
    mesh.restart(1);
    (0..2).for_each(|node| mesh.until_well(node, 2, PATIENCE));
    let mut client = connect(&mesh.nodes[1].client, 0);
    assert!((0..KEYS).all(|key| ask(&mut client, &format!("EXISTS key:{key}")) == "1"));
    assert_eq!([0, 1].map(|node| mesh.info(node, "memory", "maxmemory")), [0, 0]);
    assert_eq!(evicted_keys(&mesh), 0);
    assert!(!mesh.ctl(1, &["status"]).expect("a status").to_string().contains("memory-overcommitted"));

    let listing = Command::new(binary()).args(["ctl", "--at", &mesh.nodes[1].client, "compatibility"]).output();
    let listing = String::from_utf8(listing.expect("ctl starts").stdout).expect("text");
    assert!(listing.contains("compatibility is 0.2") && listing.contains("memory.max: 0B -> auto"), "{listing}");
    assert_eq!(setting(&mesh, 1, "compatibility"), "0.2", "listing changes nothing");

    change_to(&mesh, "0.4");
    assert_eq!([0, 1].map(|node| mesh.info(node, "memory", "maxmemory")), [4 * MIB; 2]);
    until("keys are evicted", PATIENCE, || write_all(&mesh) > 0 && evicted_keys(&mesh) > 0);
}

#[test]
fn the_clients_of_a_mesh_of_0_2_0_get_the_replies_and_events_that_they_had() {
    let mesh = upgraded("0.2.0-state", plan(2, 1).with("KEYVAL__CLIENT__LIST_SCOPE", "mesh"));
    let keys =
        "client.multi_key client.ordering groups.auto placement.follow_clients stream-node-max-bytes client.list_scope";
    let settings = |node| keys.split(' ').map(|key| setting(&mesh, node, key)).collect::<Vec<_>>().join(" ");
    for node in 0..2 {
        assert_eq!(settings(node), "split slot false false 0 mesh");
        assert!(finds_cluster(&mesh.nodes[node].client, RUEIDIS));
    }
    assert_cluster_port_reports_all_keys(&mesh, "PING");

    change_to(&mesh, "0.3");
    for node in 0..2 {
        assert_eq!(settings(node), "atomic causal true true 4096 mesh");
        assert!(!finds_cluster(&mesh.nodes[node].client, RUEIDIS));
    }
}

#[test]
fn a_juicefs_volume_of_0_3_0_still_finds_the_cluster_that_its_keys_are_named_for() {
    let mesh = upgraded("0.3.0-state", plan(2, 1));
    let is_cluster = |node: usize| {
        let (_, replies) = replay(&mesh.nodes[node].client, &format!("{GO_REDIS},CLUSTER INFO"));
        replies.last().is_some_and(|reply| reply.contains("cluster_state:"))
    };
    assert_eq!(setting(&mesh, 1, "compatibility"), "0.3");
    assert_eq!([0, 1].map(is_cluster), [true; 2]);
    assert!(!finds_cluster(&mesh.nodes[0].client, RUEIDIS), "0.3.0 has changed that default");
    change_to(&mesh, "0.4");
    assert_eq!([0, 1].map(is_cluster), [false; 2]);
    change_to(&mesh, "0.3");
    assert_eq!([0, 1].map(is_cluster), [true; 2]);
}

/// The Redis version that a node reports, which must be the same wherever a client looks.
fn redis_version(mesh: &Mesh, node: usize) -> Option<String> {
    let version = setting(mesh, node, "redis-version");
    let mut client = connect(&mesh.nodes[node].client, 0);
    let in_script = pinned::show(client.ask(&["EVAL", "return redis.REDIS_VERSION", "0"]).expect("a reply"));
    let agrees = in_script == version
        && ask(&mut client, "INFO server").contains(&format!("redis_version:{version}"))
        && ask(&mut client, "HELLO 2").contains(&format!(" version {version} "));
    agrees.then_some(version)
}

#[test]
fn a_mesh_of_0_4_0_stays_redis_7_for_its_clients_until_its_compatibility_is_raised() {
    let mesh = upgraded("0.4.0-state", plan(2, 1));
    change_to(&mesh, "0.4");
    let until_reported = |version: &str| {
        until("all nodes report the version", PATIENCE, || {
            (0..2).all(|node| redis_version(&mesh, node).is_some_and(|it| it == version))
        });
    };
    let mut admin = connect(&mesh.nodes[1].client, 0);
    let mut user = connect(&mesh.nodes[1].client, 0);
    pinned::expect(&mut admin, &[("ACL SETUSER app on nopass ~* +@read +@write", "OK")]);
    pinned::expect(&mut user, &[("AUTH app x", "OK"), ("FT.CREATE fresh PREFIX 1 fresh: SCHEMA t TEXT", "OK")]);
    until_reported("7.2.4");
    pinned::expect(&mut user, &[("FT.INFO absent", "-Unknown index name")]);
    assert!(ask(&mut admin, "ACL CAT write").contains("ft.create"));

    change_to(&mesh, "0.5");
    until_reported("8.4.0");
    pinned::expect(&mut admin, &[("FT.INFO absent", "-Index not found: absent: no such index")]);
    let denied = "-NOPERM User app has no permissions to run the 'ft.alter' command";
    pinned::expect(&mut user, &[("FT.SEARCH fresh *", "[0]"), ("FT.ALTER fresh SCHEMA ADD u TEXT", denied)]);
    assert!(!ask(&mut admin, "ACL CAT write").contains("ft.create"));
    assert!(ask(&mut admin, "COMMAND INFO ft._list").contains("[@admin @slow @search]"));

    pinned::expect(&mut admin, &[("CONFIG SET redis-version 7.4.1", "OK")]);
    until_reported("7.4.1");
}

#[test]
fn the_tools_follow_the_defaults_of_the_mesh_and_a_restore_brings_them_along() {
    let old = pinned::start(plan(1, 1));
    let new = pinned::start(plan(1, 1));
    let at = old.nodes[0].client.as_str();
    assert_eq!(old.ctl(0, &["compatibility", "0.2"]).expect("a report")["compatibility"], "0.2");
    assert_eq!(ask(&mut connect(at, 0), "SET name value"), "OK");
    let path = |name: &str| old.folder().join(name).to_str().expect("UTF-8").to_owned();
    for name in ["nightly.rdb", "nightly.jsonl.gz"] {
        keyval(&["ctl", "--at", at, "export", &path(name)]);
        assert!(fs::read_to_string(path(name)).is_ok_and(|text| text.starts_with('{')), "{name}");
    }
    keyval(&["ctl", "--at", at, "export", "--rdb", &path("asked.rdb")]);
    assert!(fs::read(path("asked.rdb")).is_ok_and(|bytes| bytes.starts_with(b"REDIS")));

    keyval(&["ctl", "--at", at, "backup", &path("backup")]);
    keyval(&["restore", &path("backup"), "--at", &new.nodes[0].client]);
    assert_eq!(setting(&new, 0, "compatibility"), "0.7");
    keyval(&["restore", &path("backup"), "--over", "--settings", "--at", &new.nodes[0].client]);
    assert_eq!(setting(&new, 0, "compatibility"), "0.2");
}
