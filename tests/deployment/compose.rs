//! Local processes that run the services of docker-compose.yml through drains and reboots.

use std::fs;

use serde_json::Value;

use crate::container::{Container, Environment};
use crate::support::{in_checkout, parse_yaml, take_turn, text, until};

const NAMES: [&str; 3] = ["drone-1", "drone-2", "founder"];
const DRAINED_FILE: &str = "/var/lib/keyval/drained";

fn read(file: &str) -> Value {
    parse_yaml(&fs::read_to_string(in_checkout(file)).expect("a readable file")).remove(0)
}

fn container(number: usize, settings: &[(&str, &str)]) -> Container {
    let service = NAMES[number].split('-').next().expect("a name");
    let compose = read("docker/docker-compose.yml");
    let variables = compose["services"][service]["environment"].as_object().expect("a map");
    let mut environment: Environment =
        variables.iter().map(|(name, value)| (name.clone(), text(value).into())).collect();
    // The image and Docker provide the first two.
    environment.insert("KEYVAL__NODE__DATA_DIR".into(), "/var/lib/keyval/data".into());
    environment.insert("KEYVAL__NODE__NAME".into(), NAMES[number].into());
    environment.insert("KEYVAL__NODE__GRACE".into(), "6s".into());
    environment.extend(settings.iter().map(|(name, value)| ((*name).into(), (*value).into())));
    let resolver = |host: &str| (0..NAMES.len()).filter(|number| NAMES[*number].starts_with(host)).collect();
    Container::new(number, vec!["keyval".into(), "node".into()], environment, &resolver)
}

fn up() -> [Container; 3] {
    up_with(&[])
}

fn up_with(settings: &[(&str, &str)]) -> [Container; 3] {
    let mut containers = [0, 1, 2].map(|number| container(number, settings));
    containers.iter_mut().for_each(Container::start);
    containers[2].wait_for_roster(&NAMES);
    containers[2].write_keys();
    containers
}

/// Stops all containers at once, as Docker does, and starts them again.
fn reboot(containers: &mut [Container]) {
    containers.iter_mut().for_each(|container| container.process().terminate());
    for container in containers.iter_mut() {
        container.process().wait();
        eprintln!("--- before the reboot\n{}", container.log());
    }
    containers.iter_mut().for_each(Container::start);
}

/// Restarts the containers that exit, as Docker does, until the mesh has settled with these nodes.
fn supervise_until_roster(containers: &mut [Container; 3], names: &[&str]) {
    until(&format!("the roster is {names:?}"), || {
        for container in containers.iter_mut() {
            if container.process().exit_status().is_some() {
                eprintln!("--- before a restart\n{}", container.log());
                container.start();
            }
        }
        containers[2].settled_roster().is_some_and(|roster| roster == names)
    });
}

#[test]
fn every_service_restarts_after_a_reboot_and_remembers_a_drain() {
    for compose in ["docker/docker-compose.yml", "docker/outside.yml"].map(read) {
        for service in compose["services"].as_object().expect("a map").values() {
            assert_eq!(service["<<"]["restart"], "unless-stopped");
            assert_eq!(service["environment"]["KEYVAL__NODE__DRAINED_FILE"], DRAINED_FILE);
        }
    }
}

#[test]
fn the_mesh_comes_back_from_a_reboot_with_all_nodes_and_keys() {
    let _turn = take_turn();
    let mut containers = up();
    reboot(&mut containers);
    supervise_until_roster(&mut containers, &NAMES);
    containers[2].assert_has_keys();
}

#[test]
fn a_drain_that_a_reboot_interrupted_is_cancelled() {
    let _turn = take_turn();
    // Only in a spread mesh does every drone hold data. At this budget, moving it takes minutes.
    let settings = [("KEYVAL__PLACEMENT__SPREAD", "always"), ("KEYVAL__PLACEMENT__BUDGET", "16KiB")];
    let [mut drone, mut other, mut founder] = up_with(&settings);
    // The drain of a drone without ranges would end at once.
    until("every drone heads ranges", || {
        let roster = founder.exec(&["keyval", "ctl", "nodes", "--json"]).unwrap_or_default();
        let roster: Value = serde_json::from_str(&roster).unwrap_or_default();
        roster["nodes"].as_array().is_some_and(|nodes| nodes.iter().all(|node| node["heads"].as_u64() > Some(0)))
    });
    let mut client = founder.client();
    for key in (0..64).map(|number| format!("large:{number}")) {
        until("the value is written", || client.call(&["SET", &key, &"x".repeat(500_000)]).is_ok());
    }
    client.call(&["SAVE"]).unwrap();
    let nodes = |at: &Container| at.exec(&["keyval", "ctl", "nodes"]).unwrap_or_default();
    drone.process().terminate();
    until("the drone is draining", || nodes(&drone).contains("draining"));
    [&mut founder, &mut other, &mut drone].into_iter().for_each(Container::kill);

    // Until the founder is back, its ranges need the drone's archive.
    [&mut other, &mut drone].into_iter().for_each(Container::start);
    until("the drain is cancelled", || drone.log().contains("cancelled the drain"));
    founder.start();
    until("all nodes are up", || nodes(&founder).matches(" up ").count() == 3);
    founder.assert_has_keys();
}

#[test]
fn a_drained_drone_stays_away_through_a_reboot_until_its_file_is_deleted() {
    let _turn = take_turn();
    let mut containers = up();
    containers[2].exec(&["keyval", "ctl", "drain", NAMES[0]]).unwrap();
    containers[0].wait_until_idle();

    reboot(&mut containers);
    containers[0].wait_until_idle();
    supervise_until_roster(&mut containers, &NAMES[1..]);

    fs::remove_file(containers[0].path(DRAINED_FILE)).unwrap();
    containers[2].wait_for_roster(&NAMES);
    containers[0].assert_has_keys();
}

#[test]
fn a_drone_that_left_on_a_stop_signal_joins_again() {
    let _turn = take_turn();
    let [mut drone, _other, founder] = up();
    drone.stop();
    founder.wait_for_roster(&NAMES[1..]);
    drone.start();
    founder.wait_for_roster(&NAMES);
}

#[test]
fn an_unusable_drained_file_stops_the_start() {
    let mut container = container(0, &[]);
    fs::create_dir_all(container.path(DRAINED_FILE)).unwrap();
    container.start();
    assert_eq!(container.process().wait().code(), Some(1));
    assert!(container.log().contains("cannot start: node.drained_file"));
}
