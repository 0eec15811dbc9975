//! Key families: the narrowest pattern that stands for a key and for the keys like it that may
//! appear later.
//!
//! A family is the prefix before the first number or id, as `bull:invoices:` is for
//! `bull:invoices:17:lock`. A key without one stands for itself. Only the commander chooses wider
//! prefixes, because it knows what else they cover.

use std::cmp::Ordering;

use bytes::Bytes;
use keyval_keymap::Pattern;
use keyval_messages::node::evidence::{Combination, MAX_FAMILIES, MAX_FAMILY_BYTES, Shape};

/// Celery puts `\x06\x16` between a queue and its priority.
fn is_delimiter(byte: &u8) -> bool {
    matches!(byte, b':' | b'/' | b'|' | 0x16)
}

/// These also occur within names, so an id behind one counts only in the last part of a key.
fn is_weak_delimiter(byte: &u8) -> bool {
    matches!(byte, b'-' | b'_' | b'.')
}

/// The shortest start of a name that is longer than `length` and ends in a delimiter of either
/// kind.
pub(super) fn next_prefix(name: &[u8], length: usize) -> Option<&[u8]> {
    let index = name.iter().skip(length).position(|byte| is_delimiter(byte) || is_weak_delimiter(byte))?;
    Some(&name[..=length + index])
}

/// Whether a part is a number, a date, a UUID, a digest or a random token.
fn is_id(part: &[u8]) -> bool {
    let is_hex = part.iter().all(|byte| byte.is_ascii_hexdigit() || is_weak_delimiter(byte));
    let is_token = part.len() >= 16 && part.iter().all(u8::is_ascii_alphanumeric);
    let has_id_shape = is_token || (is_hex && (part.len() >= 8 || part.first().is_some_and(u8::is_ascii_digit)));
    has_id_shape && part.iter().any(u8::is_ascii_digit)
}

/// Whether a key has a hash tag, which keeps it out of every group.
pub(super) fn is_tagged(key: &[u8]) -> bool {
    !Pattern::Prefix(Bytes::new()).matches(key)
}

/// The family of a key without a hash tag. None if the key is too long to stand for itself, and has
/// no prefix.
pub(super) fn family_of(key: &[u8]) -> Option<Pattern> {
    let start = &key[..key.len().min(MAX_FAMILY_BYTES)];
    let length = match first_id(start) {
        Some(offset) if offset > 0 => offset,
        _ if start == key => return Some(Pattern::Key(Bytes::copy_from_slice(key))),
        _ => start.iter().rposition(is_delimiter)? + 1,
    };
    Some(Pattern::Prefix(Bytes::copy_from_slice(&key[..length])))
}

/// The first part is no id even if it looks like one: Sidekiq's keys for a process begin with the
/// name of its host.
fn first_id(key: &[u8]) -> Option<usize> {
    let last_part = key.iter().rposition(is_delimiter).map_or(0, |index| index + 1);
    let find = |mut offset: usize, is_end: fn(&u8) -> bool| {
        for part in key.get(offset..)?.split(is_end) {
            if is_id(part) {
                return Some(offset);
            }
            offset += part.len() + 1;
        }
        None
    };
    let second_part = key.iter().position(is_delimiter).map(|index| index + 1);
    second_part.and_then(|offset| find(offset, is_delimiter)).or_else(|| find(last_part, is_weak_delimiter))
}

/// What operators see of a tagged key: its start, up to the tag.
fn before_tag(key: &[u8]) -> Pattern {
    let length = key.iter().take(MAX_FAMILY_BYTES).position(|byte| *byte == b'{').map_or(0, |brace| brace + 1);
    Pattern::Prefix(Bytes::copy_from_slice(&key[..length]))
}

/// The families of one transaction's keys, of which there is at least one.
pub(super) fn combination_of(keys: &[&Bytes]) -> Combination {
    let family = |key: &&Bytes| if is_tagged(key) { Some(before_tag(key)) } else { family_of(key) };
    let Some(families) = keys.iter().map(family).collect::<Option<Vec<Pattern>>>() else {
        return Combination::SCATTERED;
    };
    let up_to_id = |index: usize| {
        let key = &keys[index][..];
        next_prefix(key, families[0].start().len()).map_or(key, |prefix| &prefix[..prefix.len() - 1])
    };
    let is_uniform = families.iter().all(|family| *family == families[0])
        && (1..keys.len()).any(|index| up_to_id(index) != up_to_id(0));
    let families = disjoint(families);
    let shape = match families.len() {
        count if count > MAX_FAMILIES => return Combination::SCATTERED,
        _ if keys.iter().any(|key| is_tagged(key)) => Shape::Tagged,
        _ if is_uniform => Shape::Uniform,
        _ => Shape::Related,
    };
    Combination { shape, families }
}

/// Sorts a prefix before the exact key with the same bytes, and directly before all else that it
/// covers.
pub(super) fn by_bytes(one: &Pattern, other: &Pattern) -> Ordering {
    one.start().cmp(other.start()).then_with(|| one.cmp(other))
}

/// Whether every key of `inner` belongs to `outer`.
pub(super) fn covers(outer: &Pattern, inner: &Pattern) -> bool {
    outer == inner || (!matches!(outer, Pattern::Key(_)) && inner.start().starts_with(outer.start()))
}

/// Whether a pattern of one list overlaps a pattern of the other.
pub(super) fn overlap(some: &[Pattern], others: &[Pattern]) -> bool {
    some.iter().any(|one| others.iter().any(|other| one.overlaps(other)))
}

/// The same keys as patterns that do not overlap, in the order of their bytes.
pub(super) fn disjoint(mut patterns: Vec<Pattern>) -> Vec<Pattern> {
    patterns.sort_by(by_bytes);
    patterns.dedup_by(|later, earlier| covers(earlier, later));
    patterns
}
