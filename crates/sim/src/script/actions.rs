//! The scenario commands that change a mesh: starting nodes, injecting faults and sending operator commands.

use std::collections::{BTreeMap, BTreeSet};
use std::error::Error;
use std::time::Duration;

use super::{Arguments, CommandResult, DEFAULT_TIMEOUT, find_host, parse_duration};
use bytes::Bytes;

use crate::client::Workload;
use crate::disk::Health;
use crate::network::Host;
use crate::node::{MachineId, NodeInput};
use crate::world::{NodeSpec, Requester, World, add_group, parse_pattern, remove_group};
use keyval_control::heartbeat;
use keyval_dictionary::groups::GroupChange;
use keyval_dictionary::spread::Spread;
use keyval_engine::commands::groups::GroupOrigin;
use keyval_messages::chain::{Change, Value};
use keyval_messages::heartbeat::FailureReason;
use keyval_messages::node::{LivenessMessage, MeshOrder};
use keyval_messages::ownership::{GiveUp, MeshSettings, Order, ReplicationMode, Role};
use keyval_messages::peer::Lane;
use keyval_store::store::{Archiving, Limits};
use keyval_types::{Database, Eviction, FeatureLevel, NodeId, SLOTS, Timing, Version};

/// The largest wall clock jump that a scenario may ask for.
const CENTURY: Duration = Duration::from_secs(100 * 365 * 86_400);

/// Creates a simulation, without hosts yet, from the arguments of the scenario command `mesh`.
pub(super) fn mesh(arguments: &mut Arguments) -> Result<World, Box<dyn Error>> {
    let factor = arguments.number("copies", 1)?;
    let failure_timeout = arguments.key_duration("timeout")?.unwrap_or(Duration::from_millis(500));
    let give_up = match arguments.key("give_up").as_deref() {
        None => GiveUp::ByCopies,
        Some("never") => GiveUp::Never,
        Some(text) => GiveUp::After(parse_duration(text)?),
    };
    let settings = validate(MeshSettings {
        ranges: arguments.number("ranges", 16)?,
        timing: Timing { failure_timeout, ..Timing::default() },
        factor,
        min_copies: arguments.number("min_copies", 1)?,
        give_up,
        mode: match arguments.key("mode").as_deref() {
            None | Some("value") => ReplicationMode::Value,
            Some("command") => ReplicationMode::Command,
            Some(other) => return Err(format!("mode={other}: expected value or command").into()),
        },
        read_any: match arguments.key("reads").as_deref() {
            None | Some("head") => None,
            Some("anywhere") => Some(Version(0)),
            Some(other) => return Err(format!("reads={other}: expected head or anywhere").into()),
        },
        voters: arguments.number("voters", 5)?,
        node_expiry: arguments.key_duration("expiry")?.unwrap_or(Duration::from_secs(900)),
        ..MeshSettings::default()
    })?;
    let mut world = World::new(arguments.number("seed", 1)?, settings);
    world.database = Database::new(arguments.number("db", 0)?).ok_or("db= takes 0 to 15")?;
    Ok(world)
}

/// Rejects settings that a real node would reject, because the state machines assume validated settings.
fn validate(settings: MeshSettings) -> Result<MeshSettings, Box<dyn Error>> {
    let MeshSettings { ranges, factor, min_copies, voters, timing, .. } = &settings;
    let timeouts = Duration::from_millis(100)..=Duration::from_secs(60);
    let rules = [
        (ranges.is_power_of_two() && (16..=SLOTS).contains(ranges), "ranges= takes a power of two from 16 to 16384"),
        ((1..=9).contains(factor), "copies= takes 1 to 9"),
        ((1..=*factor).contains(min_copies), "min_copies= takes 1 to the value of copies="),
        ((1..=15).contains(voters), "voters= takes 1 to 15"),
        (timeouts.contains(&timing.failure_timeout), "timeout= takes 100ms to 60s"),
    ];
    match rules.iter().find(|(holds, _)| !holds) {
        Some((_, rule)) => Err((*rule).into()),
        None => Ok(settings),
    }
}

/// Adds and starts the hosts of `mesh`, except the last `later` ones, which the caller adds. Returns the number of nodes to wait
/// for, or None if the scenario does not wait.
pub(super) fn start_mesh(
    world: &mut World,
    arguments: &mut Arguments,
    later: usize,
) -> Result<Option<usize>, Box<dyn Error>> {
    let nodes = arguments.number("nodes", 3usize)?.saturating_sub(later);
    let witnesses: usize = arguments.number("witness", 0)?;
    if witnesses >= nodes {
        return Err("a mesh is founded by a drone: nodes= has to be more than witness=".into());
    }
    let workers = workers(arguments)?;
    let level = feature_level(arguments)?.unwrap_or(FeatureLevel::HIGHEST);
    // By default nodes do not report events for the mesh's history: that traffic would shift the timing that scenarios depend on.
    world.loses_observations = match arguments.key("observations").as_deref() {
        None => true,
        Some("yes") => false,
        Some(other) => return Err(format!("observations={other}: expected yes").into()),
    };
    world.spread = spread(arguments)?;
    world.reports_loads = match arguments.key("loads").as_deref() {
        None => false,
        Some("yes") => true,
        Some(other) => return Err(format!("loads={other}: expected yes").into()),
    };
    let start = arguments.key("start").unwrap_or("founder".into());
    let limits = match arguments.key("parts").as_deref() {
        None => Limits::default(),
        // Stream a replica one byte at a time. Keep only one recent write, so that a replica that is new or has missed more needs a
        // full transfer.
        Some("small") => Limits { chunk_bytes: 1, parts_a_range: 1, backlog_writes: 1, ..Limits::default() },
        Some(other) => return Err(format!("parts={other}: expected small").into()),
    };
    let archiving = match arguments.key("archive").as_deref() {
        None => Archiving::Off,
        Some("behind") => Archiving::within(Duration::from_millis(200)),
        Some("through") => Archiving::Through,
        Some(other) => return Err(format!("archive={other}: expected behind or through").into()),
    };
    let shared = match arguments.key("shared").as_deref() {
        None => false,
        Some("yes") if archiving != Archiving::Off => true,
        Some(other) => return Err(format!("shared={other}: expected yes, together with archive=").into()),
    };
    let packed_bytes = arguments.number("packed", limits.packed_bytes)?;
    let keys_a_step = arguments.number("sweep", limits.keys_a_step)?;
    if keys_a_step == 0 || packed_bytes > limits.packed_bytes {
        return Err(format!("sweep= takes 1 or more, and packed= at most {}", limits.packed_bytes).into());
    }
    let limits = with_memory_limits(Limits { archiving, shared, packed_bytes, keys_a_step, ..limits }, arguments)?;
    let names: Vec<String> = (1..=nodes).map(|number| format!("n{number}:16234")).collect();
    for index in 0..nodes {
        let role = if index >= nodes - witnesses { Role::Witness } else { Role::Drone };
        let others = || names.iter().filter(|name| **name != names[index]).cloned().collect();
        // With `start=together`, the first node lists the others too, and founds a mesh if none of them has one.
        let (join, found) = match (start.as_str(), index) {
            ("together", 0) => (others(), true),
            ("together", _) => (others(), false),
            (_, 0) => (vec![], false),
            _ => (vec![names[0].clone()], false),
        };
        let host = world.add_host(NodeSpec { role, workers, join, found, limits, ..NodeSpec::default() });
        world.places[host.0].feature_level = level;
    }
    match start.as_str() {
        "none" => return Ok(None),
        "founder" => {
            world.start(Host(0));
            world.until(DEFAULT_TIMEOUT, |world| world.commander().is_some());
            (1..nodes).for_each(|index| world.start(Host(index)));
        }
        "together" => (0..nodes).for_each(|index| world.start(Host(index))),
        other => return Err(format!("start={other}: expected founder, together or none").into()),
    }
    Ok(arguments.key("wait").is_none_or(|wait| wait != "no").then_some(nodes))
}

/// Parses the options `spread=` and `shards=`. None is a mesh in which every range keeps a log of
/// its own.
fn spread(arguments: &mut Arguments) -> Result<Option<Spread>, Box<dyn Error>> {
    match (arguments.key("shards").as_deref(), arguments.key("spread")) {
        (None, None) => Ok(Some(Spread::default())),
        (None, Some(spread)) => Ok(Some(spread.parse()?)),
        (Some("no"), None) => Ok(None),
        (Some(other), _) => Err(format!("shards={other}: expected no, without spread=").into()),
    }
}

fn workers(arguments: &mut Arguments) -> Result<usize, Box<dyn Error>> {
    match arguments.number("workers", 1)? {
        0 => Err("workers= takes 1 or more".into()),
        workers => Ok(workers),
    }
}

/// Applies the arguments `memory=` and `policy=` to the limits.
fn with_memory_limits(limits: Limits, arguments: &mut Arguments) -> Result<Limits, Box<dyn Error>> {
    let eviction = match arguments.key("policy") {
        None => limits.eviction,
        Some(name) => {
            Eviction::ALL.into_iter().find(|(known, _)| *known == name).ok_or("policy= takes a memory.policy")?.1
        }
    };
    match arguments.number("memory", limits.memory)? {
        0 => Err("memory= takes 1 or more".into()),
        memory => Ok(Limits { memory, eviction, ..limits }),
    }
}

/// Adds a drone of minimal weight. It joins after all ranges are placed, so it gets none.
pub(super) fn add_bare(world: &mut World) -> Host {
    let first = &world.places[0];
    let join = vec![format!("{}:16234", first.name)];
    let host = world.add_host(NodeSpec { weight: 1, join, found: false, ..first.spec.clone() });
    world.start(host);
    host
}

/// Transfers leadership to a node, and waits until it is the commander.
pub(super) fn make_commander(world: &mut World, host: Host) -> Result<(), Box<dyn Error>> {
    let to = node(world, &world.places[host.0].name)?;
    let commander = world.commander().ok_or("there is no commander")?.host;
    let request = world.order(commander, Order::StepDown { to: Some(to) }, DEFAULT_TIMEOUT);
    let answer = await_outcome(world, request);
    match world.until(DEFAULT_TIMEOUT, |world| world.commander().is_some_and(|it| it.host == host)) {
        true => Ok(()),
        false => Err(format!("{} does not take over: {answer}", world.places[host.0].name).into()),
    }
}

/// Runs a scenario command that changes the mesh.
pub(super) fn act(world: &mut World, name: &str, arguments: &mut Arguments) -> CommandResult {
    match name {
        "new" => new(world, arguments)?,
        "start" => {
            let mut running = Vec::new();
            for_each_host(world, arguments, |world, host| match world.places[host.0].node {
                None => world.start(host),
                Some(_) => running.push(world.places[host.0].name.clone()),
            })?;
            if !running.is_empty() {
                return Err(format!("{} is already running", running.join(", ")).into());
            }
        }
        "kill" => {
            let silently = arguments.key("power").is_some_and(|power| power == "off");
            for_each_host(world, arguments, |world, host| world.kill(host, silently))?;
        }
        "pause" => for_each_host(world, arguments, |world, host| world.pause(host))?,
        "resume" => for_each_host(world, arguments, |world, host| world.resume(host))?,
        "restart" => restart(world, arguments)?,
        "cut" | "isolate" | "partition" | "heal" => network(world, name, arguments)?,
        "hold" | "release" | "reset" | "slow" | "mtu" | "forget" => between_two(world, name, arguments)?,
        "weather" => weather(world, arguments)?,
        "disk" => disk(world, arguments)?,
        "clock" => clock(world, arguments)?,
        "timeout" => for_each_host(world, arguments, |world, host| world.time_out(host))?,
        "stall" => stall(world, arguments)?,
        "rumour" => report_failure(world, arguments)?,
        "clients" => clients(world, arguments)?,
        "fill" => return fill(world, arguments),
        "rest" => {
            world.stop_clients();
            if !world.until(DEFAULT_TIMEOUT, |world| world.clients.iter().all(|client| !client.is_busy())) {
                return Err("a client is still waiting for a reply".into());
            }
            let answered: u64 = world.clients.iter().map(|client| client.answered).sum();
            if answered == 0 {
                return Err("no client had an answer".into());
            }
        }
        "stepdown" => {
            let to = arguments.word().map(|name| node(world, &name)).transpose()?;
            return order(world, Order::StepDown { to }, arguments);
        }
        "takeover" => {
            let host = find_host(world, &arguments.word().ok_or("expected a node")?)?;
            let version = world.dictionary(host).ok_or("the node has no dictionary")?.version;
            let request = world.order(host, Order::TakeOver { version }, DEFAULT_TIMEOUT);
            return Ok(await_outcome(world, request));
        }
        "drop" => return order_about(world, arguments, |node| Order::Drop { node }),
        "drain" => {
            let dry_run = arguments.key("only").is_some_and(|only| only == "preview");
            let preview = |node| Order::Preview { drain: Some(node) };
            return order_about(world, arguments, |node| if dry_run { preview(node) } else { Order::Drain { node } });
        }
        "abort" => return order_about(world, arguments, |node| Order::Abort { node }),
        "promote" => return order_about(world, arguments, |node| Order::Promote { node }),
        "demote" => return order_about(world, arguments, |node| Order::Demote { node }),
        "weight" => {
            let weight = arguments.key("to").map(|to| to.parse()).transpose().map_err(|_| "to= takes a number")?;
            return order_about(world, arguments, |node| Order::Weigh { node, weight });
        }
        "zone" => {
            let zone = arguments.key("to");
            return order_about(world, arguments, |node| Order::Zone { node, zone });
        }
        "config" => {
            let (key, value) = arguments.word().zip(arguments.word()).ok_or("expected a setting and its value")?;
            return order(world, Order::Configure { key, value }, arguments);
        }
        "group" => return group(world, arguments),
        "pin" | "unpin" => return order(world, GroupChange::Pin(name == "pin").to_order(), arguments),
        "rebalance" => return order(world, Order::Rebalance, arguments),
        "pausewrites" => {
            let since_ms = world.clock(Host(0)).wall_ms;
            let for_ms =
                arguments.key("for").map(|ms| ms.parse()).transpose().map_err(|_| "for= takes milliseconds")?;
            return order(world, Order::Pause { since_ms, for_ms }, arguments);
        }
        "resumewrites" => return order(world, Order::Resume, arguments),
        "verify" => return verify(world, arguments),
        "tamper" => tamper(world, arguments)?,
        _ => return Err(format!("{name} is not a scenario command").into()),
    }
    Ok(String::new())
}

fn for_each_host(
    world: &mut World,
    arguments: &mut Arguments,
    mut act: impl FnMut(&mut World, Host),
) -> Result<(), Box<dyn Error>> {
    let names = arguments.rest();
    if names.is_empty() {
        return Err("expected a node".into());
    }
    let mut hosts = match names[0].as_str() {
        "all" => world.hosts().collect(),
        _ => names.iter().map(|name| find_host(world, name)).collect::<Result<Vec<_>, _>>()?,
    };
    let mut known = BTreeSet::new();
    hosts.retain(|host| known.insert(*host));
    hosts.into_iter().for_each(|host| act(world, host));
    Ok(())
}

fn new(world: &mut World, arguments: &mut Arguments) -> Result<(), Box<dyn Error>> {
    let role = match arguments.key("role").as_deref() {
        None | Some("drone") => Role::Drone,
        Some("witness") => Role::Witness,
        Some(other) => return Err(format!("role={other}: expected drone or witness").into()),
    };
    let level = feature_level(arguments)?.unwrap_or(FeatureLevel::HIGHEST);
    let join = arguments.key("join").unwrap_or("n1".into());
    let limits = with_memory_limits(world.places[0].spec.limits, arguments)?;
    let spec = NodeSpec {
        role,
        zone: arguments.key("zone").unwrap_or_default(),
        weight: arguments.number("weight", 100)?,
        workers: workers(arguments)?,
        limits,
        join: vec![format!("{join}:16234")],
        ..NodeSpec::default()
    };
    let mut names = arguments.rest();
    if names.is_empty() {
        names.push(format!("n{}", world.places.len() + 1));
    }
    for name in names {
        let host = world.add_host(spec.clone());
        world.places[host.0].feature_level = level;
        if world.places[host.0].name != name {
            return Err(format!("the next node is called {}", world.places[host.0].name).into());
        }
        world.start(host);
    }
    Ok(())
}

/// Parses the option `level=`: the highest feature level that the node's simulated build supports.
fn feature_level(arguments: &mut Arguments) -> Result<Option<FeatureLevel>, Box<dyn Error>> {
    let Some(text) = arguments.key("level") else { return Ok(None) };
    let lowest = FeatureLevel::OLDEST_LIVE;
    let highest = FeatureLevel::HIGHEST;
    let level = text.parse().ok().map(FeatureLevel).filter(|level| (lowest..=highest).contains(level));
    Ok(Some(level.ok_or_else(|| format!("level={text}: from {lowest} to {highest}"))?))
}

fn restart(world: &mut World, arguments: &mut Arguments) -> Result<(), Box<dyn Error>> {
    let lost = arguments.key("disk").is_some_and(|disk| disk == "lost");
    let level = feature_level(arguments)?;
    let mut named = Vec::new();
    for_each_host(world, arguments, |world, host| {
        world.kill(host, false);
        if let Some(level) = level {
            world.places[host.0].feature_level = level;
        }
        if lost {
            world.lose_disk(host);
        }
        named.push(host);
    })?;
    // Stop all the nodes before starting any.
    named.into_iter().for_each(|host| world.start(host));
    Ok(())
}

fn network(world: &mut World, name: &str, arguments: &mut Arguments) -> Result<(), Box<dyn Error>> {
    let way = arguments.key("way");
    let hosts = arguments.rest().iter().map(|name| find_host(world, name)).collect::<Result<Vec<_>, _>>()?;
    let others: Vec<Host> = world.hosts().filter(|host| !hosts.contains(host)).collect();
    match (name, hosts.as_slice()) {
        ("heal", []) => world.heal_all(),
        ("heal", [one, other]) => {
            world.heal(*one, *other);
            world.heal(*other, *one);
        }
        ("cut", [one, other]) => {
            world.cut(*one, *other);
            if way.is_none() {
                world.cut(*other, *one);
            }
        }
        ("isolate" | "partition", [_, ..]) => {
            for (host, other) in hosts.iter().flat_map(|host| others.iter().map(move |other| (*host, *other))) {
                world.cut(host, other);
                if way.is_none() {
                    world.cut(other, host);
                }
            }
        }
        _ => return Err(format!("{name} needs two nodes").into()),
    }
    Ok(())
}

fn between_two(world: &mut World, name: &str, arguments: &mut Arguments) -> Result<(), Box<dyn Error>> {
    let lane = match arguments.key("lane").as_deref() {
        Some("control") => Lane::Control,
        None | Some("data") => Lane::Data,
        Some("bulk") => Lane::Bulk,
        Some(other) => return Err(format!("lane={other}: expected control, data or bulk").into()),
    };
    let delay = if name == "slow" { arguments.key_duration("by")?.ok_or("expected by=")? } else { Duration::ZERO };
    let (from, to) =
        (arguments.word().ok_or("expected the sending node")?, arguments.word().ok_or("expected the receiving node")?);
    let (from, to) = (one_or_all(world, &from)?, one_or_all(world, &to)?);
    for (from, to) in from.iter().flat_map(|from| to.iter().map(move |to| (*from, *to))).filter(|(from, to)| from != to)
    {
        match name {
            "hold" => world.hold(from, to, lane),
            "release" => world.release(from, to),
            "slow" => world.slow_down(from, to, delay),
            "mtu" => world.drop_large_packets(from, to),
            "forget" => world.forget_connection(from, to, lane),
            _ => world.reset(from, to),
        }
    }
    Ok(())
}

fn one_or_all(world: &World, name: &str) -> Result<Vec<Host>, Box<dyn Error>> {
    if name == "all" { Ok(world.hosts().collect()) } else { Ok(vec![find_host(world, name)?]) }
}

fn weather(world: &mut World, arguments: &mut Arguments) -> Result<(), Box<dyn Error>> {
    let weather = &mut world.network.weather;
    if let Some(delay) = arguments.key_duration("delay")? {
        weather.delay = (delay / 2, delay);
    }
    weather.late = arguments.number("late", weather.late)?;
    weather.late_by = arguments.key_duration("late_by")?.unwrap_or(weather.late_by);
    weather.breaks = arguments.number("breaks", weather.breaks)?;
    Ok(())
}

fn disk(world: &mut World, arguments: &mut Arguments) -> Result<(), Box<dyn Error>> {
    let host = find_host(world, &arguments.word().ok_or("disk needs a node")?)?;
    let health = match (arguments.word().as_deref(), arguments.key_duration("slow")?) {
        (None, Some(span)) => Health::Slow(span),
        (Some("ok"), None) => Health::Well,
        (Some("full"), None) => Health::Full,
        (Some("fails"), None) => Health::Fails,
        _ => return Err("a disk is ok, full, fails, or slow=SPAN".into()),
    };
    world.places[host.0].disk.health = health;
    Ok(())
}

fn clock(world: &mut World, arguments: &mut Arguments) -> Result<(), Box<dyn Error>> {
    let host = find_host(world, &arguments.word().ok_or("clock needs a node")?)?;
    let now = world.now();
    if let Some(text) = arguments.key("drift") {
        let percent = text.trim_end_matches('%').parse().ok().filter(|percent: &f64| percent.abs() < 50.0);
        let percent = percent.ok_or("drift= takes a percentage between -50 and 50, exclusive")?;
        world.places[host.0].clock.set_drift(now, (percent * 10_000.0) as i64);
    }
    if let Some(text) = arguments.key("wall") {
        let by = parse_duration(text.trim_start_matches(['-', '+']))?;
        if by > CENTURY {
            return Err("wall= takes a hundred years at most".into());
        }
        let by = by.as_millis() as i64;
        world.places[host.0].clock.jump_wall(if text.starts_with('-') { -by } else { by });
    }
    Ok(())
}

fn stall(world: &mut World, arguments: &mut Arguments) -> Result<(), Box<dyn Error>> {
    let host = find_host(world, &arguments.word().ok_or("stall needs a node")?)?;
    let machine = match arguments.word().as_deref() {
        Some("election") => MachineId::Election,
        Some("heartbeat") => MachineId::Heartbeat,
        Some("ownership") => MachineId::Ownership,
        Some("door") => MachineId::Door,
        Some("store") => MachineId::Store(0),
        _ => return Err("expected election, heartbeat, ownership, store or door".into()),
    };
    let span = arguments.parse_duration()?;
    world.stall(host, machine, span);
    Ok(())
}

/// Makes one node report another as unreachable to the commander, whether or not that is true.
fn report_failure(world: &mut World, arguments: &mut Arguments) -> Result<(), Box<dyn Error>> {
    let from = find_host(world, &arguments.word().ok_or("expected the reporting node")?)?;
    let about = find_host(world, &arguments.word().ok_or("expected the node that is reported")?)?;
    let commander = world.commander().ok_or("there is no commander")?.host;
    let identity = |host: Host| world.places[host.0].disk.identity().map(|it| (it.node, it.incarnation));
    let ((from, incarnation), (about, its)) = (identity(from).ok_or("no node")?, identity(about).ok_or("no node")?);
    for _ in 0..arguments.number("times", 1)? {
        let message = LivenessMessage::Report { about, incarnation: its, why: FailureReason::Unreachable };
        world.deliver_input(commander, NodeInput::Heartbeat(heartbeat::Input::Peer { from, incarnation, message }));
    }
    Ok(())
}

fn clients(world: &mut World, arguments: &mut Arguments) -> Result<(), Box<dyn Error>> {
    let count: usize = arguments
        .word()
        .ok_or("expected the number of clients")?
        .parse()
        .map_err(|_| "expected the number of clients")?;
    let keys = arguments.number("keys", Workload::default().keys)?;
    let others = arguments.number("others", 0)?;
    let collections = arguments.number("collections", 0)?;
    let places = world.places.len();
    for index in 0..count {
        world.add_client(Workload { keys, others, collections, ..Workload::default() }, Host(index % places));
    }
    Ok(())
}

/// Writes 100-byte values through a node, one at a time, and counts the replies by their first word.
fn fill(world: &mut World, arguments: &mut Arguments) -> CommandResult {
    let host = find_host(world, &arguments.word().ok_or("expected a node")?)?;
    let (count, from): (usize, usize) = (arguments.number("keys", 100)?, arguments.number("from", 0)?);
    let mut answers: BTreeMap<String, usize> = BTreeMap::new();
    for number in (from..).take(count) {
        let arguments = vec!["SET".into(), format!("fill{number}").into(), "v".repeat(100).into()];
        let request = world.send_command(host, arguments, Requester::Story, DEFAULT_TIMEOUT);
        let answer = await_outcome(world, request);
        *answers
            .entry(answer.split([' ', '(', '\n']).find(|word| !word.is_empty()).unwrap_or_default().to_owned())
            .or_default() += 1;
    }
    let answers: Vec<String> = answers.into_iter().map(|(answer, count)| format!("{count} {answer}")).collect();
    Ok(answers.join(", ") + "\n")
}

fn node(world: &World, name: &str) -> Result<NodeId, Box<dyn Error>> {
    let host = find_host(world, name)?;
    let identity = world.places[host.0].disk.identity();
    identity.map(|identity| identity.node).ok_or_else(|| format!("{name} was never started").into())
}

fn order(world: &mut World, order: impl Into<MeshOrder>, arguments: &mut Arguments) -> CommandResult {
    let at = match arguments.key("at") {
        Some(name) => find_host(world, &name)?,
        None => world.commander().ok_or("there is no commander: specify at=")?.host,
    };
    let request = world.submit_order(at, order.into(), DEFAULT_TIMEOUT);
    Ok(await_outcome(world, request))
}

/// Adds prefixes to a key group, as an operator or as the learner would, or removes the group.
fn group(world: &mut World, arguments: &mut Arguments) -> CommandResult {
    let words = arguments.rest();
    let patterns = |prefixes: &[String]| prefixes.iter().map(|prefix| parse_pattern(&format!("{prefix}*"))).collect();
    let change = match words.as_slice() {
        [verb, name, prefixes @ ..] if verb == "add" => add_group(name, patterns(prefixes)),
        [verb, name, prefixes @ ..] if verb == "learn" => GroupChange::Add {
            name: name.clone(),
            patterns: patterns(prefixes),
            origin: GroupOrigin::Learned,
            reason: String::new(),
        },
        [verb, name] if verb == "remove" => remove_group(name),
        _ => return Err("expected add NAME PREFIX..., learn NAME PREFIX... or remove NAME".into()),
    };
    order(world, change.to_order(), arguments)
}

/// Sends an operator command about the node that the next argument names.
fn order_about(world: &mut World, arguments: &mut Arguments, wanted: impl FnOnce(NodeId) -> Order) -> CommandResult {
    let node = node(world, &arguments.word().ok_or("expected a node")?)?;
    order(world, wanted(node), arguments)
}

/// Asks the commander, or the node in `at=`, to compare the replicas.
fn verify(world: &mut World, arguments: &mut Arguments) -> CommandResult {
    let at = match arguments.key("at") {
        Some(name) => find_host(world, &name)?,
        None => world.commander().ok_or("there is no commander: specify at=")?.host,
    };
    let range = arguments.word().map(|key| world.range_of(key.as_bytes()));
    let request = world.verify(at, range, DEFAULT_TIMEOUT);
    Ok(await_outcome(world, request))
}

fn await_outcome(world: &mut World, request: u64) -> String {
    let mut outcome = None;
    world.until(DEFAULT_TIMEOUT * 2, |world| {
        outcome = outcome.take().or_else(|| world.take_outcome(request));
        outcome.is_some()
    });
    let arguments = outcome.map_or("no answer".into(), |(_, outcome)| super::describe_outcome(&outcome));
    world.with_node_names(&arguments) + "\n"
}

fn tamper(world: &mut World, arguments: &mut Arguments) -> Result<(), Box<dyn Error>> {
    let host = find_host(world, &arguments.word().ok_or("tamper needs a node")?)?;
    let key = Bytes::from(arguments.word().ok_or("expected a key")?);
    let range = world.range_of(&key);
    let change = match arguments.word() {
        Some(value) => Change::Put(key, Value { data: Bytes::from(value), expires_ms: None }),
        None => Change::Delete(key),
    };
    world.tamper(host, range, &change);
    Ok(())
}
