//! One user: how it logs in, and its selectors.

use serde::{Deserialize, Serialize};

use crate::channel_default::ChannelDefault;
use crate::password::PasswordHash;
use crate::rule::{self, Catalog, Invalid, InvalidRule, MAX_USER_BYTES};
use crate::search_categories::CHANGED_CATEGORIES;
use crate::selector::Selector;

/// A user. The default value is a new one: disabled, without passwords or permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct User {
    /// The revision that created it. It distinguishes a user from a deleted one of the same name.
    pub(crate) created: u64,
    is_enabled: bool,
    /// Any password is accepted.
    nopass: bool,
    passwords: Vec<PasswordHash>,
    /// The password is each node's `client.password`. That holds for the default user until a rule changes its passwords.
    pub(crate) has_node_password: bool,
    /// Only reported, because `RESTORE` always validates its payload.
    skips_sanitizing: bool,
    root: Selector,
    selectors: Vec<Selector>,
}

impl User {
    /// A user before its first rule.
    pub fn new(channels: ChannelDefault) -> Self {
        Self { root: Selector::new(channels), ..Self::default() }
    }

    /// The default user before any rule has changed it.
    pub(crate) fn initial_default() -> Self {
        Self { is_enabled: true, has_node_password: true, root: Selector::unrestricted(), ..Self::default() }
    }

    /// Replaces the passwords with a node's setting.
    pub(crate) fn set_node_password(&mut self, password: Option<&str>) {
        self.nopass = password.is_none();
        self.passwords = password.map(|password| PasswordHash::of(password.as_bytes())).into_iter().collect();
    }

    /// This user after the rules.
    ///
    /// # Errors
    /// If a rule is invalid, or the user would be too large.
    pub fn with_rules(&self, rules: &[&[u8]], catalog: Catalog<'_>) -> Result<Self, InvalidRule> {
        self.with_rules_under(rules, catalog, ChannelDefault::default())
    }

    /// Like [`Self::with_rules`], under a value of `acl-pubsub-default`.
    ///
    /// # Errors
    /// If a rule is invalid, or the user would be too large.
    pub fn with_rules_under(
        &self,
        rules: &[&[u8]],
        catalog: Catalog<'_>,
        channels: ChannelDefault,
    ) -> Result<Self, InvalidRule> {
        // Rules may undo each other, so they may be longer than their result.
        if rules.iter().map(|rule| rule.len() + 1).sum::<usize>() > 2 * MAX_USER_BYTES {
            return Err(InvalidRule::TooLong);
        }
        let mut user = self.clone();
        for rule in rule::join_selectors(rules)? {
            user.apply(&rule, catalog, channels).map_err(|why| InvalidRule::Rule(rule::quote(&rule), why))?;
        }
        if user.describe().len() > MAX_USER_BYTES { Err(InvalidRule::TooLong) } else { Ok(user) }
    }

    fn apply(&mut self, rule: &[u8], catalog: Catalog<'_>, channels: ChannelDefault) -> Result<(), Invalid> {
        let hash = || PasswordHash::parse(&rule[1..]).ok_or(Invalid::Hash);
        match &rule.to_ascii_lowercase()[..] {
            b"" => {}
            b"on" => self.is_enabled = true,
            b"off" => self.is_enabled = false,
            b"sanitize-payload" => self.skips_sanitizing = false,
            b"skip-sanitize-payload" => self.skips_sanitizing = true,
            b"nopass" => (self.nopass, self.passwords, self.has_node_password) = (true, Vec::new(), false),
            b"resetpass" => (self.nopass, self.passwords, self.has_node_password) = (false, Vec::new(), false),
            b"clearselectors" => self.selectors.clear(),
            b"reset" => *self = Self::new(channels),
            [b'>', ..] => self.add_password(PasswordHash::of(&rule[1..])),
            [b'#', ..] => self.add_password(hash()?),
            [b'<', ..] => self.remove_password(PasswordHash::of(&rule[1..]))?,
            [b'!', ..] => self.remove_password(hash()?)?,
            [b'(', .., b')'] => self.selectors.push(Selector::parse(&rule[1..rule.len() - 1], catalog, channels)?),
            _ => self.root.apply(rule, catalog)?,
        }
        Ok(())
    }

    fn add_password(&mut self, hash: PasswordHash) {
        if !hash.is_among(&self.passwords) {
            self.passwords.push(hash);
        }
        (self.nopass, self.has_node_password) = (false, false);
    }

    fn remove_password(&mut self, hash: PasswordHash) -> Result<(), Invalid> {
        self.passwords.remove(self.passwords.iter().position(|known| *known == hash).ok_or(Invalid::NoSuchPassword)?);
        self.has_node_password = false;
        Ok(())
    }

    /// This user with the permissions that the [former categories](CHANGED_CATEGORIES) of `FT.*` gave it.
    #[must_use]
    pub fn with_search_permissions_pinned(&self) -> Self {
        let mut user = self.clone();
        for selector in std::iter::once(&mut user.root).chain(&mut user.selectors) {
            for (name, former, present) in CHANGED_CATEGORIES {
                selector.pin_command(name, former, present);
            }
        }
        user
    }

    /// Whether it can log in with the password of this hash.
    pub fn accepts(&self, password: &PasswordHash) -> bool {
        (password.is_among(&self.passwords) || self.nopass) && self.is_enabled
    }

    /// Whether it has the flag `on`.
    pub fn is_enabled(&self) -> bool {
        self.is_enabled
    }

    /// Whether it has the flag `nopass`.
    pub fn is_nopass(&self) -> bool {
        self.nopass
    }

    /// Whether anyone can log in as this user.
    pub fn is_open(&self) -> bool {
        self.nopass && self.is_enabled
    }

    /// Whether every login that `earlier` accepted is still valid.
    pub fn accepts_logins_of(&self, earlier: &Self) -> bool {
        let has_passwords = !earlier.nopass && earlier.passwords.iter().all(|password| self.accepts(password));
        self.is_open() || has_passwords
    }

    /// Whether `earlier` is a version of this user, and not a deleted user of the same name.
    pub fn continues(&self, earlier: &Self) -> bool {
        self.created == earlier.created
    }

    /// Whether its permissions need no checks.
    pub fn is_unrestricted(&self) -> bool {
        self.selectors().any(Selector::is_unrestricted)
    }

    /// The root selector, then the others.
    #[inline]
    pub fn selectors(&self) -> impl Iterator<Item = &Selector> {
        std::iter::once(&self.root).chain(&self.selectors)
    }

    /// The hashes of its passwords.
    pub fn passwords(&self) -> &[PasswordHash] {
        &self.passwords
    }

    /// Its flags, as rules.
    pub fn flags(&self) -> impl Iterator<Item = &'static str> {
        let state = if self.is_enabled { "on" } else { "off" };
        let sanitizing = if self.skips_sanitizing { "skip-sanitize-payload" } else { "sanitize-payload" };
        [Some(state), self.nopass.then_some("nopass"), Some(sanitizing)].into_iter().flatten()
    }

    /// The rules that make a new user equal to this one.
    pub fn describe(&self) -> Vec<u8> {
        let mut rules: Vec<Vec<u8>> = self.flags().map(Vec::from).collect();
        rules.extend(self.passwords.iter().map(|hash| format!("#{hash}").into_bytes()));
        rules.push(self.root.describe());
        rules.extend(self.selectors.iter().map(|selector| [b"(", &selector.describe()[..], b")"].concat()));
        rules.join(&b' ')
    }
}
