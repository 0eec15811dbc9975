//! A mesh that has kept the defaults of an earlier release takes the present ones, without losing a key or widening a user's rights.
//!
//! `tests/fixtures/generate-defaults.sh` made the fixtures with release 0.7.0.

use std::fs;
use std::path::Path;
use std::time::Duration;

use super::fixture::unpack;
use super::releases::V0_7;
use super::rolling::{assert_exits_with, replace};
use crate::copying::backup::keyval;
use crate::memory::container::set_limit;
use crate::mesh::{Mesh, Plan, binary, until};
use crate::placement::pinned::{self, ask, connect, expect, plan};

const PATIENCE: Duration = Duration::from_secs(120);
const MIB: u64 = 1 << 20;

/// The fixtures have this many keys of 100 kB.
const KEYS: usize = 200;

/// Starts this build on the data directory of a fixture.
fn start(compatibility: &str, plan: Plan) -> Mesh {
    let mut mesh = Mesh::without_nodes(plan.with("KEYVAL__ARCHIVE__MODE", "behind"));
    unpack(&format!("0.7.0-defaults-{compatibility}"), mesh.folder());
    mesh.add(0);
    mesh
}

fn in_container(root: &Path, limit: u64) -> Plan {
    set_limit(root, &limit.to_string());
    plan(1, 1).with("KEYVAL_CGROUP_ROOT", root.to_str().expect("UTF-8")).with("KEYVAL__NODE__WORKERS", "1")
}

fn setting(mesh: &Mesh, node: usize, key: &str) -> String {
    let value = mesh.ask(node, &["CONFIG", "GET", key]).ok().and_then(|reply| reply.field(key)?.text());
    value.unwrap_or_default()
}

fn assert_has_every_key(mesh: &Mesh) {
    // A node above its memory limit is not healthy.
    until("the keys are served", PATIENCE, || {
        mesh.ask(0, &["EXISTS", "key:0"]).is_ok_and(|it| pinned::show(it) == "1")
    });
    let mut client = connect(&mesh.nodes[0].client, 0);
    assert!((0..KEYS).all(|key| ask(&mut client, &format!("STRLEN key:{key}")) == "100000"));
    assert_eq!(mesh.info(0, "stats", "evicted_keys"), 0);
    assert_eq!(setting(mesh, 0, "compatibility"), "0.7");
}

#[test]
fn a_mesh_of_0_2_with_more_data_than_its_derived_limit_keeps_every_key() {
    let root = tempfile::tempdir().expect("a folder");
    let mesh = start("0.2", in_container(root.path(), 32 * MIB).with("KEYVAL__MEMORY__COMPRESS", "off"));
    assert_has_every_key(&mesh);
    assert_eq!(mesh.info(0, "memory", "maxmemory"), 4 * MIB);
    until("writes are refused", PATIENCE, || {
        ask(&mut connect(&mesh.nodes[0].client, 0), "SET more 1").starts_with("-OOM")
    });
    assert_has_every_key(&mesh);
}

#[test]
fn a_cache_of_0_2_asks_for_a_limit_before_it_could_evict() {
    let root = tempfile::tempdir().expect("a folder");
    let mut mesh = start("0.2", in_container(root.path(), 4096 * MIB).with("KEYVAL__MEMORY__POLICY", "allkeys-lru"));
    assert_exits_with(&mut mesh, 0, "set memory.max");
    mesh.nodes[0].settings.insert("KEYVAL__MEMORY__MAX".into(), "0B".into());
    mesh.restart(0);
    assert_has_every_key(&mesh);
}

#[test]
fn an_upgraded_cache_takes_its_hosts_limit_only_once_its_data_fits() {
    let root = tempfile::tempdir().expect("a folder");
    let plan =
        in_container(root.path(), 1 << 40).with("KEYVAL__MEMORY__COMPRESS", "off").with("KEYVAL__MEMORY__MAX", "auto");
    fs::write(root.path().join("proc/meminfo"), "MemTotal:          32768 kB\n").expect("written");
    let mut mesh = start("0.4", plan.with("KEYVAL__MEMORY__POLICY", "allkeys-lru"));
    let marker = mesh.nodes[0].data_dir.join("unlimited");
    assert_has_every_key(&mesh);
    until("the node has noted that it has no limit", PATIENCE, || marker.exists());
    mesh.terminate(0);
    mesh.ended(0);
    mesh.restart(0);
    assert_has_every_key(&mesh);
    assert_eq!(mesh.info(0, "memory", "maxmemory"), 0);
    expect(&mut connect(&mesh.nodes[0].client, 0), &[("FLUSHALL", "OK")]);
    until("the node has its host's limit", PATIENCE, || mesh.info(0, "memory", "maxmemory") == 4 * MIB);
    assert!(!marker.exists());
}

/// `reader` has `+@all -@write`, and `writer` has `+@read +@write`.
fn assert_users_keep_their_commands(mesh: &Mesh) {
    let client = &mut connect(&mesh.nodes[0].client, 0);
    for command in ["FT.CREATE fresh SCHEMA t TEXT", "FT.ALTER fresh SCHEMA ADD u TEXT", "FT.ALIASADD other fresh"] {
        assert!(ask(client, &format!("ACL DRYRUN reader {command}")).contains("no permissions"), "{command}");
        expect(client, &[(&format!("ACL DRYRUN writer {command}"), "OK")]);
    }
    expect(client, &[("AUTH reader fixture", "OK"), ("FT._LIST", "[]")]);
    assert!(ask(client, "FT.CREATE fresh SCHEMA t TEXT").starts_with("-NOPERM"));
}

#[test]
fn the_users_of_a_mesh_of_0_4_gain_and_lose_no_command_also_when_they_are_restored() {
    let mesh = start("0.4", plan(1, 1));
    assert_has_every_key(&mesh);
    assert_users_keep_their_commands(&mesh);
    assert!(
        ask(&mut connect(&mesh.nodes[0].client, 0), "MESH CONFIGURE compatibility 0.4").contains("cannot be changed")
    );

    drop(mesh);
    let mesh = pinned::start(plan(1, 1));
    let fixture = tempfile::tempdir().expect("a folder");
    unpack("0.7.0-defaults-0.4", fixture.path());
    let backup = fixture.path().join("backup");
    keyval(&["restore", backup.to_str().expect("UTF-8"), "--all", "--at", &mesh.nodes[0].client]);
    assert_has_every_key(&mesh);
    assert_users_keep_their_commands(&mesh);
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
fn an_upgraded_mesh_reports_redis_8_unless_a_version_is_set() {
    let mesh = start("0.4", plan(1, 1));
    mesh.until_well(0, 1, PATIENCE);
    assert_eq!(redis_version(&mesh, 0).as_deref(), Some("8.4.0"));
    let client = &mut connect(&mesh.nodes[0].client, 0);
    expect(client, &[("FT.INFO absent", "-Index not found: absent: no such index")]);
    assert!(!ask(client, "ACL CAT write").contains("ft.create"));
    assert!(ask(client, "COMMAND INFO ft._list").contains("[@admin @slow @search]"));
    expect(client, &[("CONFIG SET redis-version 7.2.4", "OK")]);
    until("the node reports the version", PATIENCE, || redis_version(&mesh, 0).is_some_and(|it| it == "7.2.4"));
    expect(client, &[("FT.INFO absent", "-Unknown index name")]);
}

#[test]
#[ignore = "upgrade: make test-long"]
fn a_node_exits_beside_0_7_0_until_that_has_raised_its_compatibility() {
    const ADVICE: &str = "keyval ctl compatibility 0.7";
    let mut mesh = Mesh::without_nodes(plan(3, 2).with("KEYVAL__ARCHIVE__MODE", "behind"));
    mesh.binary = V0_7.binary();
    for _ in 0..3 {
        mesh.add(0);
    }
    let until_all_well = |mesh: &Mesh| (0..3).for_each(|node| mesh.until_well(node, 3, PATIENCE));
    let configure = |mesh: &Mesh, value: &str| {
        mesh.ask(0, &["MESH", "CONFIGURE", "compatibility", value]).expect("a reply");
        until("the value is committed", PATIENCE, || setting(mesh, 0, "compatibility") == value);
    };
    until_all_well(&mesh);
    expect(&mut connect(&mesh.nodes[0].client, 0), &[("SET key value", "OK")]);
    configure(&mesh, "0.5");

    replace(&mut mesh, 1, binary().as_ref());
    assert_exits_with(&mut mesh, 1, ADVICE);
    // The node's own log still has the lower value when it starts again.
    configure(&mesh, "0.7");
    mesh.restart(1);
    until_all_well(&mesh);
    expect(&mut connect(&mesh.nodes[1].client, 0), &[("GET key", "value")]);
}
