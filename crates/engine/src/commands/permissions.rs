//! Checks a command against a user's ACL rules. Sessions check what clients send, and heads check what scripts call.

use std::sync::Arc;

use keyval_acl::{KeyAccess, Selector, User};
use keyval_types::Database;
use smallvec::SmallVec;

use super::index::BUCKETS;
use super::table::INDEX;
use super::{Args, COMMANDS, Call, CommandSpec, DataCommand, DataWork, Flags, KeyPlaces, MovableKeys};
use keyval_resp as resp;

/// The categories of an administrator's command.
const ADMIN: &[&str] = &["admin", "dangerous"];

/// Sentinel clients connect and log in to the address in a message on this channel.
pub const SWITCH_CHANNEL: &str = "+switch-master";

/// What a user lacks permission for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Denial<'a> {
    /// A database that the command uses.
    Database {
        /// The number of a `SELECT`, or else the command's name.
        object: &'a [u8],
        /// The same as the client wrote it.
        argument: &'a [u8],
    },
    /// The command with this name.
    Command(&'static str),
    /// The key at this index.
    Key(usize, &'a [u8]),
    /// The channel at this index.
    Channel(usize, &'a [u8]),
}

impl<'a> Denial<'a> {
    /// The `reason` and `object` of `ACL LOG`.
    pub fn cause(self) -> (&'static str, &'a [u8]) {
        match self {
            Self::Database { object, .. } => ("database", object),
            Self::Command(name) => ("command", name.as_bytes()),
            Self::Key(_, key) => ("key", key),
            Self::Channel(_, channel) => ("channel", channel),
        }
    }

    /// The explanation for the user itself.
    pub fn message(self, user: &[u8]) -> String {
        match self {
            Self::Database { .. } => "No permissions to access database".into(),
            Self::Command(_) => self.detailed_message(user),
            Self::Key(..) | Self::Channel(..) => format!("No permissions to access a {}", self.cause().0),
        }
    }

    /// The explanation of `ACL DRYRUN`.
    pub fn detailed_message(self, user: &[u8]) -> String {
        let ((kind, object), text) = (self.cause(), String::from_utf8_lossy);
        let action = match self {
            Self::Database { argument, .. } => format!("access database {}", text(argument)),
            Self::Command(name) => format!("run the '{name}' command"),
            Self::Key(..) | Self::Channel(..) => format!("access the '{}' {kind}", text(object)),
        };
        format!("User {} has no permissions to {action}", String::from_utf8_lossy(user))
    }

    /// How far a selector got. The furthest denial is reported.
    fn progress(&self) -> (u8, usize) {
        match *self {
            Self::Database { .. } => (0, 0),
            Self::Command(_) => (1, 0),
            Self::Key(index, _) => (2, index),
            Self::Channel(index, _) => (3, index),
        }
    }
}

/// A command that is to be checked. Its arguments need not be valid.
#[derive(Debug)]
pub struct Request<'a, W: 'static> {
    /// Its table entry.
    pub spec: &'a CommandSpec<W>,
    /// Where it has keys besides those of the entry.
    pub movable_keys: Option<MovableKeys>,
    /// Its arguments, name first.
    pub args: Args<'a>,
    /// The selected database.
    pub database: Database,
}

impl<'a> Request<'a, DataWork> {
    /// The request for a data command.
    #[inline]
    pub fn of_call(call: Call<'a>, database: Database) -> Self {
        Self { spec: call.command, movable_keys: call.command.work.movable_keys, args: call.args, database }
    }
}

impl<'a, W> Request<'a, W> {
    /// Checks that one of the user's selectors allows all of it.
    ///
    /// # Errors
    /// What the user lacks.
    pub fn check(&self, user: &User) -> Result<(), Denial<'a>> {
        if self.spec.flags.has(Flags::NO_AUTH) {
            return Ok(());
        }
        let categories: SmallVec<[&str; 8]> = self.spec.all_categories().collect();
        let named = self.named_database(user);
        let (object, argument) = (named.unwrap_or(self.spec.name.as_bytes()), named.unwrap_or(self.args.0[0]));
        let mut furthest = Denial::Database { object, argument };
        for selector in user.selectors().filter(|selector| self.allows_databases(selector, &categories)) {
            let Some(denial) = self.denial(selector, &categories) else { return Ok(()) };
            furthest = std::cmp::max_by_key(furthest, denial, Denial::progress);
        }
        Err(furthest)
    }

    /// The argument that a denial names: the first database that the user lacks, or else the last one of `SELECT` or `SWAPDB`.
    fn named_database(&self, user: &User) -> Option<&'a [u8]> {
        let numbers = match self.spec.name {
            "select" | "swapdb" => self.args.0.get(1..)?,
            "move" => self.args.0.get(2..)?,
            _ => return None,
        };
        let is_denied = |database| !user.selectors().any(|selector| selector.allows_database(database));
        let denied = numbers.iter().find(|it| resp::integer(it).and_then(Database::new).is_some_and(is_denied));
        denied.or(numbers.last().filter(|_| self.spec.name != "move")).copied()
    }

    /// What a selector lacks, apart from databases.
    fn denial(&self, selector: &Selector, categories: &[&str]) -> Option<Denial<'a>> {
        let allows_as = |categories| selector.allows_command(self.spec.name, categories, self.args.0.get(1).copied());
        // Some commands reach keys that their arguments do not name.
        let has_reach = match self.spec.name {
            // These commands return the data of any range.
            "mesh|follow" | "mesh|log" | "mesh|flushed" => selector.reads_all_keys(),
            // These return the scripts of all users, which may quote any key.
            "function|list" | "function|dump" | "script|show" => reads_all_data(selector) || allows_as(ADMIN),
            "flushall" | "flushdb" | "swapdb" => selector.allows_prefix(b"", KeyAccess::WRITE) || allows_as(ADMIN),
            _ => true,
        };
        if !has_reach || !allows_as(categories) {
            return Some(Denial::Command(self.spec.name));
        }
        self.denied_key(selector).or_else(|| self.denied_channel(selector))
    }

    fn allows_databases(&self, selector: &Selector, categories: &[&str]) -> bool {
        let allows_named = |index: usize| {
            let database = self.args.0.get(index).and_then(|number| Database::new(resp::integer(number)?));
            // The command itself refuses an invalid number.
            database.is_none_or(|database| selector.allows_database(database))
        };
        let allows_all = || (0..).map_while(Database::new).all(|database| selector.allows_database(database));
        let allows_selected = selector.allows_database(self.database);
        match self.spec.name {
            "select" => allows_named(1),
            "flushall" | "mesh|follow" | "mesh|log" | "mesh|flushed" => allows_all(),
            "move" => allows_selected && allows_named(2),
            "swapdb" => allows_named(1) && allows_named(2),
            "copy" => allows_selected && (3..self.args.len()).all(|at| !self.args.is(at, "DB") || allows_named(at + 1)),
            _ => allows_selected || !self.uses_database(categories),
        }
    }

    fn uses_database(&self, categories: &[&str]) -> bool {
        let has_keys = self.spec.keys != KeyPlaces::NONE || self.movable_keys.is_some();
        has_keys && !self.spec.flags.has(Flags::PUBSUB)
            || categories.iter().any(|name| matches!(*name, "keyspace" | "read" | "write" | "search"))
    }

    #[inline]
    fn denied_key(&self, selector: &Selector) -> Option<Denial<'a>> {
        if self.spec.flags.has(Flags::PUBSUB) {
            return None;
        }
        let args = self.args.0;
        let movable = self.movable_keys.map_or((0..0).step_by(1), |keys| keys.places(args));
        let mut places = self.spec.keys.places(args.len()).chain(movable).enumerate();
        let (_, index) = places.find(|(number, index)| !selector.allows_key(args[*index], self.access(*number)))?;
        Some(Denial::Key(index, args[index]))
    }

    /// What the command does with its key of this number.
    #[inline]
    fn access(&self, number: usize) -> KeyAccess {
        let Self { spec, args, .. } = self;
        match spec.name {
            "set" => KeyAccess { read: is_reading_set(*args), write: true },
            "bitfield" => KeyAccess { read: true, write: !is_reading_bitfield(*args) },
            _ => {
                let flags =
                    if number == 0 || spec.other_key_flags.is_empty() { spec.key_flags } else { spec.other_key_flags };
                let write = flags.iter().any(|flag| matches!(*flag, "insert" | "update" | "delete"));
                KeyAccess { read: flags.contains(&"access"), write }
            }
        }
    }

    fn denied_channel(&self, selector: &Selector) -> Option<Denial<'a>> {
        let (count, is_pattern) = match self.spec.name {
            "publish" | "spublish" => (1, false),
            "subscribe" | "ssubscribe" => (usize::MAX, false),
            "psubscribe" => (usize::MAX, true),
            _ => return None,
        };
        let mut channels = self.args.0.iter().copied().enumerate().skip(1).take(count);
        let redirects_clients = |name: &[u8]| self.spec.name == "publish" && name == SWITCH_CHANNEL.as_bytes();
        let is_denied = |name: &[u8]| {
            !selector.allows_channel(name, is_pattern)
                || redirects_clients(name) && !selector.allows_command("", ADMIN, None)
        };
        channels.find(|(_, name)| is_denied(name)).map(|(index, name)| Denial::Channel(index, name))
    }
}

/// Whether a selector may read every key of every database.
pub fn reads_all_data(selector: &Selector) -> bool {
    selector.reads_all_keys() && (0..).map_while(Database::new).all(|database| selector.allows_database(database))
}

/// Whether a `SET` has the option `GET`.
#[inline]
pub fn is_reading_set(args: Args<'_>) -> bool {
    (3..args.len()).any(|index| args.is(index, "GET"))
}

/// Whether a `BITFIELD` has only complete `GET` and `OVERFLOW` operations.
pub fn is_reading_bitfield(args: Args<'_>) -> bool {
    let mut index = 2;
    while index < args.len() {
        match () {
            () if args.is(index, "GET") => index += 3,
            () if args.is(index, "OVERFLOW") => index += 2,
            () => return false,
        }
    }
    index == args.len()
}

/// Refuses the `BY` and `GET` patterns of a `SORT`, unless a selector that allows the command can read every key.
///
/// # Errors
/// The text of the error reply.
pub fn check_sort_patterns(user: &User, call: Call<'_>, database: Database) -> Result<(), String> {
    let Some(option) = call.command.reads_unnamed_keys().then(|| first_pattern_option(call.args)).flatten() else {
        return Ok(());
    };
    let (request, categories) = (Request::of_call(call, database), call.command.all_categories().collect::<Vec<_>>());
    let allows = |it: &Selector| {
        it.reads_all_keys() && request.allows_databases(it, &categories) && request.denial(it, &categories).is_none()
    };
    match user.selectors().any(allows) {
        true => Ok(()),
        false => Err(format!("ERR {option} option of SORT denied due to insufficient ACL permissions.")),
    }
}

fn first_pattern_option(args: Args<'_>) -> Option<&'static str> {
    let mut index = 2;
    while index + 1 < args.len() {
        index += match () {
            () if args.is(index, "GET") => return Some("GET"),
            () if args.is(index, "BY") && args[index + 1].contains(&b'*') => return Some("BY"),
            () if args.is(index, "BY") || args.is(index, "STORE") => 2,
            () if args.is(index, "LIMIT") => 3,
            () => 1,
        };
    }
    None
}

/// The data commands that a restricted user may run on the fast path, as one bitmap for each selector.
#[derive(Debug)]
pub struct FastPermissions {
    user: Arc<User>,
    bitmaps: Vec<[u64; BUCKETS / 64]>,
}

impl FastPermissions {
    /// Evaluates the user's command rules.
    pub fn new(user: Arc<User>) -> Self {
        let mut bitmaps = vec![[0; BUCKETS / 64]; user.selectors().count()];
        for command in COMMANDS.into_iter().filter(|command| depends_only_on_keys(command)) {
            let position = INDEX.position(command.name).expect("every command is indexed");
            let categories: Vec<&str> = command.all_categories().collect();
            for (selector, bitmap) in user.selectors().zip(&mut bitmaps) {
                bitmap[position / 64] |=
                    u64::from(selector.allows_command(command.name, &categories, None)) << (position % 64);
            }
        }
        Self { user, bitmaps }
    }

    /// The user.
    pub fn user(&self) -> &Arc<User> {
        &self.user
    }

    /// Whether a call is allowed and needs nothing else from its session. If not, [`Request::check`] decides.
    #[inline(never)]
    pub fn allows(&self, call: Call<'_>, database: Database) -> bool {
        let Some(position) = INDEX.position(call.command.name) else { return false };
        let request = Request::of_call(call, database);
        self.user.selectors().zip(&self.bitmaps).any(|(selector, bitmap)| {
            (bitmap[position / 64] >> (position % 64)) & 1 == 1
                && selector.allows_database(database)
                && request.denied_key(selector).is_none()
        })
    }
}

/// Whether the command accesses nothing but the keys among its arguments, in the selected database.
fn depends_only_on_keys(command: &DataCommand) -> bool {
    command.is_keyed() && !command.work.is_compound && !command.work.reaches_further
}
