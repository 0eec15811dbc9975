//! The problems in `MESH STATUS`: what is wrong and what the mesh is doing about it, worded so that an operator can act.

mod forecast;
mod links;
mod outages;

use std::collections::{BTreeMap, BTreeSet};
use std::time::{Duration, SystemTime};

use super::View;
use super::describe::{availability, has, is_earlier_incarnation, runs};
use keyval_control::availability::Availability;
use keyval_control::heartbeat::describe_skew;
use keyval_control::stops;
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_messages::heartbeat::Progress;
use keyval_messages::node::HealthProblem;
use keyval_messages::ownership::{Chain, Member, MemberState, ReplicaState, Role};
use keyval_messages::status::Problem;
use keyval_types::{MeshId, NodeId, RangeId, time_text};

/// A message names this many runs of ranges, and only counts the rest.
const MAX_NAMED_RUNS: usize = 3;

/// A pause that ends by itself within this time is routine: every backup and export has one.
const MAX_BRIEF_PAUSE_MS: u64 = 3_000;

/// All problems, the serious ones first.
pub fn problems(view: &View<'_>) -> Vec<Problem> {
    let mut found = Vec::new();
    match view.published {
        None => found.push(no_mesh(view)),
        Some(published) => {
            found.extend(restarted(view, published));
            found.extend(no_commander(published));
            found.extend(commander_contact_lost(view, published));
            found.extend(paused(&published.dictionary));
            found.extend(damaged_ranges(&published.dictionary));
            nodes(view, published, &mut found);
            let availability = availability(view, published);
            found.extend(outages::unserved(view, published, availability));
            found.extend(outages::too_few_drones(&published.dictionary));
            under_replicated(view, published, availability, &mut found);
            found.extend(view.forecast.into_iter().flat_map(|it| forecast::problems(it, &published.dictionary)));
            found.extend(view.progress.map(moving));
            changes_in_progress(&published.dictionary, &mut found);
            found.extend(changing_lease_terms(&published.dictionary));
            voting_problems(published, &mut found);
            addresses(view, &published.dictionary, &mut found);
            found.extend(view.skewed_clocks.iter().map(|(node, offset_ms)| clock_skew(published, *node, *offset_ms)));
        }
    }
    full(view, &mut found);
    found.extend(links::problems(view));
    unhealthy_nodes(view, &mut found);
    slow_disks(view, &mut found);
    failing_commands(view, &mut found);
    waiting_writes(view, &mut found);
    found.extend(view.idle_meshes.iter().map(idle_mesh));
    found.extend(super::backup_status(view).iter().flat_map(|backup| backup.problems()));
    found.extend(view.published.iter().flat_map(|it| it.dictionary.operations().problems(view.now.wall_ms)));
    found.extend_from_slice(view.security_problems);
    found.sort_by_key(|problem| !problem.grave);
    found
}

fn problem(grave: bool, code: &str, what: String, doing: impl Into<String>) -> Problem {
    Problem { code: code.to_owned(), grave, what, doing: doing.into() }
}

fn no_mesh(view: &View<'_>) -> Problem {
    let doing = match view.asking {
        [] => "it is founding one".to_owned(),
        asking => format!("it keeps asking {} to admit it", asking.join(", ")),
    };
    problem(true, "no-mesh", "this node belongs to no mesh yet".into(), doing)
}

fn restarted(view: &View<'_>, published: &Published) -> Option<Problem> {
    let member = published.dictionary.roster.get(&view.me.id)?;
    is_earlier_incarnation(view, member).then(|| {
        let what = "this node has restarted and reports the state from before the restart".to_owned();
        problem(true, "started-again", what, "the commander admits it as soon as they are in contact")
    })
}

fn no_commander(published: &Published) -> Option<Problem> {
    let known = published.commander.is_some_and(|node| published.dictionary.roster.contains_key(&node));
    if known {
        return None;
    }
    let voters = published.seats.voters.len();
    let longest = published.dictionary.settings.timing.failure_timeout * 3 / 2;
    Some(problem(
        true,
        "no-commander",
        format!("no commander is known in term {}", published.term),
        format!(
            "the voters are electing one, each starting an election within {}; {} of {voters} must reach each other",
            span(longest),
            voters / 2 + 1
        ),
    ))
}

fn commander_contact_lost(view: &View<'_>, published: &Published) -> Option<Problem> {
    let until = view.leases?.silent_after?;
    (until <= view.now.instant && published.dictionary.roster.len() > 1).then(|| {
        problem(
            true,
            "silenced",
            "this node has had no contact with a commander for so long that its ranges may have been reassigned".into(),
            "it serves nothing until it reaches a commander again",
        )
    })
}

fn clock_skew(published: &Published, node: NodeId, offset_ms: i64) -> Problem {
    let doing = "keys expire by the clock of their head, so they may expire early or late; check NTP on that node and on the commander";
    problem(false, "clock-skew", describe_skew(&published.dictionary.name_of(node), offset_ms), doing)
}

fn damaged_ranges(dictionary: &Dictionary) -> Option<Problem> {
    let ranges: Vec<_> = dictionary.operations().damaged_ranges().iter().copied().collect();
    (!ranges.is_empty()).then(|| {
        let what = format!("no archive had an intact copy of {}", keyval_dictionary::list_ranges(&ranges));
        let doing =
            "their keys get DAMAGED; run `keyval ctl accept-loss` to serve them empty, and then restore a backup";
        problem(true, "ranges-damaged", what, doing)
    })
}

fn paused(dictionary: &Dictionary) -> Option<Problem> {
    let pause = dictionary.paused?;
    let since = time_text::format_time(SystemTime::UNIX_EPOCH + Duration::from_millis(pause.since_ms));
    let what =
        format!("client writes have been paused since {since}, by a request at {}", dictionary.name_of(pause.by));
    let is_brief = pause.for_ms.is_some_and(|ms| ms <= MAX_BRIEF_PAUSE_MS);
    let doing = if is_brief {
        "the pause is brief, as for a backup, and ends by itself"
    } else {
        "reads continue; `keyval ctl resume` resumes writes"
    };
    Some(problem(!is_brief, "writes-paused", what, doing))
}

fn nodes(view: &View<'_>, published: &Published, found: &mut Vec<Problem>) {
    let dictionary = &published.dictionary;
    for member in dictionary.roster.values() {
        let name = &member.node.name;
        match member.standing {
            MemberState::Suspect if links::has_broken_link_to(view, name) || links::is_isolated(view, member) => {}
            MemberState::Suspect => found.push(problem(
                true,
                "node-suspect",
                format!("{name} does not answer ({})", member.node.addresses.peer),
                suspect_action(published, member),
            )),
            _ if dictionary.is_stopping(member.node.id) => found.push(problem(
                false,
                "node-stopping",
                format!("{name} was told to stop"),
                stops::describe_wait(published, view.forecast, member.node.id),
            )),
            MemberState::Joining => found.push(problem(
                false,
                "node-joining",
                format!("{name} is admitted but has not sent a heartbeat yet"),
                "the commander is waiting for its first heartbeat",
            )),
            MemberState::Draining => found.push(problem(
                false,
                "node-draining",
                format!(
                    "{name} is draining and will then leave: {} ranges are left",
                    dictionary.replica_counts(member.node.id).held
                ),
                "its ranges are moving to other drones; `keyval ctl abort` cancels the drain",
            )),
            MemberState::Up => {}
        }
    }
}

fn suspect_action(published: &Published, member: &Member) -> String {
    if published.commander.is_none() {
        return "nothing until a commander is elected; restart the node or restore its network".into();
    }
    if let Some(successor) = published.dictionary.successor(member) {
        return format!(
            "{} has its address and replaces it once every range has its replicas again; if ranges wait for its data without a \
             time limit and that is lost, run `keyval ctl drop {}`",
            successor.node.name, member.node.id
        );
    }
    if let Some(return_within) = published.dictionary.return_within(member.node.id) {
        return format!(
            "it was told to stop; unless it returns within {}, other drones take its share, and it leaves the roster once \
             every range has its replicas",
            span(return_within)
        );
    }
    let settings = &published.dictionary.settings;
    let mut doing = Vec::new();
    if published.seats.is_voter(member.node.id) && !published.seats.learners.is_empty() {
        doing.push(format!("a learner replaces it as a voter after {}", span(settings.timing.voter_timeout())));
    }
    doing.push(format!(
        "it is removed from the roster after {}, or immediately by `keyval ctl drop`",
        span(settings.node_expiry)
    ));
    doing.join("; ")
}

fn under_replicated(view: &View<'_>, published: &Published, availability: Availability<'_>, found: &mut Vec<Problem>) {
    let dictionary = &published.dictionary;
    let settings = &dictionary.settings;
    let drones = dictionary
        .roster
        .values()
        .filter(|m| m.node.role == Role::Drone && m.standing == MemberState::Up)
        .count()
        .max(1);
    let wanted = usize::from(settings.factor).min(drones);
    // A node that has restarted stays in its chains for a moment, without its data.
    let serving = |chain: &Chain| {
        chain.serving().filter(|replica| !dictionary.is_dead(replica.node, replica.incarnation)).count()
    };
    let mut few = Vec::new();
    let mut waiting = Vec::new();
    for (range, chain) in dictionary.ranges() {
        if !availability.is_served(chain) {
            continue;
        }
        if serving(chain) < usize::from(settings.min_copies) {
            waiting.push(range);
        } else if serving(chain) < wanted {
            few.push(range);
        }
    }
    if !waiting.is_empty() {
        let what = format!("{}: fewer replicas than a write requires, so writes wait", count(&waiting));
        found.push(problem(
            true,
            "too-few-copies",
            what,
            "new replicas are being created on other drones, if there are any",
        ));
    }
    if !few.is_empty() {
        let what = format!("{}: fewer than {wanted} replicas", count(&few));
        let doing = view.forecast.and_then(forecast::waiting_repair).unwrap_or_else(|| repair_action(dictionary));
        found.push(problem(true, "few-copies", what, doing));
    }
}

/// Describes what the mesh is doing about under-replicated ranges.
fn repair_action(dictionary: &Dictionary) -> String {
    if let Some(stopped) = dictionary.drones().find(|member| dictionary.is_stopping(member.node.id)) {
        return format!(
            "new replicas are created on other drones unless {} returns within its node.return_within",
            stopped.node.name
        );
    }
    let silent = |member: &&Member| member.node.role == Role::Drone && member.standing == MemberState::Suspect;
    let silent: Vec<&str> = dictionary.roster.values().filter(silent).map(|member| &*member.node.name).collect();
    let is_awaited = |member: &Member| member.standing == MemberState::Suspect && member.node.archives;
    match silent.is_empty() {
        true => "new replicas are being created on other drones".into(),
        false if dictionary.is_packed() && dictionary.drones().any(is_awaited) => format!(
            "new replicas are created on other drones unless {} returns within {} (replication.repair_after)",
            silent.join(", "),
            span(dictionary.settings.repair_after)
        ),
        false => format!(
            "new replicas are created on other drones: immediately if the process of {} has exited, otherwise after \
             {} of silence (replication.repair_after)",
            silent.join(", "),
            span(dictionary.settings.repair_after)
        ),
    }
}

fn moving(progress: Progress) -> Problem {
    let what = format!("ranges are being moved: {}", progress.describe_moved());
    let doing = format!("{:.1} MB/s, {}", progress.rate as f64 / 1e6, progress.describe_remaining());
    problem(false, "ranges-moving", what, doing)
}

fn changes_in_progress(dictionary: &Dictionary, found: &mut Vec<Problem>) {
    let with = |state| -> Vec<RangeId> {
        dictionary.ranges().filter(|(_, chain)| has(chain, state)).map(|(range, _)| range).collect()
    };
    let loading = with(ReplicaState::Loading);
    if !loading.is_empty() {
        let joiners = |(_, chain): (RangeId, &std::sync::Arc<Chain>)| {
            chain.holders.iter().find(|replica| replica.state == ReplicaState::Loading).map(|replica| replica.node)
        };
        let to: BTreeSet<NodeId> = dictionary.ranges().filter_map(joiners).collect();
        let to: Vec<String> = to.iter().map(|node| dictionary.name_of(*node)).collect();
        let what = format!("{}: being copied to {}", count(&loading), to.join(", "));
        found.push(problem(false, "ranges-loading", what, "the current replicas serve them meanwhile"));
    }
    let leaving = with(ReplicaState::Leaving);
    if !leaving.is_empty() {
        let what = format!("{}: a replica is about to be removed", count(&leaving));
        found.push(problem(false, "ranges-leaving", what, "another replica takes over first"));
    }
}

fn changing_lease_terms(dictionary: &Dictionary) -> Option<Problem> {
    if !dictionary.is_changing_lease_terms() {
        return None;
    }
    let silent: Vec<&str> = dictionary.silent_in_transition().into_iter().map(|member| &*member.node.name).collect();
    let (state, doing) = if silent.is_empty() {
        (
            "is in progress".to_owned(),
            "it completes once every replica has learnt of it and the old leases have expired",
        )
    } else {
        (
            format!("waits for {}", silent.join(", ")),
            "it goes on once no silent node holds a range; bring the node back, or drop it",
        )
    };
    let what = format!("a change of failure_timeout or replication.factor {state}");
    Some(problem(false, "settings-changing", what, doing))
}

fn voting_problems(published: &Published, found: &mut Vec<Problem>) {
    let dictionary = &published.dictionary;
    let voters = published.seats.voters.len();
    if voters < 3 {
        found.push(problem(
            false,
            "few-voters",
            match voters {
                1 => "the mesh has only 1 voter, so its loss stops elections".to_owned(),
                _ => format!("the mesh has only {voters} voters, so the loss of one may stop elections"),
            },
            "three or more nodes, or two drones and a witness, tolerate the loss of one",
        ));
    }
    if !published.seats.outgoing.is_empty() {
        let what = "a change of voters is in progress".to_owned();
        found.push(problem(
            false,
            "seats-changing",
            what,
            "it completes once a majority of both the old and the new voters has it",
        ));
    }
    let up = |node: &NodeId| dictionary.roster.get(node).is_some_and(|member| member.standing != MemberState::Suspect);
    let reachable = published.seats.voters.iter().filter(|node| up(node)).count();
    if reachable < voters / 2 + 1 {
        found.push(problem(
            true,
            "majority-at-risk",
            format!("only {reachable} of {voters} voters are up"),
            "no change can be committed without a majority; bring the other voters back",
        ));
    }
}

fn addresses(view: &View<'_>, dictionary: &Dictionary, found: &mut Vec<Problem>) {
    if let Some(member) = dictionary.roster.get(&view.me.id)
        && member.node.addresses != view.me.addresses
    {
        let what =
            format!("the roster lists addresses for this node that differ from its own ({})", view.me.addresses.peer);
        found.push(problem(
            false,
            "address-differs",
            what,
            "it keeps announcing its addresses until the roster has them",
        ));
    }
    let mut by_address: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
    for member in dictionary.roster.values() {
        by_address.entry(&member.node.addresses.peer).or_default().push(&member.node.name);
    }
    for (address, names) in by_address.into_iter().filter(|(_, names)| names.len() > 1) {
        let what = format!("{} announce the same peer address, {address}", names.join(" and "));
        found.push(problem(false, "address-shared", what, "a new node replaces a silent one of the same name; otherwise drop the one that is gone, or correct peer.announce"));
    }
}

fn full(view: &View<'_>, found: &mut Vec<Problem>) {
    let Some(published) = view.published else { return };
    // The last report of a silent node may be stale, and its silence is a separate problem.
    let is_reachable =
        |node| published.dictionary.member(node).is_some_and(|member| member.standing != MemberState::Suspect);
    for (node, levels) in view.full.iter().filter(|(node, _)| is_reachable(**node)) {
        let (name, percent) = (published.dictionary.name_of(*node), levels.highest() / 10);
        let what = format!("{name} uses {percent}% of its memory.max");
        let doing = match view.evicts {
            true if !published.dictionary.memory_rules().is_empty() => {
                "keys are evicted where a policy allows it (keyval ctl memory list), and once none is left, writes that need more \
                 memory are refused; add memory or a drone"
            }
            true => "keys are evicted to make room (memory.policy); add memory or a drone to keep more of them",
            false => {
                "writes to its ranges that need more memory are refused; delete keys, raise memory.max, or add a drone"
            }
        };
        found.push(problem(!view.evicts, "memory-full", what, doing));
    }
}

fn unhealthy_nodes(view: &View<'_>, found: &mut Vec<Problem>) {
    for (node, faults) in view.ailing {
        let faults = HealthProblem::join(faults.iter().filter(|it| it.is_own_fault()));
        if faults.is_empty() {
            continue;
        }
        let name = match view.published {
            Some(published) => published.dictionary.name_of(*node),
            None => node.to_string(),
        };
        found.push(problem(true, "node-ailing", format!("{name}: {faults}"), "see its log for details"));
    }
}

fn slow_disks(view: &View<'_>, found: &mut Vec<Problem>) {
    let Some(published) = view.published else { return };
    let doing = "elections and failovers take several syncs; if the other drones' disks are far faster, they take \
                 over its ranges; check the disk of its data directory";
    for (node, problems) in view.ailing {
        for disk in problems {
            let HealthProblem::SlowDisk { blocks_writes, .. } = disk else { continue };
            let is_grave = *blocks_writes && published.dictionary.replica_counts(*node).held > 0;
            found.push(problem(
                is_grave,
                "disk-slow",
                format!("{}: {disk}", published.dictionary.name_of(*node)),
                doing,
            ));
        }
    }
}

/// Names the nodes whose commands keep failing. `keyval ctl health` looks for `not-serving`.
fn failing_commands(view: &View<'_>, found: &mut Vec<Problem>) {
    let Some(published) = view.published else { return };
    let doing = "clients should use another node; the other problems and `keyval ctl incidents` tell why";
    let is_total = |it: &HealthProblem| *it == HealthProblem::FailingCommands { is_total: true };
    let is_isolated = published.dictionary.member(view.me.id).is_some_and(|me| links::is_isolated(view, me));
    let serves_nothing = view.ailing.get(&view.me.id).is_some_and(|problems| problems.iter().any(is_total));
    if serves_nothing || is_isolated {
        found.push(problem(true, "not-serving", "this node cannot serve its clients".into(), doing));
    }
    let is_failing = |it: &HealthProblem| matches!(it, HealthProblem::FailingCommands { .. });
    let failing = view.ailing.iter().filter(|(_, problems)| problems.iter().any(is_failing));
    let others = failing.filter(|(node, _)| **node != view.me.id || !serves_nothing);
    let names: Vec<String> = others.map(|(node, _)| published.dictionary.name_of(*node)).collect();
    if !names.is_empty() {
        let what = format!("commands keep failing with TRYAGAIN, UNCERTAIN or CLUSTERDOWN on {}", names.join(", "));
        found.push(problem(true, "commands-failing", what, "the other problems and `keyval ctl incidents` tell why"));
    }
}

fn waiting_writes(view: &View<'_>, found: &mut Vec<Problem>) {
    let Some(published) = view.published else { return };
    let mut names = Vec::new();
    let mut doing =
        "they wait for a head, a replica, a lock or memory; the other problems and `keyval ctl incidents` tell which";
    for (node, problems) in view.ailing {
        for problem in problems {
            let HealthProblem::WaitingWrites { is_mesh_busy } = problem else { continue };
            names.push(published.dictionary.name_of(*node));
            if *is_mesh_busy {
                doing = "they wait behind a large value or a long command, and go on when that has passed";
            }
        }
    }
    if !names.is_empty() {
        found.push(problem(
            true,
            "writes-waiting",
            format!("writes have waited for seconds on {}", names.join(", ")),
            doing,
        ));
    }
}

fn idle_mesh(mesh: &MeshId) -> Problem {
    let what = format!("the archive database has keys of another mesh, {mesh}");
    let doing = format!(
        "if that mesh is lost, `keyval restore postgres://... --mesh {mesh}` with the URL in archive.url brings them \
         into this one; this notice stays until its rows are deleted"
    );
    problem(false, "archive-other-mesh", what, doing)
}

/// "12 ranges (3, 7-9, ...)".
fn count(ranges: &[RangeId]) -> String {
    let text = runs(ranges.iter().copied());
    let mut shown: Vec<&str> = text.split(", ").take(MAX_NAMED_RUNS + 1).collect();
    if shown.len() > MAX_NAMED_RUNS {
        shown[MAX_NAMED_RUNS] = "...";
    }
    let noun = if ranges.len() == 1 { "range" } else { "ranges" };
    format!("{} {noun} ({})", ranges.len(), shown.join(", "))
}

fn span(span: Duration) -> String {
    time_text::format_duration(span)
}
