//! Users on real nodes: they hold everywhere, changes reach open connections, and logins are guarded.

mod every_path;
mod hidden_names;
mod logins;
mod rotation;

use std::fs;
use std::time::Duration;

use crate::client::{Client, Reply};
use crate::mesh::{Mesh, Plan, until};

const PATIENCE: Duration = Duration::from_secs(60);

/// Starts the nodes one by one, so that they can be restarted while the default user is locked.
fn mesh_of(plan: Plan, nodes: usize) -> Mesh {
    let plan = plan
        .with("KEYVAL__MESH__RANGES", "16")
        .with("KEYVAL__NODE__WORKERS", "2")
        .with("KEYVAL__FAILURE_TIMEOUT", "2s")
        .with("KEYVAL__CLIENT__PARK", "10s");
    let mut mesh = Mesh::without_nodes(plan.hasty());
    for count in 1..=nodes {
        mesh.add(0);
        mesh.until_well(0, count, PATIENCE);
    }
    mesh.until_settled(0, PATIENCE);
    mesh
}

fn connect(mesh: &Mesh, node: usize) -> Client {
    let mut client = None;
    until("the node listens", PATIENCE, || {
        client = Client::connect(&mesh.nodes[node].client, PATIENCE).ok();
        client.is_some()
    });
    client.expect("connected")
}

fn log_in(mesh: &Mesh, node: usize, credentials: &str) -> Client {
    let mut client = connect(mesh, node);
    until("the login is accepted", PATIENCE, || call(&mut client, &format!("AUTH {credentials}")) == "OK");
    client
}

fn show(reply: Reply) -> String {
    match reply {
        Reply::Error(text) => text,
        Reply::Array(elements) => elements.into_iter().map(show).collect::<Vec<_>>().join(" "),
        scalar => scalar.text().unwrap_or_else(|| "nil".into()),
    }
}

fn call(client: &mut Client, line: &str) -> String {
    show(client.ask(&line.split(' ').collect::<Vec<_>>()).expect("a reply"))
}

#[track_caller]
fn expect(client: &mut Client, line: &str, prefix: &str) {
    let reply = call(client, line);
    assert!(reply.starts_with(prefix), "{line}: {reply}");
}

#[track_caller]
fn assert_closed(client: &mut Client) {
    assert_eq!(client.reply().map_err(|error| error.kind()), Err(std::io::ErrorKind::UnexpectedEof));
}

#[test]
fn users_hold_from_the_first_command_on_a_joiner_and_after_restarts() {
    let mut mesh = mesh_of(Plan::of(3, 3).with("KEYVAL__MESH__SECRET", "secret"), 3);
    mesh.kill(2);
    let mut admin = connect(&mesh, 0);
    until("there is a commander", PATIENCE, || call(&mut admin, "ACL SETUSER app on >p ~app:* +get +set") == "OK");
    expect(&mut admin, "ACL SETUSER default >root", "OK");
    let assert_guarded = |mesh: &Mesh, node: usize| {
        let mut stranger = connect(mesh, node);
        until("the node knows the users", PATIENCE, || {
            let reply = call(&mut stranger, "SET secret stolen");
            assert!(["NOAUTH", "CLUSTERDOWN", "TRYAGAIN"].iter().any(|code| reply.starts_with(code)), "{reply}");
            reply.starts_with("NOAUTH")
        });
        let mut app = log_in(mesh, node, "app p");
        expect(&mut app, "GET secret", "NOPERM");
        until("the range is served", PATIENCE, || call(&mut app, "SET app:1 v") == "OK");
    };
    mesh.restart(2);
    assert_guarded(&mesh, 2);
    let joiner = mesh.add(0);
    assert_guarded(&mesh, joiner);
    mesh.kill_all();
    (0..4).for_each(|node| mesh.restart(node));
    (0..4).for_each(|node| assert_guarded(&mesh, node));
}

#[test]
fn a_change_reaches_the_open_connections_of_another_node() {
    let mesh = mesh_of(Plan::of(2, 2), 2);
    let mut admin = connect(&mesh, 0);
    expect(&mut admin, "ACL SETUSER app on >p ~* &* +@all", "OK");
    let [mut idle, mut queued, mut blocked, mut revoked, mut kept] = [(); 5].map(|()| log_in(&mesh, 1, "app p"));
    expect(&mut revoked, "SUBSCRIBE old", "subscribe");
    expect(&mut kept, "SUBSCRIBE new", "subscribe");
    for line in ["MULTI", "SET {t}old 1", "SET {t}new 1", "EVAL return(redis.pcall('get','{t}old')) 1 {t}new"] {
        call(&mut queued, line);
    }
    blocked.send(&["BLPOP", "list", "0"]).expect("sent");
    until("the client is blocked", PATIENCE, || mesh.info(1, "clients", "blocked_clients") == 1);

    expect(&mut admin, "ACL SETUSER app off resetkeys ~*new resetchannels &new", "OK");
    assert_closed(&mut revoked);
    assert_eq!(show(blocked.reply().expect("a reply")), "NOPERM No permissions to access a key");
    let replies = call(&mut queued, "EXEC");
    assert!(
        replies.starts_with("NOPERM ACLs rules changed") && replies.contains("keys OK ERR ACL failure"),
        "{replies}"
    );
    expect(&mut idle, "GET {t}old", "NOPERM");
    expect(&mut idle, "GET {t}new", "1");
    expect(&mut admin, "PUBLISH new hello", "1");
    assert_eq!(show(kept.reply().expect("a message")), "message new hello");
    expect(&mut connect(&mesh, 1), "ACL LOG 1", "count 1 reason key context toplevel object {t}old username app");
    drop(revoked);
    until("four clients are left", PATIENCE, || {
        call(&mut connect(&mesh, 1), "CLIENT LIST USER app").matches("user=app").count() == 4
    });

    expect(&mut idle, "ACL DELUSER app", "1");
    [idle, queued, blocked, kept].iter_mut().for_each(assert_closed);
}

#[test]
fn concurrent_changes_of_one_user_on_different_nodes_all_apply() {
    let mesh = mesh_of(Plan::of(2, 2), 2);
    let mut clients = [0, 1].map(|node| connect(&mesh, node));
    for number in 0..20 {
        clients[number % 2].send(&["ACL", "SETUSER", "app", &format!("(~key{number})")]).expect("sent");
    }
    (0..20).for_each(|number| assert_eq!(show(clients[number % 2].reply().expect("a reply")), "OK"));
    expect(&mut clients[0], "ACL SETUSER app (~key) +nope", "ERR");
    assert_eq!(call(&mut clients[1], "ACL GETUSER app").matches("~key").count(), 20);
}

#[test]
fn an_acl_file_is_loaded_at_the_first_start_and_on_demand() {
    let mut mesh = Mesh::without_nodes(Plan::of(1, 1).with("KEYVAL__MESH__RANGES", "16"));
    let path = mesh.folder().join("users.acl");
    fs::write(&path, "user default off\nuser admin on >a ~* +@all -debug\nuser app on >p +ping\n").expect("written");
    mesh.add_with(0, &[("KEYVAL__ACL__FILE", path.to_str().expect("UTF-8"))]);
    let reply = call(&mut connect(&mesh, 0), "SET k v");
    assert!(reply.starts_with("NOAUTH") || reply.starts_with("CLUSTERDOWN This node is joining"), "{reply}");
    let (mut admin, mut app) = (log_in(&mesh, 0, "admin a"), log_in(&mesh, 0, "app p"));
    expect(&mut admin, "ACL SAVE", "OK");
    let saved = fs::read_to_string(&path).expect("a file");
    assert_eq!(saved.lines().collect::<Vec<_>>().join(" "), call(&mut admin, "ACL LIST"));
    assert_eq!(call(&mut admin, "ACL GENPASS 33").len(), 9);

    fs::write(&path, "user new on +nope\n").expect("written");
    assert!(call(&mut admin, "ACL LOAD").contains("users.acl:1: Error in applying operation '+nope'"));
    expect(&mut app, "PING", "PONG");
    fs::write(&path, saved.replace("user app", "user new")).expect("written");
    expect(&mut admin, "ACL LOAD", "OK");
    assert_eq!(call(&mut admin, "ACL USERS"), "admin default new");
    assert_closed(&mut app);

    mesh.kill(0);
    fs::write(&path, "nonsense").expect("written");
    mesh.restart(0);
    until("the node names the file", PATIENCE, || {
        fs::read_to_string(&mesh.nodes[0].log).is_ok_and(|log| log.contains("users.acl:1: A line should start"))
    });
    until("the node exits", PATIENCE, || mesh.is_gone(0));
}

#[test]
fn a_failed_acl_save_says_where_the_file_belongs() {
    let mut mesh = Mesh::without_nodes(Plan::of(1, 1).with("KEYVAL__MESH__RANGES", "16"));
    let folder = tempfile::tempdir().expect("a folder");
    let path = folder.path().join("users.acl");
    fs::write(&path, "user admin on >a ~* +@all\n").expect("written");
    mesh.add_with(0, &[("KEYVAL__ACL__FILE", path.to_str().expect("UTF-8"))]);
    let mut admin = log_in(&mesh, 0, "admin a");
    // Permissions would not stop root.
    folder.close().expect("removed");
    let reply = call(&mut admin, "ACL SAVE");
    assert!(reply.starts_with("ERR cannot write") && reply.contains("/etc/keyval/acl"), "{reply}");
}
