//! Random commands on a JSON document that has a number, a string, an array and an object.

use super::{BULK, Generator};
use crate::checker::{KEY_A, KEY_B};

const EMPTY: &str = r#"{"number":0,"text":"","items":[],"members":{}}"#;

impl Generator<'_> {
    pub(super) fn read_json(&mut self, key: &str) -> String {
        match self.below(6) {
            0 => format!("JSON.GET {key} $.members.{}", self.member()),
            1 => format!("JSON.GET {key} $.items[{}]", self.below(BULK)),
            2 => format!("JSON.MGET {KEY_A} {KEY_B} .number"),
            _ => format!("JSON.GET {key}"),
        }
    }

    pub(super) fn write_json(&mut self, key: &str, other: &str) -> String {
        let (member, value, unique) = (self.member(), self.value(), self.unique);
        match self.below(24) {
            0 => format!("JSON.SET {key} $ {EMPTY}"),
            1..=5 => format!("JSON.SET {key} $ {EMPTY} NX"),
            6..=8 => format!(r#"JSON.SET {key} $.members.{member} "{value}""#),
            9 => format!("JSON.DEL {key} $.members.{member}"),
            10 => format!(r#"JSON.MERGE {key} $.members {{"{member}":null,"n{}":"{value}"}}"#, self.below(BULK)),
            11..=14 => format!("JSON.ARRAPPEND {key} $.items {}", self.bulk(|_, number| number.to_string())),
            15 | 16 => format!(r#"JSON.ARRINSERT {key} $.items {} "{value}""#, self.below(4)),
            17 | 18 => format!("JSON.ARRPOP {key} $.items {}", self.below(BULK)),
            19 => format!("JSON.ARRTRIM {key} $.items {} {}", self.below(3), self.below(BULK)),
            20 | 21 => format!(r#"JSON.STRAPPEND {key} $.text "{value}""#),
            22 => format!("JSON.NUMINCRBY {key} .number 1"),
            _ => format!("JSON.MSET {key} $.number {unique} {other} $.number {unique}"),
        }
    }
}
