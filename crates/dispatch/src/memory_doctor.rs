//! `MEMORY DOCTOR`: what is wrong with this node's memory use, and what to do about it.

use keyval_messages::client::Reply;

use super::info::human;
use super::view::{NodeStats, View};

/// Smaller amounts are not worth a finding: an idle node takes about as much.
const NOTABLE_BYTES: u64 = 64 << 20;

pub(super) fn doctor(view: &View, facts: &NodeStats) -> Reply {
    let findings = [limit(view, facts), host(facts), overhead(facts), backlog(facts), clients(facts), archive(facts)];
    let findings: String = findings.into_iter().flatten().map(|finding| format!(" * {finding}\n")).collect();
    let usage = format!("It uses {} for data, and {} is resident.", human(facts.used_bytes), human(facts.rss_bytes));
    Reply::Verbatim(match findings.is_empty() {
        true => format!("This node has no memory problems. {usage}\n"),
        false => format!("This node has memory problems. {usage}\n\n{findings}"),
    })
}

fn limit(view: &View, facts: &NodeStats) -> Option<String> {
    let max = view.max_memory();
    let effect = match view.evicts() {
        true if view.memory_rules().is_some() => format!(
            "Keys are evicted where a policy allows it ({} so far; see MESH MEMORY LIST). Once none is left, writes fail with OOM.",
            facts.evicted
        ),
        true => format!("Keys are evicted to make room ({} so far).", facts.evicted),
        false => "At the limit, writes fail with OOM.".into(),
    };
    (max > 0 && facts.held_bytes >= max / 10 * 9).then(|| {
        let (held, max) = (human(facts.held_bytes), human(max));
        format!("Near the limit: the data takes {held} of {max}. {effect} Raise memory.max or add a drone.")
    })
}

fn host(facts: &NodeStats) -> Option<String> {
    (facts.system_bytes > 0 && facts.rss_bytes >= facts.system_bytes / 10 * 8).then(|| {
        let total = human(facts.system_bytes);
        format!("Little free memory: the process takes most of the host's {total}. Lower memory.max or add a drone.")
    })
}

fn overhead(facts: &NodeStats) -> Option<String> {
    let unexplained = facts.rss_bytes.saturating_sub(facts.used_bytes + facts.client_bytes);
    let cause = match facts.peak_bytes > facts.used_bytes + facts.used_bytes / 2 {
        true => format!("The data took {} at its peak. MEMORY PURGE gives the rest back.", human(facts.peak_bytes)),
        false => "It may be the archive's cache, scripts, or fragmentation, which MEMORY PURGE removes.".into(),
    };
    (unexplained > (2 * NOTABLE_BYTES).max(facts.used_bytes / 2))
        .then(|| format!("High resident memory: {} is neither data nor client buffers. {cause}", human(unexplained)))
}

fn backlog(facts: &NodeStats) -> Option<String> {
    let backlog = facts.used_bytes.saturating_sub(facts.held_bytes);
    (backlog > NOTABLE_BYTES.max(facts.held_bytes)).then(|| {
        let backlog = human(backlog);
        format!("Large backlog: {backlog} holds recent writes for other replicas, or is being freed. memory.max does not count it.")
    })
}

fn clients(facts: &NodeStats) -> Option<String> {
    (facts.client_bytes > NOTABLE_BYTES || facts.clients_evicted > 0).then(|| {
        let (bytes, evicted) = (human(facts.client_bytes), facts.clients_evicted);
        format!(
            "Large client buffers: they take {bytes}, and client.memory_limit has disconnected {evicted} clients. Look for \
             slow readers and in COMMANDLOG GET -1 large-reply."
        )
    })
}

fn archive(facts: &NodeStats) -> Option<String> {
    (facts.unarchived_bytes > NOTABLE_BYTES / 2).then(|| {
        format!("Slow archive: {} of changes wait to be written. Check its storage.", human(facts.unarchived_bytes))
    })
}
