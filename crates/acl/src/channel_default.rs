//! Which channels a user or selector has before any rule names some.

use std::collections::BTreeMap;

/// The value of `acl-pubsub-default`. It applies to new users, to new selectors, and after the rule `reset`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ChannelDefault {
    /// `resetchannels`
    #[default]
    NoChannels,
    /// `allchannels`, which rules that were written for Redis 6 assume.
    AllChannels,
}

impl ChannelDefault {
    /// The name of the `CONFIG` parameter.
    pub const PARAMETER: &str = "acl-pubsub-default";

    /// The value among the parameters that `CONFIG SET` has set.
    pub fn of(parameters: &BTreeMap<String, String>) -> Self {
        match parameters.get(Self::PARAMETER).map(String::as_str) {
            Some("allchannels") => Self::AllChannels,
            _ => Self::NoChannels,
        }
    }
}
