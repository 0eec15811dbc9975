//! The sorted set commands, and what their files and the geo commands share.

pub(super) mod algebra;
pub(super) mod members;
pub(super) mod pops;
pub(super) mod ranges;

#[cfg(test)]
mod tests;

use super::{CommandError, DataCommand, Flags, KeyPlaces, ReplyWriter, Txn};
use crate::keyspace::Kind;
use crate::values::score;
use crate::values::sorted_set::{Scored, SortedSet};

/// The sorted set at a key.
#[inline]
pub(super) fn read<'t>(txn: &'t mut Txn<'_>, key: &[u8]) -> Result<Option<SortedSet<'t>>, CommandError> {
    Ok(txn.read(key, Kind::SortedSet)?.map(SortedSet))
}

/// The result of a command that stores it, copied out of the keyspace because the destination may be a source.
#[derive(Debug, Default)]
pub(super) struct CopiedMembers {
    names: Vec<u8>,
    /// The length of each name, and its score.
    entries: Vec<(usize, f64)>,
}

impl<'a> FromIterator<Scored<'a>> for CopiedMembers {
    fn from_iter<I: IntoIterator<Item = Scored<'a>>>(members: I) -> Self {
        let mut names = Vec::new();
        let copy = |(member, score): Scored<'_>| {
            names.extend_from_slice(member);
            (member.len(), score)
        };
        // The memory meter is asked once for 16 members, and ends the copy if the command holds too much.
        let admitted =
            members.into_iter().enumerate().take_while(|(index, _)| index % 16 != 15 || !keyval_meter::is_exceeded());
        let entries = admitted.map(|(_, member)| member).map(copy).collect();
        Self { names, entries }
    }
}

impl CopiedMembers {
    /// Replaces the key with these members, which must be distinct, and returns their number. Deletes it if there are none.
    pub(super) fn store(self, txn: &mut Txn<'_>, key: &[u8], event: &'static str) -> usize {
        let (mut editor, mut start) = (txn.replace(key, Kind::SortedSet), 0);
        for &(length, score) in &self.entries {
            editor.put_new(&self.names[start..start + length], &score::encode(score));
            start += length;
        }
        editor.notify_if(!self.entries.is_empty(), event);
        editor.save();
        self.entries.len()
    }
}

/// Writes an array of members, or of pairs of a member and its score.
fn write_members<'a>(
    reply: &mut ReplyWriter<'_>,
    members: impl ExactSizeIterator<Item = Scored<'a>>,
    with_scores: bool,
) {
    if !with_scores {
        reply.array(members.len());
        return members.for_each(|(member, _)| reply.bulk(member));
    }
    reply.pairs(members.len());
    for member in members {
        reply.pair();
        write_scored(reply, member);
    }
}

fn write_scored(reply: &mut ReplyWriter<'_>, (member, score): Scored<'_>) {
    reply.bulk(member);
    reply.double(score);
}

fn write_score(reply: &mut ReplyWriter<'_>, score: Option<f64>) {
    match score {
        Some(score) => reply.double(score),
        None => reply.null(),
    }
}

const READ_FAST: Flags = Flags::READONLY.and(Flags::FAST);
const WRITE_FAST: Flags = Flags::WRITE.and(Flags::FAST);
const GROW: Flags = Flags::WRITE.and(Flags::DENYOOM);

/// The defaults of the family's entries: a read of one key.
const SORTED_SET: DataCommand = DataCommand {
    group: "sorted-set",
    flags: Flags::READONLY,
    keys: KeyPlaces::ONE,
    key_flags: &["RO", "access"],
    categories: &["sortedset"],
    complexity: "O(log N) in the size of the set",
    ..DataCommand::DEFAULTS
};
