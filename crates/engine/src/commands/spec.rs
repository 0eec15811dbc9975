//! One entry of a command table: what is known about a command before it runs.

/// A command or subcommand. `W` says how it is executed.
#[derive(Clone, Copy, Debug)]
pub struct CommandSpec<W: 'static> {
    /// The name in lower case. A subcommand's includes its parent's: `client|id`.
    pub name: &'static str,
    /// The number of arguments including the name. Negative means at least that many.
    pub arity: i32,
    /// What it does and when it is admitted.
    pub flags: Flags,
    /// Which arguments are keys.
    pub keys: KeyPlaces,
    /// How it accesses its keys, as `COMMAND INFO` reports it.
    pub key_flags: &'static [&'static str],
    /// How it accesses the keys after the first, if that differs.
    pub other_key_flags: &'static [&'static str],
    /// ACL categories besides those that the flags imply.
    pub categories: &'static [&'static str],
    /// Routing hints for cluster-aware clients.
    pub tips: &'static [&'static str],
    /// Its group in `COMMAND DOCS`.
    pub group: &'static str,
    /// The Redis version that introduced it, or the keyval version if Redis lacks it.
    pub since: &'static str,
    /// One sentence for `COMMAND DOCS`.
    pub summary: &'static str,
    /// Its time complexity.
    pub complexity: &'static str,
    /// The version that deprecated it, and its replacement.
    pub deprecated: Option<(&'static str, &'static str)>,
    /// Its subcommands.
    pub subcommands: &'static [CommandSpec<W>],
    /// How it is executed.
    pub work: W,
}

/// Which ranges execute a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Route {
    /// The range of its keys, which must share a slot.
    Keys,
    /// The range of each key. The replies are joined.
    Split(Join),
    /// Every range.
    Every(Join),
    /// The next ranges after a cursor.
    Scan,
    /// The range of the slot at argument index 2.
    Slot,
}

/// How the replies of several ranges become one.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Join {
    /// One value per key, in the order of the keys.
    Values,
    /// The sum.
    Sum,
    /// `OK` if every range replies so.
    Ok,
    /// Every reply, in the order of the ranges.
    Each,
}

/// The positions of the keys among the arguments. All zero for a command without keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyPlaces {
    /// The index of the first key. The name is at 0.
    pub first: i32,
    /// The index of the last key, counted from the end if negative.
    pub last: i32,
    /// The distance between keys.
    pub step: i32,
}

impl KeyPlaces {
    /// No keys.
    pub const NONE: Self = Self { first: 0, last: 0, step: 0 };
    /// The first argument.
    pub const ONE: Self = Self { first: 1, last: 1, step: 1 };
    /// Every argument.
    pub const ALL: Self = Self { first: 1, last: -1, step: 1 };
    /// Every argument before a timeout.
    pub const ALL_BUT_LAST: Self = Self { first: 1, last: -2, step: 1 };
    /// Every other argument, from the first on.
    pub const PAIRS: Self = Self { first: 1, last: -1, step: 2 };

    /// The indexes of the keys in a command with this many arguments.
    #[inline]
    pub fn places(self, arguments: usize) -> impl Iterator<Item = usize> + Clone {
        let last = if self.last < 0 { arguments as i64 + i64::from(self.last) } else { i64::from(self.last) };
        let end = if self.first == 0 { 0 } else { (last + 1).clamp(0, arguments as i64) as usize };
        (self.first as usize..end).step_by(self.step.max(1) as usize)
    }
}

/// A set of flags.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flags(u32);

impl Flags {
    /// None.
    pub const NONE: Self = Self(0);
    /// May change keys.
    pub const WRITE: Self = Self(1);
    /// Reads keys.
    pub const READONLY: Self = Self(1 << 1);
    /// May need more memory, so it is refused when memory is full.
    pub const DENYOOM: Self = Self(1 << 2);
    /// For operators.
    pub const ADMIN: Self = Self(1 << 3);
    /// Not in scripts.
    pub const NOSCRIPT: Self = Self(1 << 4);
    /// Allowed while data is loading.
    pub const LOADING: Self = Self(1 << 5);
    /// Allowed on a stale replica.
    pub const STALE: Self = Self(1 << 6);
    /// Never takes long.
    pub const FAST: Self = Self(1 << 7);
    /// Allowed before authentication.
    pub const NO_AUTH: Self = Self(1 << 8);
    /// Allowed while a script is busy.
    pub const ALLOW_BUSY: Self = Self(1 << 9);
    /// Refused during asynchronous loading.
    pub const NO_ASYNC_LOADING: Self = Self(1 << 10);
    /// May block the client.
    pub const BLOCKING: Self = Self(1 << 11);
    /// Refused between `MULTI` and `EXEC`.
    pub const NO_MULTI: Self = Self(1 << 20);
    /// Not recorded in the log of slow commands.
    pub const SKIP_COMMANDLOG: Self = Self(1 << 21);
    /// Not shown by `MONITOR`.
    pub const SKIP_MONITOR: Self = Self(1 << 24);
    /// May be called without keys.
    pub const NO_MANDATORY_KEYS: Self = Self(1 << 25);
    /// Runs a script, which may change keys, or publishes. `COMMAND INFO` does not report it.
    pub const MAY_WRITE: Self = Self(1 << 26);
    /// Is in no ACL category besides those that it lists, like the command of a Redis module. `COMMAND INFO` does not report it.
    pub const LISTED_CATEGORIES: Self = Self(1 << 30);
    /// Belongs to pub/sub.
    pub const PUBSUB: Self = Self(1 << 29);

    const NAMES: [(Self, &'static str); 17] = [
        (Self::WRITE, "write"),
        (Self::READONLY, "readonly"),
        (Self::DENYOOM, "denyoom"),
        (Self::ADMIN, "admin"),
        (Self::PUBSUB, "pubsub"),
        (Self::NOSCRIPT, "noscript"),
        (Self::BLOCKING, "blocking"),
        (Self::LOADING, "loading"),
        (Self::STALE, "stale"),
        (Self::SKIP_MONITOR, "skip_monitor"),
        (Self::SKIP_COMMANDLOG, "skip_commandlog"),
        (Self::FAST, "fast"),
        (Self::NO_AUTH, "no_auth"),
        (Self::NO_MANDATORY_KEYS, "no_mandatory_keys"),
        (Self::NO_MULTI, "no_multi"),
        (Self::ALLOW_BUSY, "allow_busy"),
        (Self::NO_ASYNC_LOADING, "no_async_loading"),
    ];

    /// The union of two sets.
    pub const fn and(self, other: Self) -> Self {
        Self(self.0 | other.0)
    }

    /// Whether all of these are set.
    pub const fn has(self, other: Self) -> bool {
        self.0 & other.0 == other.0
    }

    /// As `COMMAND INFO` names them.
    pub fn names(self) -> impl Iterator<Item = &'static str> {
        Self::NAMES.into_iter().filter(move |(flag, _)| self.has(*flag)).map(|(_, name)| name)
    }
}

impl<W> CommandSpec<W> {
    /// An entry with default values, for struct update syntax.
    pub const fn new(work: W) -> Self {
        Self {
            name: "",
            arity: 1,
            flags: Flags::NONE,
            keys: KeyPlaces::NONE,
            key_flags: &[],
            other_key_flags: &[],
            categories: &[],
            tips: &[],
            group: "server",
            since: "1.0.0",
            summary: "",
            complexity: "O(1)",
            deprecated: None,
            subcommands: &[],
            work,
        }
    }

    /// The same entry for a table with another kind of work. Subcommands are not carried over.
    pub const fn with_work<V>(&self, work: V) -> CommandSpec<V> {
        let Self { name, arity, flags, keys, key_flags, categories, tips, group, since, summary, .. } = *self;
        let (complexity, deprecated) = (self.complexity, self.deprecated);
        CommandSpec {
            name,
            arity,
            flags,
            keys,
            key_flags,
            other_key_flags: self.other_key_flags,
            categories,
            tips,
            group,
            since,
            summary,
            complexity,
            deprecated,
            subcommands: &[],
            work,
        }
    }

    /// Whether this many arguments fit the arity.
    #[inline]
    pub fn takes(&self, arguments: usize) -> bool {
        let arguments = arguments as i64;
        let arity = i64::from(self.arity);
        if arity < 0 { arguments >= -arity } else { arguments == arity }
    }

    /// Whether it may change keys.
    #[inline]
    pub fn writes(&self) -> bool {
        self.flags.0 & Flags::WRITE.and(Flags::MAY_WRITE).0 != 0
    }

    /// The last part of its name: of a subcommand, what follows the parent's.
    pub fn own_name(&self) -> &'static str {
        self.name.rsplit('|').next().unwrap_or(self.name)
    }

    /// Its subcommand of that name, in any case.
    pub fn subcommand(&self, name: &[u8]) -> Option<&'static Self> {
        self.subcommands.iter().find(|sub| sub.own_name().as_bytes().eq_ignore_ascii_case(name))
    }

    /// All its ACL categories, without the `@`, in the order in which Redis lists them.
    pub fn all_categories(&self) -> impl Iterator<Item = &'static str> {
        let (flags, own) = (self.flags, self.categories);
        let is_slow = !flags.has(Flags::FAST);
        let applies = move |(name, implied): &(&str, Option<Flags>)| {
            // Permission to read does not include running scripts.
            let implied = implied.filter(|_| *name != "read" || !own.contains(&"scripting"));
            let is_implied = implied.is_some_and(|flag| flags.has(flag)) || *name == "slow" && is_slow;
            own.contains(name) || is_implied && !flags.has(Flags::LISTED_CATEGORIES)
        };
        CATEGORIES.into_iter().filter(applies).map(|(name, _)| name)
    }
}

/// The names of all ACL categories.
pub fn category_names() -> impl Iterator<Item = &'static str> {
    CATEGORIES.into_iter().map(|(name, _)| name)
}

/// ACL categories, and the flag that implies them.
const CATEGORIES: [(&str, Option<Flags>); 31] = [
    ("keyspace", None),
    ("read", Some(Flags::READONLY)),
    ("write", Some(Flags::WRITE)),
    ("set", None),
    ("sortedset", None),
    ("list", None),
    ("hash", None),
    ("string", None),
    ("bitmap", None),
    ("hyperloglog", None),
    ("geo", None),
    ("stream", None),
    ("pubsub", Some(Flags::PUBSUB)),
    ("admin", Some(Flags::ADMIN)),
    ("fast", Some(Flags::FAST)),
    ("slow", None),
    ("blocking", Some(Flags::BLOCKING)),
    ("dangerous", Some(Flags::ADMIN)),
    ("connection", None),
    ("transaction", None),
    ("scripting", None),
    ("json", None),
    ("bloom", None),
    ("search", None),
    // Redis 8 has these too. They have no commands here.
    ("timeseries", None),
    ("cuckoo", None),
    ("cms", None),
    ("topk", None),
    ("tdigest", None),
    ("vectorset", None),
    ("array", None),
];
