//! Metrics about the memory of each database, and of each key group that has a memory rule. Every node reports its own part.

use std::fmt;

use keyval_dictionary::memory_rules::ScopeReport;
use keyval_types::Eviction;

use super::output::Output;
use crate::actors::control::groups::own_memory_report;
use crate::actors::state::node::Node;

pub fn encode(out: &mut Output<'_>, node: &Node) -> fmt::Result {
    let Some(report) = own_memory_report(node) else { return Ok(()) };
    let labels: Vec<String> = report.scopes.iter().map(ScopeReport::label).collect();
    let scopes = || labels.iter().map(String::as_str).zip(&report.scopes);
    let mut each = |name: &str, help: &str, value: fn(&ScopeReport) -> u64| {
        out.gauges(name, help, scopes().map(|(label, scope)| ([("scope", label)], value(scope) as f64)))
    };
    each("scope_bytes", "Memory of a database or key group on this node.", |scope| scope.bytes)?;
    each("scope_limit_bytes", "Memory limit of a database or key group; 0 means no limit.", |scope| {
        scope.limit.unwrap_or(0)
    })?;
    each("scope_evicts", "1 if the policy of a database or key group evicts keys.", |scope| {
        u64::from(scope.effective_policy != Eviction::No.name())
    })?;
    let evicted = scopes().map(|(label, scope)| (label, scope.evicted_keys));
    out.counters(
        "scope_keys_evicted",
        "Keys that this node has evicted from a database or key group.",
        "scope",
        evicted,
    )
}
