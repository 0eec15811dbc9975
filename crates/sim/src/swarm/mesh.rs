//! Draws the mesh of a run: its nodes, settings, limits and network.

use std::time::Duration;

use keyval_messages::ownership::ReplicationMode::{Command, Value};
use keyval_messages::ownership::{GiveUp, MeshSettings, Role};
use keyval_store::store::Limits;
use keyval_types::{Database, Eviction, Timing, Version};
use rand::Rng;
use rand_chacha::ChaCha8Rng;

use super::plan::{Focus, Plan, Race, generator, one_in};
use super::{Options, pick};
use crate::network::NetworkConditions;
use crate::node::upkeep::UpkeepPlan;
use crate::world::{NodeSpec, World};

/// The initial mesh sizes to draw from. Repeated entries are more likely.
pub(super) const NODES: [usize; 15] = [3, 3, 3, 3, 4, 4, 4, 5, 5, 5, 5, 6, 7, 8, 9];

/// The replication factors to draw from. Repeated entries are more likely.
const COPIES: [u8; 6] = [1, 2, 2, 2, 3, 3];

/// The default of `client.park`.
const DEFAULT_PARK: Duration = Duration::from_secs(30);

/// Draws a mesh that has not started.
pub(super) fn draw(seed: u64, plan: &Plan, options: &Options, random: &mut ChaCha8Rng) -> World {
    let (sizes, factors): (&[usize], &[u8]) = match plan.focus {
        None => (&NODES, &COPIES),
        // The other nodes must be a majority without the source and the joiner.
        Some(_) if plan.race == Some(Race::LostSource) => (&[5], &[2]),
        // A command is replicated as such only while two replicas serve, so a transfer must go to a third.
        Some(Focus::Transfers) => (&[4, 4, 5], &[2, 3, 3]),
        // The other nodes must be a majority without the commander and the replica.
        Some(Focus::SoleReplicas) => (&[3, 5, 5], &[1]),
        // Two heads in turn are lost, and neither is the commander.
        Some(_) if plan.race == Some(Race::Succession) => (&[5], &[2]),
        Some(_) => (&[3, 3, 4, 5], &[2, 2, 3]),
    };
    // Draw these even if the options override them, so that the later draws stay the same.
    let nodes = options.nodes.unwrap_or(*pick(random, sizes));
    let copies = options.copies.unwrap_or(*pick(random, factors));
    let mut world = World::new(seed, settings(seed, plan, copies, random));
    world.database = plan.database;
    world.spread = plan.spread;
    world.upkeep = Some(UpkeepPlan::new(plan.compresses, plan.has_tight_memory));
    world.trace.raise_level(options.keep);
    world.sites = options.sites;
    let witness = nodes >= 3 && random.gen_ratio(1, 5);
    let together = random.gen_ratio(1, 3);
    let limits = limits(plan, random);
    // More workers make more commands take the bundled route.
    let extra_workers = usize::from(plan.has_pipelines && one_in(3, seed ^ 0x3042));
    let names: Vec<String> = (1..=nodes).map(|number| format!("n{number}:16234")).collect();
    for index in 0..nodes {
        let join = if index == 0 && !together { vec![] } else { others(&names, index) };
        world.add_host(NodeSpec {
            role: if witness && index == nodes - 1 { Role::Witness } else { Role::Drone },
            weight: *pick(random, &[100, 100, 100, 50, 200]),
            workers: *pick(random, &[1, 1, 2]) + extra_workers,
            join,
            found: together && index == 0,
            park: if plan.is_patient { DEFAULT_PARK } else { NodeSpec::default().park },
            limits: if plan.collections > 0 { with_collections(seed, index, limits) } else { limits },
            ..NodeSpec::default()
        });
    }
    world.network.weather = weather(random);
    if plan.has_pressure {
        add_pressure(seed, &mut world);
    }
    world
}

fn settings(seed: u64, plan: &Plan, copies: u8, random: &mut ChaCha8Rng) -> MeshSettings {
    let min_copies: u8 = random.gen_range(1..=3);
    let mode = *pick(random, &[Value, Command]);
    let failure_timeout = Duration::from_millis(*pick(random, &[500, 500, 500, 500, 500, 200, 1000, 1000]));
    MeshSettings {
        ranges: *pick(random, if plan.focus.is_some() { &[16] } else { &[16, 16, 32, 64] }),
        timing: Timing { failure_timeout, ..Timing::default() },
        factor: copies,
        // Most meshes accept writes with a single replica.
        min_copies: if random.gen_ratio(1, 3) { copies.min(min_copies) } else { 1 },
        mode: if plan.focus == Some(Focus::Transfers) { Command } else { mode },
        read_any: plan.reads_anywhere.then_some(Version(0)),
        repair_after: Duration::from_secs(*pick(
            random,
            if plan.race == Some(Race::Succession) { &[0] } else { &[0, 2, 15] },
        )),
        give_up: GiveUp::ByCopies,
        voters: *pick(random, &[5, 5, 3]),
        node_expiry: Duration::from_secs(*pick(random, &[900, 120, 40])),
        wait_for_members: Duration::from_secs([60, 1, 5][(seed % 3) as usize]),
        ..MeshSettings::default()
    }
}

/// Half of the meshes get limits so small that they are reached: transfers take many chunks, returning replicas have missed more
/// than the backlog holds, and heads hit the limit on dirty writes.
fn limits(plan: &Plan, random: &mut ChaCha8Rng) -> Limits {
    let wide =
        Limits { archiving: plan.archiving, shared: plan.shares_archive, memory: plan.memory, ..Limits::default() };
    let narrow = Limits {
        backlog_bytes: *pick(random, &[200, 1 << 10, 8 << 10]),
        backlog_writes: *pick(random, &[1, 4, 64]),
        dirty_bytes: *pick(random, &[150, 600, 2 << 10]),
        // Must exceed the longest value: a replica transfer restarts when this many bytes of new writes pile up, and would never
        // finish.
        streaming_bytes: *pick(random, &[8 << 10, 32 << 10]),
        chunk_bytes: *pick(random, &[16, 64, 512]),
        parts_a_range: *pick(random, &[1, 2, 4]),
        parts_a_store: *pick(random, &[2, 8]),
        moving: *pick(random, &[Some(32 << 10), Some(256 << 10), None]),
        waiting_a_range: *pick(random, &[2, 16]),
        waiting: *pick(random, &[8, 64]),
        waiting_bytes: *pick(random, &[400, 8 << 10]),
        keys_a_step: *pick(random, &[1, 16]),
        counted_a_step: (*pick(random, &[1, 16]), 256),
        freed_a_step: *pick(random, &[1, 16]),
        ..wide
    };
    let narrow = Limits { parts_a_joiner: narrow.parts_a_store / 2, ..narrow };
    match (random.gen_ratio(1, 2), plan.focus) {
        (true, _) => narrow,
        (false, Some(Focus::Transfers)) => {
            Limits { chunk_bytes: narrow.chunk_bytes, parts_a_range: narrow.parts_a_range, ..wide }
        }
        (false, _) => wide,
    }
}

/// Draws a node's size limit for compactly encoded collections, and how many elements it frees per step. Most are so small that
/// nearly every collection is stored element by element, and that freeing a deleted one takes many writes.
fn with_collections(seed: u64, node: usize, limits: Limits) -> Limits {
    let mut random = generator(seed ^ 0x9AC);
    random.set_stream(node as u64);
    Limits {
        packed_bytes: *pick(&mut random, &[0, 0, 16, 64, limits.packed_bytes]),
        keys_a_step: *pick(&mut random, &[1, 1, 4, limits.keys_a_step]),
        ..limits
    }
}

/// Gives the mesh an eviction policy, several workers on each node, and less memory than its caches need.
fn add_pressure(seed: u64, world: &mut World) {
    let mut random = generator(seed ^ 0xE71C);
    let (_, eviction) = *pick(&mut random, &Eviction::ALL);
    let node_bytes: usize = *pick(&mut random, &[24 << 10, 32 << 10, 48 << 10]);
    // Often leave database 0 to a cache, so that a scope which evicts spans all nodes and workers.
    if world.database == Database::ZERO && random.gen_ratio(1, 2) {
        world.database = Database::new(1).expect("one of the databases");
    }
    for NodeSpec { workers, limits, .. } in world.places.iter_mut().map(|place| &mut place.spec) {
        *workers = (*workers).max(2);
        limits.memory = node_bytes / *workers;
        limits.eviction = eviction;
        // The deadline for rebalancing assumes that copying a node's data takes a fraction of a second.
        limits.moving = limits.moving.map(|rate| rate.max(256 << 10));
    }
    world.add_caches();
}

fn weather(random: &mut ChaCha8Rng) -> NetworkConditions {
    let calm = NetworkConditions::default();
    match random.gen_range(0..4) {
        0 => NetworkConditions { delay: (Duration::from_millis(1), Duration::from_millis(8)), ..calm },
        1 => NetworkConditions { late: 200, late_by: Duration::from_millis(60), ..calm },
        2 => NetworkConditions { breaks: *pick(random, &[20, 200]), ..calm },
        _ => calm,
    }
}

fn others(names: &[String], index: usize) -> Vec<String> {
    names.iter().filter(|name| **name != names[index]).cloned().collect()
}
