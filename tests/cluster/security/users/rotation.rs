//! Changing the default user's password, and the warning about a setting that has no effect.

use std::fs;

use super::{PATIENCE, call, connect, expect, log_in};
use crate::client::Client;
use crate::mesh::{Mesh, Plan, until};

fn is_reported(client: &mut Client) -> bool {
    call(client, "MESH STATUS").contains("password-unused")
}

#[test]
fn a_password_that_the_default_user_overrides_is_reported_each_time_that_begins() {
    let mut mesh = Mesh::without_nodes(Plan::of(1, 1).with("KEYVAL__MESH__RANGES", "16"));
    let [users, password] = ["users.acl", "password"].map(|name| mesh.folder().join(name).display().to_string());
    fs::write(&users, "user default on >old-secret ~* +@all\n").expect("written");
    fs::write(&password, "old-secret").expect("written");
    mesh.add_with(0, &[("KEYVAL__ACL__FILE", &users), ("KEYVAL__CLIENT__PASSWORD_FILE", &password)]);
    let mut admin = log_in(&mesh, 0, "old-secret");
    until("the users are committed", PATIENCE, || call(&mut admin, "ACL LOAD") == "OK");
    assert!(!is_reported(&mut admin));

    mesh.kill(0);
    mesh.ended(0);
    fs::write(&password, "new-secret").expect("written");
    mesh.restart(0);
    let log = || fs::read_to_string(&mesh.nodes[0].log).expect("a log");
    let warnings = || log().matches("client.password_file has no effect on clients").count();
    until("the node warns", PATIENCE, || warnings() == 1);
    let mut admin = log_in(&mesh, 0, "old-secret");
    assert!(is_reported(&mut admin));

    until("another user is added", PATIENCE, || call(&mut admin, "ACL SETUSER app on") == "OK");
    expect(&mut admin, "ACL SETUSER default >new-secret", "OK");
    expect(&mut admin, "ACL SETUSER default <old-secret", "OK");
    expect(&mut connect(&mesh, 0), "AUTH new-secret", "OK");
    assert!(!is_reported(&mut admin));
    assert_eq!(warnings(), 1);

    expect(&mut admin, "ACL SETUSER default nopass", "OK");
    assert!(is_reported(&mut admin));
    until("the node warns again", PATIENCE, || warnings() == 2);
    assert!(!log().contains("old-secret") && !log().contains("new-secret"), "{}", log());
}
