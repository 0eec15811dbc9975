//! Finishes an `EXEC` whose queued commands wait for other nodes: `SCRIPT`, `FUNCTION`, `CONFIG SET`, `CLIENT TRACKING` and the
//! subscription commands.
//!
//! The connection commands run one after the other, once the data commands have run and the earlier replies are written. Meanwhile the
//! `EXEC` is the only command of its batch, which is sealed, so no later command starts and no push is written.

use std::collections::BTreeMap;
use std::pin::Pin;

use actix::{AsyncContext, Message};
use bytes::{Bytes, BytesMut};
use keyval_broker::{Effect, Push};
use keyval_dispatch::client_control::{Action, ReplyMode};
use keyval_dispatch::connection::{self, CommandOutcome};
use keyval_dispatch::pubsub::{Command, Subscriptions, encode_push};
use keyval_dispatch::transaction::Remainder;
use keyval_dispatch::{Spec, Work, is_search};
use keyval_messages::client::Reply;
use keyval_messages::pubsub::Topic;
use keyval_resp::{self as resp, Protocol};

use super::Core;
use super::actor::{Context, Handles};
use super::pubsub::Listening;
use super::{Session, scripting};
use crate::actors::client::server_actions;
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::pubsub::confirmation;

/// Background work, which yields the reply to the current command if there is one.
type Wait = Pin<Box<dyn Future<Output = Option<Reply>>>>;

/// A [`Wait`] has ended.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Waited(Option<Reply>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ExecState {
    /// Replies to earlier commands are still missing.
    Queued,
    Ready,
    Waiting,
}

/// An `EXEC` whose connection commands have not all run.
#[derive(Debug)]
pub(super) struct ExecTail {
    remainder: Remainder,
    progress: ExecState,
    /// What each subscription command sends in place of a reply, by its index in the transaction.
    acknowledgements: BTreeMap<usize, Vec<Push>>,
    /// Whether the other nodes may not know of a change to the client's subscriptions yet.
    is_unconfirmed: bool,
    /// Whether `CLIENT REPLY` has muted the `EXEC`.
    is_muted: bool,
}

impl Session {
    pub(super) fn begin_exec_tail(&mut self, remainder: Remainder, progress: ExecState) {
        let acknowledgements = BTreeMap::new();
        let is_muted = self.core.connection.state.reply_mode != ReplyMode::On;
        self.exec_tail =
            Some(Box::new(ExecTail { remainder, progress, acknowledgements, is_unconfirmed: false, is_muted }));
    }

    /// Lets an `EXEC` go on that has waited for the replies before it. Returns whether there was one.
    pub(super) fn release_exec_tail(&mut self) -> bool {
        let Some(tail) = self.exec_tail.as_mut().filter(|tail| tail.progress == ExecState::Queued) else {
            return false;
        };
        tail.progress = ExecState::Ready;
        true
    }

    /// Runs the connection commands of an `EXEC` until one waits. Returns whether the `EXEC` has its reply now.
    pub(super) fn continue_exec_tail(&mut self, context: &mut Context) -> bool {
        let Some(mut tail) = self.exec_tail.take_if(|tail| tail.progress == ExecState::Ready) else { return false };
        // A node that shuts down has answered the `EXEC` with an error.
        if self.core.pipeline.batch.is_done() {
            return false;
        }
        self.core.connection.refresh(&self.core.node);
        let Some(wait) = self.run_until_wait(&mut tail) else {
            self.finish_exec_tail(*tail);
            return true;
        };
        tail.progress = ExecState::Waiting;
        self.exec_tail = Some(tail);
        let session = context.address();
        actix_rt::spawn(async move { deliver(&session, Waited(wait.await)) });
        false
    }

    fn run_until_wait(&mut self, tail: &mut ExecTail) -> Option<Wait> {
        while let Some((spec, arguments)) = tail.remainder.next_command() {
            let reply = match spec.work {
                Work::Scripting(handler) => {
                    let reply = scripting::run_queued(
                        self.core.node.clone(),
                        self.core.connection.endpoint,
                        handler,
                        arguments,
                    );
                    return Some(Box::pin(async move { Some(reply.await) }));
                }
                Work::PubSub(Command::Subscribe(topic)) => {
                    subscribe_queued(&mut self.core, &mut self.listening, true, (topic, &arguments[1..]), tail)
                }
                Work::PubSub(Command::Unsubscribe(topic)) => {
                    subscribe_queued(&mut self.core, &mut self.listening, false, (topic, &arguments[1..]), tail)
                }
                Work::PubSub(Command::Tracking) => {
                    tail.is_unconfirmed = true;
                    self.listening.apply_tracking(&mut self.core, &arguments).err().unwrap_or_else(Reply::ok)
                }
                _ if is_search(spec) => {
                    let reply = self.start_search(spec, arguments);
                    return Some(Box::pin(async move { Some(reply.await) }));
                }
                _ if matches!(spec.name, "config|set" | "client|pause" | "client|unpause") => {
                    return Some(act_queued(&mut self.core, spec, &arguments));
                }
                _ => self.run_locally(spec, &arguments),
            };
            tail.remainder.answer(reply);
        }
        if !std::mem::take(&mut tail.is_unconfirmed) {
            return None;
        }
        let node = self.core.node.clone();
        Some(Box::pin(async move {
            confirmation(&node).await;
            None
        }))
    }

    fn finish_exec_tail(&mut self, tail: ExecTail) {
        let ExecTail { remainder, acknowledgements, is_muted, .. } = tail;
        let replies = remainder.finish();
        let protocol = self.core.connection.protocol();
        let has_subscribed = !acknowledgements.is_empty();
        let encoded = (has_subscribed && !is_muted).then(|| encode_exec(&self.core, &replies, acknowledgements));
        let batch = &mut self.core.pipeline.batch;
        batch.finish_intercepted(protocol, Reply::Array(replies));
        // No `Reply` can hold the acknowledgements. So the array only serves the statistics, and the client gets the encoded form.
        if let Some(encoded) = encoded {
            let (place, held) = (batch.next_place() - 1, encoded.capacity());
            batch.mute_from(place);
            batch.encoded(encoded.freeze(), held);
        }
        if has_subscribed && protocol == Protocol::Resp2 && !self.core.connection.state.subscriptions.any() {
            drop_messages(&self.core);
        }
        self.core.end_caching_exception();
        self.core.connection.record_activity(&self.core.client, self.core.node.now().wall_ms);
    }
}

fn act_queued(core: &mut Core, spec: &'static Spec, arguments: &[Bytes]) -> Wait {
    let view = core.connection.view(&core.node, spec);
    let CommandOutcome { reply, action, .. } = connection::run(&mut core.connection.state, &view, spec, arguments);
    let pending = match action {
        Some(Action::Server(action)) => server_actions::start(&core.node, core.connection.endpoint, action),
        _ => None,
    };
    Box::pin(async move {
        let Some(pending) = pending else { return Some(reply) };
        Some(pending.await.err().unwrap_or(reply))
    })
}

/// Subscribes or unsubscribes, and keeps the acknowledgements for the reply to `EXEC`. Only an error that this returns is sent.
fn subscribe_queued(
    core: &mut Core,
    listening: &mut Listening,
    adds: bool,
    names: (Topic, &[Bytes]),
    tail: &mut ExecTail,
) -> Reply {
    listening.register(core);
    let now = core.node.now().instant;
    let client = core.client.id;
    let mut pushes = Vec::new();
    let changed = core.node.pubsub.with(|broker, effects| {
        match adds {
            true => broker.subscribe(now, client, names, effects)?,
            false => broker.unsubscribe(now, client, names, effects),
        }
        for effect in std::mem::take(effects) {
            match effect {
                Effect::Push(to, push @ Push::Subscription { .. }) if to == client => pushes.push(push),
                other => effects.push(other),
            }
        }
        Ok::<_, Reply>(Subscriptions::of(broker, client))
    });
    match changed {
        Ok(subscriptions) => core.connection.state.subscriptions = subscriptions,
        Err(error) => return error,
    }
    tail.acknowledgements.insert(tail.remainder.index(), pushes);
    tail.is_unconfirmed = true;
    Reply::ok()
}

/// As in Valkey, the array counts one element for each command, although a subscription command sends one for each name.
fn encode_exec(core: &Core, replies: &[Reply], mut acknowledgements: BTreeMap<usize, Vec<Push>>) -> BytesMut {
    let state = &core.connection.state;
    let mut encoded = BytesMut::new();
    resp::encode_array(replies.len(), &mut encoded);
    for (index, reply) in replies.iter().enumerate() {
        match acknowledgements.remove(&index) {
            Some(pushes) => pushes.into_iter().for_each(|push| encode_push(push, state, &mut encoded)),
            None => resp::encode(reply, state.protocol, &mut encoded),
        }
    }
    encoded
}

/// Drops the messages for subscriptions that the same transaction has ended. A RESP2 client would take them for replies.
fn drop_messages(core: &Core) {
    let pushes = &core.client.pushes;
    for push in pushes.take(usize::MAX).into_iter().filter(|push| !matches!(push, Push::Message(..))) {
        pushes.push(push, core.node.settings.client.output_limit);
    }
}

impl Handles<Waited> for Session {
    fn handle(&mut self, Waited(reply): Waited, _context: &mut Context) {
        let Some(tail) = &mut self.exec_tail else { return };
        if let Some(reply) = reply {
            tail.remainder.answer(reply);
        }
        tail.progress = ExecState::Ready;
        self.core.answered = true;
    }
}
