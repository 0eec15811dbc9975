//! Copies what a server keeps beside its data: the users and `notify-keyspace-events`.
//!
//! Managed services often hide both, so a failure here is a warning and does not stop the migration.

use std::collections::BTreeSet;

use keyval_types::{Database, KeyspaceEvents};

use super::source::{Source, strings};
use super::users::{self, UserCopier};
use super::{Migration, Result};

const EVENTS: &str = "notify-keyspace-events";

/// The source's `notify-keyspace-events`, as the union over its primaries.
#[derive(Default)]
pub struct Events {
    pub known: KeyspaceEvents,
    /// The letters of the classes that keyval lacks.
    unknown: BTreeSet<char>,
}

impl Events {
    pub fn of_source(source: &mut Source) -> Result<Self> {
        let mut events = Self::default();
        for primary in source.primaries() {
            let letters = strings(source.call(&primary, 0, &["CONFIG", "GET", EVENTS])?).pop().unwrap_or_default();
            for &letter in letters.iter() {
                match KeyspaceEvents::parse(&[letter]) {
                    Some(class) => events.known = events.known.and(class),
                    None => events.unknown.extend([char::from(letter)]),
                }
            }
        }
        Ok(events)
    }

    pub fn problem(&self) -> Option<String> {
        let letters: String = self.unknown.iter().collect();
        (!letters.is_empty()).then(|| format!("keyval lacks the classes {letters:?} of {EVENTS}"))
    }
}

pub struct ServerState {
    /// `None` if the users stay behind.
    users: Option<UserCopier>,
    /// The notices that were printed, so that the second pass does not repeat them.
    printed: BTreeSet<String>,
}

impl ServerState {
    pub fn new(users: Option<UserCopier>) -> Self {
        Self { users, printed: BTreeSet::new() }
    }

    /// Copies the users before the keys, so that applications can be tried against the mesh while it follows the source.
    pub fn start(&mut self, migration: &mut Migration) {
        let notices = self.copy_users(migration).unwrap_or_else(|error| {
            vec![format!("warning: the users were not copied ({error}); this needs ACL LIST on both sides")]
        });
        self.print(notices, migration);
    }

    /// Copies the users again, because they are not replicated. Notifications are enabled last, so that the copy publishes none.
    pub fn finish(&mut self, migration: &mut Migration) {
        self.start(migration);
        let notices = copy_events(migration).unwrap_or_else(|error| {
            vec![format!("warning: {EVENTS} was not copied ({error}); set it with CONFIG SET")]
        });
        self.print(notices, migration);
    }

    fn copy_users(&mut self, Migration { source, target, .. }: &mut Migration) -> Result<Vec<String>> {
        match &mut self.users {
            Some(copier) => copier.copy(&users::of_source(source)?, target),
            None if users::of_source(source).is_ok_and(|users| users.len() > 1) => {
                Ok(vec!["the source's users are not copied; --users=true copies them".to_owned()])
            }
            None => Ok(Vec::new()),
        }
    }

    fn print(&mut self, notices: Vec<String>, migration: &Migration) {
        for notice in notices.into_iter().filter(|notice| self.printed.insert(notice.clone())) {
            migration.progress.notice(notice);
        }
    }
}

/// Adds the source's classes to the mesh's, on which other programs may rely.
fn copy_events(Migration { source, target, .. }: &mut Migration) -> Result<Vec<String>> {
    let theirs = Events::of_source(source)?;
    let mut notices: Vec<String> = theirs.problem().map(|problem| format!("warning: {problem}")).into_iter().collect();
    if theirs.known.is_enabled() {
        let ours = strings(target.call(Database::ZERO, &["CONFIG", "GET", EVENTS])?).pop().unwrap_or_default();
        let both = KeyspaceEvents::parse(&ours).unwrap_or_default().and(theirs.known);
        // `A` hides `n` when the classes are printed.
        let new_key = if both.has(KeyspaceEvents::ALL.and(KeyspaceEvents::NEW_KEY)) { "n" } else { "" };
        let letters = format!("{both}{new_key}");
        target.call(Database::ZERO, &["CONFIG", "SET", EVENTS, letters.as_str()])?;
        notices.push(format!("set {EVENTS} to {letters}"));
    }
    Ok(notices)
}
