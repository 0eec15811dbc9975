//! `keyval ctl group`: lists and changes the key groups, and follows their moves.

use std::thread;
use std::time::{Duration, Instant};

use clap::{Args, Subcommand};
use keyval_client::ClientError;
use keyval_dictionary::groups::{GroupReport, GroupsReport};
use keyval_engine::commands::groups::PIN_GROUP;
use keyval_messages::client::Reply;
use keyval_messages::status::OrderDone;
use keyval_os::output::{escape_field, say_to, table};

use super::reports::{header, size};
use super::{POLL_INTERVAL, Session, render, to_json};

/// The setting that moves all of database 0.
pub(super) const PIN_ZERO: &str = "databases.pin_zero";

pub(super) const LIST: [&str; 3] = ["MESH", "GROUP", "LIST"];

/// The shortest time between two lines of progress.
const PROGRESS_INTERVAL: Duration = Duration::from_secs(1);

/// How long the node may refuse to list the groups, as during a failover, before the wait for a move is given up.
const MAX_OUTAGE: Duration = Duration::from_secs(60);

#[derive(Debug, Subcommand)]
pub(super) enum Action {
    /// Keep the keys of database 0 with these prefixes in one range, so that their transactions and scripts run on one node. Creates
    /// the group or extends it. Clients are served while the keys move.
    Add {
        /// The group's name.
        name: String,
        #[command(flatten)]
        patterns: Patterns,
        #[command(flatten)]
        wait: Wait,
    },
    /// Spread a group's keys over the mesh again. A learned group is also forbidden, so that it does not return.
    Remove {
        /// The group's name.
        name: String,
        #[command(flatten)]
        wait: Wait,
    },
    /// List the groups, why they exist and what they save, and the cross-range work that has no group.
    List,
    /// Keep a learned group: the mesh no longer changes or dissolves it.
    Keep {
        /// The group's name.
        name: String,
    },
    /// Dissolve the learned groups that have such keys, and learn no others for them.
    Forbid {
        #[command(flatten)]
        patterns: Patterns,
        #[command(flatten)]
        wait: Wait,
    },
    /// Withdraw `forbid` for these prefixes and keys.
    Allow {
        #[command(flatten)]
        patterns: Patterns,
    },
}

#[derive(Debug, Args)]
pub(super) struct Patterns {
    /// The beginning of keys, such as bull:invoices: or 'bull:invoices:*'. Only a * at the end is special.
    #[arg(value_name = "PREFIX", required_unless_present = "keys")]
    prefixes: Vec<String>,
    /// One exact key. May be repeated.
    #[arg(long = "exact", value_name = "KEY")]
    keys: Vec<String>,
}

impl Patterns {
    /// The arguments of `MESH GROUP`, with the patterns behind `first`.
    fn after<'a>(&'a self, first: &[&'a str]) -> Vec<&'a str> {
        let prefixes = self.prefixes.iter().flat_map(|prefix| ["PREFIX", prefix.strip_suffix('*').unwrap_or(prefix)]);
        let keys = self.keys.iter().flat_map(|key| ["KEY", key.as_str()]);
        first.iter().copied().chain(prefixes).chain(keys).collect()
    }
}

#[derive(Debug, Args)]
pub(super) struct Wait {
    /// Do not wait, and show no progress, until the change is complete. It goes on either way.
    #[arg(long)]
    pub(super) no_wait: bool,
}

pub(super) fn run(session: &mut Session<'_>, action: &Action) -> Result<bool, ClientError> {
    match action {
        Action::Add { name, patterns, wait } => {
            session.order(&patterns.after(&["GROUP", "ADD", name]), false)?;
            follow_group(session, name, wait, "settled")
        }
        Action::Remove { name, wait } => {
            session.order(&["GROUP", "REMOVE", name], false)?;
            follow_group(session, name, wait, "gone")
        }
        Action::List => session.query(&LIST, list, |_: &GroupsReport| true),
        Action::Keep { name } => session.order(&["GROUP", "KEEP", name], false),
        Action::Forbid { patterns, wait } => {
            session.order(&patterns.after(&["GROUP", "FORBID"]), false)?;
            if !wait.no_wait {
                follow(session, |group| group.origin == "learned" && group.state == "leaving")?;
            }
            Ok(true)
        }
        Action::Allow { patterns } => session.order(&patterns.after(&["GROUP", "ALLOW"]), false),
    }
}

/// `keyval ctl config set databases.pin_zero`. Returns false if the move was reversed meanwhile.
pub(super) fn pin(session: &mut Session<'_>, value: &str, wait: &Wait) -> Result<bool, ClientError> {
    let done: OrderDone = session.client.json(&["MESH", "CONFIGURE", PIN_ZERO, value])?;
    say_to(session.output, if session.json { to_json(&done) } else { render::done(&done) });
    // A mesh without key groups always replies so, and is never asked to list them.
    if wait.no_wait || done.lines == [format!("{PIN_ZERO} is {value}")] {
        return Ok(true);
    }
    // The other groups leave before database 0 is pinned.
    follow(session, |group| group.name == PIN_GROUP || (value == "true" && group.state == "leaving"))?;
    let now = session.client.call(&["CONFIG", "GET", PIN_ZERO]);
    let is_reversed = now.is_ok_and(|reply| has_other_value(&reply, value));
    let outcome = if is_reversed { "was changed again meanwhile".to_owned() } else { format!("is {value}") };
    note(session, &format!("{PIN_ZERO} {outcome}"));
    Ok(!is_reversed)
}

/// Whether the reply to `CONFIG GET` for one parameter has another value than this.
fn has_other_value(reply: &Reply, value: &str) -> bool {
    matches!(reply, Reply::Array(items) if matches!(items.last(), Some(Reply::Bulk(found)) if found != value.as_bytes()))
}

/// Waits for the end of a group's move. Returns false if it has not ended in the state `wanted`, because it was reversed meanwhile.
fn follow_group(session: &mut Session<'_>, name: &str, wait: &Wait, wanted: &str) -> Result<bool, ClientError> {
    if wait.no_wait {
        return Ok(true);
    }
    let report = follow(session, |group| group.name == name && group.state != "settled")?;
    let state = if report.groups.iter().any(|group| group.name == name) { "settled" } else { "gone" };
    let reversal = if state == wanted { "" } else { ": it was changed again meanwhile" };
    note(session, &format!("group {name} is {state}{reversal}"));
    Ok(state == wanted)
}

/// Shows the progress of the groups that `is_awaited` picks, until there is none. Returns the last report.
fn follow(session: &mut Session<'_>, is_awaited: impl Fn(&GroupReport) -> bool) -> Result<GroupsReport, ClientError> {
    let (mut shown, mut shown_at, mut listed_at) = (String::new(), Instant::now(), Instant::now());
    loop {
        match session.client.json::<GroupsReport>(&LIST) {
            Ok(report) => {
                listed_at = Instant::now();
                let line = |group: &GroupReport| format!("group {}: {}", group.name, state(group));
                let lines: Vec<String> = report.groups.iter().filter(|group| is_awaited(group)).map(line).collect();
                if lines.is_empty() {
                    return Ok(report);
                }
                let text = lines.join("\n");
                if text != shown && shown_at.elapsed() >= PROGRESS_INTERVAL {
                    note(session, &text);
                    (shown, shown_at) = (text, listed_at);
                }
            }
            Err(ClientError::Refused(why)) if why.starts_with("REFUSED") && listed_at.elapsed() < MAX_OUTAGE => {}
            Err(error) => {
                note(session, "the keys move on without this command; `keyval ctl group list` shows the progress");
                return Err(error);
            }
        }
        thread::sleep(POLL_INTERVAL); // polling interval
    }
}

/// Prints text for people. With `--json`, the output is the node's reply alone.
fn note(session: &mut Session<'_>, text: &str) {
    if !session.json {
        say_to(session.output, text);
    }
}

fn state(group: &GroupReport) -> String {
    match group.progress {
        Some(progress) => format!("{} {}% ({} keys moved)", group.state, progress.permille / 10, progress.keys_moved),
        None => group.state.clone(),
    }
}

/// `keyval ctl group list`.
fn list(report: &GroupsReport) -> String {
    let mut lines = Vec::new();
    if report.groups.is_empty() {
        lines.push("no key groups".to_owned());
    } else {
        let titles = header("name origin state range head keys memory commands/s saved/s patterns");
        lines.push(table(&std::iter::once(titles).chain(report.groups.iter().map(row)).collect::<Vec<_>>()));
        lines.push(String::new());
        let reason = |group: &GroupReport| format!("{}: {}", escape_field(&group.name), escape_field(&group.reason));
        lines.extend(report.groups.iter().map(reason));
    }
    lines.push(format!("learning is {} (groups.auto)", if report.auto { "on" } else { "off" }));
    if !report.forbidden.is_empty() {
        lines.push(format!("never learned: {}", escape_field(&report.forbidden.join(" "))));
    }
    if !report.ungrouped.is_empty() {
        let mut rows = vec![header("families transactions/s why")];
        rows.extend(
            report
                .ungrouped
                .iter()
                .map(|work| vec![work.families.join(" "), format!("{:.0}", work.per_second), work.reason.clone()]),
        );
        lines.push(format!("\ncross-range work without a group:\n{}", table(&rows)));
    }
    lines.join("\n")
}

fn row(group: &GroupReport) -> Vec<String> {
    let known = |text: Option<String>| text.unwrap_or_else(|| "-".into());
    let rate = |rate: Option<f64>| known(rate.map(|rate| format!("{rate:.0}")));
    vec![
        group.name.clone(),
        group.origin.clone(),
        state(group),
        group.range.to_string(),
        known(group.head.clone()),
        known(group.keys.map(|keys| keys.to_string())),
        known(group.bytes.map(|bytes| size(bytes as f64))),
        rate(group.commands_per_second),
        rate(group.saved_per_second),
        group.patterns.join(" "),
    ]
}

#[cfg(test)]
mod tests {
    use keyval_dictionary::groups::MoveProgress;

    use super::*;

    #[test]
    fn only_the_last_star_of_a_prefix_is_dropped() {
        let patterns = Patterns { prefixes: vec!["q:*".into(), "a**".into()], keys: vec!["k*".into()] };
        assert_eq!(patterns.after(&["ALLOW"]), ["ALLOW", "PREFIX", "q:", "PREFIX", "a*", "KEY", "k*"]);
    }

    #[test]
    fn the_list_shows_progress_and_keeps_each_group_on_its_lines() {
        let group = GroupReport {
            name: "jobs".into(),
            state: "joining".into(),
            patterns: vec!["q:\n*".into()],
            reason: "one\ntwo".into(),
            progress: Some(MoveProgress { permille: 425, keys_moved: 7 }),
            ..GroupReport::default()
        };
        let text = list(&GroupsReport { groups: vec![group], ..GroupsReport::default() });
        assert!(text.contains("joining 42% (7 keys moved)"), "{text}");
        assert_eq!(text.lines().count(), 5, "{text}");
    }
}
