//! What becomes of a command: answered from what the connection knows, or sent to the ranges it concerns.

use std::sync::Arc;

use actix::{AsyncContext, Context};
use bytes::Bytes;

use super::shelf::is_kept;
use super::{Later, Session};
use crate::actors::client::admin;
use crate::actors::client::slot_map_delay::SlotMapDelay;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::clients::Client;
use crate::actors::state::info;
use crate::actors::state::node::Node;
use crate::commands::connection::Need;
use crate::commands::errors;
use crate::commands::view::{ConnectionState, Door, Identity, View, headed};
use crate::commands::{Plan, Reach, Route, Spec, Work, admit, connection, plan};
use crate::machines::election::Published;
use crate::messages::client::{Reply, WordList};
use crate::resp::{self, Limits, Protocol};
use crate::settings::Settings;
use crate::types::{RangeId, Version};

/// The connection as the commands see it.
#[derive(Clone)]
pub struct Speaker {
    state: ConnectionState,
    door: Door,
    /// What was agreed when this batch began.
    published: Option<Arc<Published>>,
    /// The ranges that this node headed at that version; for the cluster door.
    headed: (Version, Vec<RangeId>),
    /// The last command.
    pub(super) command: &'static str,
    /// It has begun a transaction, which was refused: what belongs to it must not be carried out by itself.
    pub(super) refuses: bool,
}

impl Speaker {
    /// A new connection.
    pub fn new(node: &Node, client: &Client) -> Self {
        let state = ConnectionState::new(client.id, node.settings.client.password.is_set());
        Self {
            state,
            door: client.door,
            published: None,
            headed: (Version(0), Vec::new()),
            command: "",
            refuses: false,
        }
    }

    /// A batch begins.
    pub fn begin(&mut self, node: &Node) {
        self.published = node.adopted();
    }

    /// A batch has been read.
    pub fn note(&self, client: &Client, wall_ms: u64) {
        client.record_activity(wall_ms, &self.state, self.command);
    }

    /// There are no transactions. Clients send all of one without waiting, and would else find half of it done.
    fn refuse_transaction(&mut self, words: &[Bytes]) -> Option<Reply> {
        let is = |name: &str| words.first().is_some_and(|word| word.eq_ignore_ascii_case(name.as_bytes()));
        if is("MULTI") {
            self.refuses = true;
            return Some(errors::no_transactions());
        }
        self.refuses &= !is("RESET") && !is("QUIT");
        let refused = self.refuses.then(|| errors::of_a_transaction(is("EXEC")));
        self.refuses &= !is("EXEC") && !is("DISCARD");
        refused
    }

    /// In which protocol it is answered.
    pub fn protocol(&self) -> Protocol {
        self.state.protocol
    }

    /// What it may send.
    pub fn limits(&self) -> Limits {
        if self.state.authenticated { Limits::CLIENT } else { Limits::STRANGER }
    }

    /// Whether the client has said who it is, where that is asked.
    pub fn is_known(&self) -> bool {
        self.state.authenticated
    }

    /// Whether what another node heads is passed on.
    pub fn passes_on(&self) -> bool {
        self.door == Door::Plain
    }

    /// Whether this node may answer its reads though another heads the range. Clients that know heads have to say so, or they would never learn
    /// that they ask the wrong one.
    pub fn reads_here(&self) -> bool {
        self.passes_on() || self.state.readonly
    }

    fn view(&self, node: &Node, spec: &Spec) -> View {
        let need = connection::need(spec);
        View {
            me: if need == Some(Need::Settings) { Arc::new(self.identity(node)) } else { node.identity.clone() },
            published: self.published.clone(),
            door: self.door,
            now: node.now(),
            clients: match need {
                Some(Need::Clients) => node.clients.list(..),
                Some(Need::Client) => node.clients.list(self.state.id..=self.state.id),
                _ => Vec::new(),
            },
            facts: (need == Some(Need::Facts)).then(|| Arc::new(info::facts(node))),
        }
    }

    /// With what holds in this mesh, whatever the node's own file says of it.
    fn identity(&self, node: &Node) -> Identity {
        let mut identity = (*node.identity).clone();
        if let Some(published) = &self.published {
            let of_mesh = Settings::of_mesh(&published.dictionary.settings).into_iter();
            identity.settings.extend(of_mesh.map(|(key, value)| (key.to_owned(), value)));
        }
        identity
    }

    fn ranges(&self, node: &Node) -> usize {
        let agreed = self.published.as_ref().map(|published| published.dictionary.chains.len());
        agreed.unwrap_or_else(|| usize::from(node.settings.mesh.ranges))
    }

    /// What this node heads, counted anew when the dictionary has changed.
    fn count_headed(&mut self, node: &Node) {
        let Some(published) = &self.published else { return };
        let version = published.dictionary.version;
        if self.headed.0 != version {
            self.headed = (version, headed(published, node.me.id));
        }
    }
}

impl Session {
    /// Carries out a command as far as this connection can, or notes what others must do.
    pub(super) fn on_command(&mut self, words: WordList, context: &mut Context<Self>) {
        let refused = self.speaker.refuses;
        if let Some(reply) = self.speaker.refuse_transaction(&words) {
            // Nothing has come behind MULTI yet. The rest may be on its way, or the client waits for the answer, to go on with something else:
            // nobody knows, so it is told, and begins anew.
            self.closing |= !refused && self.speaker.refuses && self.input.is_empty();
            return self.batch.ready(self.speaker.protocol(), reply);
        }
        let spec = match admit(&self.speaker.state, &words) {
            Ok(spec) => spec,
            Err(reply) => return self.batch.ready(self.speaker.protocol(), reply),
        };
        self.speaker.command = spec.name;
        match spec.work {
            Work::Data(route, _) | Work::Head(route) => self.on_data(spec, route, words),
            Work::Mesh => self.on_mesh(&words, context),
            Work::Connection(_) | Work::Subcommands => self.on_connection(spec, &words, context),
        }
    }

    fn on_connection(&mut self, spec: &'static Spec, words: &[Bytes], context: &mut Context<Self>) {
        if is_kept(spec.name, words.len()) {
            return self.on_kept(spec, words, context);
        }
        if connection::need(spec) == Some(Need::Facts) {
            self.worker.count_now();
        }
        let view = self.speaker.view(&self.node, spec);
        let ran = connection::run(&mut self.speaker.state, &view, spec, words);
        self.batch.ready(self.speaker.protocol(), ran.reply);
        self.closing |= ran.close;
        self.parser.set_limits(self.speaker.limits());
    }

    /// A large reply, encoded once for all. A map of the slots waits while the head of some has just been lost: clients ask
    /// for it at that very moment, and would be sent to the lost one again.
    fn on_kept(&mut self, spec: &'static Spec, words: &[Bytes], context: &mut Context<Self>) {
        let protocol = self.speaker.protocol();
        let is_map = spec.name.starts_with("cluster|");
        if is_map && let Some(hold) = SlotMapDelay::of(&self.node) {
            let place = self.batch.later(protocol);
            let (session, node, words) = (context.address(), self.node.clone(), words.to_vec());
            let mut speaker = self.speaker.clone();
            actix_rt::spawn(async move {
                hold.wait(&node).await;
                speaker.begin(&node);
                let view = speaker.view(&node, spec);
                let reply = connection::run(&mut speaker.state, &view, spec, &words).reply;
                deliver(&session, Later { place, reply });
            });
            return;
        }
        let Self { speaker, node, shelf, .. } = self;
        let key = (spec.name, speaker.door, speaker.state.readonly, protocol);
        let published = speaker.published.clone();
        let bytes = shelf.borrow_mut().reply(key, published.as_ref(), || {
            let view = speaker.view(node, spec);
            let ran = connection::run(&mut speaker.state, &view, spec, words);
            resp::encode_flat(&ran.reply, protocol)
        });
        self.batch.encoded(bytes, 0);
    }

    fn on_data(&mut self, spec: &'static Spec, route: Route, words: WordList) {
        let ranges = self.speaker.ranges(&self.node);
        if self.speaker.door == Door::Cluster && matches!(route, Route::Every(_) | Route::Scan) {
            if self.speaker.published.is_none() {
                return self.batch.ready(self.speaker.protocol(), errors::joining());
            }
            self.speaker.count_headed(&self.node);
        }
        let reach = match self.speaker.door {
            Door::Plain => Reach::Mesh,
            Door::Cluster => Reach::Node(&self.speaker.headed.1),
        };
        let protocol = self.speaker.protocol();
        match plan(spec, words, ranges, reach) {
            Ok(Plan::One(request)) => self.batch.one(protocol, request),
            Ok(Plan::Many(requests, merge)) => self.batch.many(protocol, requests, merge),
            Ok(Plan::Connection | Plan::Mesh) => unreachable!("what concerns no range was seen to before"),
            Err(reply) => self.batch.ready(protocol, reply),
        }
    }

    /// Operators' commands: most are told from what is known here, orders wait for the commander.
    fn on_mesh(&mut self, words: &[Bytes], context: &mut Context<Self>) {
        let protocol = self.speaker.protocol();
        match admin::mesh(&self.node, words) {
            admin::Answer::Now(reply) => self.batch.ready(protocol, reply),
            admin::Answer::Later(answer) => {
                let place = self.batch.later(protocol);
                let session = context.address();
                actix_rt::spawn(async move {
                    let reply: Reply = answer.await;
                    deliver(&session, Later { place, reply });
                });
            }
        }
    }
}
