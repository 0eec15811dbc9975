//! Key families: the pattern that stands for a key and for the keys like it that may appear later.
//!
//! A family is a prefix up to a delimiter, before the first part that looks like a number or an id. It has at most two parts, because
//! what follows them may be a name that a user has chosen, as in `bull:invoices:welcome-mail`. A key without such a prefix stands for itself.

use bytes::Bytes;
use keyval_keymap::Pattern;
use keyval_messages::node::evidence::MAX_FAMILY_BYTES;

const MAX_PARTS: usize = 2;

/// So many families under one prefix are taken for one program's keys.
const MIN_SIBLINGS: usize = 4;

/// Celery puts `\x06\x16` between a queue and its priority.
fn is_delimiter(byte: &u8) -> bool {
    matches!(byte, b':' | b'/' | b'|' | 0x16)
}

/// These also occur within names, so they count only before an id, and in a key without other delimiters.
fn is_weak_delimiter(byte: &u8) -> bool {
    matches!(byte, b'-' | b'_' | b'.')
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

/// The family of a key without a hash tag. None if the key is too long to stand for itself, and has no prefix.
pub(super) fn family_of(key: &[u8]) -> Option<Pattern> {
    let start = &key[..key.len().min(MAX_FAMILY_BYTES)];
    match prefix_length(start).or_else(|| weak_prefix_length(start)) {
        Some(length) => Some(Pattern::Prefix(Bytes::copy_from_slice(&key[..length]))),
        None => (key.len() <= MAX_FAMILY_BYTES).then(|| Pattern::Key(Bytes::copy_from_slice(key))),
    }
}

/// The first part counts even if it looks like an id: Sidekiq's keys for a process begin with the name of its host.
fn prefix_length(key: &[u8]) -> Option<usize> {
    let parts = key.split_inclusive(is_delimiter).take(MAX_PARTS).enumerate();
    let names = parts.take_while(|(index, part)| {
        part.split_last().is_some_and(|(last, name)| is_delimiter(last) && (*index == 0 || !is_id(name)))
    });
    Some(names.map(|(_, part)| part.len()).sum()).filter(|length: &usize| *length > 0)
}

fn weak_prefix_length(key: &[u8]) -> Option<usize> {
    let mut length = 0;
    for part in key.split(is_weak_delimiter) {
        if is_id(part) {
            return (length > 0).then_some(length);
        }
        length += part.len() + 1;
    }
    None
}

/// What operators see of a tagged key: its start, up to the tag.
pub(super) fn before_tag(key: &[u8]) -> Pattern {
    let length = key.iter().take(MAX_FAMILY_BYTES).position(|byte| *byte == b'{').map_or(0, |brace| brace + 1);
    Pattern::Prefix(Bytes::copy_from_slice(&key[..length]))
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
    // A prefix sorts before the exact key with the same bytes, and directly before all else that it covers.
    patterns.sort_by(|one, other| one.start().cmp(other.start()).then_with(|| one.cmp(other)));
    patterns.dedup_by(|later, earlier| covers(earlier, later));
    patterns
}

/// Replaces many families that share their first part by that part, so that `rq:job:`, `rq:queue:` and the others become `rq:`.
pub(super) fn widen(patterns: &[Pattern], is_free: impl Fn(&Pattern) -> bool) -> Vec<Pattern> {
    let widened = |pattern: &Pattern| {
        let length = pattern.start().iter().position(is_delimiter)? + 1;
        let parent = Pattern::Prefix(Bytes::copy_from_slice(&pattern.start()[..length]));
        let siblings = patterns.iter().filter(|other| covers(&parent, other)).count();
        (siblings >= MIN_SIBLINGS && is_free(&parent)).then_some(parent)
    };
    disjoint(patterns.iter().map(|pattern| widened(pattern).unwrap_or_else(|| pattern.clone())).collect())
}
