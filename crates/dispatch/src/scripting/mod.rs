//! `SCRIPT` and `FUNCTION`, and the session's part of `EVAL` and `FCALL`.
//!
//! The scripts of a mesh are part of the dictionary, so the commander commits each change. `EVAL` does not wait for that: its script
//! stays in the node's [`EvalCache`] until the change is committed.

mod cache;
mod functions;
mod scripts;
mod table;

use bytes::Bytes;
pub use cache::EvalCache;
use keyval_engine::commands::DataCommand;
use keyval_engine::commands::scripting::{Error, ScriptKind, Sha, load_limits, with_revision, with_vm};
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_messages::request::RangeRequest;
use keyval_types::RangeId;
pub(super) use table::COMMANDS;

use super::merge::Merge;
pub use super::work::{Catalog, Handler, Step};

/// What the session does before it sends a command that runs a script.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Preparation {
    /// Nothing.
    None,
    /// Adds this script to the [`EvalCache`].
    Cache(Sha, Bytes),
    /// Catches up with the commander and asks again, because the node does not know the script.
    CatchUp,
}

impl Catalog<'_> {
    /// Rewrites the arguments of a command that runs a script, so that any head can find the script. They stay as they are if the
    /// node has to catch up, which is not asked for if `is_current`.
    pub fn prepare(&self, command: &DataCommand, arguments: &mut CommandArgsVec, is_current: bool) -> Preparation {
        let is_known = match ScriptKind::of(command) {
            None => return Preparation::None,
            Some(ScriptKind::Source) => return self.prepare_source(&arguments[1]),
            Some(ScriptKind::Function) => {
                self.scripts.function(&String::from_utf8_lossy(&arguments[1]).to_ascii_lowercase()).is_some()
            }
            Some(ScriptKind::Sha) => match Sha::parse(&arguments[1]).filter(|sha| !self.is_committed(*sha)) {
                None => true,
                Some(sha) => {
                    if let Some(source) = (self.cached)(sha) {
                        arguments[0] = Bytes::from_static(if command.writes() { b"EVAL" } else { b"EVAL_RO" });
                        arguments[1] = source;
                        return Preparation::None;
                    }
                    false
                }
            },
        };
        if !is_known && !is_current {
            return Preparation::CatchUp;
        }
        arguments[1] = with_revision(&arguments[1], self.scripts.revision);
        Preparation::None
    }

    /// An invalid script is left for the head to report.
    fn prepare_source(&self, source: &[u8]) -> Preparation {
        let sha = Sha::of(source);
        let is_new = self.source(sha).is_none() && self.check(sha, source).is_ok();
        if is_new { Preparation::Cache(sha, Bytes::copy_from_slice(source)) } else { Preparation::None }
    }

    fn is_committed(&self, sha: Sha) -> bool {
        self.scripts.scripts.contains_key(sha.as_str())
    }

    fn source(&self, sha: Sha) -> Option<Bytes> {
        self.scripts.scripts.get(sha.as_str()).map(|script| script.source.clone()).or_else(|| (self.cached)(sha))
    }

    fn check(&self, sha: Sha, source: &[u8]) -> Result<(), Reply> {
        with_vm(|vm| vm.check_script(sha, source, &load_limits(self.clock))).map_err(|error| match error {
            Error::Failed(text) => Reply::error(text),
            Error::Stopped(_) => Reply::error("ERR Error compiling script (new function): it needs too much memory"),
        })
    }
}

/// The requests that stop every long script in a mesh with this many ranges.
pub fn kill_requests(ranges: usize) -> (Vec<RangeRequest>, Merge) {
    let words = keyval_engine::commands::scripting::kill_request();
    let request = |range| RangeRequest::command(RangeId(range as u16), words.clone(), false);
    ((0..ranges).map(request).collect(), Merge::any_success())
}

/// Whether the arguments are no more than the `SYNC` or `ASYNC` of a flush.
fn is_flush_mode(arguments: &[Bytes]) -> bool {
    match arguments {
        [] => true,
        [mode] => mode.eq_ignore_ascii_case(b"SYNC") || mode.eq_ignore_ascii_case(b"ASYNC"),
        _ => false,
    }
}

/// Whether a script, or an `EXEC` with one, is expected to stay within its slot on the cluster
/// port. One without keys usually works on all keys of its node, so later commands wait for it.
pub fn is_confined_on_cluster_port(script: keyval_engine::commands::Args<'_>) -> bool {
    keyval_engine::commands::Call::new(script).is_none_or(|call| call.first_key().is_some())
}
