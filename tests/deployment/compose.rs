//! Local processes that run the services of docker-compose.yml through drains and reboots.

use std::fs;
use std::os::unix::fs::symlink;
use std::path::Path;

use serde_json::Value;

use crate::container::{Container, Environment};
use crate::support::{in_checkout, items, parse_yaml, take_turn, text, until};

const NAMES: [&str; 3] = ["drone-1", "drone-2", "founder"];
const DRAINED_FILE: &str = "/var/lib/keyval/drained";
const LEAVES_ON_SIGTERM: [(&str, &str); 2] =
    [("KEYVAL__NODE__ON_TERM", "leave"), ("KEYVAL__NODE__RETURN_WITHIN", "0s")];

fn read(file: &str) -> Value {
    parse_yaml(&fs::read_to_string(in_checkout(file)).expect("a readable file")).remove(0)
}

/// The variables of a service, with those that it merges in.
fn variables(service: &Value) -> Environment {
    let own = &service["environment"];
    let all = [&own["<<"], own].into_iter().filter_map(Value::as_object).flatten();
    all.filter(|(name, _)| *name != "<<").map(|(name, value)| (name.clone(), text(value).into())).collect()
}

/// `hosts` has the name of each container, which begins with that of its service.
fn container_among(hosts: &[&str], number: usize, settings: &[(&str, &str)]) -> Container {
    let service = hosts[number].split('-').next().expect("a name");
    // The image and Docker provide the first two.
    let defaults = [("KEYVAL__NODE__DATA_DIR", "/var/lib/keyval/data"), ("KEYVAL__NODE__NAME", hosts[number])];
    let owned = |(name, value): &(&str, &str)| ((*name).to_owned(), (*value).to_owned());
    let mut environment: Environment = defaults.iter().map(owned).collect();
    environment.extend(variables(&read("docker/docker-compose.yml")["services"][service]));
    environment.extend(settings.iter().map(owned));
    let resolver = |host: &str| (0..hosts.len()).filter(|number| hosts[*number].starts_with(host)).collect();
    Container::new(number, vec!["keyval".into(), "node".into()], environment, &resolver)
}

fn container(number: usize, settings: &[(&str, &str)]) -> Container {
    container_among(&NAMES, number, settings)
}

/// New containers with the volumes that the Compose file gives them. The last is the founder.
fn create(hosts: &[&str], volumes: &Path) -> Vec<Container> {
    let services = &read("docker/docker-compose.yml")["services"];
    let create = |number: usize| {
        let settings = [("KEYVAL__PLACEMENT__SPREAD", "always"), ("KEYVAL__NODE__RETURN_WITHIN", "5s")];
        let mut container = container_among(hosts, number, &settings);
        for mount in items(&services[hosts[number].split('-').next().expect("a name")]["volumes"]) {
            let (volume, path) = text(mount).split_once(':').expect("VOLUME:PATH");
            fs::create_dir_all(volumes.join(volume)).unwrap();
            fs::create_dir_all(container.path(path).parent().expect("a parent")).unwrap();
            symlink(volumes.join(volume), container.path(path)).unwrap();
        }
        container.start();
        container
    };
    (0..hosts.len()).map(create).collect()
}

/// Stops the containers at once, and removes them.
fn remove(mut containers: Vec<Container>) {
    containers.iter_mut().for_each(|container| container.process().terminate());
    containers.iter_mut().for_each(|container| assert!(container.process().wait().success()));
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
            assert_eq!(variables(service)["KEYVAL__NODE__DRAINED_FILE"], DRAINED_FILE);
        }
    }
}

#[test]
fn a_file_that_publishes_ports_beyond_loopback_requires_a_password() {
    for compose in ["docker/docker-compose.yml", "docker/outside.yml"].map(read) {
        for service in compose["services"].as_object().expect("a map").values() {
            let is_open = items(&service["ports"]).iter().any(|port| !text(port).starts_with("127.0.0.1:"));
            let password = variables(service).remove("KEYVAL__CLIENT__PASSWORD").unwrap_or_default();
            assert!(!is_open || password.starts_with("${KEYVAL__CLIENT__PASSWORD:?"), "{service}");
        }
    }
}

#[test]
fn new_containers_continue_with_the_keys_of_removed_ones_also_after_a_scale_down() {
    let _turn = take_turn();
    let volumes = tempfile::tempdir().unwrap();
    let first = ["drone-1", "drone-2", "drone-3", "drone-4", "drone-5", "founder"];
    let containers = create(&first, volumes.path());
    containers[5].wait_for_roster(&first);
    containers[5].write_keys();
    remove(containers);

    let second = ["drone-a", "drone-b", "drone-c", "drone-d", "drone-e", "founder"];
    let mut containers = create(&second, volumes.path());
    containers[5].wait_for_roster(&second);
    containers[5].assert_has_keys();
    remove(containers.drain(1..4).collect());
    containers[2].wait_for_roster(&["drone-a", "drone-e", "founder"]);
    remove(containers);

    // Three of the five folders now belong to nodes that have left.
    let containers = create(&NAMES, volumes.path());
    containers[2].wait_for_roster(&NAMES);
    containers[2].assert_has_keys();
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
    let [mut drone, mut other, mut founder] = up_with(&[&settings[..], &LEAVES_ON_SIGTERM].concat());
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
    let [mut drone, _other, founder] = up_with(&LEAVES_ON_SIGTERM);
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
