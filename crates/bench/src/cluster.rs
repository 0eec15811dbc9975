//! Creates and reshards a Redis Cluster with `redis-cli --cluster`.

use std::time::Duration;

use super::machine::{self, Cores};
use super::servers::{self, Folder, Peer};
use keyval_client::Client;
use keyval_messages::client::Reply;
use keyval_types::SLOTS;

/// How long a cluster may take to be laid out.
const READY: Duration = Duration::from_secs(60);

/// How long its tool may take: it waits for ever for nodes that do not agree. A reshard takes some tens of seconds.
const MANAGED: Duration = Duration::from_secs(300);

/// Three nodes that hold keys, with so many replicas each; none where it is not installed.
pub(super) fn of_three(replicas: u8, folder: &Folder, cores: &Cores) -> Result<Option<Peer>, String> {
    let Some(nodes) = start(3 * (usize::from(replicas) + 1), folder, cores)? else { return Ok(None) };
    let replicas = replicas.to_string();
    let doors: Vec<&str> = nodes.doors.iter().map(String::as_str).collect();
    manage("create", &[&doors[..], &["--cluster-replicas", &replicas]].concat(), folder)?;
    servers::until(READY, || doors.iter().try_for_each(|door| is_settled(door, &replicas)))?;
    Ok(Some(nodes))
}

/// Two nodes, of which the first has all slots; none where it is not installed.
pub(super) fn with_a_new_node(folder: &Folder, cores: &Cores) -> Result<Option<Peer>, String> {
    let Some(nodes) = start(2, folder, cores)? else { return Ok(None) };
    let (host, port) = nodes.doors[0].rsplit_once(':').expect("a door has a port");
    servers::ask(&nodes.doors[0], &["CLUSTER", "ADDSLOTSRANGE", "0", &(SLOTS - 1).to_string()])?;
    servers::ask(&nodes.doors[1], &["CLUSTER", "MEET", host, port])?;
    servers::until(READY, || nodes.doors.iter().try_for_each(|door| is_settled(door, "0")))?;
    Ok(Some(nodes))
}

/// Moves a third of all slots to the second of these. Gives how many keys that has then.
pub(super) fn reshard(nodes: &Peer, folder: &Folder) -> Result<u64, String> {
    let (to, slots) = (servers::text(servers::ask(&nodes.doors[1], &["CLUSTER", "MYID"])?), (SLOTS / 3).to_string());
    let which = ["--cluster-from", "all", "--cluster-to", &to, "--cluster-slots", &slots];
    // All keys of a slot at once: the ten that it takes by itself make it a third slower.
    manage("reshard", &[&[nodes.doors[0].as_str(), "--cluster-pipeline", "1000"], &which[..]].concat(), folder)?;
    match servers::ask(&nodes.doors[1], &["DBSIZE"])? {
        Reply::Integer(keys @ 1..) => Ok(keys.unsigned_abs()),
        other => Err(format!("after redis-cli --cluster reshard DBSIZE of the new node is {other:?}")),
    }
}

/// What is not installed, where there is no cluster.
pub(super) fn missing() -> &'static str {
    if matches!(servers::find_server("redis"), Ok(Some(_))) { "redis-cli" } else { "redis-server" }
}

/// So many nodes that know nothing of each other; none where Redis or its tool is not installed.
fn start(count: usize, folder: &Folder, cores: &Cores) -> Result<Option<Peer>, String> {
    if machine::find("redis-cli").is_none() {
        return Ok(None);
    }
    let settings = ["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0", "--cluster-node-timeout", "15000"];
    let nodes: Result<Option<Vec<_>>, _> =
        (0..count).map(|_| servers::redis("redis", folder, &settings, cores)).collect();
    Ok(nodes?.map(|nodes| servers::together("redis cluster", nodes)))
}

fn manage(what: &str, arguments: &[&str], folder: &Folder) -> Result<(), String> {
    servers::run("redis-cli", &[&["--cluster", what], arguments, &["--cluster-yes"]].concat(), folder, MANAGED)
}

/// Knows that all slots are served, and has its replicas, or is one that is up to date.
fn is_settled(door: &str, replicas: &str) -> Result<(), String> {
    let state = servers::field(&servers::text(servers::ask(door, &["CLUSTER", "INFO"])?), "cluster_state");
    let info = servers::text(servers::ask(door, &["INFO", "replication"])?);
    let is_well = match servers::field(&info, "role").as_str() {
        "slave" => servers::field(&info, "master_link_status") == "up",
        _ => servers::field(&info, "connected_slaves") == replicas && are_reached(door, replicas)?,
    };
    if state == "ok" && is_well {
        Ok(())
    } else {
        Err(format!("Redis Cluster at {door} is not ready: {state}, {info}"))
    }
}

/// Whether a write reaches so many replicas. One that is called online gets none until it has spoken, up to a second later.
fn are_reached(door: &str, replicas: &str) -> Result<bool, String> {
    let ask = || {
        let mut client = Client::connect(door, None, READY)?;
        client.call(&["FLUSHALL"])?;
        client.call(&["WAIT", replicas, "1000"])
    };
    let reply = ask().map_err(|error| error.to_string())?;
    Ok(matches!(reply, Reply::Integer(reached) if reached.to_string() == replicas))
}
