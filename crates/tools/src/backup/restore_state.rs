//! Gives a mesh the users, settings and key groups of a backup, as far as the operator has asked for them.
//!
//! A plan has one step for each difference between the two. So a second plan, made after the steps
//! have run, is the comparison: it names what still differs.
//!
//! The order matters. Groups, the pin of database 0 and the spread come before the keys, which then
//! need not move. So do the memory limits and rules: the mesh's own could evict keys that the backup's keep,
//! and a limit that was set afterwards would evict keys once the restore has reported success. The
//! other settings come after the keys, so that they cannot refuse the restore's connections. Users
//! come last, and the restore's own user is the very last command, so that no later one needs the
//! login that it may have ended.

mod settings;
mod steps;
mod users;

use std::thread;
use std::time::{Duration, Instant};

use clap::Args;
use keyval_client::ClientError;
use keyval_control::backups::FullStatus;
use keyval_messages::client::Reply;

use self::steps::{RestoreStep, Steps};
use super::connection::Connection;
use super::permissions::Permissions;
use super::state::{self, MeshState};
use super::{Failure, json};

/// How long the asked node may take to show a committed change.
const COMPARISON_TIMEOUT: Duration = Duration::from_secs(5);

/// How long the keys wait for the mesh to spread.
const SPREAD_TIMEOUT: Duration = Duration::from_secs(60);

const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// What `keyval restore` restores besides keys and function libraries.
#[derive(Clone, Copy, Debug, Default, Args)]
pub struct Parts {
    /// Also restore the users, replacing those of the same names. A client.password of the nodes is not part of a backup.
    #[arg(long)]
    users: bool,
    /// Also restore the mesh-wide settings: those of CONFIG SET and of keyval ctl config set, and the memory rules of databases.
    #[arg(long)]
    settings: bool,
    /// Also restore the key groups that operators added or kept, with their memory rules.
    #[arg(long)]
    groups: bool,
    /// The same as --users --settings --groups.
    #[arg(long)]
    all: bool,
}

impl Parts {
    /// The chosen parts, named as their flags.
    pub fn names(self) -> Vec<&'static str> {
        let parts = [("users", self.users), ("settings", self.settings), ("groups", self.groups)];
        parts.into_iter().filter_map(|(name, is_chosen)| (is_chosen || self.all).then_some(name)).collect()
    }
}

/// The commands that restore the chosen parts.
pub struct StateRestore<'a> {
    wanted: &'a MeshState,
    parts: Vec<&'static str>,
    steps: Steps,
    /// What the mesh has refused so far, each with the reason.
    refused: Vec<(String, String)>,
}

impl<'a> StateRestore<'a> {
    /// Changes nothing yet. Fails if the backup lacks a chosen part, or if the connection's user may not
    /// restore it. An exact restore also removes what the backup lacks.
    pub fn plan(
        parts: Vec<&'static str>,
        is_exact: bool,
        wanted: &'a MeshState,
        connection: &mut Connection,
    ) -> Result<Self, Failure> {
        if let Some(part) = parts.iter().find(|part| !wanted.parts().contains(part)) {
            let why = match &wanted.warnings[..] {
                [] => "only backups of keyval 0.3.0 and later have them".to_owned(),
                warnings => warnings.join("; "),
            };
            return Err(Failure::Input(format!("cannot restore the {part}: {why}. Nothing was restored")));
        }
        let steps = find_steps(&parts, is_exact, wanted, connection)?;
        if steps.own_user.as_ref().is_some_and(|step| step.command[1] == "DELUSER") {
            let why = "the backup lacks the user that is logged in; log in as one that it has. Nothing was restored";
            return Err(Failure::Input(why.into()));
        }
        if steps.all().next().is_some() {
            let mut permissions = Permissions::of(connection)?;
            steps.all().try_for_each(|step| permissions.check(0, &step.command))?;
        }
        Ok(Self { wanted, parts, steps, refused: Vec::new() })
    }

    /// What differs from the backup and is left to the operator.
    pub fn warnings(&self) -> Vec<String> {
        let mut warnings = self.steps.warnings.clone();
        if !self.steps.surplus.is_empty() {
            let surplus = self.steps.surplus.join(", ");
            warnings.push(format!("the mesh keeps what the backup lacks, unless --exact is given: {surplus}"));
        }
        warnings
    }

    /// A warning that names what differs in the parts that are not chosen.
    pub fn unchosen_differences(&self, connection: &mut Connection) -> Option<String> {
        let mut others = self.wanted.parts();
        others.retain(|part| !self.parts.contains(part));
        let steps = find_steps(&others, true, self.wanted, connection).ok()?;
        let names: Vec<&str> = steps.all().map(|step| step.what.as_str()).collect();
        (!names.is_empty()).then(|| format!("these differ from the backup, and need --all: {}", names.join(", ")))
    }

    /// Runs the commands that precede the keys.
    pub fn begin(&mut self, connection: &mut Connection) -> Result<(), Failure> {
        self.refused = run(self.steps.before_keys.iter().chain(&self.steps.memory), connection)?;
        let deadline = Instant::now() + SPREAD_TIMEOUT;
        while self.steps.changes_spread && Instant::now() < deadline {
            let FullStatus { status, shards, .. } = json(connection, "STATUS")?;
            if status.progress.is_none() && shards.is_none_or(|shards| !shards.regrouping) {
                break;
            }
            thread::sleep(POLL_INTERVAL); // polling interval
        }
        Ok(())
    }

    /// Adds advice to a failure to write the keys, if a limit of the backup may have caused it.
    pub fn explain(&self, failure: Failure) -> Failure {
        match failure {
            Failure::Mesh(ClientError::Refused(why)) if why.starts_with("OOM") && !self.steps.memory.is_empty() => {
                Failure::Input(format!(
                    "{why}. The mesh now has the backup's memory limits; add nodes, or raise the limits and restore \
                     with --over and without --all, --settings and --groups"
                ))
            }
            other => other,
        }
    }

    /// Runs the remaining commands, and compares the result with the backup. A refusal does not stop
    /// the others, and all refusals and differences are reported together.
    pub fn finish(mut self, connection: &mut Connection) -> Result<(), Failure> {
        self.refused.extend(run(&self.steps.after_keys, connection)?);
        let differences = self.compare(connection)?;
        self.refused.extend(run(&self.steps.own_user, connection)?);
        let refused = self.refused.iter().map(|(what, why)| format!("refused {what} ({why})"));
        let faults: Vec<String> = refused.chain(differences.iter().map(|what| format!("differs in {what}"))).collect();
        if faults.is_empty() {
            return Ok(());
        }
        Err(Failure::Input(format!("RestoreIncomplete: the keys are restored, but the mesh {}", faults.join("; "))))
    }

    /// What differs although the mesh has accepted its command. The own user is still to come.
    fn compare(&self, connection: &mut Connection) -> Result<Vec<String>, Failure> {
        let deadline = Instant::now() + COMPARISON_TIMEOUT;
        loop {
            let mut remaining = find_steps(&self.parts, self.steps.is_exact, self.wanted, connection)?;
            remaining.own_user = None;
            let is_new = |what: &String| self.refused.iter().all(|(refused, _)| refused != what);
            let differences: Vec<String> = remaining.all().map(|step| step.what.clone()).filter(is_new).collect();
            if differences.is_empty() || Instant::now() >= deadline {
                return Ok(differences);
            }
            thread::sleep(POLL_INTERVAL); // polling interval
        }
    }
}

fn find_steps(
    parts: &[&str],
    is_exact: bool,
    wanted: &MeshState,
    connection: &mut Connection,
) -> Result<Steps, Failure> {
    let mut steps = Steps { is_exact, ..Steps::default() };
    if parts.is_empty() {
        return Ok(steps);
    }
    let present = MeshState::fetch(connection)?;
    if let Some(part) = parts.iter().find(|part| !present.parts().contains(part)) {
        return Err(Failure::Input(format!("cannot list the mesh's {part}; that needs +acl|list and +mesh|settings")));
    }
    if parts.contains(&"settings") {
        settings::add_settings(&mut steps, wanted, &present, has_backup_target(connection)?);
    }
    if let (Some(wanted), Some(present), true) = (&wanted.settings, &present.settings, parts.contains(&"groups")) {
        settings::add_groups(&mut steps, wanted, present);
    }
    if let (Some(users), Some(existing), true) = (&wanted.users, &present.users, parts.contains(&"users")) {
        let Reply::Bulk(login) = connection.call_with_retry(&["ACL", "WHOAMI"])? else {
            return Err(Failure::BadReply("ACL WHOAMI".into()));
        };
        let has_node_password = wanted.settings.as_ref().is_some_and(|report| report.default_has_node_password);
        let users = match wanted.compatibility().is_some_and(|release| release.has_former_categories()) {
            true => users.iter().map(users::pin_search_permissions).collect::<Result<_, _>>()?,
            false => users.clone(),
        };
        users::add_users(&mut steps, &users, existing, &login, has_node_password);
    }
    Ok(steps)
}

/// True also if the node does not tell.
fn has_backup_target(connection: &mut Connection) -> Result<bool, Failure> {
    let reply = state::try_call(connection, &["CONFIG", "GET", "backup.target"])?;
    Ok(!matches!(reply, Ok(Reply::Array(pair)) if pair.get(1) == Some(&Reply::bulk(""))))
}

/// Returns what was refused, and why.
fn run<'s>(
    steps: impl IntoIterator<Item = &'s RestoreStep>,
    connection: &mut Connection,
) -> Result<Vec<(String, String)>, Failure> {
    let mut refused = Vec::new();
    for RestoreStep { what, command } in steps {
        let reply = state::try_call(connection, command.as_slice()).map_err(|failure| {
            Failure::Input(format!("could not restore {what}: {failure}; run the command again with --over"))
        })?;
        refused.extend(reply.err().map(|why| (what.clone(), why)));
    }
    Ok(refused)
}
