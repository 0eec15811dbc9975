//! Extends `CLIENT LIST`, `KILL`, `UNBLOCK` and `PAUSE` to the clients of the other nodes.
//!
//! For the first three, each peer *selects*: it runs the command on its clients without any effect, and returns the lines or the ids, a page at a
//! time. Then the asked node has the peer *act* on those ids.
//!
//! - A peer that is suspect, or does not answer in time, is left out. The reply covers the others.
//! - A peer that was frozen while it was asked to select does nothing when it wakes up, so no filter hits later clients.

use std::ops::RangeInclusive;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::time::{sleep, timeout};
use bytes::Bytes;
use futures_util::future::join_all;
use keyval_dispatch::blocking::Interruption;
use keyval_dispatch::client_control::{Action, PauseMode};
use keyval_dispatch::view::{ConnectionState, PortKind, View};
use keyval_dispatch::{Spec, resolve};
use keyval_messages::client::Reply;
use keyval_messages::node::clients::{
    ActOnClients, ClientEffect, ClientPage, ClientsRequest, ControlClients, SelectClients,
};
use keyval_messages::node::{Call, ServiceResponse};
use keyval_messages::ownership::Member;
use keyval_resp as resp;
use keyval_types::{FeatureLevel, NodeId};
use tokio::sync::mpsc;
use tokio::task::yield_now;

use crate::actors::state::client_ids::is_of_node;
use crate::actors::state::client_signals::Signal;
use crate::actors::state::node::Node;

/// How long a peer that is believed to be up may take to answer one request.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(2);

/// How long a node waits for the writes that had started before a pause. It ends before the call times out.
const WRITES_TIMEOUT: Duration = Duration::from_millis(1_500);

/// Like [`ANSWER_TIMEOUT`], including the time behind other clients' requests to that peer.
const QUEUE_TIMEOUT: Duration = Duration::from_secs(10);

const SUSPECT_CHECK_INTERVAL: Duration = Duration::from_millis(50);

/// A peer looks at this many clients before it lets its worker serve others.
const CLIENTS_PER_STEP: usize = 256;

/// A page ends after the step in which it reaches this size.
const PAGE_BYTES: usize = 128 << 10;

/// The most that an id takes in a page.
const ID_BYTES: usize = 17;

/// What a command selects on the other nodes.
#[derive(Debug, Default)]
pub struct Selection {
    /// For `CLIENT LIST`.
    pub lines: String,
    pub targets: Targets,
    /// The peers that did not answer.
    pub silent: Vec<NodeId>,
}

/// The clients of other nodes that are to be killed or unblocked.
#[derive(Debug, Default)]
pub struct Targets(Vec<(NodeId, ClientEffect, Vec<u64>)>);

/// Whether a command can cover other nodes.
pub fn is_mesh_wide(spec: &Spec) -> bool {
    matches!(spec.name, "client|list" | "client|kill" | "client|unblock")
}

/// Asks the peers at once which of their clients a command selects. `caller` is the id of the client that sent it.
pub async fn select(node: &Arc<Node>, peers: &[NodeId], caller: u64, arguments: &[Bytes]) -> Selection {
    let may_own =
        |member: &Member| unblocked_id(arguments).is_none_or(|id| is_of_node(id, member.node.id, member.index));
    let asked = peers.iter().filter(|peer| is_member(node, **peer, may_own));
    let start = |peer: &NodeId| (*peer, actix_rt::spawn(pages_of(node.clone(), *peer, caller, arguments.to_vec())));
    let running: Vec<_> = asked.map(start).collect();
    let mut selection = Selection::default();
    for (peer, pages) in running {
        let Ok(Some(pages)) = pages.await else {
            tracing::warn!("a CLIENT command leaves out the clients of {}, which did not answer", node.name_of(peer));
            selection.silent.push(peer);
            continue;
        };
        for ClientPage { lines, ids, effect, .. } in pages {
            selection.lines += &lines;
            if let Some(effect) = effect.filter(|_| !ids.is_empty()) {
                selection.targets.0.push((peer, effect, ids));
            }
        }
    }
    selection
}

impl Targets {
    pub fn count(&self) -> u64 {
        self.0.iter().map(|(.., ids)| ids.len() as u64).sum()
    }

    /// Kills or unblocks the clients. Returns for how many their nodes have confirmed that.
    pub async fn act(self, node: Arc<Node>) -> u64 {
        let start = |(peer, effect, ids): (NodeId, ClientEffect, Vec<u64>)| {
            let node = node.clone();
            actix_rt::spawn(async move { call_in_turn(&node, peer, ActOnClients { effect, ids }).await })
        };
        let running: Vec<_> = self.0.into_iter().map(start).collect();
        let mut count = 0;
        for confirmed in running {
            count += confirmed.await.ok().flatten().unwrap_or(0);
        }
        count
    }
}

/// Acts on all clients of these nodes, which may include this one. Fails if a node that still counts
/// as up has not confirmed that.
pub async fn control(node: Arc<Node>, nodes: Vec<NodeId>, control: ControlClients) -> Result<(), Reply> {
    let level = node.published().map_or(FeatureLevel::OLDEST_LIVE, |it| it.dictionary.feature_level());
    let node = &*node;
    let ask = |peer: NodeId| async move {
        let response = match peer == node.me.id {
            true => Some(control_own(node, control).await),
            false if level < FeatureLevel::CLIENT_CONTROL => return Ok(()),
            false => call_in_turn(node, peer, control).await,
        };
        let why = match response {
            Some(Err(why)) => why,
            None if is_member(node, peer, Member::serves) => "it did not answer".into(),
            _ => return Ok(()),
        };
        Err(Reply::error(format!("ERR {} has not confirmed the command: {why}", node.name_of(peer))))
    };
    join_all(nodes.into_iter().map(ask)).await.into_iter().collect()
}

async fn control_own(node: &Node, control: ControlClients) -> Result<(), String> {
    let clients = &node.clients;
    match control {
        ControlClients::Pause { length, holds_reads } => {
            clients.pause.begin(
                node.now().instant,
                length,
                if holds_reads { PauseMode::All } else { PauseMode::Write },
            );
            let (hold, mut released) = mpsc::channel(1);
            for client in [PortKind::Plain, PortKind::Cluster].into_iter().flat_map(|port| clients.of_port(port)) {
                client.signals.send(Signal::AwaitWrites(hold.clone()));
            }
            drop(hold);
            timeout(WRITES_TIMEOUT, released.recv())
                .await
                .map_err(|_| "it is paused, but earlier writes still wait")?;
        }
        ControlClients::Unpause => clients.pause.end(),
        ControlClients::Disconnect => {
            clients.of_port(PortKind::Plain).iter().for_each(|client| client.signals.send(Signal::Demoted));
        }
    }
    Ok(())
}

/// Whether the other nodes can add to the reply that a command got on this node.
pub fn is_partial(own: &Reply, arguments: &[Bytes]) -> bool {
    match own {
        Reply::Verbatim(_) | Reply::Integer(_) => true,
        // `CLIENT KILL address` can fail only because the client is not here.
        Reply::Error(_) => arguments.len() == 3 && arguments[1].eq_ignore_ascii_case(b"KILL"),
        _ => false,
    }
}

/// Adds the other nodes' lines, or their number of killed or unblocked clients, to a [partial](is_partial) reply.
pub fn merge(own: Reply, lines: &str, count: u64) -> Reply {
    match own {
        Reply::Verbatim(text) => Reply::Verbatim(text + lines),
        Reply::Integer(here) => Reply::Integer(here.saturating_add_unsigned(count)),
        _ if count > 0 => Reply::ok(),
        other => other,
    }
}

/// The client that a `CLIENT UNBLOCK` names.
fn unblocked_id(arguments: &[Bytes]) -> Option<u64> {
    let [_, subcommand, id, ..] = arguments else { return None };
    u64::try_from(resp::integer(id)?).ok().filter(|_| subcommand.eq_ignore_ascii_case(b"UNBLOCK"))
}

fn is_member(node: &Node, peer: NodeId, condition: impl FnOnce(&Member) -> bool) -> bool {
    node.observed().is_some_and(|observed| observed.dictionary.roster.get(&peer).is_some_and(condition))
}

async fn pages_of(node: Arc<Node>, peer: NodeId, caller: u64, arguments: Vec<Bytes>) -> Option<Vec<ClientPage>> {
    let (mut pages, mut next) = (Vec::new(), Some(0));
    while let Some(first) = next {
        let page = call_in_turn(&node, peer, SelectClients { arguments: arguments.clone(), caller, first }).await?;
        next = page.next.filter(|next| *next > first);
        pages.push(page);
    }
    Some(pages)
}

/// Calls a peer once its window has room. Returns `None` if the peer does not answer.
async fn call_in_turn<C: Call>(node: &Node, peer: NodeId, call: C) -> Option<C::Response> {
    let window = node.clients.requests.window(peer);
    let answered = async {
        let _permit = window.acquire().await.ok()?;
        node.call(peer, call, ANSWER_TIMEOUT).await.ok()
    };
    let suspected = async {
        while is_member(node, peer, Member::serves) {
            sleep(SUSPECT_CHECK_INTERVAL).await; // polling interval
        }
    };
    tokio::select! {
        biased;
        response = timeout(QUEUE_TIMEOUT, answered) => response.ok().flatten(),
        () = suspected => None,
    }
}

/// Answers the requests of other nodes, in order.
pub async fn serve(node: Arc<Node>) {
    loop {
        for (caller, request) in node.clients.requests.take().await {
            node.respond(caller, answer(&node, request).await);
        }
    }
}

async fn answer(node: &Node, request: ClientsRequest) -> ServiceResponse {
    match request {
        ClientsRequest::Select(SelectClients { arguments, caller, first }) => {
            ServiceResponse::ClientPage(own_page(node, &arguments, caller, first).await)
        }
        ClientsRequest::Control(control) => ServiceResponse::TaskDone(control_own(node, control).await),
        ClientsRequest::Act(ActOnClients { effect, ids }) => {
            let count = ids.into_iter().filter(|client| apply(node, effect, *client)).count();
            ServiceResponse::ClientCount(count as u64)
        }
    }
}

async fn own_page(node: &Node, arguments: &[Bytes], caller: u64, first: u64) -> ClientPage {
    let is_client = arguments.len() >= 2 && arguments[0].eq_ignore_ascii_case(b"CLIENT");
    let Some(spec) = is_client.then(|| resolve(arguments).ok()).flatten().filter(|spec| is_mesh_wide(spec)) else {
        return ClientPage::default();
    };
    let (first, last) = unblocked_id(arguments).map_or((first, u64::MAX), |id| (id, id));
    let mut page = ClientPage { next: Some(first), ..ClientPage::default() };
    while let Some(first) = page.next.filter(|_| page.lines.len() + page.ids.len() * ID_BYTES < PAGE_BYTES) {
        let view = view_of(node, first..=last);
        page.next = view.clients.get(CLIENTS_PER_STEP - 1).map(|client| client.state.id + 1);
        let outcome = node.clients.run(&mut ConnectionState::new(caller, false), &view, spec, arguments);
        match (outcome.reply, outcome.action) {
            (Reply::Verbatim(lines), _) => page.lines += &lines,
            (_, Some(Action::Kill(ids))) => {
                page.effect = Some(ClientEffect::Kill);
                page.ids.extend(ids);
            }
            (_, Some(Action::Unblock(id, interruption))) => {
                page.effect = Some(ClientEffect::Unblock { with_error: interruption == Interruption::Error });
                page.ids.push(id);
            }
            _ => {}
        }
        if page.next.is_some() {
            yield_now().await;
        }
    }
    page
}

/// A view with one step's worth of the clients that have these ids.
fn view_of(node: &Node, ids: RangeInclusive<u64>) -> View {
    View {
        me: node.settings.identity().clone(),
        published: node.observed(),
        door: PortKind::Plain,
        now: node.now(),
        clients: node.clients.list_first(ids, CLIENTS_PER_STEP),
        facts: None,
    }
}

/// Returns false if the client has gone, or is no longer blocked.
fn apply(node: &Node, effect: ClientEffect, id: u64) -> bool {
    let Some(client) = node.clients.find(id).filter(|client| !client.is_killed()) else { return false };
    match effect {
        ClientEffect::Kill => node.kill_client(id),
        ClientEffect::Unblock { .. } if !client.waits_for_keys() => return false,
        ClientEffect::Unblock { with_error } => {
            let interruption = if with_error { Interruption::Error } else { Interruption::Timeout };
            node.unblock_client(id, interruption);
        }
    }
    true
}
