//! Clients that guess the kind of server, or check what a sentinel has told them. Most tests replay a library's handshake in RESP2.

use std::time::Duration;

use crate::client::Client;
use crate::clients::programs::process::Program;
use crate::connections::sentinel::{agreed_primary, open_discovery_mesh};
use crate::mesh::{Mesh, until};
use crate::placement::pinned::{self, ask, expect, plan, show};

const PATIENCE: Duration = Duration::from_secs(60);
const NO_CLUSTER: &str = "-ERR This instance has cluster support disabled";
const CLUSTER_PROBES: [&str; 4] = ["CLUSTER SLOTS", "CLUSTER SHARDS", "CLUSTER NODES", "CLUSTER INFO"];
const PRIMARY_ROLE: &str = "[master 0 []]";

pub const RUEIDIS: &str = "HELLO 2,CLIENT SETINFO LIB-NAME rueidis,CLIENT SETINFO LIB-VER 1.0.60";
pub const GO_REDIS: &str = "hello 2,client setinfo LIB-NAME go-redis(go1.24),client setinfo LIB-VER 9.7.3";

/// What StackExchange.Redis sends to a data node.
const STACK_EXCHANGE: &str = "CLIENT SETNAME app,CLIENT SETINFO lib-name SE.Redis,CLIENT ID,CONFIG GET databases,\
                              SENTINEL MASTERS,INFO replication,INFO server,CLUSTER NODES";

/// What StackExchange.Redis sends to a sentinel.
const STACK_EXCHANGE_SENTINEL: &str = "HELLO 2,SENTINEL MASTERS,INFO replication,INFO server,PING";

fn connect(address: &str) -> Client {
    Client::connect(address, PATIENCE).expect("a connection")
}

/// Connects, and sends commands, which commas separate, in one write. Returns the connection and the replies.
pub fn replay(address: &str, handshake: &str) -> (Client, Vec<String>) {
    let lines: Vec<String> = handshake.split(',').map(str::to_owned).collect();
    let mut client = connect(address);
    client.send_lines(&lines).expect("a connection");
    let replies = lines.iter().map(|_| show(client.reply().expect("a reply"))).collect();
    (client, replies)
}

pub fn finds_cluster(address: &str, introduction: &str) -> bool {
    let (_, replies) = replay(address, &format!("{introduction},{}", CLUSTER_PROBES.join(",")));
    let probes = &replies[replies.len() - CLUSTER_PROBES.len()..];
    let is_cluster = probes.iter().all(|reply| !reply.starts_with('-'));
    assert!(is_cluster || probes.iter().all(|reply| reply == NO_CLUSTER), "{introduction}: {probes:?}");
    is_cluster
}

#[test]
fn clients_that_probe_find_a_standalone_server_on_the_client_port_only() {
    let mesh = pinned::start(plan(1, 1));
    let node = &mesh.nodes[0];
    for library in ["redis-py", "valkey-py", "ioredis", "Lettuce"] {
        assert!(finds_cluster(&node.client, &format!("CLIENT SETINFO LIB-NAME {library}")), "{library}");
    }
    for introduction in [
        STACK_EXCHANGE,
        "CLIENT SETINFO lib-name SE.Redis-aspnet-DC",
        "CLIENT SETNAME host(SE.Redis-v2.6.66.47313)",
        RUEIDIS,
        "CLIENT SETINFO LIB-NAME valkey",
        "client setname redisinsight-common-0a1b2c3d",
    ] {
        assert!(!finds_cluster(&node.client, introduction), "{introduction}");
        assert!(finds_cluster(&node.cluster, introduction), "{introduction}");
    }
    assert!(finds_cluster(&node.client, "PING"), "a refusal is not cached");

    let (mut client, replies) = replay(&node.client, STACK_EXCHANGE);
    assert!(replies[6].contains("redis_mode:standalone"), "{replies:?}");
    expect(&mut client, &[("MGET a b", "[nil nil]")]);

    let handshake = "client setname redisinsight-common,sentinel masters,sentinel get-master-addr-by-name mymaster";
    let (_, replies) = replay(&node.client, handshake);
    assert!(replies[1].starts_with("-ERR unknown command") && replies[2].starts_with('['), "{replies:?}");
}

#[test]
fn juicefs_finds_a_standalone_server_and_the_cluster_client_of_go_redis_its_slots() {
    let mesh = pinned::start(plan(1, 1));
    let last_reply = |address, command| replay(address, &format!("{GO_REDIS},{command}")).1.pop().expect("a reply");
    let node = &mesh.nodes[0];
    assert_eq!(last_reply(&node.client, "cluster info"), NO_CLUSTER);
    assert!(last_reply(&node.client, "cluster slots").starts_with("[[0 16383 "));
    assert!(last_reply(&node.cluster, "cluster info").contains("cluster_state:ok"));
}

#[test]
fn discovery_can_be_turned_off_or_given_to_all() {
    let mesh = pinned::start(plan(1, 1).with("KEYVAL__CLIENT__DISCOVERY", "off"));
    assert!(!finds_cluster(&mesh.nodes[0].client, "PING") && finds_cluster(&mesh.nodes[0].cluster, "PING"));
    let (_, replies) = replay(&mesh.nodes[0].client, STACK_EXCHANGE_SENTINEL);
    assert!(replies[1].starts_with("-ERR unknown command") && replies[3].contains("redis_mode:standalone"));
    drop(mesh);

    let mesh = pinned::start(plan(1, 1).with("KEYVAL__CLIENT__DISCOVERY", "all"));
    assert!(finds_cluster(&mesh.nodes[0].client, STACK_EXCHANGE));
}

fn roles(mesh: &Mesh) -> Vec<String> {
    mesh.nodes.iter().map(|node| ask(&mut connect(&node.client), "ROLE")).collect()
}

#[test]
fn sentinel_clients_find_the_roles_that_they_check() {
    let mesh = pinned::start(plan(3, 2).spread());
    replay(&mesh.nodes[0].client, STACK_EXCHANGE);
    assert_eq!(roles(&mesh), [PRIMARY_ROLE; 3], "the mesh has no Sentinel client yet");

    // Predis and rueidis send ROLE to the primary and to a replica.
    let replicas = || ask(&mut connect(&mesh.nodes[0].client), "SENTINEL slaves mymaster");
    until("both replicas are listed", PATIENCE, || replicas().matches(" flags slave ").count() == 2);
    let primary = agreed_primary(&mesh, &[0, 1, 2]);
    let replica_role = format!("[slave {} connected 0]", mesh.nodes[primary].client.replace(':', " "));
    let expected = [0, 1, 2].map(|node| if node == primary { PRIMARY_ROLE } else { replica_role.as_str() });
    until("the roles agree with the list", PATIENCE, || roles(&mesh) == expected);
    let replica = &mesh.nodes[mesh.others(primary)[0]];
    assert!(ask(&mut connect(&replica.cluster), "ROLE").starts_with("[master "));
    expect(&mut connect(&replica.client), &[("SET k v", "OK")]);

    let (mut sentinel, replies) = replay(&replica.client, STACK_EXCHANGE_SENTINEL);
    assert!(replies[3].contains("redis_mode:sentinel"), "{replies:?}");
    let address = format!("[{}]", mesh.nodes[primary].client.replace(':', " "));
    expect(&mut sentinel, &[("SENTINEL GET-MASTER-ADDR-BY-NAME shop", &address)]);
    let listed = ask(&mut sentinel, "SENTINEL REPLICAS shop");
    assert_eq!(
        listed.matches(" flags slave ").count(),
        2,
        "the client fails over quickly only to a node that it knows"
    );
    let (mut data, replies) = replay(&mesh.nodes[primary].client, STACK_EXCHANGE);
    assert!(replies[5].contains("role:master") && replies[6].contains("redis_mode:standalone"), "{replies:?}");
    expect(&mut data, &[("ROLE", PRIMARY_ROLE)]);
}

#[test]
fn lettuce_jedis_redisson_and_go_redis_need_no_login_with_open_discovery() {
    let mesh = open_discovery_mesh(">secret");
    let address = &mesh.nodes[agreed_primary(&mesh, &[0, 1, 2])].client;
    for handshake in [
        "HELLO 2,CLIENT SETINFO lib-name Lettuce,SENTINEL MASTER orders,SENTINEL REPLICAS orders,PSUBSCRIBE *",
        "CLIENT SETINFO LIB-NAME jedis,SENTINEL get-master-addr-by-name orders,SUBSCRIBE +switch-master",
        "PING,SENTINEL GET-MASTER-ADDR-BY-NAME orders,SENTINEL SLAVES orders,SENTINEL SENTINELS orders",
        "hello 2,sentinel get-master-addr-by-name orders,sentinel sentinels orders,\
         subscribe +switch-master +replica-reconf-done",
    ] {
        let (_, replies) = replay(address, handshake);
        assert!(replies.iter().all(|reply| !reply.starts_with('-') && reply != "[]"), "{handshake}: {replies:?}");
    }

    let (mut lettuce, _) = replay(address, "CLIENT SETINFO lib-name Lettuce,PSUBSCRIBE *");
    let (_, replies) = replay(address, "AUTH admin admin,PUBLISH news private,PUBLISH +switch-master public");
    assert_eq!(replies[1], "0");
    assert_eq!(show(lettuce.reply().expect("a message")), "[pmessage +switch-master +switch-master public]");
}

#[test]
#[ignore = "slow: make test-long"]
fn predis_reads_from_a_replica_and_writes_to_the_primary() {
    let Some(program) = Program::find("php/predis_sentinel.php") else { return };
    let mesh = pinned::start(plan(3, 2));
    mesh.until_settled(0, PATIENCE);
    let sentinels = mesh.nodes.iter().map(|node| node.client.as_str()).collect::<Vec<_>>().join(",");
    let output = program.start(&[], &[("SENTINELS", sentinels.as_str())], mesh.folder()).finish();
    assert_eq!(output, ["replica", "written"]);
}
