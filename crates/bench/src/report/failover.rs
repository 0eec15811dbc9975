//! The pauses of writes during a failover.

use super::NOT_MEASURED;
use super::format::{short, spread, table};
use crate::failover::{CASES, title};
use crate::results::{Fault, Results, Role, Spread};

/// The section on failover. `results` is the newest run that has one.
pub(super) fn section(results: Option<&Results>) -> String {
    let heading = "## Failover\n\n";
    let Some(results) = results else { return format!("{heading}{NOT_MEASURED}") };
    // Results of release 0.1.0 do not say which node was killed.
    let cases = CASES.map(|(fault, role)| (fault, Some(role))).into_iter().chain([(Fault::Kill, None)]);
    let row = |(fault, role): (Fault, Option<Role>)| {
        let pauses = pauses(results, |of, at| (of, at) == (fault, role))?;
        Some(vec![title(fault, role), spread(&pauses)])
    };
    let table = table(&["Fault", "Pause of writes, s"], cases.filter_map(row));
    format!("{heading}Three nodes with two copies and default settings.\n\n{table}")
}

/// One sentence for the README. It gives the role with the longer pause, because the median of two
/// roles that differ is a pause that neither has.
pub(super) fn summary(results: &Results) -> Option<String> {
    let median = |fault: Fault| {
        let roles = [Some(Role::Commander), Some(Role::Drone), None];
        let by_role = roles.into_iter().filter_map(|role| pauses(results, |of, at| (of, at) == (fault, role)));
        by_role.map(|pauses| pauses.median).reduce(f64::max).map(short)
    };
    let (killed, frozen) = (median(Fault::Kill)?, median(Fault::Freeze)?);
    Some(format!(
        "Writes typically pause for up to {killed} s when a node is killed, and {frozen} s when it freezes.\n\n"
    ))
}

fn pauses(results: &Results, is_wanted: impl Fn(Fault, Option<Role>) -> bool) -> Option<Spread> {
    let wanted = results.failovers.iter().filter(|failover| is_wanted(failover.fault, failover.role));
    let pauses: Vec<f64> = wanted.map(|failover| failover.gap_s).collect();
    (!pauses.is_empty()).then(|| Spread::of(pauses))
}
