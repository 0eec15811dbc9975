//! Creates and reshards a cluster of Redis or Valkey, with `--cluster` of its command-line client.

use std::path::PathBuf;
use std::time::Duration;

use super::machine::{self, Cores};
use super::servers::{self, Folder, Peer};
use keyval_client::Client;
use keyval_messages::client::Reply;
use keyval_types::SLOTS;

/// How long a cluster may take to form.
const READY_TIMEOUT: Duration = Duration::from_secs(60);

/// The time limit for `redis-cli --cluster`, which waits forever for nodes that disagree. A reshard takes tens of seconds.
const CLI_TIMEOUT: Duration = Duration::from_secs(300);

/// Starts so many primaries of "redis" or "valkey" with `replicas` replicas each. None if that server is not installed.
pub(super) fn of_primaries(
    name: &str,
    primaries: usize,
    replicas: u8,
    options: &[&str],
    folder: &Folder,
    cores: &Cores,
) -> Result<Option<Peer>, String> {
    let Some(nodes) = start(name, primaries * (usize::from(replicas) + 1), options, folder, cores)? else {
        return Ok(None);
    };
    let replicas = replicas.to_string();
    let addresses: Vec<&str> = nodes.addresses.iter().map(String::as_str).collect();
    manage(name, "create", &[&addresses[..], &["--cluster-replicas", &replicas]].concat(), folder)?;
    servers::until(READY_TIMEOUT, || addresses.iter().try_for_each(|address| is_settled(address, &replicas)))?;
    Ok(Some(nodes))
}

/// Starts two nodes, of which the first has all slots. None if Redis is not installed.
pub(super) fn with_a_new_node(folder: &Folder, cores: &Cores) -> Result<Option<Peer>, String> {
    let Some(nodes) = start("redis", 2, &[], folder, cores)? else { return Ok(None) };
    let (host, port) = nodes.addresses[0].rsplit_once(':').expect("an address has a port");
    servers::ask(&nodes.addresses[0], &["CLUSTER", "ADDSLOTSRANGE", "0", &(SLOTS - 1).to_string()])?;
    servers::ask(&nodes.addresses[1], &["CLUSTER", "MEET", host, port])?;
    servers::until(READY_TIMEOUT, || nodes.addresses.iter().try_for_each(|address| is_settled(address, "0")))?;
    Ok(Some(nodes))
}

/// Moves a third of the slots to the second node, and returns that node's key count.
pub(super) fn reshard(nodes: &Peer, folder: &Folder) -> Result<u64, String> {
    let (to, slots) =
        (servers::text(servers::ask(&nodes.addresses[1], &["CLUSTER", "MYID"])?), (SLOTS / 3).to_string());
    let which = ["--cluster-from", "all", "--cluster-to", &to, "--cluster-slots", &slots];
    // Move all keys of a slot at once. The default of ten at a time is a third slower.
    manage(
        "redis",
        "reshard",
        &[&[nodes.addresses[0].as_str(), "--cluster-pipeline", "1000"], &which[..]].concat(),
        folder,
    )?;
    match servers::ask(&nodes.addresses[1], &["DBSIZE"])? {
        Reply::Integer(keys @ 1..) => Ok(keys.unsigned_abs()),
        other => Err(format!("after redis-cli --cluster reshard DBSIZE of the new node is {other:?}")),
    }
}

/// The name of the missing program, when no cluster could be started.
pub(super) fn missing(name: &str) -> String {
    format!("{name}-{}", if matches!(servers::find_server(name), Ok(Some(_))) { "cli" } else { "server" })
}

/// The command-line client beside the server, or else the one on the `PATH`.
fn find_cli(name: &str) -> Result<Option<PathBuf>, String> {
    let cli = format!("{name}-cli");
    let beside = servers::find_server(name)?.map(|server| server.with_file_name(&cli));
    Ok(beside.filter(|path| path.is_file()).or_else(|| machine::find(&cli)))
}

/// Starts `count` nodes that are not yet connected. None if the server or its client is not installed.
fn start(name: &str, count: usize, options: &[&str], folder: &Folder, cores: &Cores) -> Result<Option<Peer>, String> {
    if find_cli(name)?.is_none() {
        return Ok(None);
    }
    let common = ["--cluster-enabled", "yes", "--repl-diskless-sync-delay", "0", "--cluster-node-timeout", "15000"];
    let options = [&common[..], options].concat();
    let nodes: Result<Option<Vec<_>>, _> = (0..count).map(|_| servers::redis(name, folder, &options, cores)).collect();
    Ok(nodes?.map(|nodes| servers::together(&format!("{name} cluster"), nodes)))
}

fn manage(name: &str, what: &str, arguments: &[&str], folder: &Folder) -> Result<(), String> {
    let cli = find_cli(name)?.ok_or_else(|| format!("{name}-cli is not installed"))?;
    servers::run(&cli, &[&["--cluster", what], arguments, &["--cluster-yes"]].concat(), folder, CLI_TIMEOUT)
}

/// Checks that a node sees all slots served, and is either a primary with all its replicas or an up-to-date replica.
fn is_settled(address: &str, replicas: &str) -> Result<(), String> {
    let state = servers::field(&servers::text(servers::ask(address, &["CLUSTER", "INFO"])?), "cluster_state");
    let info = servers::text(servers::ask(address, &["INFO", "replication"])?);
    let is_well = match servers::field(&info, "role").as_str() {
        "slave" => servers::field(&info, "master_link_status") == "up",
        _ => servers::field(&info, "connected_slaves") == replicas && are_reached(address, replicas)?,
    };
    if state == "ok" && is_well {
        Ok(())
    } else {
        Err(format!("the cluster node at {address} is not ready: {state}, {info}"))
    }
}

/// Whether a write reaches this many replicas. An `online` replica gets no writes until its first ack, up to a second later.
fn are_reached(address: &str, replicas: &str) -> Result<bool, String> {
    let ask = || {
        let mut client = Client::connect(address, None, READY_TIMEOUT)?;
        client.call(&["FLUSHALL"])?;
        client.call(&["WAIT", replicas, "1000"])
    };
    let reply = ask().map_err(|error| error.to_string())?;
    Ok(matches!(reply, Reply::Integer(reached) if reached.to_string() == replicas))
}
