//! `keyval ctl rolling --check`: whether the next node may be restarted.

use keyval_messages::status::{Problem, Status};

/// What a problem means for the next restart.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Advice {
    /// A restart does not make it worse, and may be what ends it.
    Proceed,
    /// A restart could make it worse, and it can end by itself.
    Wait,
    /// A restart could make it worse, and only an operator ends it.
    Fix,
}

/// None for a problem of a later release.
fn advice(code: &str, is_grave: bool) -> Option<Advice> {
    Some(match code {
        "no-mesh" | "no-commander" | "silenced" | "started-again" | "majority-at-risk" | "seats-changing" => {
            Advice::Wait
        }
        "node-suspect" | "node-ailing" | "node-joining" | "node-draining" | "node-stopping" => Advice::Wait,
        "link-broken" | "link-unusable" | "not-serving" | "commands-failing" | "writes-waiting" => Advice::Wait,
        "ranges-unserved" | "too-few-copies" | "few-copies" | "settings-changing" => Advice::Wait,
        "ranges-moving" | "ranges-loading" | "ranges-indexing" | "ranges-leaving" | "address-shared" => Advice::Wait,
        // The node would not start again, or its peers would not accept its new connections.
        "tls-expired" | "tls-reload-failed" | "secret-reload-failed" => Advice::Fix,
        // The only drone would take all data offline.
        "no-redundancy" => Advice::Fix,
        // A full mesh that evicts nothing has no room for the stopped node's replicas.
        "memory-full" if is_grave => Advice::Fix,
        // The node may belong to the wrong one of two meshes.
        "wrong-mesh" if is_grave => Advice::Fix,
        "memory-full" | "memory-overcommitted" | "few-voters" | "few-drones" | "writes-paused" => Advice::Proceed,
        "wrong-mesh" | "archive-other-mesh" | "address-differs" | "clock-skew" => Advice::Proceed,
        "peer-port-open" | "password-unused" | "tls-optional" | "tls-expiring" => Advice::Proceed,
        "secret-rotation-waiting" | "secret-next-accepted" | "secret-previous-unused" => Advice::Proceed,
        "mirror-behind" | "read-only" | "link-slow" | "disk-slow" => Advice::Proceed,
        "ranges-damaged" | "spread-near" | "stays-packed" | "no-room-for-repair" => Advice::Proceed,
        _ if code.starts_with("backup-") => Advice::Proceed,
        _ => return None,
    })
}

/// The line for a problem that stands in the way of a restart.
fn obstacle(Problem { code, grave, what, doing }: &Problem) -> Option<String> {
    let verb = match advice(code, *grave).unwrap_or(Advice::Wait) {
        Advice::Proceed => return None,
        Advice::Wait => "wait",
        Advice::Fix => "fix first",
    };
    Some(format!("{verb}: {what}  [{code}]; {doing}"))
}

pub(super) fn is_safe(status: &Status) -> bool {
    status.problems.iter().all(|problem| obstacle(problem).is_none())
}

pub(super) fn render(status: &Status) -> String {
    let lines: Vec<String> = status.problems.iter().filter_map(obstacle).collect();
    if lines.is_empty() {
        "safe to restart the next node: every range has all its replicas".to_owned()
    } else {
        lines.join("\n")
    }
}

#[cfg(test)]
mod tests {
    use std::fs;
    use std::path::Path;

    use super::*;

    fn line(code: &str, grave: bool) -> Option<String> {
        obstacle(&Problem { code: code.into(), grave, what: "what".into(), doing: "doing".into() })
    }

    #[test]
    fn only_problems_that_a_restart_could_make_worse_block_it() {
        for code in ["few-voters", "memory-full", "memory-overcommitted"] {
            assert_eq!(line(code, false), None);
        }
        for code in ["backup-overdue", "writes-paused"] {
            assert_eq!(line(code, true), None);
        }
        assert_eq!(line("memory-full", true).unwrap(), "fix first: what  [memory-full]; doing");
        assert_eq!(line("ranges-loading", false).unwrap(), "wait: what  [ranges-loading]; doing");
        assert!(line("of-a-later-release", false).is_some());
    }

    /// A new problem would otherwise block every rolling restart for as long as it lasts.
    #[test]
    fn every_documented_problem_has_advice() {
        let checkout = Path::new(env!("CARGO_MANIFEST_DIR")).join("../..");
        let page = fs::read_to_string(checkout.join("docs/errors.md")).unwrap();
        let section = page.split("\n## ").find(|section| section.starts_with("Status problems")).unwrap();
        let first_cells = section.lines().filter_map(|row| row.strip_prefix('|')?.split('|').next());
        let codes: Vec<&str> = first_cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).collect();
        assert!(codes.contains(&"no-mesh"), "{codes:?}");
        for code in codes {
            assert!(advice(code, false).is_some(), "may a node be restarted during {code}?");
        }
    }
}
