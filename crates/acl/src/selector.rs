//! One set of permissions: commands, keys, channels and databases.

use bytes::Bytes;
use keyval_types::{Database, glob};
use serde::{Deserialize, Serialize};

use crate::channel_default::ChannelDefault;
use crate::rule::{self, Catalog, Invalid, NameKind};

/// A pattern that needs more steps than this for a key or channel does not match it.
const MAX_MATCH_STEPS: usize = 1 << 20;

/// What a command does with a key, or what a pattern permits. A command that does neither needs any matching pattern.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyAccess {
    /// Returns or copies the value.
    pub read: bool,
    /// Changes the key.
    pub write: bool,
}

impl KeyAccess {
    /// Reading only.
    pub const READ: Self = Self { read: true, write: false };
    /// Writing only.
    pub const WRITE: Self = Self { read: false, write: true };
    /// Both.
    pub const FULL: Self = Self { read: true, write: true };

    #[inline]
    fn covers(self, needed: Self) -> bool {
        (self.read || !needed.read) && (self.write || !needed.write)
    }
}

/// A set of permissions. The default allows every database and nothing else.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selector {
    /// Applies to the commands that no rule names.
    all_commands: bool,
    /// Whether each name is allowed. The last that applies to a command decides.
    commands: Vec<(bool, String)>,
    all_keys: bool,
    keys: Vec<(KeyAccess, Bytes)>,
    all_channels: bool,
    channels: Vec<Bytes>,
    /// In ascending order. None allows all.
    databases: Option<Vec<u32>>,
}

impl Selector {
    pub(crate) fn unrestricted() -> Self {
        Self { all_commands: true, all_keys: true, all_channels: true, ..Self::default() }
    }

    /// A selector before its first rule.
    pub(crate) fn new(channels: ChannelDefault) -> Self {
        Self { all_channels: channels == ChannelDefault::AllChannels, ..Self::default() }
    }

    /// Parses the text between a selector's parentheses.
    pub(crate) fn parse(text: &[u8], catalog: Catalog<'_>, channels: ChannelDefault) -> Result<Self, Invalid> {
        let mut selector = Self::new(channels);
        for rule in rule::split(text) {
            selector.apply(rule, catalog)?;
            // Valkey would unquote the former, and the latter would end the selector in a file.
            if rule.iter().any(|byte| b"\"'".contains(byte)) || rule.ends_with(b")") {
                return Err(Invalid::Syntax);
            }
        }
        Ok(selector)
    }

    pub(crate) fn apply(&mut self, rule: &[u8], catalog: Catalog<'_>) -> Result<(), Invalid> {
        match &rule.to_ascii_lowercase()[..] {
            b"allkeys" | b"~*" => (self.all_keys, self.keys) = (true, Vec::new()),
            b"resetkeys" => (self.all_keys, self.keys) = (false, Vec::new()),
            b"allchannels" | b"&*" => (self.all_channels, self.channels) = (true, Vec::new()),
            b"resetchannels" => (self.all_channels, self.channels) = (false, Vec::new()),
            b"allcommands" | b"+@all" => (self.all_commands, self.commands) = (true, Vec::new()),
            b"nocommands" | b"-@all" => (self.all_commands, self.commands) = (false, Vec::new()),
            b"alldbs" => self.databases = None,
            b"resetdbs" => self.databases = Some(Vec::new()),
            [b'd', b'b', b'=', list @ ..] => self.databases = Some(parse_databases(list)?),
            [b'~' | b'%', ..] => self.add_key_pattern(rule)?,
            [b'&', ..] => self.add_channel_pattern(&rule[1..])?,
            [sign @ (b'+' | b'-'), name @ ..] => self.add_command_rule(*sign == b'+', name, catalog)?,
            _ => return Err(Invalid::Syntax),
        }
        Ok(())
    }

    fn add_key_pattern(&mut self, rule: &[u8]) -> Result<(), Invalid> {
        if self.all_keys {
            return Err(Invalid::PatternAfterAllKeys);
        }
        let mut parts = rule.splitn(2, |byte| *byte == b'~');
        let access = match &parts.next().unwrap_or_default().to_ascii_uppercase()[..] {
            b"" | b"%RW" | b"%WR" => KeyAccess::FULL,
            b"%R" => KeyAccess::READ,
            b"%W" => KeyAccess::WRITE,
            _ => return Err(Invalid::Syntax),
        };
        let pattern = checked_pattern(parts.next().unwrap_or_default())?;
        match self.keys.iter_mut().find(|(_, known)| *known == pattern) {
            Some((known, _)) if *known != access => *known = KeyAccess::FULL,
            Some(_) => {}
            None => self.keys.push((access, pattern)),
        }
        Ok(())
    }

    fn add_channel_pattern(&mut self, pattern: &[u8]) -> Result<(), Invalid> {
        if self.all_channels {
            return Err(Invalid::PatternAfterAllChannels);
        }
        let pattern = checked_pattern(pattern)?;
        if !self.channels.contains(&pattern) {
            self.channels.push(pattern);
        }
        Ok(())
    }

    fn add_command_rule(&mut self, allows: bool, name: &[u8], catalog: Catalog<'_>) -> Result<(), Invalid> {
        let name = str::from_utf8(name).map_err(|_| Invalid::UnknownName)?;
        if catalog(name).is_none() {
            check_first_argument_rule(allows, name, catalog)?;
        }
        self.commands.retain(|(_, earlier)| !is_within(earlier, name));
        self.commands.push((allows, name.to_owned()));
        Ok(())
    }

    /// Adds rules that name a command, if its `present` categories would decide otherwise than its `former` ones.
    pub(crate) fn pin_command(&mut self, name: &str, former: &[&str], present: &[&str]) {
        let arguments = self.commands.iter().filter_map(|(_, rule)| rule.strip_prefix(name)?.strip_prefix('|'));
        let allows =
            |categories, argument: Option<&str>| self.allows_command(name, categories, argument.map(str::as_bytes));
        if arguments.clone().map(Some).chain([None]).all(|it| allows(former, it) == allows(present, it)) {
            return;
        }
        let mut rules = vec![(allows(former, None), name.to_owned())];
        if !allows(former, None) {
            rules.extend(arguments.filter(|it| allows(former, Some(it))).map(|it| (true, format!("{name}|{it}"))));
        }
        self.commands.retain(|(_, earlier)| !is_within(earlier, name));
        self.commands.extend(rules);
    }

    /// Whether it allows everything.
    pub fn is_unrestricted(&self) -> bool {
        let has_all_commands = self.all_commands && self.commands.is_empty();
        has_all_commands && self.all_keys && self.all_channels && self.databases.is_none()
    }

    /// Whether it allows the command or subcommand `name`, which belongs to `categories`.
    pub fn allows_command(&self, name: &str, categories: &[&str], first_argument: Option<&[u8]>) -> bool {
        let applies = |rule: &str| match (rule.strip_prefix('@'), rule.split_once('|')) {
            // Every container is slow, and a rule for a container covers its subcommands.
            (Some(category), _) => categories.contains(&category) || category == "slow" && name.contains('|'),
            (None, Some((command, wanted))) if command == name => {
                first_argument.is_some_and(|argument| argument.eq_ignore_ascii_case(wanted.as_bytes()))
            }
            (None, _) => is_within(name, rule),
        };
        self.commands.iter().rfind(|(_, rule)| applies(rule)).map_or(self.all_commands, |(allows, _)| *allows)
    }

    /// Whether one pattern allows this access to a key.
    #[inline]
    pub fn allows_key(&self, key: &[u8], needed: KeyAccess) -> bool {
        self.all_keys || self.keys.iter().any(|(access, pattern)| access.covers(needed) && matches(pattern, key))
    }

    /// Whether one pattern allows this access to every key that begins with a prefix.
    pub fn allows_prefix(&self, prefix: &[u8], needed: KeyAccess) -> bool {
        // A pattern that ends with a wildcard matches every extension of a key that it matches.
        let is_open = |pattern: &[u8]| pattern.ends_with(b"*") && !pattern.ends_with(b"\\*");
        let covers = |pattern: &Bytes| pattern == "*" || is_open(pattern) && matches(pattern, prefix);
        self.all_keys || self.keys.iter().any(|(access, pattern)| access.covers(needed) && covers(pattern))
    }

    /// Whether it allows reading every key.
    pub fn reads_all_keys(&self) -> bool {
        self.all_keys || self.keys.iter().any(|(access, pattern)| access.read && pattern == "*")
    }

    /// Whether it allows a channel. A subscription to a pattern needs that very pattern.
    pub fn allows_channel(&self, channel: &[u8], is_pattern: bool) -> bool {
        let allows = |allowed: &Bytes| if is_pattern { allowed == channel } else { matches(allowed, channel) };
        self.all_channels || self.channels.iter().any(allows)
    }

    /// Whether it allows a database.
    #[inline]
    pub fn allows_database(&self, database: Database) -> bool {
        self.databases.as_ref().is_none_or(|allowed| allowed.contains(&(database.number() as u32)))
    }

    /// Its command rules.
    pub fn command_rules(&self) -> Vec<u8> {
        let sign = |allows| if allows { '+' } else { '-' };
        let rules = self.commands.iter().map(|(allows, name)| format!(" {}{name}", sign(*allows)));
        format!("{}@all{}", sign(self.all_commands), rules.collect::<String>()).into_bytes()
    }

    /// Its key rules.
    pub fn key_rules(&self) -> Vec<u8> {
        let rule = |(index, (access, pattern)): (usize, &(KeyAccess, Bytes))| {
            let prefix = match *access {
                KeyAccess::READ => "%R~",
                KeyAccess::WRITE => "%W~",
                // No pattern may follow `~*`.
                _ if pattern == "*" && index + 1 < self.keys.len() => "%RW~",
                _ => "~",
            };
            [prefix.as_bytes(), pattern].concat()
        };
        if self.all_keys {
            b"~*".into()
        } else {
            self.keys.iter().enumerate().map(rule).collect::<Vec<_>>().join(&b' ')
        }
    }

    /// Its channel rules.
    pub fn channel_rules(&self) -> Vec<u8> {
        let rules: Vec<Vec<u8>> = self.channels.iter().map(|pattern| [b"&", &pattern[..]].concat()).collect();
        if self.all_channels { b"&*".into() } else { rules.join(&b' ') }
    }

    /// Its database rule. Empty if it allows none.
    pub fn database_rule(&self) -> Vec<u8> {
        match self.databases.as_deref() {
            None => b"alldbs".into(),
            Some([]) => Vec::new(),
            Some(numbers) => format!("db={}", numbers.iter().map(u32::to_string).collect::<Vec<_>>().join(",")).into(),
        }
    }

    /// All its rules.
    pub(crate) fn describe(&self) -> Vec<u8> {
        let reset = |is_needed: bool, rule: &str| if is_needed { rule.into() } else { Vec::new() };
        let mut parts = vec![
            self.key_rules(),
            reset(!self.all_channels, "resetchannels"),
            self.channel_rules(),
            reset(self.databases.as_ref().is_some_and(Vec::is_empty), "resetdbs"),
            self.database_rule(),
            self.command_rules(),
        ];
        parts.retain(|part| !part.is_empty());
        parts.join(&b' ')
    }
}

/// Whether `name` is `parent` or starts with `parent|`.
fn is_within(name: &str, parent: &str) -> bool {
    name.strip_prefix(parent).is_some_and(|rest| rest.is_empty() || rest.starts_with('|'))
}

#[inline]
fn matches(pattern: &[u8], text: &[u8]) -> bool {
    glob::matches_within(pattern, text, MAX_MATCH_STEPS).is_some_and(|(is_match, _)| is_match)
}

fn checked_pattern(pattern: &[u8]) -> Result<Bytes, Invalid> {
    if pattern.iter().any(rule::is_separator) { Err(Invalid::Syntax) } else { Ok(Bytes::copy_from_slice(pattern)) }
}

/// Checks a rule like `+select|0`, which allows a command only with this first argument.
fn check_first_argument_rule(allows: bool, name: &str, catalog: Catalog<'_>) -> Result<(), Invalid> {
    let parts = name.rsplit_once('|').filter(|_| allows && !name.starts_with('@'));
    let (command, argument) = parts.ok_or(Invalid::UnknownName)?;
    match catalog(command).ok_or(Invalid::UnknownName)? {
        _ if command.contains('|') => Err(Invalid::ArgumentOfSubcommand),
        _ if argument.is_empty() => Err(Invalid::Syntax),
        NameKind::Container => Err(Invalid::UnknownName),
        NameKind::Simple => checked_pattern(argument.as_bytes()).map(drop),
    }
}

fn parse_databases(list: &[u8]) -> Result<Vec<u32>, Invalid> {
    let parse = |number: &[u8]| {
        let number: i64 = str::from_utf8(number).ok().and_then(|it| it.parse().ok()).ok_or(Invalid::Syntax)?;
        u32::try_from(number).ok().filter(|number| i32::try_from(*number).is_ok()).ok_or(Invalid::Database)
    };
    let mut numbers = list.split(|byte| *byte == b',').map(parse).collect::<Result<Vec<_>, _>>()?;
    numbers.sort_unstable();
    numbers.dedup();
    Ok(numbers)
}
