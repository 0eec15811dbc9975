//! The commands that build a document, or turn one into another. A large value is created empty, and then filled piece by piece.
//!
//! A mirror sends them to any release of Redis's or Valkey's module, so they avoid what those disagree on:
//!
//! - A path has only plain names. Older releases of Redis's module keep the backslash of an escape in
//!   a new member's name, and releases of Valkey's misread `/` or `~`. Any other member is written as
//!   part of its object.
//! - A path has one match. Redis's module before 8.2.2 skips some matches of a `JSON.DEL`.
//! - No `JSON.DEL` empties an array or object. If that is the root, only Redis 8 deletes the key.

use std::borrow::Cow;
use std::ops::Range;

use super::node::{JsonNode, Type, encode, tag};
use super::{Document, Parsed, Writer};
use crate::values::content::MAX_BATCH_ITEMS;
use crate::values::rebuild::{Command, command};

/// The most bytes of nodes in one command. Their text is at most six times as long.
const MAX_PIECE_BYTES: usize = 128 << 10;

/// A changed value up to this size is replaced without looking for the change.
const MAX_REPLACED_BYTES: usize = 256;

/// No name may extend a path beyond this. The rest of the limit on a path is left for indexes.
const MAX_NAMED_PATH_BYTES: usize = 60 << 10;

/// The commands that turn the document `old` into `new`, with the same order of members. Without `old` they replace the document.
///
/// # Panics
/// If `new` is not valid JSON.
pub fn commands(key: &[u8], old: Option<&[u8]>, new: &[u8]) -> Vec<Command> {
    generate(key, old, new, is_plain)
}

/// The commands that build a document in keyval. Every release of it reads any name alike, so a large
/// object needs no large command whatever its names are.
pub(super) fn rebuild(key: &[u8], text: &[u8]) -> Vec<Command> {
    generate(key, None, text, |_| true)
}

fn generate(key: &[u8], old: Option<&[u8]>, new: &[u8], is_understood: fn(&[u8]) -> bool) -> Vec<Command> {
    let new = Parsed::new(new).expect("a document is checked when it is decoded or imported");
    let mut script = Script { key, path: b"$".to_vec(), is_understood, commands: Vec::new() };
    match old.and_then(|old| Parsed::new(old).ok()) {
        Some(old) => script.change(old.node(), new.node()),
        None => script.set(new.node()),
    }
    script.commands
}

fn is_plain(name: &[u8]) -> bool {
    let is_plain = |byte: &u8| byte.is_ascii_alphanumeric() || !byte.is_ascii() || b" _-+.:@".contains(byte);
    !name.is_empty() && name.iter().all(is_plain)
}

/// Each method works on the value at `path`, and takes nodes without links.
struct Script<'k> {
    key: &'k [u8],
    path: Vec<u8>,
    /// Whether the server reads a name correctly in a path.
    is_understood: fn(&[u8]) -> bool,
    commands: Vec<Command>,
}

/// A member that differs between two objects.
struct MemberChange<'n> {
    name: &'n [u8],
    /// None if the member is added.
    old: Option<JsonNode<'n>>,
    /// None if the member is deleted.
    new: Option<JsonNode<'n>>,
}

impl Script<'_> {
    fn push(&mut self, name: &str, arguments: &[Vec<u8>]) {
        let mut all: Vec<&[u8]> = vec![name.as_bytes(), self.key, self.path.as_slice()];
        all.extend(arguments.iter().map(Vec::as_slice));
        let encoded = command(&all);
        self.commands.push(encoded);
    }

    /// Runs `work` with a selector in brackets added to the path.
    fn below(&mut self, selector: &[u8], work: impl FnOnce(&mut Self)) {
        let len = self.path.len();
        self.path.push(b'[');
        self.path.extend_from_slice(selector);
        self.path.push(b']');
        work(self);
        self.path.truncate(len);
    }

    fn can_name(&self, name: &[u8]) -> bool {
        self.path.len() + 2 * name.len() <= MAX_NAMED_PATH_BYTES && (self.is_understood)(name)
    }

    fn set(&mut self, value: JsonNode<'_>) {
        let first = match value.kind() {
            _ if value.bytes.len() <= MAX_PIECE_BYTES => Cow::Borrowed(value.bytes),
            Type::Object => Cow::Owned(self.start_of_object(value)),
            Type::Array => Cow::Borrowed(JsonNode::EMPTY_ARRAY.bytes),
            _ => Cow::Owned(encode(tag::STRING, &[])),
        };
        self.push("JSON.SET", &[text(&first)]);
        self.change(JsonNode::of(&first), value);
    }

    /// The members up to the last one that no path can name. A null stands in for each large value
    /// that can be set afterwards.
    fn start_of_object(&self, object: JsonNode<'_>) -> Vec<u8> {
        let mut parts = Vec::new();
        let mut needed = 0;
        for (name, value) in object.children().pairs() {
            let can_name = self.can_name(name.body);
            let is_deferred = can_name && value.bytes.len() > MAX_REPLACED_BYTES;
            parts.extend([name.bytes, if is_deferred { JsonNode::NULL.bytes } else { value.bytes }]);
            if !can_name {
                needed = parts.len();
            }
        }
        encode(tag::OBJECT, &parts[..needed])
    }

    fn change(&mut self, old: JsonNode<'_>, new: JsonNode<'_>) {
        match (old.kind(), new.kind()) {
            _ if old.bytes == new.bytes => {}
            _ if new.bytes.len() <= MAX_REPLACED_BYTES => self.set(new),
            (Type::Object, Type::Object) => self.change_members(old, new),
            (Type::Array, Type::Array) => self.change_items(&items(old), &items(new)),
            (Type::String, Type::String) if new.body.starts_with(old.body) => self.append(&new.body[old.body.len()..]),
            _ => self.set(new),
        }
    }

    fn change_members(&mut self, old: JsonNode<'_>, new: JsonNode<'_>) {
        let changes = member_changes(old, new);
        let deleted = changes.iter().filter(|change| change.new.is_none()).count();
        let empties = deleted > 0 && deleted == old.children().pairs().count();
        if empties || !changes.iter().all(|change| self.can_name(change.name)) {
            return self.set(new);
        }
        for change in changes {
            self.below(&quoted(change.name), |script| match (change.old, change.new) {
                (Some(old), Some(new)) => script.change(old, new),
                (None, Some(new)) => script.set(new),
                (_, None) => script.push("JSON.DEL", &[]),
            });
        }
    }

    /// Between their common start and end, drops leading items of the old array, and pairs up the others.
    fn change_items(&mut self, old: &[&[u8]], new: &[&[u8]]) {
        let start = old.iter().zip(new).take_while(|(old, new)| old == new).count();
        let (old, new) = (&old[start..], &new[start..]);
        let end = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
        let dropped = leading_items_to_drop(&old[..old.len() - end], &new[..new.len() - end]);
        let old = &old[dropped..];
        self.delete(start, dropped, old);

        let paired = old.len().min(new.len()) - end;
        for (offset, (before, after)) in old.iter().zip(new).take(paired).enumerate() {
            if before != after {
                let index = (start + offset).to_string();
                self.below(index.as_bytes(), |script| script.change(JsonNode::of(before), JsonNode::of(after)));
            }
        }
        self.delete(start + paired, old.len() - end - paired, &old[old.len() - end..]);
        self.insert(start + paired, &new[paired..new.len() - end]);
    }

    /// Deletes `count` items from `index` on, after which the array has the items `following`.
    fn delete(&mut self, index: usize, count: usize, following: &[&[u8]]) {
        match (index, following.len()) {
            _ if count == 0 => {}
            (0, 0) => self.set(JsonNode::EMPTY_ARRAY),
            (0, kept) => self.trim(count..count + kept),
            (_, kept) if kept == 0 || count > kept.max(MAX_BATCH_ITEMS) => {
                self.trim(0..index);
                self.insert(index, following);
            }
            _ => {
                for index in (index..index + count).rev() {
                    self.below(index.to_string().as_bytes(), |script| script.push("JSON.DEL", &[]));
                }
            }
        }
    }

    /// `kept` is not empty.
    fn trim(&mut self, kept: Range<usize>) {
        self.push("JSON.ARRTRIM", &[kept.start, kept.end - 1].map(|index| index.to_string().into_bytes()));
    }

    fn insert(&mut self, mut index: usize, mut items: &[&[u8]]) {
        while !items.is_empty() {
            let (mut arguments, mut bytes) = (vec![index.to_string().into_bytes()], 0);
            for item in items.iter().take(MAX_BATCH_ITEMS) {
                bytes += item.len();
                if bytes > MAX_PIECE_BYTES {
                    break;
                }
                arguments.push(text(item));
            }
            let is_large = arguments.len() == 1;
            if is_large {
                arguments.push(b"null".to_vec());
            }
            self.push("JSON.ARRINSERT", &arguments);
            if is_large {
                self.below(&arguments[0], |script| script.set(JsonNode::of(items[0])));
            }
            let count = arguments.len() - 1;
            (index, items) = (index + count, &items[count..]);
        }
    }

    fn append(&mut self, mut rest: &[u8]) {
        while !rest.is_empty() {
            // A piece ends before the first byte of a character.
            let len = (MAX_PIECE_BYTES..rest.len()).find(|at| rest[*at] & 0xc0 != 0x80).unwrap_or(rest.len());
            self.push("JSON.STRAPPEND", &[text(&encode(tag::STRING, &[&rest[..len]]))]);
            rest = &rest[len..];
        }
    }
}

/// A member can be added only at the end. So one that is out of its new order is deleted, and added again.
fn member_changes<'n>(old: JsonNode<'n>, new: JsonNode<'n>) -> Vec<MemberChange<'n>> {
    let mut changes = Vec::new();
    let mut wanted = new.children().pairs().peekable();
    for (name, before) in old.children().pairs() {
        let after = wanted.next_if(|(next, _)| next.body == name.body).map(|(_, after)| after);
        if after.is_none_or(|after| after.bytes != before.bytes) {
            changes.push(MemberChange { name: name.body, old: Some(before), new: after });
        }
    }
    changes.extend(wanted.map(|(name, value)| MemberChange { name: name.body, old: None, new: Some(value) }));
    changes
}

/// Those that a queue has lost at its front. Otherwise none if few items differ from those at their index, and else all.
fn leading_items_to_drop(old: &[&[u8]], new: &[&[u8]]) -> usize {
    const FEW: usize = 16;
    let shift = old.iter().position(|item| Some(item) == new.first()).filter(|shift| new.starts_with(&old[*shift..]));
    let differing = old.iter().zip(new).filter(|(old, new)| old != new).count();
    match shift {
        _ if differing <= FEW => 0,
        Some(shift) => shift,
        None if differing <= old.len() / FEW => 0,
        None => old.len(),
    }
}

fn items(array: JsonNode<'_>) -> Vec<&[u8]> {
    array.children().map(|item| item.bytes).collect()
}

fn text(node: &[u8]) -> Vec<u8> {
    let (node, mut writer) = (JsonNode::of(node), Writer::with_limit(usize::MAX));
    writer.node(&Document::inline(node), node);
    writer.finish().unwrap_or_default()
}

/// The selector of a member.
fn quoted(name: &[u8]) -> Vec<u8> {
    let mut selector = vec![b'"'];
    for &byte in name {
        if matches!(byte, b'"' | b'\\') {
            selector.push(b'\\');
        }
        selector.push(byte);
    }
    selector.push(b'"');
    selector
}

#[cfg(test)]
mod tests {
    use bytes::{Bytes, BytesMut};
    use keyval_messages::client::Reply;
    use keyval_types::Now;

    use super::*;
    use crate::commands::execute;
    use crate::keyspace::Keyspace;
    use keyval_resp as resp;

    /// Runs commands, checks the result, and returns the arguments of each.
    fn run(keyspace: &mut Keyspace, script: &[Command], expected: &str) -> Vec<Vec<Bytes>> {
        let mut all = Vec::new();
        for encoded in script {
            let Ok(Some(Reply::Array(words))) = resp::decode(&mut BytesMut::from(&encoded[..])) else { panic!() };
            let to_bytes = |word: Reply| if let Reply::Bulk(bytes) = word { bytes } else { panic!("{word:?}") };
            let arguments: Vec<Bytes> = words.into_iter().map(to_bytes).collect();
            let executed = execute(keyspace, Now::default(), &arguments);
            assert!(!matches!(executed.reply, Reply::Error(_)), "{:?}", executed.reply);
            executed.changes.iter().for_each(|change| keyspace.apply(change));
            all.push(arguments);
        }
        let stored = execute(keyspace, Now::default(), &[Bytes::from("JSON.GET"), Bytes::from("k")]).reply;
        assert!(stored == Reply::Bulk(Bytes::from(expected.to_owned())), "the documents differ: {expected:.60}");
        all
    }

    /// Runs the commands for a change, checks their paths and the result, and returns the size of the longest.
    fn apply(keyspace: &mut Keyspace, old: Option<&str>, new: &str) -> usize {
        let script = commands(b"k", old.map(str::as_bytes), new.as_bytes());
        let portable = regex::bytes::Regex::new(r#"^\$(\["\w+"\]|\[\d+\])*$"#).unwrap();
        for arguments in run(keyspace, &script, new) {
            assert!(portable.is_match(&arguments[2]), "{:?}", arguments[2]);
        }
        script.iter().map(Vec::len).max().unwrap_or(0)
    }

    fn list(numbers: impl Iterator<Item = usize>) -> String {
        numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(",")
    }

    #[test]
    fn a_large_document_is_built_by_commands_of_bounded_size() {
        let (string, numbers) = ("€\\u0001".repeat(MAX_PIECE_BYTES), list(0..40_000));
        let document = format!(r#"{{"":null,"a\"\\'":[1,"{string}",{{"n":[{numbers}],"o":{{"p":null}}}},2],"z":0.5}}"#);
        let script = rebuild(b"k", document.as_bytes());
        run(&mut Keyspace::new(), &script, &document);
        assert!(script.iter().all(|command| command.len() < document.len() / 3));
    }

    #[test]
    fn a_name_that_modules_read_differently_is_in_no_path() {
        let long = "x".repeat(3 * MAX_PIECE_BYTES);
        for name in [r"C:\\dir", r#"a\"b"#, "a'b", "a/b", "~0", r"\n", r"\u0000", "*", ""] {
            let versions = [
                format!(r#"{{"a":"{long}","{name}":1,"n":1,"z":"{long}"}}"#),
                format!(r#"{{"a":"{long}","{name}":1,"n":2,"z":"{long}"}}"#),
                format!(r#"{{"a":"{long}","{name}":[2],"n":2,"z":"{long}"}}"#),
                format!(r#"{{"a":"{long}","n":2}}"#),
                format!(r#"{{"a":"{long}","n":2,"{name}":null}}"#),
            ];
            let mut keyspace = Keyspace::new();
            assert!(apply(&mut keyspace, None, &versions[0]) < long.len() / 2);
            assert!(apply(&mut keyspace, Some(&versions[0]), &versions[1]) < 100);
            for pair in versions[1..].windows(2) {
                assert!(apply(&mut keyspace, Some(&pair[0]), &pair[1]) < long.len() / 2);
            }
        }
    }

    #[test]
    fn the_root_keeps_its_key_while_all_its_values_are_replaced() {
        let long = "x".repeat(1_000);
        for [old, new] in [
            [format!(r#"{{"a":"{long}"}}"#), format!(r#"{{"b":"{long}"}}"#)],
            [format!("[{}]", list(0..500)), format!("[{}]", list(1_000..1_500))],
        ] {
            let mut keyspace = Keyspace::new();
            apply(&mut keyspace, None, &old);
            apply(&mut keyspace, Some(&old), &new);
        }
    }

    #[test]
    fn any_run_of_items_is_deleted_without_a_slice() {
        let old = format!("[{}]", list(0..2_000));
        for deleted in [0..20, 5..30, 100..1_900, 1_980..2_000] {
            let new = format!("[{}]", list((0..2_000).filter(|number| !deleted.contains(number))));
            let mut keyspace = Keyspace::new();
            apply(&mut keyspace, None, &old);
            apply(&mut keyspace, Some(&old), &new);
            assert!(commands(b"k", Some(old.as_bytes()), new.as_bytes()).len() <= 25);
        }
    }

    #[test]
    fn a_change_sends_only_what_differs() {
        let (mut keyspace, long) = (Keyspace::new(), "x".repeat(3_000));
        let versions = [
            format!(r#"{{"a":1,"q":[{}],"s":"{long}"}}"#, list(0..1_000)),
            format!(r#"{{"q":[{}],"s":"{long}y","a":null}}"#, list(3..1_002)),
            format!(r#"{{"q":[7,{},8],"s":"{long}y","b":[]}}"#, list(4..1_001)),
            format!(r#"{{"q":[7,{},0,0,{},8],"s":"{long}y"}}"#, list(4..500), list(500..1_001)),
            format!(r#"{{"q":[7,{},8],"s":"{long}y"}}"#, list(600..1_001)),
        ];
        apply(&mut keyspace, None, &versions[0]);
        for pair in versions.windows(2) {
            assert!(apply(&mut keyspace, Some(pair[0].as_str()), &pair[1]) < 100);
        }
        apply(&mut keyspace, Some(versions[4].as_str()), &format!(r#"{{"q":[{}]}}"#, list((0..300).rev())));
    }
}
