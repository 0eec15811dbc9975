//! Disaster recovery after a majority of the voters is permanently lost, including their data directories.

use std::fs;
use std::time::Duration;

use crate::mesh::{Mesh, Plan, until};

#[test]
fn three_of_five_directories_are_lost_and_the_mesh_runs_again() {
    let mut mesh = Mesh::of(Plan::of(5, 2).hasty());
    mesh.until_settled(0, Duration::from_secs(60));
    mesh.ask(0, &["SET", "color", "blue"]).expect("a reply");
    let left = mesh.holders(0, "color")[0];
    let other = mesh.others(left)[0];
    let lost: Vec<usize> = mesh.others(left).into_iter().filter(|node| *node != other).collect();
    let listed = mesh.ctl(left, &["recover", "--list"]).expect("an answer");
    let version = listed[0]["version"].to_string();
    let refused = mesh.ctl(left, &["recover", "--use", &version]).expect("an answer");
    assert!(refused["error"].as_str().is_some_and(|why| why.contains("there is nothing to recover")), "{refused}");

    for node in &lost {
        mesh.kill(*node);
        fs::remove_dir_all(&mesh.nodes[*node].data_dir).expect("it had one");
    }
    let mut newest = 0;
    until("no node knows a commander", Duration::from_secs(20), || {
        let listed = mesh.ctl(left, &["recover", "--list"]).expect("an answer");
        let known = listed.as_array().expect("a list").iter();
        newest = known.clone().filter_map(|node| node["version"].as_u64()).max().expect("two are left");
        known.filter(|node| node["commander"].is_null()).count() == 5
    });
    let done = mesh.ctl(left, &["recover", "--use", &newest.to_string()]).expect("an answer");
    assert!(done["lines"].is_array(), "{done}");
    lost.iter().for_each(|node| mesh.restart(*node));
    mesh.until_well(left, 5, Duration::from_secs(60));
    let read = mesh.ask(left, &["GET", "color"]).expect("a reply");
    assert_eq!(read.text().as_deref(), Some("blue"));
}
