//! The session's part of pub/sub and client tracking.
//!
//! - These commands start only when the commands before them are answered, so a message never overtakes the write before it.
//! - A push is written only while no reply is outstanding, or while a blocking command waits between its attempts. `tracking` has
//!   the exception.
//! - Consecutive changes of subscriptions in a pipeline wait for the other nodes together.

use std::sync::atomic::Ordering;
use std::time::Duration;

use actix::{ActorContext, AsyncContext, Message};
use actix_rt::time::sleep;
use bytes::Bytes;
use keyval_broker::{Push, Scope, TRACKING};
use keyval_dispatch::client_control::ReplyMode;
use keyval_dispatch::pubsub::tracking::{self, Mode, Tracking};
use keyval_dispatch::pubsub::{Command, Subscriptions, encode_push, encode_redirect_broken};
use keyval_dispatch::{Spec, Work, admit, errors};
use keyval_engine::commands::{ArgList, Precedence, visibility};
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_messages::pubsub::{Publication, Topic};
use keyval_resp::borrow_arguments;

use super::Core;
use super::actor::{Context, Handles};
use super::input::Input;
use super::login::Login;
use super::redirects;
use super::scripting::{Resume, Suspension};
use super::tracking::PendingReads;
use super::{MAX_UNREAD_BYTES, Session};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::state::clients::Endpoint;
use crate::actors::state::pubsub::{confirmation, flushed};
use crate::actors::state::pushes::Pushed;

/// How often a waiting `PUBLISH` checks whether the node's pub/sub broker is ready for it.
const PUBLISH_CHECK_INTERVAL: Duration = Duration::from_millis(2);

/// A longer command does not join the changes of subscriptions before it.
const MAX_PEEKED_ARGUMENTS: usize = 1024;

/// The other nodes know of a change to the client's subscriptions.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Confirmed;

/// The reply of a blocking command, once the invalidations that were sent before it have arrived.
#[derive(Debug, Message)]
#[rtype(result = "()")]
struct Invalidated(Reply);

/// The session's state for push messages: pub/sub, invalidations and `MONITOR` lines.
#[derive(Debug, Default)]
pub(super) struct Listening {
    /// Whether the client is registered with the node's pub/sub broker.
    is_registered: bool,
    /// Whether push messages are held back until the other nodes have confirmed a change of the client's subscriptions, or
    /// have delivered their invalidations.
    is_confirming: bool,
    /// The error of the last change of subscriptions, which waits for the confirmation of those before it.
    refusal: Option<Reply>,
    pub reads: PendingReads,
}

impl Listening {
    pub(super) fn run(
        &mut self,
        core: &mut Core,
        login: &Login,
        input: &Input,
        spec: &Spec,
        arguments: CommandArgsVec,
        context: &mut Context,
    ) {
        let Work::PubSub(command) = spec.work else { unreachable!("{} is no pub/sub command", spec.name) };
        if core.connection.published.is_none() {
            return core.reply(errors::joining());
        }
        if !core.pipeline.batch.is_done() {
            core.suspension = Suspension::AfterBatch(Box::new(arguments));
            return;
        }
        let result = match command {
            Command::Subscribe(topic) => {
                self.change_subscriptions(core, login, input, true, (topic, &arguments[1..]), context)
            }
            Command::Unsubscribe(topic) => {
                self.change_subscriptions(core, login, input, false, (topic, &arguments[1..]), context)
            }
            Command::Publish { .. } if core.pipeline.batch.refuses(Precedence::Signal) => Err(errors::behind_refused()),
            Command::Publish { is_sharded } => publish(core, is_sharded, arguments, context),
            Command::Query(_) => return core.reply(query(core, spec, &arguments).expect("it is a query")),
            Command::Tracking => self.configure_tracking(core, &arguments, context),
            Command::Monitor => return self.start_monitoring(core, context),
        };
        result.unwrap_or_else(|error| core.reply(error));
    }

    fn change_subscriptions(
        &mut self,
        core: &mut Core,
        login: &Login,
        input: &Input,
        adds: bool,
        names: (Topic, &[Bytes]),
        context: &mut Context,
    ) -> Result<(), Reply> {
        self.register(core);
        let client = core.client.id;
        let changed = core.node.pubsub.with(|broker, effects| {
            match adds {
                true => broker.add_subscriptions(client, names, effects)?,
                false => broker.remove_subscriptions(client, names, effects),
            }
            Ok::<_, Reply>(Subscriptions::of(broker, client))
        });
        match changed {
            Ok(subscriptions) => core.connection.state.subscriptions = subscriptions,
            // The replies to the earlier changes come first.
            Err(error) if self.is_confirming => self.refusal = Some(error),
            Err(error) => return Err(error),
        }
        if self.refusal.is_none() && is_subscription_next(core, login, input) {
            self.is_confirming = true;
            core.statistics.end_command(None);
        } else {
            self.await_confirmation(core, context);
        }
        Ok(())
    }

    /// Confirms the earlier changes of subscriptions at once, if the next one is refused after all, because the users have changed.
    pub(super) fn abandon_series(&mut self, core: &mut Core) {
        if core.suspension.is_none() && std::mem::take(&mut self.is_confirming) {
            core.node.pubsub.with(|broker, effects| broker.send_subscriptions(core.node.now().instant, effects));
            encode_pushes(core, usize::MAX);
        }
    }

    /// Suspends the session and holds its push messages until the other nodes know the client's new subscriptions.
    pub(super) fn await_confirmation(&mut self, core: &mut Core, context: &mut Context) {
        (core.suspension, self.is_confirming) = (Suspension::Waiting, true);
        core.node.pubsub.with(|broker, effects| broker.send_subscriptions(core.node.now().instant, effects));
        let node = core.node.clone();
        let session = context.address();
        actix_rt::spawn(async move {
            confirmation(&node).await;
            deliver(&session, Confirmed);
        });
    }

    fn configure_tracking(&mut self, core: &mut Core, arguments: &[Bytes], context: &mut Context) -> Result<(), Reply> {
        // The invalidations so far are due under the present options. They must not be dropped together with a suppressed reply.
        if core.connection.state.reply_mode == ReplyMode::On && !core.is_suspended_mute {
            encode_pushes(core, usize::MAX);
        }
        self.apply_tracking(core, arguments)?;
        let node = core.node.clone();
        let confirmed = async move {
            confirmation(&node).await;
            Resume::Reply(Reply::ok())
        };
        core.suspend(confirmed, context);
        Ok(())
    }

    /// Applies the options of `CLIENT TRACKING`. The other nodes have yet to confirm them.
    pub(super) fn apply_tracking(&mut self, core: &mut Core, arguments: &[Bytes]) -> Result<(), Reply> {
        let exists = |id| core.node.clients.find(id).is_some();
        let tracking = tracking::configure(core.connection.state.tracking.as_deref(), arguments, exists)?;
        self.register(core);
        let now = core.node.now().instant;
        let client = core.client.id;
        core.node.pubsub.with(|broker, effects| {
            let Some(Tracking { mode, prefixes, no_loop, .. }) = &tracking else {
                broker.forget(now, client, &TRACKING, effects);
                return Ok(());
            };
            let (topic, names) = match mode {
                Mode::Broadcast => (Topic::Prefix, prefixes.iter().cloned().collect()),
                _ => (Topic::ReadKeys, vec![Bytes::new()]),
            };
            broker.subscribe(now, client, (topic, &names), effects).map(|()| broker.set_no_loop(client, *no_loop))
        })?;
        core.connection.state.tracking = tracking.map(Box::new);
        core.connection.record_activity(&core.client, core.node.now().wall_ms);
        Ok(())
    }

    pub(super) fn register(&mut self, core: &mut Core) {
        if !std::mem::replace(&mut self.is_registered, true) {
            core.node.pubsub.add_client(&core.client);
            if core.connection.endpoint == Endpoint::Replica {
                core.node.pubsub.with(|broker, _| broker.add_replica_client(core.client.id));
            }
            if !core.connection.is_on_client_port() && !core.node.settings.cluster.all_keyspace_events {
                let ranges = core.connection.own_ranges(&core.node);
                core.node.pubsub.with(|broker, _| broker.limit_to_own_slots(core.client.id, ranges));
            }
        }
    }

    /// Ends all subscriptions and tracking, and drops the pushes that wait.
    pub(super) fn stop(&mut self, core: &mut Core) {
        if std::mem::take(&mut self.is_registered) {
            core.node.pubsub.remove_client(core.node.now().instant, core.client.id);
            core.client.pushes.take(usize::MAX);
        }
    }

    /// Moves pushes to the output, as far as it has room. Returns whether there is more to do.
    #[inline]
    pub(super) fn write_pushes(&mut self, core: &mut Core, is_pop_in_doubt: bool) -> bool {
        if core.closing {
            core.client.pushes.close();
            return false;
        }
        if core.client.pushes.bytes() == 0 || !core.pipeline.is_done() || self.is_confirming || is_pop_in_doubt {
            return false;
        }
        // Fill only half of the output limit, so that commands are still accepted while messages keep coming.
        let room = (MAX_UNREAD_BYTES / 2).saturating_sub(core.output.buffer.len());
        encode_pushes(core, room);
        true
    }

    /// Writes the invalidations that must not wait for the outstanding replies. Call it before one of those becomes known.
    pub(super) fn write_earlier_invalidations(&mut self, core: &mut Core) {
        let is_between_replies = !core.pipeline.batch.has_known_reply();
        if core.client.pushes.bytes() > 0
            && core.connection.state.tracking.is_some()
            && core.connection.state.reply_mode == ReplyMode::On
            && is_between_replies
        {
            encode(core, core.client.pushes.take_invalidations(|key| self.reads.may_precede_replies(key)));
        }
    }

    /// Adds the reply of a tracking client's blocking command, after the invalidations that any node has sent so far.
    pub(super) fn reply_after_invalidations(&mut self, core: &mut Core, reply: Reply) {
        let now = core.node.now().instant;
        let Some(flush) = core.node.pubsub.with(|broker, effects| broker.flush_invalidations(now, effects)) else {
            self.write_earlier_invalidations(core);
            return core.reply(reply);
        };
        core.suspension = Suspension::Waiting;
        self.is_confirming = true;
        let node = core.node.clone();
        let session = core.address.clone();
        actix_rt::spawn(async move {
            flushed(&node, flush).await;
            deliver(&session, Invalidated(reply));
        });
    }
}

/// The subscribers that a port counts. Cluster clients add up the replies of all endpoints.
fn scope(core: &Core) -> Scope {
    match core.connection.endpoint {
        Endpoint::Client => Scope::Mesh,
        Endpoint::Cluster => Scope::Primary,
        Endpoint::Replica => Scope::Replica,
    }
}

/// Answers a `PUBSUB` query; `None` for any other command.
pub(super) fn query(core: &Core, spec: &Spec, arguments: &[Bytes]) -> Option<Reply> {
    let Work::PubSub(Command::Query(query)) = spec.work else { return None };
    let mut reply = core.node.pubsub.with(|broker, _| query(broker, scope(core), arguments));
    if let Some(user) = &core.connection.restricted_user {
        visibility::filter_channels(user, spec.name, &mut reply);
    }
    Some(reply)
}

/// Whether the next command has arrived, and is certain to reach [`Listening::change_subscriptions`].
fn is_subscription_next(core: &Core, login: &Login, input: &Input) -> bool {
    let state = &core.connection.state;
    let mut next = ArgList::new();
    if state.reply_mode != ReplyMode::On
        || borrow_arguments(input.unparsed(), MAX_PEEKED_ARGUMENTS, &mut next).is_none()
    {
        return false;
    }
    let arguments: CommandArgsVec = next.into_iter().map(Bytes::copy_from_slice).collect();
    let is_change = |spec: &Spec| matches!(spec.work, Work::PubSub(Command::Subscribe(_) | Command::Unsubscribe(_)));
    let is_taken =
        |spec: &Spec| core.connection.is_on_client_port() || redirects::refusal(core, spec, &arguments).is_none();
    admit(state, &arguments).is_ok_and(|spec| is_change(spec) && is_taken(spec))
        && login.allows_channels(&arguments, state.database)
}

fn publish(core: &mut Core, is_sharded: bool, arguments: CommandArgsVec, context: &mut Context) -> Result<(), Reply> {
    if core.has_caught_up || core.node.pubsub.is_ready(core.node.now().instant) {
        let publication = Publication { is_sharded, channel: arguments[1].clone(), message: arguments[2].clone() };
        let receivers = core.node.pubsub.with(|broker, effects| {
            let in_mesh = broker.publish(publication, effects);
            if core.connection.is_on_client_port() {
                in_mesh
            } else {
                broker.receivers_in(scope(core), is_sharded, &arguments[1])
            }
        });
        core.reply(Reply::Integer(receivers as i64));
        return Ok(());
    }
    let node = core.node.clone();
    let deadline = node.now().instant + node.settings.park() + 2 * node.timing().failure_timeout;
    let retry = async move {
        while !node.pubsub.is_ready(node.now().instant) {
            if node.now().instant >= deadline {
                return Resume::Reply(errors::busy());
            }
            sleep(PUBLISH_CHECK_INTERVAL).await; // polling interval
        }
        Resume::CaughtUp(arguments)
    };
    core.suspend(retry, context);
    Ok(())
}

fn encode_pushes(core: &mut Core, enough: usize) {
    encode(core, core.client.pushes.take(enough));
}

fn encode(core: &mut Core, mut pushes: Vec<Push>) {
    core.output.prepare(&core.worker);
    if core.connection.state.tracking.as_ref().is_some_and(|tracking| tracking.mode != Mode::Broadcast) {
        // A change during a script invalidates a key that was tracked before, and again as one that the script has read.
        pushes.dedup_by(|next, previous| matches!(next, Push::Invalidate(_)) && next == previous);
    }
    if let Some(user) = &core.connection.restricted_user {
        // In the other modes, the client has read the keys, and must drop them even if it has lost access since.
        let is_broadcast = core.connection.state.tracking.as_ref().is_some_and(|it| it.mode == Mode::Broadcast);
        pushes.retain_mut(|push| match push {
            Push::Message(publication, _) => visibility::sees_message(user, publication),
            Push::Invalidate(Some(keys)) if is_broadcast => {
                keys.retain(|key| visibility::sees_key(user, key, None));
                !keys.is_empty()
            }
            _ => true,
        });
    }
    for push in pushes {
        match (push, core.connection.state.tracking.as_ref().map(|tracking| tracking.redirect)) {
            (Push::Invalidate(_), None) => {}
            (Push::Invalidate(keys), Some(Some(target))) => redirect(core, target, keys),
            (push, _) => encode_push(push, &core.connection.state, &mut core.output.buffer),
        }
    }
}

fn redirect(core: &mut Core, target: u64, keys: Option<Vec<Bytes>>) {
    if let Some(target) = core.node.clients.find(target).filter(|it| !it.is_killed() && !it.pushes.is_closed()) {
        return target.pushes.push(Push::Redirected(keys), core.node.settings.client.output_limit);
    }
    if let Some(tracking) = &mut core.connection.state.tracking {
        tracking.is_redirect_broken = true;
    }
    core.connection.record_activity(&core.client, core.node.now().wall_ms);
    encode_redirect_broken(target, core.connection.protocol(), &mut core.output.buffer);
}

impl Handles<Confirmed> for Session {
    fn handle(&mut self, _: Confirmed, _context: &mut Context) {
        (self.core.suspension, self.listening.is_confirming, self.core.is_suspended_mute) =
            (Suspension::None, false, false);
        // The replies to `SUBSCRIBE` and the like are queued as pushes. Encode them now, so that they precede the next command's reply.
        encode_pushes(&mut self.core, usize::MAX);
        match self.listening.refusal.take() {
            Some(refusal) => self.core.reply(refusal),
            None => self.core.statistics.end_command(None),
        }
        self.core.connection.record_activity(&self.core.client, self.core.node.now().wall_ms);
        self.core.answered = true;
    }
}

impl Handles<Invalidated> for Session {
    fn handle(&mut self, Invalidated(reply): Invalidated, _context: &mut Context) {
        self.core.suspension = Suspension::None;
        self.listening.is_confirming = false;
        self.listening.write_earlier_invalidations(&mut self.core);
        self.core.reply(reply);
        self.core.answered = true;
    }
}

impl Handles<Pushed> for Session {
    fn handle(&mut self, _: Pushed, context: &mut Context) {
        if !self.core.client.pushes.has_overflowed() {
            // Trigger no write while earlier output is unread: that would extend the deadline of a client that reads nothing.
            self.core.answered |= !self.core.output.is_draining;
            if self.core.output.is_draining {
                self.report_memory(context);
            }
        } else if context.state().alive() {
            tracing::info!(client = %self.core.client.from, "disconnected a subscriber whose unread messages exceed client.output_limit");
            self.core.node.pubsub.overflows.fetch_add(1, Ordering::Relaxed);
            context.stop();
        }
    }
}
