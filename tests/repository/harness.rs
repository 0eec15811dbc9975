//! The process tests start their nodes with the shipped defaults, except for what is listed here.

use std::collections::BTreeSet;

const HARNESS: &str = include_str!("../cluster/support/mesh.rs");

/// What the harness sets for a test that has not asked for it, and why.
const OVERRIDES: &[(&str, &str)] = &[
    ("NODE__NAME", "Tests find a node by its name."),
    ("NODE__DATA_DIR", "Nodes share one machine."),
    ("CLIENT__LISTEN", "Nodes share one machine."),
    ("CLUSTER__LISTEN", "Nodes share one machine."),
    ("CONSOLE__LISTEN", "Nodes share one machine."),
    ("PEER__LISTEN", "Nodes share one machine."),
    ("PEER__ANNOUNCE", "A proxy may stand on the links."),
    ("MESH__JOIN", "A node needs a seed."),
    ("REPLICATION__FACTOR", "Every plan names its number of copies."),
    ("NODE__ACTIVATE_WORKERS_AT", "A test that names a number of workers cannot saturate them to have them activated."),
    ("ARCHIVE__MODE", "Dozens of nodes would wait for one disk. A test of restarts or of resident memory turns it on."),
    ("PLACEMENT__SPREAD", "Only with KEYVAL_SPREAD, with which `make test-long` repeats the tests on a spread mesh."),
];

#[test]
fn the_harness_overrides_only_the_listed_settings() {
    // The methods with which a test asks for a setting return its plan.
    let (head, rest) = HARNESS.split_once("    pub fn hasty(").expect("the first such method");
    let (_, tail) = rest.split_once("    pub fn with(").expect("the last such method");
    let harness = [head, tail].concat();
    let names = harness.split("\"KEYVAL__").skip(1).filter_map(|text| text.split('"').next());
    // The harness only asks whether a plan has this one.
    let found: BTreeSet<&str> = names.filter(|name| *name != "NODE__WORKERS").collect();
    assert_eq!(found, OVERRIDES.iter().map(|(name, _)| *name).collect());
    assert!(!harness.contains("--set"), "the harness passes settings in the environment");
}
