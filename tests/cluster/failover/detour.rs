//! One link is cut, and everybody still reaches everybody over a third one: that is no reason for an election. If the
//! commander is one end of the link, it hands over once, to a node that reaches both ends.
//!
//! A machine or a disk that stands still is one. Where that was seen, a cut says nothing, and is made again.

use std::time::{Duration, Instant};

use crate::mesh::{Mesh, Plan};
use crate::proxy::LinkState;
use crate::support::checked_load::CheckedLoad;
use crate::support::machine_stalls::StallMeter;

const NODES: usize = 5;
const ALL: [usize; NODES] = [0, 1, 2, 3, 4];
const KEYS: usize = 24;

/// Long enough for whoever missed the commander to have stood for election several times.
const LAST: Duration = Duration::from_secs(4);

/// Half a failure_timeout: from there on a node believes that it has overslept.
const STANDSTILL: Duration = Duration::from_millis(250);

/// So many cuts may say nothing.
const VOID: usize = 3;

/// From whom to whom nothing arrives; 0 is the commander. Between it and another, both ways and one way, and between two others.
const CUTS: [&[(usize, usize)]; 3] = [&[(0, 1), (1, 0)], &[(1, 0)], &[(1, 2), (2, 1)]];

#[test]
#[ignore = "alone: make test-long"]
fn one_cut_link_causes_no_election() {
    let mesh = Mesh::of(Plan::of(NODES, 2).with_faults(3));
    let meter = StallMeter::start().with_disk(mesh.folder());
    let load = CheckedLoad::start(&mesh, KEYS);
    let (mut rule, mut void) = (mesh.commander(&ALL), 0);
    for directions in CUTS {
        loop {
            let start = Instant::now();
            let (ends, after) = cut_and_mend(&mesh, rule, directions);
            let is_expected = match ends.contains(&rule.0) {
                true => !ends.contains(&after.0) && after.1 == rule.1 + 1,
                false => after == rule,
            };
            if is_expected {
                rule = after;
                break;
            }
            // Who takes over does so within two seconds.
            let still = meter.longest(start - Duration::from_secs(2), Instant::now());
            let told = format!("{directions:?} cut: {after:?} after {rule:?}; the machine stood still for {still:?}");
            assert!(still >= STANDSTILL && void < VOID, "{told}");
            eprintln!("{told}");
            (rule, void) = (mesh.commander(&ALL), void + 1);
        }
    }
    let account = load.finish();
    eprintln!("one link cut: longest gap {}; {}", account.longest_gap(Default::default()), account.counts());
    account.check();
}

/// Gives the ends of the link, and the commander of the highest term that a node named, with that term.
fn cut_and_mend(mesh: &Mesh, rule: (usize, u64), directions: &[(usize, usize)]) -> ([usize; 2], (usize, u64)) {
    let (commander, _) = rule;
    let places: Vec<usize> = [commander].into_iter().chain(mesh.others(commander)).collect();
    let proxy = mesh.proxy.as_ref().expect("this mesh has one");
    for (from, to) in directions {
        proxy.set(places[*from], places[*to], LinkState { cut: true, ..LinkState::default() });
    }
    let (start, mut seen) = (Instant::now(), vec![rule]);
    while start.elapsed() < LAST {
        seen.extend(ALL.into_iter().filter_map(|node| mesh.commander_seen_by(node)));
        std::thread::sleep(Duration::from_millis(10)); // polling interval
    }
    proxy.heal();
    mesh.until_well(commander, NODES, Duration::from_secs(60));
    seen.push(mesh.commander(&ALL));
    let newest = seen.into_iter().max_by_key(|(_, term)| *term).expect("the first commander is in the list");
    ([places[directions[0].0], places[directions[0].1]], newest)
}
