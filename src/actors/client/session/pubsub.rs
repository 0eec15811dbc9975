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
use keyval_commands::client_control::ReplyMode;
use keyval_commands::pubsub::tracking::{self, Mode, Tracking};
use keyval_commands::pubsub::{Command, Subscriptions, encode_push, encode_redirect_broken};
use keyval_commands::{Spec, Work, admit, errors};
use keyval_engine::commands::{ArgList, Precedence};
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_messages::pubsub::{Publication, Topic};
use keyval_resp::borrow_arguments;

use super::actor::{Context, Handles};
use super::scripting::{Resume, Suspension};
use super::tracking::PendingReads;
use super::{MAX_UNREAD_BYTES, Session};
use crate::actors::runtime::mailbox::deliver;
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

impl Session {
    pub(super) fn on_pubsub(&mut self, command: Command, arguments: CommandArgsVec, context: &mut Context) {
        if self.connection.published.is_none() {
            return self.reply(errors::joining());
        }
        if !self.pipeline.batch.is_done() {
            self.suspension = Suspension::AfterBatch(Box::new(arguments));
            return;
        }
        let result = match command {
            Command::Subscribe(topic) => self.change_subscriptions(true, (topic, &arguments[1..]), context),
            Command::Unsubscribe(topic) => self.change_subscriptions(false, (topic, &arguments[1..]), context),
            Command::Publish { .. } if self.pipeline.batch.refuses(Precedence::Signal) => Err(errors::behind_refused()),
            Command::Publish { is_sharded } => self.publish(is_sharded, arguments, context),
            Command::Query(_) => return self.reply(self.query_pubsub(command, &arguments).expect("it is a query")),
            Command::Tracking => self.configure_tracking(&arguments, context),
            Command::Monitor => return self.start_monitoring(context),
        };
        result.unwrap_or_else(|error| self.reply(error));
    }

    /// Answers a `PUBSUB` query; `None` for any other command. The cluster port reports only this node, because cluster clients add
    /// up the replies of all nodes.
    pub(super) fn query_pubsub(&self, command: Command, arguments: &[Bytes]) -> Option<Reply> {
        let Command::Query(query) = command else { return None };
        let scope = if self.connection.forwards() { Scope::Mesh } else { Scope::Node };
        Some(self.node.pubsub.with(|broker, _| query(broker, scope, arguments)))
    }

    fn change_subscriptions(
        &mut self,
        adds: bool,
        names: (Topic, &[Bytes]),
        context: &mut Context,
    ) -> Result<(), Reply> {
        self.register();
        let client = self.client.id;
        let changed = self.node.pubsub.with(|broker, effects| {
            match adds {
                true => broker.add_subscriptions(client, names, effects)?,
                false => broker.remove_subscriptions(client, names, effects),
            }
            Ok::<_, Reply>(Subscriptions::of(broker, client))
        });
        match changed {
            Ok(subscriptions) => self.connection.state.subscriptions = subscriptions,
            // The replies to the earlier changes come first.
            Err(error) if self.listening.is_confirming => self.listening.refusal = Some(error),
            Err(error) => return Err(error),
        }
        if self.listening.refusal.is_none() && self.is_subscription_next() {
            self.listening.is_confirming = true;
            self.statistics.end_command(None);
        } else {
            self.await_confirmation(context);
        }
        Ok(())
    }

    /// Whether the next command has arrived, and is certain to reach [`Session::change_subscriptions`].
    fn is_subscription_next(&self) -> bool {
        let state = &self.connection.state;
        let mut next = ArgList::new();
        if state.reply_mode != ReplyMode::On || borrow_arguments(&self.input, MAX_PEEKED_ARGUMENTS, &mut next).is_none()
        {
            return false;
        }
        let arguments: CommandArgsVec = next.into_iter().map(Bytes::copy_from_slice).collect();
        let is_change =
            |spec: &Spec| matches!(spec.work, Work::PubSub(Command::Subscribe(_) | Command::Unsubscribe(_)));
        admit(state, &arguments).is_ok_and(is_change) && self.login.allows_channels(&arguments, state.database)
    }

    /// Confirms the earlier changes of subscriptions at once, if the next one is refused after all, because the users have changed.
    pub(super) fn abandon_subscription_series(&mut self) {
        if self.suspension.is_none() && std::mem::take(&mut self.listening.is_confirming) {
            self.node.pubsub.with(|broker, effects| broker.send_subscriptions(self.node.now().instant, effects));
            self.encode_pushes(usize::MAX);
        }
    }

    /// Suspends the session and holds its push messages until the other nodes know the client's new subscriptions.
    pub(super) fn await_confirmation(&mut self, context: &mut Context) {
        (self.suspension, self.listening.is_confirming) = (Suspension::Waiting, true);
        self.node.pubsub.with(|broker, effects| broker.send_subscriptions(self.node.now().instant, effects));
        let (node, session) = (self.node.clone(), context.address());
        actix_rt::spawn(async move {
            confirmation(&node).await;
            deliver(&session, Confirmed);
        });
    }

    fn publish(&mut self, is_sharded: bool, arguments: CommandArgsVec, context: &mut Context) -> Result<(), Reply> {
        if self.has_caught_up || self.node.pubsub.is_ready(self.node.now().instant) {
            let publication = Publication { is_sharded, channel: arguments[1].clone(), message: arguments[2].clone() };
            let receivers = self.node.pubsub.with(|broker, effects| broker.publish(publication, effects));
            self.reply(Reply::Integer(receivers as i64));
            return Ok(());
        }
        let node = self.node.clone();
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
        self.suspend(retry, context);
        Ok(())
    }

    fn configure_tracking(&mut self, arguments: &[Bytes], context: &mut Context) -> Result<(), Reply> {
        // The invalidations so far are due under the present options. They must not be dropped together with a suppressed reply.
        if self.connection.state.reply_mode == ReplyMode::On && !self.is_suspended_mute {
            self.encode_pushes(usize::MAX);
        }
        self.apply_tracking(arguments)?;
        let node = self.node.clone();
        let confirmed = async move {
            confirmation(&node).await;
            Resume::Reply(Reply::ok())
        };
        self.suspend(confirmed, context);
        Ok(())
    }

    /// Applies the options of `CLIENT TRACKING`. The other nodes have yet to confirm them.
    pub(super) fn apply_tracking(&mut self, arguments: &[Bytes]) -> Result<(), Reply> {
        let exists = |id| self.node.clients.find(id).is_some();
        let tracking = tracking::configure(self.connection.state.tracking.as_deref(), arguments, exists)?;
        self.register();
        let (now, client) = (self.node.now().instant, self.client.id);
        self.node.pubsub.with(|broker, effects| {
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
        self.connection.state.tracking = tracking.map(Box::new);
        self.connection.record_activity(&self.client, self.node.now().wall_ms);
        Ok(())
    }

    pub(super) fn register(&mut self) {
        if !std::mem::replace(&mut self.listening.is_registered, true) {
            self.node.pubsub.add_client(&self.client);
            let gets_all_events = self.connection.forwards()
                || self.node.settings.cluster_all_keyspace_events
                || keyval_commands::libraries::subscribes_on_one_node(&self.connection.state);
            if !gets_all_events {
                self.node.pubsub.with(|broker, _| broker.limit_to_own_slots(self.client.id));
            }
        }
    }

    /// Ends all subscriptions and tracking, and drops the pushes that wait.
    pub(super) fn stop_listening(&mut self) {
        if std::mem::take(&mut self.listening.is_registered) {
            self.node.pubsub.remove_client(self.node.now().instant, self.client.id);
            self.client.pushes.take(usize::MAX);
        }
    }

    /// Moves pushes to the output, as far as it has room. Returns whether there is more to do.
    #[inline]
    pub(super) fn write_pushes(&mut self) -> bool {
        if self.closing {
            self.client.pushes.close();
            return false;
        }
        let may_write = |session: &Self| {
            session.pipeline.is_done() && !session.listening.is_confirming && !session.blocking.is_in_doubt()
        };
        if self.client.pushes.bytes() == 0 || !may_write(self) {
            return false;
        }
        // Fill only half of the output limit, so that commands are still accepted while messages keep coming.
        let room = (MAX_UNREAD_BYTES / 2).saturating_sub(self.output.len());
        self.encode_pushes(room);
        true
    }

    /// Writes the invalidations that must not wait for the outstanding replies. Call it before one of those becomes known.
    pub(super) fn write_earlier_invalidations(&mut self) {
        let is_between_replies = !self.pipeline.batch.has_known_reply() && self.exec_tail.is_none();
        if self.client.pushes.bytes() > 0
            && self.connection.state.tracking.is_some()
            && self.connection.state.reply_mode == ReplyMode::On
            && is_between_replies
        {
            self.encode(self.client.pushes.take_invalidations(|key| self.listening.reads.may_precede_replies(key)));
        }
    }

    /// Adds the reply of a tracking client's blocking command, after the invalidations that any node has sent so far.
    pub(super) fn reply_after_invalidations(&mut self, reply: Reply) {
        let now = self.node.now().instant;
        let Some(flush) = self.node.pubsub.with(|broker, effects| broker.flush_invalidations(now, effects)) else {
            self.write_earlier_invalidations();
            return self.reply(reply);
        };
        self.suspension = Suspension::Waiting;
        self.listening.is_confirming = true;
        let node = self.node.clone();
        let session = self.address.clone();
        actix_rt::spawn(async move {
            flushed(&node, flush).await;
            deliver(&session, Invalidated(reply));
        });
    }

    fn encode_pushes(&mut self, enough: usize) {
        self.encode(self.client.pushes.take(enough));
    }

    fn encode(&mut self, mut pushes: Vec<Push>) {
        self.prepare_output();
        if self.connection.state.tracking.as_ref().is_some_and(|tracking| tracking.mode != Mode::Broadcast) {
            // A change during a script invalidates a key that was tracked before, and again as one that the script has read.
            pushes.dedup_by(|next, previous| matches!(next, Push::Invalidate(_)) && next == previous);
        }
        for push in pushes {
            match (push, self.connection.state.tracking.as_ref().map(|tracking| tracking.redirect)) {
                (Push::Invalidate(_), None) => {}
                (Push::Invalidate(keys), Some(Some(target))) => self.redirect(target, keys),
                (push, _) => encode_push(push, &self.connection.state, &mut self.output),
            }
        }
    }

    fn redirect(&mut self, target: u64, keys: Option<Vec<Bytes>>) {
        if let Some(target) = self.node.clients.find(target).filter(|it| !it.is_killed() && !it.pushes.is_closed()) {
            return target.pushes.push(Push::Redirected(keys), self.node.settings.client.output_limit);
        }
        if let Some(tracking) = &mut self.connection.state.tracking {
            tracking.is_redirect_broken = true;
        }
        self.connection.record_activity(&self.client, self.node.now().wall_ms);
        encode_redirect_broken(target, self.connection.protocol(), &mut self.output);
    }
}

impl Handles<Confirmed> for Session {
    fn handle(&mut self, _: Confirmed, _context: &mut Context) {
        (self.suspension, self.listening.is_confirming, self.is_suspended_mute) = (Suspension::None, false, false);
        // The replies to `SUBSCRIBE` and the like are queued as pushes. Encode them now, so that they precede the next command's reply.
        self.encode_pushes(usize::MAX);
        match self.listening.refusal.take() {
            Some(refusal) => self.reply(refusal),
            None => self.statistics.end_command(None),
        }
        self.connection.record_activity(&self.client, self.node.now().wall_ms);
        self.answered = true;
    }
}

impl Handles<Invalidated> for Session {
    fn handle(&mut self, Invalidated(reply): Invalidated, _context: &mut Context) {
        self.suspension = Suspension::None;
        self.listening.is_confirming = false;
        self.write_earlier_invalidations();
        self.reply(reply);
        self.answered = true;
    }
}

impl Handles<Pushed> for Session {
    fn handle(&mut self, _: Pushed, context: &mut Context) {
        if !self.client.pushes.has_overflowed() {
            // Trigger no write while earlier output is unread: that would extend the deadline of a client that reads nothing.
            self.answered |= !self.draining;
        } else if context.state().alive() {
            tracing::info!(client = %self.client.from, "disconnected a subscriber whose unread messages exceed client.output_limit");
            self.node.pubsub.overflows.fetch_add(1, Ordering::Relaxed);
            context.stop();
        }
    }
}
