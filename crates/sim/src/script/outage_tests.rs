//! A mesh of three nodes with two copies stops completely. The table covers which nodes return, in which order and with which disks.

use super::generate;

#[derive(Clone, Copy, Debug, PartialEq)]
enum Return {
    WithData,
    WithEmptyDisk,
    /// With its data, but only after the others have had time to recover without it.
    Late,
}

const RETURNS: [Return; 3] = [Return::WithData, Return::WithEmptyDisk, Return::Late];
const ORDERS: [[usize; 3]; 6] = [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]];
const KEYS: usize = 24;

/// Runs the scenario up to the point where all nodes but the late ones are back, then `rest`.
fn run(options: &str, returns: [Return; 3], order: [usize; 3], rest: &str) -> String {
    let mut script = format!("(mesh nodes=3 copies=2 {options})\n(config archive.wait_for_members 4s)\n");
    script.extend((0..KEYS).map(|key| format!("(n1: set k{key} kept)\n")));
    script.push_str("(advance 1s)\n(kill n1 n2 n3 power=off)\n");
    for node in order {
        match returns[node] {
            Return::WithData => script.push_str(&format!("(restart n{})\n(advance 2s)\n", node + 1)),
            Return::WithEmptyDisk => script.push_str(&format!("(restart n{} disk=lost)\n(advance 2s)\n", node + 1)),
            Return::Late => {}
        }
    }
    generate(&format!("{script}{rest}---\n"))
        .unwrap_or_else(|error| panic!("{options}, {returns:?} in order {order:?}: {error}"))
}

fn read_all(node: usize) -> String {
    (0..KEYS).map(|key| format!("n{}: get k{key}\n", node + 1)).collect()
}

fn check(options: &str, returns: [Return; 3], order: [usize; 3]) {
    let nodes_with = |wanted: Return| (0..3).filter(move |node| returns[*node] == wanted);
    let (with_data, late) = (nodes_with(Return::WithData).count(), nodes_with(Return::Late).count());
    let (mut rest, mut reads) = (String::new(), 0);
    if with_data >= 2 {
        let reader = nodes_with(Return::WithData).next().unwrap();
        rest += &format!("(until served within=10s)\n{}", read_all(reader));
        reads += KEYS;
    } else {
        // A node with an empty disk is no voter, so there is no majority, and nothing may be served or started empty.
        rest += "(advance 10s)\n(expect commander none)\n";
    }
    rest.extend(nodes_with(Return::Late).map(|node| format!("(restart n{})\n", node + 1)));
    if with_data + late >= 2 {
        rest += "(until served within=20s)\n(until settled 3 within=90s)\n(until equal)\n";
        rest.extend((0..3).map(read_all));
        reads += 3 * KEYS;
    }
    let output = run(options, returns, order, &rest);
    assert_eq!(output.matches(": kept").count(), reads, "{options}, {returns:?} in order {order:?}: {output}");
}

fn check_table(options: &str) {
    for (first, second, third) in
        RETURNS.into_iter().flat_map(|a| RETURNS.into_iter().flat_map(move |b| RETURNS.map(|c| (a, b, c))))
    {
        let returns = [first, second, third];
        // The position of a late node in the order makes no difference.
        let mut orders = ORDERS
            .map(|order| (order.into_iter().filter(|node| returns[*node] != Return::Late).collect::<Vec<_>>(), order))
            .to_vec();
        orders.sort();
        orders.dedup_by(|one, other| one.0 == other.0);
        orders.into_iter().for_each(|(_, order)| check(options, returns, order));
    }
}

#[test]
fn every_key_returns_once_two_disks_have_with_write_behind() {
    check_table("archive=behind");
}

#[test]
fn every_key_returns_once_two_disks_have_with_write_through() {
    check_table("archive=through");
}

#[test]
fn every_key_of_a_spread_mesh_returns_once_two_disks_have() {
    check_table("archive=behind spread=always");
}
