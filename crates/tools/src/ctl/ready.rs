//! `keyval ctl ready`: whether a node that has just started has caught up, so that a rolling update may stop the next one.

use keyval_messages::status::Status;

/// The status problems that a restart causes, and that readiness waits for. Problems of other nodes, such as `node-suspect` and
/// `memory-full`, are left out.
const CATCHING_UP: [&str; 8] = [
    "no-commander",
    "silenced",
    "seats-changing",
    "ranges-unserved",
    "too-few-copies",
    "few-copies",
    "ranges-loading",
    "ranges-indexing",
];

/// Why the node is not ready. Empty if it is.
pub(crate) fn obstacles(status: &Status) -> Vec<String> {
    let state = (status.state != "up").then(|| format!("{} is {}", status.me.name, status.state));
    let problems = status.problems.iter().filter(|problem| CATCHING_UP.contains(&problem.code.as_str()));
    state.into_iter().chain(problems.map(|problem| format!("{}  [{}]", problem.what, problem.code))).collect()
}

pub(super) fn render(status: &Status) -> String {
    let lines: Vec<String> = obstacles(status).iter().map(|obstacle| format!("wait: {obstacle}")).collect();
    if lines.is_empty() { format!("{} is ready", status.me.name) } else { lines.join("\n") }
}
