//! The session's user: logging in, checking each command, and following changes of the users.
//!
//! - Every command passes `Session::authorize`, or `Login::allows` on the fast paths that bypass the router. The exception is
//!   what `sentinel.open_discovery` allows without a login.
//! - A node that does not know the mesh's users yet runs no command that reaches the mesh.
//! - A login accepted before the node knew the current users is revoked if those users would not have accepted it.

use std::sync::Arc;

use actix_rt::time::{sleep, timeout};
use bytes::Bytes;
use keyval_acl::log::Refusal;
use keyval_acl::{User, Users};
use keyval_dispatch::{Flags, Spec, Work, acl, errors, mesh, resolve};
use keyval_engine::commands::permissions::{Denial, FastPermissions};
use keyval_engine::commands::scripting::{caller_argument, with_reads_request};
use keyval_engine::commands::{Args, Call, arg_list, visibility};
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_messages::pubsub::Topic;
use keyval_messages::response::code_of;
use keyval_store::router::hold_time;
use keyval_types::{Database, Instant};

use super::Core;
use super::Session;
use super::actor::{Context, Handles};
use super::connection::Connection;
use super::scripting::{Resume, Suspension};
use crate::actors::client::acl_actions::AclCommand;
use crate::actors::runtime::sync::lock;
use crate::actors::state::clients::Client;
use crate::actors::state::messages::UsersChanged;
use crate::actors::state::node::Node;
use crate::actors::state::users::{FAILED_LOGIN_DELAY, Knowledge};
use keyval_dispatch::transaction::Transaction;

/// The delay of a failed login doubles this many times on one connection.
const MAX_DELAY_DOUBLINGS: u32 = 4;

/// A session's cached copy of its ACL user, and its login attempts.
#[derive(Debug, Default)]
pub(super) struct Login {
    /// The node's counter of changes to the users when `user` was copied. `knowledge` and `revision` date from the same moment.
    generation: u64,
    knowledge: Knowledge,
    revision: u64,
    user: Arc<User>,
    /// The user's permissions in a form that is quick to check. `None` if the user may do everything.
    restrictions: Option<Arc<FastPermissions>>,
    /// Whether the session is the node's own, to which the mesh's users do not apply.
    is_internal: bool,
    /// Whether the session has sent `MESH MIRROR WRITE`.
    is_mirror: bool,
    /// Whether the mesh's `read_only` applies to the session.
    is_read_only: bool,
    /// Failed logins on this connection.
    failures: u32,
    /// The deadline of the last wait for this node to join the mesh and learn its users.
    waited_until: Option<Instant>,
}

impl Login {
    /// Whether the permissions are those of the mesh's latest users.
    #[inline]
    pub(super) fn is_current(&self, node: &Node) -> bool {
        self.generation == node.users.generation() && self.knowledge == Knowledge::Current
    }

    /// The login of a new connection, which is authenticated at once if the default user needs no password.
    pub fn new(node: &Node, connection: &mut Connection, is_internal: bool) -> Self {
        let mut login = Self { is_internal, ..Self::default() };
        connection.state.no_evict = is_internal;
        login.refresh(node, connection);
        connection.state.authenticated = login.user.is_open();
        login
    }

    /// Whether the user may run this command. This quick check serves the fast paths that bypass the router.
    #[inline(always)]
    pub fn allows(&self, call: Call<'_>, database: Database) -> bool {
        !(self.is_read_only && call.command.writes())
            && self.restrictions.as_ref().is_none_or(|restrictions| restrictions.allows(call, database))
    }

    /// Whether the user may run this pub/sub command. A denial is not recorded.
    pub fn allows_channels(&self, arguments: &[Bytes], database: Database) -> bool {
        let is_allowed = |spec| acl::check(&self.user, spec, Args(&arg_list(arguments)), database).is_ok();
        self.restrictions.is_none() || resolve(arguments).is_ok_and(is_allowed)
    }

    pub fn user(&self) -> Arc<User> {
        self.user.clone()
    }

    /// Whether the user may do everything.
    pub fn is_unrestricted(&self) -> bool {
        self.restrictions.is_none() && !self.is_read_only
    }

    /// The error for a command that could change keys while only a mirror may.
    fn refusal_of_write(&self, spec: &Spec) -> Option<Reply> {
        let may_run_script =
            matches!(spec.work, Work::Data(_, command) if command.work.is_compound && command.writes());
        let is_refused = self.is_read_only && (spec.flags.has(Flags::WRITE) || may_run_script);
        is_refused.then(|| Reply::error("READONLY You can't write against a read only mesh."))
    }

    /// Copies the session's user again from the node's current users. Returns whether the user still exists.
    fn refresh(&mut self, node: &Node, connection: &mut Connection) -> bool {
        // Read the generation before the users, so that a change in between is noticed at the next check rather than missed.
        (self.generation, self.knowledge) = (node.users.generation(), node.users.knowledge());
        connection.refresh(node);
        self.copy_user(node, connection)
    }

    /// Copies the connection's user from its dictionary snapshot. Returns whether the user exists; a missing user may do nothing.
    fn copy_user(&mut self, node: &Node, connection: &mut Connection) -> bool {
        let users = connection.published.as_ref().map(|it| it.dictionary.users.clone()).unwrap_or_default();
        let name = connection.state.user_name();
        let found = if self.is_internal { Users::default().get(name, None) } else { users.get(name, node.password()) };
        (self.revision, self.user) = (users.revision(), found.clone().unwrap_or_default());
        self.restrictions = (!self.user.is_unrestricted()).then(|| node.users.permissions(name, &self.user));
        let is_read_only = connection.published.as_ref().is_some_and(|it| it.dictionary.operations().is_read_only());
        self.is_read_only = is_read_only && !self.is_mirror;
        connection.restricted_user = self.restrictions.is_some().then(|| self.user.clone());
        found.is_some()
    }

    /// If the command runs a script, appends an argument that identifies a restricted user, so that the head can check what the
    /// script calls. With `asks_reads`, the argument also asks for the keys that the script reads.
    fn mark_script_of(&self, name: &[u8], spec: &Spec, arguments: &mut CommandArgsVec, asks_reads: bool) {
        if matches!(spec.work, Work::Data(_, command) if command.work.is_compound) {
            let restricted = self.restrictions.as_ref().map(|_| (name, self.revision));
            let caller = caller_argument(restricted, &arguments[arguments.len() - 1]);
            arguments.extend(if asks_reads { Some(with_reads_request(caller)) } else { caller });
        }
    }

    fn may_keep_subscriptions(&self, core: &Core) -> bool {
        // An unauthenticated client has only the subscriptions that `sentinel.open_discovery` allows. ACL rules do not apply to those.
        let state = &core.connection.state;
        if self.restrictions.is_none() || !state.subscriptions.any() || !state.authenticated {
            return true;
        }
        [Topic::Channel, Topic::ShardChannel, Topic::Pattern].into_iter().all(|topic| {
            let names = core.node.pubsub.with(|broker, _| broker.names_of(core.client.id, topic));
            let allows =
                |name: &Bytes| self.user.selectors().any(|it| it.allows_channel(name, topic == Topic::Pattern));
            names.iter().all(allows)
        })
    }

    /// Returns the error reply if the user may not run this command, and records the denial for `ACL LOG`.
    fn denial_of(&self, core: &Core, transaction: &Transaction, arguments: &[Bytes]) -> Option<Reply> {
        if self.is_read_only
            && let Some(refusal) = self.refusal_of_write(resolve(arguments).ok()?)
        {
            return Some(refusal);
        }
        let restrictions = self.restrictions.as_ref()?;
        let database = transaction.selected().unwrap_or(core.connection.database());
        let (spec, args) = (resolve(arguments).ok()?, arg_list(arguments));
        if matches!(spec.work, Work::Data(_, command) if restrictions.allows(Call { command, args: Args(&args) }, database))
        {
            return None;
        }
        match acl::check(&self.user, spec, Args(&args), database) {
            Ok(()) if transaction.is_open() => None,
            Ok(()) => acl::check_patterns(&self.user, spec, Args(&args), database).err(),
            Err(denial) => {
                log_denial(core, denial, transaction.is_open());
                Some(acl::denied(denial, core.connection.state.user_name()))
            }
        }
    }

    /// Until when a command waits for the node to learn the users. None if it does not wait.
    fn joining_deadline(&mut self, core: &mut Core) -> Option<Instant> {
        let now = core.node.now().instant;
        let hold = hold_time(core.node.settings.park());
        let deadline = match self.waited_until {
            // A restarted node waits only briefly after its start. Then it uses the users from its disk, as there may be no commander.
            _ if self.knowledge == Knowledge::Stored => core.node.started + hold,
            // Reuse a deadline that has only just passed, so that the commands of a pipeline do not each wait in turn.
            Some(deadline) if now < deadline + hold / 10 => deadline,
            _ => *self.waited_until.insert(now + hold),
        };
        (now < deadline && !core.has_caught_up).then_some(deadline)
    }

    /// Loads the permissions of the user that `AUTH`, `HELLO` or `RESET` has just selected.
    pub(super) fn switch_user(&mut self, core: &mut Core) {
        self.is_mirror = false;
        self.copy_user(&core.node, &mut core.connection);
    }

    /// Exempts the session from `read_only`, until it logs in again.
    pub(super) fn admit_mirror(&mut self) {
        self.is_mirror = true;
        self.is_read_only = false;
    }
}

impl Session {
    /// Applies any change of the ACL users to this session. Returns whether the node knows the current users, which the fast paths
    /// require.
    #[inline]
    pub(super) fn follow_users(&mut self, context: &mut Context) -> bool {
        if self.login.generation != self.core.node.users.generation() {
            self.on_users_changed(context);
        }
        self.login.knowledge == Knowledge::Current
    }

    #[cold]
    fn on_users_changed(&mut self, context: &mut Context) {
        let earlier = self.login.user.clone();
        let was_provisional = self.login.knowledge != Knowledge::Current;
        let exists =
            self.login.refresh(&self.core.node, &mut self.core.connection) && self.login.user.continues(&earlier);
        let is_void = was_provisional && !self.login.user.accepts_logins_of(&earlier);
        let state = &self.core.connection.state;
        let listens = state.subscriptions.any() || state.is_monitor;
        let cannot_log_in = listens || self.transaction.is_open() || self.blocking.is_running();
        if !exists || is_void && cannot_log_in || !self.login.may_keep_subscriptions(&self.core) {
            (self.core.connection.state.authenticated, self.core.closing, self.core.answered) = (false, true, true);
        } else if is_void {
            self.core.connection.state.authenticated = false;
        } else if let Some(reply) = self
            .blocking
            .arguments()
            .and_then(|arguments| self.login.denial_of(&self.core, &self.transaction, &arguments))
        {
            self.blocking.deny(&mut self.core, &mut self.listening, reply, context);
        }
    }

    /// Returns the arguments if the command may start now. Otherwise it has been refused, or waits for the node to join.
    #[inline]
    pub(super) fn authorize(
        &mut self,
        spec: &Spec,
        arguments: CommandArgsVec,
        context: &mut Context,
    ) -> Option<CommandArgsVec> {
        let mut refusal = self.login.denial_of(&self.core, &self.transaction, &arguments);
        if refusal.is_none() && self.login.knowledge != Knowledge::Current && acl::reaches_mesh(spec) {
            if let Some(deadline) = self.login.joining_deadline(&mut self.core) {
                let node = self.core.node.clone();
                let again = async move {
                    await_users(&node, deadline).await;
                    Resume::Again(arguments)
                };
                self.core.suspend(again, context);
                return None;
            }
            // Allow `MESH TAKEOVER` while the ACL file is not loaded yet: loading needs a commander, which the takeover restores.
            let is_recovery = spec.name == "mesh|takeover"
                && self
                    .core
                    .node
                    .observed()
                    .is_some_and(|observed| self.core.node.awaits_acl_file(&observed.dictionary));
            refusal = (self.login.knowledge == Knowledge::Unknown && !is_recovery).then(|| match spec.work {
                Work::Mesh => mesh::order_reply(Err("this node belongs to no mesh".into())),
                _ => errors::joining(),
            });
        }
        let Some(refusal) = refusal else { return Some(arguments) };
        self.refuse(&arguments, refusal);
        None
    }

    /// If the command runs a script, appends the user's identity, so that the head can check what the script calls.
    #[inline]
    pub(super) fn mark_script(&self, spec: &Spec, arguments: &mut CommandArgsVec) {
        self.login.mark_script_of(
            self.core.connection.state.user_name(),
            spec,
            arguments,
            self.listening.reads.asks_scripts,
        );
    }

    /// Checks the permissions of the queued commands again before `EXEC`, and appends the user's identity to those that run scripts.
    pub(super) fn authorize_transaction(&mut self) {
        let mut transaction = std::mem::take(&mut self.transaction);
        let database = self.core.connection.database();
        transaction.revise(database, |spec, arguments, database| {
            if let Some(refusal) = self.login.refusal_of_write(spec) {
                return Err(refusal);
            }
            if self.login.restrictions.is_some() {
                let args = arg_list(arguments);
                if let Err(denial) = acl::check(&self.login.user, spec, Args(&args), database) {
                    log_denial(&self.core, denial, true);
                    return Err(acl::denied_at_exec(denial));
                }
                acl::check_patterns(&self.login.user, spec, Args(&args), database)?;
                visibility::check_nested(&self.login.user, spec.name, database)?;
            }
            self.mark_script(spec, arguments);
            Ok(())
        });
        self.transaction = transaction;
    }

    /// Runs `AUTH` or `HELLO`. A failed login is tried once more after its delay, in which the node may learn of a new user.
    pub(super) fn on_login(&mut self, spec: &'static Spec, arguments: CommandArgsVec, context: &mut Context) {
        let reply = self.run_locally(spec, &arguments);
        if !matches!(reply, Reply::Error(_)) {
            self.login.switch_user(&mut self.core);
        }
        if self.core.has_caught_up || code_of(&reply) != Some("WRONGPASS") {
            return self.core.reply(reply);
        }
        let node = self.core.node.clone();
        let name = acl::login_name(spec, &arguments).unwrap_or_default();
        let (now, exists) = (node.now().instant, node.known_users().get(name, None).is_some());
        node.users.report_failed_login(now, self.core.client.from, exists.then_some(name));
        log_refusal(&self.core, Refusal::new("auth", "toplevel", spec.name.as_bytes(), name));
        let delay = FAILED_LOGIN_DELAY * (1 << self.login.failures.min(MAX_DELAY_DOUBLINGS));
        self.login.failures = self.login.failures.saturating_add(1);
        let retry = async move {
            sleep(delay).await; // deliberate delay: it slows guessing down
            await_users(&node, now + hold_time(node.settings.park())).await;
            Resume::CaughtUp(arguments)
        };
        self.core.suspend(retry, context);
    }
}

/// Runs a subcommand of `ACL` in the background, once the commands before it are answered.
pub(super) fn run_acl(core: &mut Core, spec: &'static Spec, arguments: CommandArgsVec, context: &mut Context) {
    if !core.pipeline.batch.is_done() {
        core.suspension = Suspension::AfterBatch(Box::new(arguments));
        return;
    }
    let state = core.connection.state.clone();
    let view = core.connection.view(&core.node, spec);
    let command = AclCommand { node: core.node.clone(), state, view, spec, arguments };
    core.suspend(async { Resume::Reply(command.run().await) }, context);
}

fn log_denial(core: &Core, denial: Denial<'_>, in_transaction: bool) {
    let ((reason, object), context) = (denial.cause(), if in_transaction { "multi" } else { "toplevel" });
    log_refusal(core, Refusal::new(reason, context, object, core.connection.state.user_name()));
}

/// Lets a command in the background record that the user lacks access to a key.
pub(super) fn key_denial_logger(core: &Core) -> impl Fn(&[u8]) + use<> {
    let node = core.node.clone();
    let client = core.client.clone();
    let user = Bytes::copy_from_slice(core.connection.state.user_name());
    move |key| record_refusal(&node, &client, Refusal::new("key", "toplevel", key, &user))
}

fn log_refusal(core: &Core, refusal: Refusal) {
    core.connection.record_activity(&core.client, core.node.now().wall_ms);
    record_refusal(&core.node, &core.client, refusal);
}

fn record_refusal(node: &Node, client: &Client, refusal: Refusal) {
    let wall_ms = node.now().wall_ms;
    *lock(&node.activity.acl_denials).entry(refusal.reason).or_default() += 1;
    lock(&node.users.log).record(refusal, client.describe(wall_ms).trim_end().into(), wall_ms);
}

/// Waits until the node knows the current users, or until the deadline.
async fn await_users(node: &Node, deadline: Instant) {
    let is_current = node.wait_until(|node| node.users.knowledge() == Knowledge::Current);
    let _ = timeout(deadline.since(node.now().instant), is_current).await;
}

impl Handles<UsersChanged> for Session {
    fn handle(&mut self, _: UsersChanged, context: &mut Context) {
        self.follow_users(context);
    }
}
