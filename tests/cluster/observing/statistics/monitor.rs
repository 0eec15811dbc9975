//! `MONITOR`.

use super::{PATIENCE, keys_headed_by, pipeline, settled_mesh};
use crate::client::Client;
use crate::mesh::until;
use crate::placement::pinned::{ask, connect, expect, plan, start};

fn monitor(address: &str) -> Client {
    let mut client = connect(address, 0);
    expect(&mut client, &[("MONITOR", "OK")]);
    client
}

/// The next line that mentions a text, without its time.
fn next_with(monitor: &mut Client, text: &str) -> String {
    let mut lines = std::iter::repeat_with(|| monitor.reply().expect("a line").text().expect("text"));
    let line = lines.find(|line| line.contains(text)).expect("the lines do not end");
    line.split_once(' ').expect("a time").1.into()
}

#[test]
fn the_client_port_shows_each_command_of_the_mesh_once_and_the_cluster_port_those_of_its_node() {
    let mesh = settled_mesh();
    let key = keys_headed_by(&mesh, 2).remove(0);
    let mut clients = [0, 1].map(|node| connect(&mesh.nodes[node].client, 0));
    let (mut of_mesh, mut of_node) = (monitor(&mesh.nodes[0].client), monitor(&mesh.nodes[0].cluster));
    for node in [1, 0] {
        pipeline(&mut clients[node], (0..100).map(|number| format!("SET k{number} from{node}")));
        for number in 0..100 {
            let line = next_with(&mut of_mesh, "\"SET\"");
            assert!(
                line.starts_with("[0 127.0.0.1:") && line.ends_with(&format!("\"k{number}\" \"from{node}\"")),
                "{line}"
            );
        }
    }
    assert!(next_with(&mut of_node, "\"SET\"").ends_with("\"k0\" \"from0\""));
    expect(&mut clients[1], &[(&format!("EVAL return(redis.call('STRLEN',KEYS[1])) 1 {key}"), "5")]);
    assert_eq!(next_with(&mut of_mesh, " lua]"), format!("[0 lua] \"STRLEN\" \"{key}\""));
}

#[test]
fn a_monitor_needs_permission_and_is_disconnected_if_it_does_not_read() {
    let mesh = start(plan(1, 1).with("KEYVAL__CLIENT__OUTPUT_LIMIT", "1MiB"));
    let mut client = connect(&mesh.nodes[0].client, 0);
    expect(&mut client, &[("ACL SETUSER app on >p ~* &* +@all -@admin", "OK")]);
    let mut app = connect(&mesh.nodes[0].client, 0);
    expect(&mut app, &[("AUTH app p", "OK")]);
    assert!(ask(&mut app, "MONITOR").starts_with("-NOPERM"));
    assert_eq!(mesh.info(0, "stats", "acl_access_denied_cmd"), 1);
    let _idle = monitor(&mesh.nodes[0].client);
    until("the monitor is listed", PATIENCE, || ask(&mut client, "CLIENT LIST").contains(" flags=O "));
    until("the monitor is disconnected", PATIENCE, || {
        pipeline(&mut client, (0..20).map(|_| format!("SET k {}", "v".repeat(30_000))));
        !ask(&mut client, "CLIENT LIST").contains(" flags=O ")
    });
}
