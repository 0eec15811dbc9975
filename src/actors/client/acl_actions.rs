//! Runs the subcommands of `ACL` that need the commander, the ACL file or the node's log.

use std::collections::BTreeMap;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Read, Write};
use std::os::unix::fs::OpenOptionsExt;
use std::sync::Arc;
use std::time::Duration;

use actix_rt::task::spawn_blocking;
use actix_rt::time::{sleep, timeout};
use bytes::Bytes;
use keyval_acl::file::{self, MAX_FILE_BYTES};
use keyval_acl::{ChannelDefault, PasswordHash, User, UserChange, UserEdit, Users};
use keyval_dispatch::acl::{AclAction, describe_log, find_name};
use keyval_dispatch::client_control::Action;
use keyval_dispatch::connection::{self, CommandOutcome};
use keyval_dispatch::view::{ConnectionState, PortKind, View};
use keyval_dispatch::{Spec, errors};
use keyval_engine::commands::signal::{is_try_again, is_uncertain};
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_messages::ownership::Order;

use super::script_orders::{send_order, uncertain};
use crate::actors::runtime::sync::lock;
use crate::actors::state::cluster_changes::Change;
use crate::actors::state::node::Node;

/// How long a change of users waits for the commander. Longer than the ownership state machine's own timeout for the request.
const COMMIT_TIMEOUT: Duration = Duration::from_secs(10);

/// How long an `ACL` query waits for this node to learn the commander's latest users. After that it uses the local copy.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(1);

const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// An `ACL` subcommand, with the state of the connection that sent it.
pub(super) struct AclCommand {
    pub node: Arc<Node>,
    pub state: ConnectionState,
    pub view: View,
    pub spec: &'static Spec,
    pub arguments: CommandArgsVec,
}

impl AclCommand {
    pub async fn run(mut self) -> Reply {
        let result = match self.spec.own_name() {
            "setuser" | "deluser" | "load" => {
                let result = timeout(COMMIT_TIMEOUT, self.change()).await;
                result.unwrap_or_else(|_| Err(uncertain("the commander did not reply in time")))
            }
            "log" | "genpass" => self.perform().await,
            _ => {
                if self.node.adopted().is_some_and(|adopted| adopted.commander.is_some()) {
                    let _ = timeout(CATCH_UP_TIMEOUT, order(&self.node, None)).await;
                }
                self.perform().await
            }
        };
        result.unwrap_or_else(|error| error)
    }

    /// Commits a change of the users. If another node's change is committed first, recomputes this one from the new users and retries.
    async fn change(&mut self) -> Result<Reply, Reply> {
        let node = self.node.clone();
        let _turn = node.users.turn.lock().await;
        let mut deleted = 0;
        loop {
            order(&node, None).await.map_err(|error| match error {
                error if is_uncertain(&error) => {
                    Reply::error("TRYAGAIN no commander was reached; the users are unchanged")
                }
                other => other,
            })?;
            if self.view.door == PortKind::Cluster {
                deleted += self.drop_repeated_arguments();
            }
            match self.perform().await {
                Err(error) if is_try_again(&error) => {}
                Ok(Reply::Error(why)) => return Err(Reply::Error(why)),
                result => {
                    let own = (0..self.arguments.len()).filter_map(|index| self.removal_at(index));
                    own.for_each(|change| _ = node.cluster_changes.confirm(&change));
                    return if let Ok(Reply::Integer(count)) = result {
                        Ok(Reply::Integer(count + deleted))
                    } else {
                        result
                    };
                }
            }
        }
    }

    /// What an argument of `ACL DELUSER` or `ACL SETUSER` removes.
    fn removal_at(&self, index: usize) -> Option<Change> {
        let argument = &self.arguments[index];
        let hash = match (self.spec.own_name(), index, &argument[..]) {
            ("deluser", 2.., _) => return Some(Change::DeletedUser(argument.clone())),
            ("setuser", 3.., [b'<', password @ ..]) => PasswordHash::of(password).to_string(),
            ("setuser", 3.., [b'!', hash @ ..]) => String::from_utf8_lossy(hash).into_owned(),
            _ => return None,
        };
        Some(Change::RemovedPassword(self.arguments[2].clone(), hash))
    }

    /// Leaves out the passwords that another primary has just removed. Returns how many of the users it has deleted.
    fn drop_repeated_arguments(&mut self) -> i64 {
        let users = self.node.known_users();
        let mut deleted = 0;
        for index in (0..self.arguments.len()).rev() {
            let Some(change) = self.removal_at(index).filter(|it| self.node.cluster_changes.confirm(it)) else {
                continue;
            };
            match change {
                Change::DeletedUser(name) => deleted += i64::from(users.get(&name, None).is_none()),
                Change::RemovedPassword(name, hash) => {
                    let has_it = |user: Arc<User>| user.passwords().iter().any(|known| known.to_string() == hash);
                    if !users.get(&name, None).is_some_and(has_it) {
                        self.arguments.remove(index);
                    }
                }
                Change::Library(_) => unreachable!("ACL changes no library"),
            }
        }
        deleted
    }

    async fn perform(&mut self) -> Result<Reply, Reply> {
        self.view.published = self.node.observed();
        let CommandOutcome { reply, action, .. } =
            connection::run(&mut self.state, &self.view, self.spec, &self.arguments);
        let Some(Action::Acl(action)) = action else { return Ok(reply) };
        let (node, revision) = (&self.node, self.view.users().revision());
        match action {
            AclAction::Edit(edit) => commit(node, revision, edit).await?,
            AclAction::Load => commit(node, revision, UserEdit::Replace(load(node).await.map_err(not_loaded)?)).await?,
            AclAction::Save(text) => save(node, text).await.map_err(|why| Reply::error(format!("ERR {why}")))?,
            AclAction::ResetLog => lock(&node.users.log).clear(),
            AclAction::ReadLog(count) => return Ok(describe_log(&lock(&node.users.log), count, node.now().wall_ms)),
            AclAction::GeneratePassword(digits) => return Ok(Reply::text(random_digits(node, digits))),
        }
        Ok(reply)
    }
}

/// Validates an ACL file. The limits on users apply only if the file `will_be_loaded`.
pub fn check_file(path: &str, will_be_loaded: bool) -> Result<(), String> {
    let change =
        UserChange { id: 0, revision: 0, edit: UserEdit::Replace(read_file(path, ChannelDefault::default())?) };
    if will_be_loaded { Users::default().with(&change).map(drop) } else { Ok(()) }
}

/// Loads the ACL file when the node starts, if the mesh has never had users.
pub(super) async fn load_at_start(node: Arc<Node>) {
    if node.settings.acl.file.is_empty() {
        return;
    }
    let users = match load(&node).await {
        Ok(users) => users,
        Err(why) => return node.fail(format!("acl.file: {why}")),
    };
    node.wait_until(|node| node.observed().is_some()).await;
    while node.known_users().is_unused() {
        match commit(&node, 0, UserEdit::Replace(users.clone())).await {
            Ok(()) => return tracing::info!(users = users.len(), "loaded acl.file"),
            Err(Reply::Error(why)) if why.starts_with("ERR") => return node.fail(format!("acl.file: {why}")),
            Err(_) => sleep(RETRY_PAUSE).await, // deliberate delay: before a retry
        }
    }
    tracing::info!("acl.file is not loaded, because the mesh has its users already; ACL LOAD replaces them");
}

async fn commit(node: &Node, revision: u64, edit: UserEdit) -> Result<(), Reply> {
    let change = UserChange { id: u64::from_le_bytes(node.environment.random()), revision, edit };
    // Check the limits on users here as well as on the commander: an oversized edit might not fit into a peer frame.
    node.known_users().with(&change).map_err(Reply::error)?;
    order(node, Some(change)).await
}

/// Sends a change of the users to the commander (`None` only asks for the current revision). Then waits until this node has
/// applied the revision in the reply.
async fn order(node: &Node, change: Option<UserChange>) -> Result<(), Reply> {
    node.observed().ok_or_else(errors::joining)?;
    let revision = send_order(node, Order::Users(change)).await?;
    node.wait_until(|node| node.known_users().revision() >= revision).await;
    Ok(())
}

fn random_digits(node: &Node, count: usize) -> String {
    let bytes = std::iter::repeat_with(|| node.environment.random::<64>()).flatten();
    bytes.map(|byte| char::from(b"0123456789abcdef"[usize::from(byte % 16)])).take(count).collect()
}

fn not_loaded(why: String) -> Reply {
    Reply::error(format!(
        "ERR {why} WARNING: ACL errors detected, no change to the previously active ACL rules was performed"
    ))
}

async fn load(node: &Node) -> Result<BTreeMap<Bytes, User>, String> {
    let channels = node.observed().map(|it| ChannelDefault::of(&it.dictionary.config.remembered)).unwrap_or_default();
    with_file(node, move |path| read_file(path, channels)).await
}

fn read_file(path: &str, channels: ChannelDefault) -> Result<BTreeMap<Bytes, User>, String> {
    let mut text = Vec::new();
    let read = File::open(path).and_then(|file| file.take(MAX_FILE_BYTES as u64 + 1).read_to_end(&mut text));
    if read.map_err(|error| format!("cannot read {path}: {error}."))? > MAX_FILE_BYTES {
        return Err(format!("{path} is larger than {} MiB.", MAX_FILE_BYTES >> 20));
    }
    file::parse_under(path, &text, &find_name, channels)
}

async fn save(node: &Node, text: Vec<u8>) -> Result<(), String> {
    let _turn = node.users.turn.lock().await;
    let suffix = random_digits(node, 16);
    with_file(node, move |path| {
        let temporary = format!("{path}.{suffix}");
        write_private(&temporary, &text).and_then(|()| fs::rename(&temporary, path)).map_err(|error| {
            let _ = fs::remove_file(&temporary);
            format!("cannot write {path}: {error}. {}", save_advice(&error))
        })
    })
    .await
}

fn save_advice(error: &io::Error) -> &'static str {
    match error.kind() {
        io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded => "Free some space.",
        _ => {
            "ACL SAVE replaces the file, so the node must be able to write to its folder. Move the file to such a folder \
             (/etc/keyval/acl with the packaged service), set acl.file and restart the node."
        }
    }
}

fn write_private(path: &str, text: &[u8]) -> io::Result<()> {
    let mut file = OpenOptions::new().write(true).create_new(true).mode(0o600).open(path)?;
    file.write_all(text)?;
    file.sync_all()
}

/// Runs `work` with the path of the ACL file, on a thread that may block.
async fn with_file<T: Send + 'static>(
    node: &Node,
    work: impl FnOnce(&str) -> Result<T, String> + Send + 'static,
) -> Result<T, String> {
    let path = node.settings.acl.file.clone();
    if path.is_empty() {
        return Err("This instance is not configured to use an ACL file. Set acl.file.".into());
    }
    spawn_blocking(move || work(&path)).await.map_err(|error| error.to_string())?
}
