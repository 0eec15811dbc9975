//! The table of data commands.

use keyval_types::{FeatureLevel, GatedCommand};

use super::{
    Args, CommandError, CommandSpec, MovableKeys, NameIndex, ReplyWriter, Route, Txn, bitmaps, concat, count, dump,
    flush, generic, geo, hash_expiry, hashes, hyperloglog, lists, scan, set_algebra, sets, slot, sort, sorted_sets,
    streams, string_numbers, string_parts, strings, usage,
};

/// The families of top-level commands, in the order in which `COMMAND` lists them.
const FAMILIES: &[&[DataCommand]] = &[
    strings::COMMANDS,
    string_parts::COMMANDS,
    string_numbers::COMMANDS,
    super::string_conditions::COMMANDS,
    super::bounded_increment::COMMANDS,
    bitmaps::COMMANDS,
    hyperloglog::COMMANDS,
    hashes::COMMANDS,
    hash_expiry::COMMANDS,
    lists::COMMANDS,
    super::blocking::COMMANDS,
    sets::COMMANDS,
    set_algebra::COMMANDS,
    sorted_sets::members::COMMANDS,
    sorted_sets::ranges::COMMANDS,
    sorted_sets::pops::COMMANDS,
    sorted_sets::algebra::COMMANDS,
    geo::positions::COMMANDS,
    geo::search::COMMANDS,
    super::bloom::COMMANDS,
    generic::COMMANDS,
    super::cross_range::COMMANDS,
    dump::COMMANDS,
    sort::COMMANDS,
    scan::COMMANDS,
    flush::COMMANDS,
    streams::entries::COMMANDS,
    streams::producers::COMMANDS,
    streams::outcomes::COMMANDS,
    streams::read::COMMANDS,
    streams::pending::COMMANDS,
    super::json::reads::COMMANDS,
    super::json::writes::COMMANDS,
    super::json::arrays::COMMANDS,
    super::json::scalars::COMMANDS,
    super::scripting::COMMANDS,
];

/// The families of subcommands. Their parents are in `keyval-dispatch`, beside the subcommands that need no data.
const SUBCOMMAND_FAMILIES: &[&[DataCommand]] = &[
    usage::SUBCOMMANDS,
    slot::SUBCOMMANDS,
    super::slot_stats::SUBCOMMANDS,
    streams::groups::SUBCOMMANDS,
    streams::info::SUBCOMMANDS,
    super::json::reads::SUBCOMMANDS,
];

/// Every top-level data command.
pub const COMMANDS: [&DataCommand; count(FAMILIES)] = concat(FAMILIES);

/// Every data subcommand, named `parent|subcommand`.
pub const SUBCOMMANDS: [&DataCommand; count(SUBCOMMAND_FAMILIES)] = concat(SUBCOMMAND_FAMILIES);

pub(super) static INDEX: NameIndex<DataWork> = NameIndex::new(&COMMANDS);

/// The default limit on the arguments of a command for one key. Options may be repeated, and all are parsed in one step.
const MAX_ARGUMENTS: usize = 64;

/// An entry of the table.
pub type DataCommand = CommandSpec<DataWork>;

/// The function that executes a data command.
pub type Handler = fn(&mut Txn<'_>, Args<'_>, &mut ReplyWriter<'_>) -> Result<(), CommandError>;

/// Orders a connection's commands for different ranges: a command waits for the earlier writes of lower precedence. Programs write
/// data before they refer to it, and refer to it before they announce it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Precedence {
    /// All other commands, including reads.
    Value,
    /// Changes to the membership of a list, set, sorted set or stream.
    Reference,
    /// Messages, deletions, scripts and transactions.
    Signal,
}

/// Where and how a data command is executed.
#[derive(Clone, Copy, Debug)]
pub struct DataWork {
    /// Which ranges execute it.
    pub route: Route,
    /// What each of them runs.
    pub handler: Handler,
    /// More arguments than this, counting the name, are refused. A command with a list of elements raises it.
    pub max_arguments: usize,
    /// The command is refused until the mesh has committed this level.
    pub level: FeatureLevel,
    /// Whether it is a command of strings or of keys, which `replication.mode = "command"` replays.
    pub is_replayable: bool,
    /// Where it has keys besides those at fixed positions.
    pub movable_keys: Option<MovableKeys>,
    /// The handler runs other commands with [`Txn::call`], which may access any key of the range.
    pub is_compound: bool,
    /// Some arguments make it access another database, or keys of other slots that it does not name.
    pub reaches_further: bool,
    /// Which earlier commands of its connection it waits for.
    pub precedence: Precedence,
}

impl GatedCommand for DataCommand {
    fn name(&self) -> &str {
        self.name
    }

    fn level(&self) -> FeatureLevel {
        self.work.level
    }
}

impl DataWork {
    /// A handler for the ranges of `route`.
    pub const fn new(route: Route, handler: Handler) -> Self {
        let max_arguments = if matches!(route, Route::Keys | Route::Slot) { MAX_ARGUMENTS } else { usize::MAX };
        Self {
            route,
            handler,
            max_arguments,
            level: FeatureLevel::OLDEST_LIVE,
            is_replayable: true,
            movable_keys: None,
            is_compound: false,
            reaches_further: false,
            precedence: Precedence::Value,
        }
    }

    /// A handler for keys of one slot and any type, which takes any number of arguments.
    pub const fn typed(handler: Handler) -> Self {
        Self { max_arguments: usize::MAX, is_replayable: false, ..Self::new(Route::Keys, handler) }
    }

    /// The same for a command with keys whose positions depend on its arguments.
    pub const fn with_keys(self, keys: MovableKeys) -> Self {
        Self { movable_keys: Some(keys), ..self }
    }

    /// The same for a command that runs other commands.
    pub const fn compound(self) -> Self {
        Self { is_compound: true, ..self.signalling() }
    }

    /// The same work, with [`Precedence::Reference`].
    pub const fn referring(self) -> Self {
        Self { precedence: Precedence::Reference, ..self }
    }

    /// The same work, with [`Precedence::Signal`].
    pub const fn signalling(self) -> Self {
        Self { precedence: Precedence::Signal, ..self }
    }

    /// The same for a command that may [reach further](Self::reaches_further) than its keys.
    pub const fn reaching_further(self) -> Self {
        Self { reaches_further: true, ..self }
    }

    /// The same for a command that nodes below `level` lack.
    pub const fn with_level(self, level: FeatureLevel) -> Self {
        Self { level, ..self }
    }
}

impl DataCommand {
    /// The defaults of an entry. Every entry sets its own `name` and `work`.
    pub(super) const DEFAULTS: Self =
        Self::new(DataWork::new(Route::Keys, |_, _, _| unreachable!("a table entry lacks its handler")));

    /// The indexes of the keys among these arguments: the fixed ones, then the movable ones.
    #[inline]
    pub fn key_places<A: AsRef<[u8]>>(&self, args: &[A]) -> impl Iterator<Item = usize> + Clone + use<A> {
        let movable = self.work.movable_keys.map_or((0..0).step_by(1), |keys| keys.places(args));
        self.keys.places(args.len()).chain(movable)
    }

    /// Whether the command may also read keys of its slot that are not among its arguments.
    #[inline]
    pub fn reads_unnamed_keys(&self) -> bool {
        matches!(self.work.movable_keys, Some(MovableKeys::SortPatterns | MovableKeys::SortStore))
    }

    /// Whether the command is routed by the keys among its arguments.
    #[inline]
    pub fn is_keyed(&self) -> bool {
        matches!(self.work.route, Route::Keys | Route::Split(_))
    }
}

/// The data command or subcommand that these arguments invoke, if there is one and its arity fits.
#[inline(always)]
pub fn resolve(args: Args<'_>) -> Option<&'static DataCommand> {
    lookup(args).filter(|command| command.takes(args.len()))
}

/// Like [`resolve`], whatever the arity.
#[inline(always)]
pub(super) fn lookup(args: Args<'_>) -> Option<&'static DataCommand> {
    INDEX.get(args.first()?).or_else(|| subcommand(args))
}

#[inline(never)]
fn subcommand(args: Args<'_>) -> Option<&'static DataCommand> {
    let [parent, name, ..] = *args else { return None };
    SUBCOMMANDS.into_iter().find(|command| {
        let Some((own_parent, [b'|', own_name @ ..])) = command.name.as_bytes().split_at_checked(parent.len()) else {
            return false;
        };
        own_parent.eq_ignore_ascii_case(parent) && own_name.eq_ignore_ascii_case(name)
    })
}
