//! The sequential specification of the JSON commands that simulated clients send. It shares no code with the engine.

use super::model::NIL;

const OK: &str = "OK";
const ERROR: &str = "ERR";

/// A document in the one shape that clients write. Items and the values of members are JSON text.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Document {
    number: u64,
    text: String,
    items: Vec<String>,
    /// In the order of insertion.
    members: Vec<(String, String)>,
}

/// Runs a command on one key. `arguments` are those after the key.
pub(super) fn execute(value: &mut Option<Document>, name: &str, arguments: &[&str]) -> String {
    match (name, arguments, value.as_mut()) {
        ("JSON.SET", ["$", _, "NX"], Some(_)) | ("JSON.GET", _, None) => NIL.into(),
        ("JSON.SET", ["$", ..], _) => {
            *value = Some(Document::default());
            OK.into()
        }
        ("JSON.DEL", _, None) => "0".into(),
        (_, _, None) => ERROR.into(),
        (_, _, Some(document)) => document.execute(name, arguments),
    }
}

/// `JSON.MSET` of the number in both documents.
pub(super) fn set_numbers(documents: [&mut Option<Document>; 2], number: &str) -> String {
    let [Some(first), Some(second)] = documents else { return ERROR.into() };
    first.number = number.parse().expect("clients send valid numbers");
    second.number = first.number;
    OK.into()
}

impl Document {
    fn execute(&mut self, name: &str, arguments: &[&str]) -> String {
        match (name, arguments) {
            ("JSON.GET", []) => self.to_text(),
            ("JSON.GET", [".number"]) => self.number.to_string(),
            ("JSON.NUMINCRBY", [".number", "1"]) => {
                self.number += 1;
                self.number.to_string()
            }
            ("JSON.STRAPPEND", ["$.text", suffix]) => {
                self.text += suffix.trim_matches('"');
                self.text.len().to_string()
            }
            (_, [path, rest @ ..]) if path.starts_with("$.items") => self.array(name, path, rest),
            (_, [path, rest @ ..]) => self.object(name, path.trim_start_matches("$.members."), rest),
            _ => unmodelled(name),
        }
    }

    fn array(&mut self, name: &str, path: &str, arguments: &[&str]) -> String {
        let (len, items) = (self.items.len(), &mut self.items);
        match (name, arguments) {
            ("JSON.GET", []) => {
                let item = items.get(index(path.trim_matches(|letter: char| !letter.is_ascii_digit())));
                return format!("[{}]", item.map_or("", String::as_str));
            }
            ("JSON.ARRAPPEND", values) => items.extend(values.iter().map(ToString::to_string)),
            ("JSON.ARRINSERT", [at, _]) if index(at) > len => return ERROR.into(),
            ("JSON.ARRINSERT", [at, value]) => items.insert(index(at), (*value).into()),
            ("JSON.ARRPOP", _) if len == 0 => return NIL.into(),
            ("JSON.ARRPOP", [at]) => return items.remove(index(at).min(len - 1)),
            ("JSON.ARRTRIM", [start, stop]) => {
                items.truncate(index(stop) + 1);
                *items = items.split_off(index(start).min(len).min(index(stop) + 1));
            }
            _ => unmodelled(name),
        }
        items.len().to_string()
    }

    fn object(&mut self, name: &str, member: &str, arguments: &[&str]) -> String {
        match (name, arguments) {
            ("JSON.GET", []) => {
                let found = self.members.iter().find(|(name, _)| name == member);
                return format!("[{}]", found.map_or("", |(_, value)| value.as_str()));
            }
            ("JSON.DEL", []) => return u8::from(self.remove(member)).to_string(),
            ("JSON.SET", [value]) => self.set(member, value),
            ("JSON.MERGE", [patch]) => {
                for entry in patch.trim_matches(['{', '}']).split(',') {
                    match entry.split_once(':').expect("a member has a value") {
                        (name, "null") => _ = self.remove(name.trim_matches('"')),
                        (name, value) => self.set(name.trim_matches('"'), value),
                    }
                }
            }
            _ => unmodelled(name),
        }
        OK.into()
    }

    fn set(&mut self, member: &str, value: &str) {
        match self.members.iter_mut().find(|(name, _)| name == member) {
            Some((_, old)) => *old = value.into(),
            None => self.members.push((member.into(), value.into())),
        }
    }

    fn remove(&mut self, member: &str) -> bool {
        let len = self.members.len();
        self.members.retain(|(name, _)| name != member);
        self.members.len() < len
    }

    fn to_text(&self) -> String {
        let members: Vec<String> = self.members.iter().map(|(name, value)| format!(r#""{name}":{value}"#)).collect();
        let (Self { number, text, .. }, items, members) = (self, self.items.join(","), members.join(","));
        format!(r#"{{"number":{number},"text":"{text}","items":[{items}],"members":{{{members}}}}}"#)
    }
}

fn index(text: &str) -> usize {
    text.parse().expect("clients send valid indexes")
}

fn unmodelled(name: &str) -> ! {
    panic!("the model does not know this form of {name}")
}
