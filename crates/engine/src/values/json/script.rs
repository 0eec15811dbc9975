//! The commands that build a document, or turn one into another. A large value is created empty, and then filled piece by piece.

use super::node::{Node, Type, encode, tag};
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
    let new = Parsed::new(new).expect("a document is checked when it is decoded or imported");
    let mut script = Script { key, path: b"$".to_vec(), commands: Vec::new() };
    match old.and_then(|old| Parsed::new(old).ok()) {
        Some(old) => script.change(old.node(), new.node()),
        None => script.set(new.node()),
    }
    script.commands
}

/// Each method works on the value at `path`, and takes nodes without links.
struct Script<'k> {
    key: &'k [u8],
    path: Vec<u8>,
    commands: Vec<Command>,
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

    fn can_name_members(&self, object: Node<'_>) -> bool {
        object.children().pairs().all(|(name, _)| self.path.len() + 2 * name.body.len() <= MAX_NAMED_PATH_BYTES)
    }

    fn set(&mut self, value: Node<'_>) {
        let first = match value.kind() {
            _ if value.bytes.len() <= MAX_PIECE_BYTES => value,
            Type::Object if self.can_name_members(value) => Node::EMPTY_OBJECT,
            Type::Array => Node::EMPTY_ARRAY,
            Type::String => Node::of(&[tag::STRING, 0]),
            _ => value,
        };
        self.push("JSON.SET", &[text(first.bytes)]);
        self.change(first, value);
    }

    fn change(&mut self, old: Node<'_>, new: Node<'_>) {
        match (old.kind(), new.kind()) {
            _ if old.bytes == new.bytes => {}
            _ if new.bytes.len() <= MAX_REPLACED_BYTES => self.set(new),
            (Type::Object, Type::Object) if self.can_name_members(old) && self.can_name_members(new) => {
                self.change_members(old, new);
            }
            (Type::Array, Type::Array) => self.change_items(&items(old), &items(new)),
            (Type::String, Type::String) if new.body.starts_with(old.body) => self.append(&new.body[old.body.len()..]),
            _ => self.set(new),
        }
    }

    /// A member can be added only at the end. So one that is out of its new order is deleted, and added again.
    fn change_members(&mut self, old: Node<'_>, new: Node<'_>) {
        let mut wanted = new.children().pairs().peekable();
        for (name, before) in old.children().pairs() {
            match wanted.next_if(|(next, _)| next.body == name.body) {
                Some((_, after)) if after.bytes == before.bytes => {}
                Some((_, after)) => self.below(&quoted(name.body), |script| script.change(before, after)),
                None => self.below(&quoted(name.body), |script| script.push("JSON.DEL", &[])),
            }
        }
        for (name, value) in wanted {
            self.below(&quoted(name.body), |script| script.set(value));
        }
    }

    /// Between their common start and end, drops leading items of the old array, and pairs up the others.
    fn change_items(&mut self, old: &[&[u8]], new: &[&[u8]]) {
        let start = old.iter().zip(new).take_while(|(old, new)| old == new).count();
        let (old, new) = (&old[start..], &new[start..]);
        let end = old.iter().rev().zip(new.iter().rev()).take_while(|(old, new)| old == new).count();
        let (old, new) = (&old[..old.len() - end], &new[..new.len() - end]);

        let dropped = leading_items_to_drop(old, new);
        self.delete(start, dropped);
        let old = &old[dropped..];
        for (offset, (before, after)) in old.iter().zip(new).enumerate() {
            if before != after {
                let index = (start + offset).to_string();
                self.below(index.as_bytes(), |script| script.change(Node::of(before), Node::of(after)));
            }
        }
        let paired = old.len().min(new.len());
        self.delete(start + paired, old.len() - paired);
        self.insert(start + paired, &new[paired..]);
    }

    fn delete(&mut self, index: usize, count: usize) {
        if count > 0 {
            self.below(format!("{index}:{}", index + count).as_bytes(), |script| script.push("JSON.DEL", &[]));
        }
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
                self.below(&arguments[0], |script| script.set(Node::of(items[0])));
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

fn items(array: Node<'_>) -> Vec<&[u8]> {
    array.children().map(|item| item.bytes).collect()
}

fn text(node: &[u8]) -> Vec<u8> {
    let (node, mut writer) = (Node::of(node), Writer::with_limit(usize::MAX));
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
    use crate::resp;

    /// Runs the commands for a change, checks the result, and returns the size of the longest.
    fn apply(keyspace: &mut Keyspace, old: Option<&str>, new: &str) -> usize {
        let script = commands(b"k", old.map(str::as_bytes), new.as_bytes());
        for encoded in &script {
            let Ok(Some(Reply::Array(words))) = resp::decode(&mut BytesMut::from(&encoded[..])) else { panic!() };
            let to_bytes = |word: Reply| if let Reply::Bulk(bytes) = word { bytes } else { panic!("{word:?}") };
            let arguments: Vec<Bytes> = words.into_iter().map(to_bytes).collect();
            let executed = execute(keyspace, Now::default(), &arguments);
            assert!(!matches!(executed.reply, Reply::Error(_)), "{:?}", executed.reply);
            executed.changes.iter().for_each(|change| keyspace.apply(change));
        }
        let stored = execute(keyspace, Now::default(), &[Bytes::from("JSON.GET"), Bytes::from("k")]).reply;
        assert!(stored == Reply::Bulk(Bytes::from(new.to_owned())), "the documents differ: {new:.60}");
        script.iter().map(Vec::len).max().unwrap_or(0)
    }

    fn list(numbers: impl Iterator<Item = usize>) -> String {
        numbers.map(|number| number.to_string()).collect::<Vec<_>>().join(",")
    }

    #[test]
    fn a_large_document_is_built_by_commands_of_bounded_size() {
        let (string, numbers) = ("€\\u0001".repeat(MAX_PIECE_BYTES), list(0..40_000));
        let document = format!(r#"{{"":null,"a\"\\'":[1,"{string}",{{"n":[{numbers}],"o":{{"p":null}}}},2],"z":0.5}}"#);
        assert!(apply(&mut Keyspace::new(), None, &document) < document.len() / 3);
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
