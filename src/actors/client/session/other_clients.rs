//! The session's part of the `CLIENT` commands that cover the mesh (`mesh_clients`).
//!
//! A transaction runs its connection commands without waiting. So the peers select their clients before `EXEC` starts, and are told
//! to act on them when the command runs. An aborted transaction therefore has no effect on them.

use std::cell::RefCell;
use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::sync::Arc;

use bytes::Bytes;
use keyval_dispatch::Spec;
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_settings::ReportScope;
use keyval_types::NodeId;

use super::Core;
use super::Session;
use super::actor::Context;
use super::scripting::{Resume, Suspension};
use crate::actors::client::mesh_clients::{self, Selection, is_mesh_wide, is_partial, merge};
use crate::actors::state::node::Node;
use keyval_dispatch::transaction::Transaction;

/// The most bytes of arguments that are sent to the peers, over the connections that also carry heartbeats.
const MAX_FILTER_BYTES: usize = 1 << 20;

/// The most bytes of lines that are fetched for one transaction.
const MAX_PREPARED_BYTES: usize = 256 << 20;

/// What the peers have selected for the commands of a transaction, by their arguments.
type Prepared = Rc<RefCell<BTreeMap<Vec<Bytes>, Selection>>>;

/// The clients of other nodes that the commands of the current `EXEC` select.
#[derive(Default)]
pub(super) struct OtherClients(Option<Prepared>);

impl OtherClients {
    fn prepare(
        &mut self,
        core: &mut Core,
        transaction: &Transaction,
        peers: Vec<NodeId>,
        exec: CommandArgsVec,
        context: &mut Context,
    ) {
        let commands = transaction.commands().filter(|(spec, _)| is_mesh_wide(spec));
        let commands: BTreeSet<Vec<Bytes>> = commands.map(|(_, arguments)| arguments.to_vec()).collect();
        let node = core.node.clone();
        let caller = core.client.id;
        let prepared = Prepared::default();
        self.0 = Some(prepared.clone());
        let selected = async move {
            let selections = select_all(&node, peers, caller, commands).await;
            *prepared.borrow_mut() = selections;
            Resume::Again(exec)
        };
        core.suspend(selected, context);
    }

    /// Completes the reply of a command of the running transaction with what the peers have selected for it.
    pub(super) fn complete(&self, core: &Core, spec: &Spec, arguments: &[Bytes], own: Reply) -> Reply {
        let Some(prepared) = self.0.as_ref().filter(|_| is_mesh_wide(spec) && is_partial(&own, arguments)) else {
            return own;
        };
        let mut prepared = prepared.borrow_mut();
        let Some(selection) = prepared.get_mut(arguments) else { return too_long() };
        let targets = std::mem::take(&mut selection.targets);
        let count = targets.count();
        actix_rt::spawn(targets.act(core.node.clone()));
        merge(own, &selection.lines, count)
    }
}

impl Session {
    /// Takes over a command that needs the clients of other nodes, or an `EXEC` of such a command. Returns any other.
    pub(super) fn ask_for_other_clients(
        &mut self,
        spec: &'static Spec,
        arguments: CommandArgsVec,
        context: &mut Context,
    ) -> Option<CommandArgsVec> {
        let is_exec = spec.name == "exec";
        let is_needed = if is_exec {
            self.other_clients.0.is_none() && self.transaction.commands().any(|(spec, _)| is_mesh_wide(spec))
        } else {
            self.other_clients.0 = None;
            is_mesh_wide(spec) && !self.transaction.is_open()
        };
        if !is_needed
            || !self.core.connection.is_on_client_port()
            || self.core.node.settings.client.list_scope == ReportScope::Node
        {
            return Some(arguments);
        }
        let peers = self.core.node.serving_peers();
        if peers.is_empty() {
            return Some(arguments);
        }
        if !self.core.pipeline.batch.is_done() {
            self.core.suspension = Suspension::AfterBatch(Box::new(arguments));
        } else if is_exec {
            self.other_clients.prepare(&mut self.core, &self.transaction, peers, arguments, context);
        } else {
            self.run_on_mesh(peers, spec, arguments, context);
        }
        None
    }

    fn run_on_mesh(
        &mut self,
        peers: Vec<NodeId>,
        spec: &'static Spec,
        arguments: CommandArgsVec,
        context: &mut Context,
    ) {
        if is_too_long(&arguments) {
            return self.core.reply(too_long());
        }
        let own = self.run_locally(spec, &arguments);
        if !is_partial(&own, &arguments) {
            return self.core.reply(own);
        }
        let node = self.core.node.clone();
        let caller = self.core.client.id;
        let merged = async move {
            let Selection { lines, targets, .. } = mesh_clients::select(&node, &peers, caller, &arguments).await;
            let count = targets.act(node).await;
            Resume::Reply(merge(own, &lines, count))
        };
        self.core.suspend(merged, context);
    }
}

/// Leaves out the commands that exceed a limit.
async fn select_all(
    node: &Arc<Node>,
    mut peers: Vec<NodeId>,
    caller: u64,
    commands: BTreeSet<Vec<Bytes>>,
) -> BTreeMap<Vec<Bytes>, Selection> {
    let (mut selections, mut bytes) = (BTreeMap::new(), 0);
    for arguments in commands {
        if bytes > MAX_PREPARED_BYTES || is_too_long(&arguments) {
            continue;
        }
        let selection = mesh_clients::select(node, &peers, caller, &arguments).await;
        peers.retain(|peer| !selection.silent.contains(peer));
        bytes += selection.lines.len();
        selections.insert(arguments, selection);
    }
    selections
}

fn is_too_long(arguments: &[Bytes]) -> bool {
    arguments.iter().map(|argument| argument.len() + 1).sum::<usize>() > MAX_FILTER_BYTES
}

fn too_long() -> Reply {
    Reply::error("ERR too much to exchange with the other nodes; split the filter or the transaction")
}
