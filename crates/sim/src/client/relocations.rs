//! A client that fills a collection, moves it to another key with `RENAME` or `COPY`, and checks the contents of both keys.
//!
//! The collection has enough elements to travel in several pages where a node's `keys_a_step` is small. No other client uses the keys.

use std::collections::VecDeque;

use keyval_messages::client::Reply;
use rand::Rng;
use rand::seq::SliceRandom;
use rand_chacha::ChaCha8Rng;

use super::is_refusal;
use super::teller::multi;

const MAX_ELEMENTS: usize = 40;

/// The commands for one type of collection.
#[derive(Debug)]
struct Collection {
    add: &'static str,
    /// Whether each element takes two arguments.
    has_pairs: bool,
    /// The command that reads all elements, and its arguments after the key.
    read: (&'static str, &'static str),
    is_ordered: bool,
}

const COLLECTIONS: [Collection; 4] = [
    Collection { add: "RPUSH", has_pairs: false, read: ("LRANGE", " 0 -1"), is_ordered: true },
    Collection { add: "SADD", has_pairs: false, read: ("SMEMBERS", ""), is_ordered: false },
    Collection { add: "HSET", has_pairs: true, read: ("HGETALL", ""), is_ordered: false },
    Collection { add: "ZADD", has_pairs: true, read: ("ZRANGE", " 0 -1 WITHSCORES"), is_ordered: true },
];

impl Collection {
    fn fill(&self, key: &str, prefix: char, count: usize) -> String {
        let element = |n| if self.has_pairs { format!(" {n} {prefix}{n}") } else { format!(" {prefix}{n}") };
        format!("{} {key}{}", self.add, (0..count).map(element).collect::<String>())
    }

    fn elements(&self, reply: &Reply) -> Vec<String> {
        let mut elements: Vec<String> = match reply {
            Reply::Array(all) | Reply::Set(all) => all.iter().map(|it| format!("{it:?}")).collect(),
            Reply::Map(all) | Reply::Pairs(all) => all.iter().map(|it| format!("{it:?}")).collect(),
            other => panic!("a collection was read as {other:?}"),
        };
        if !self.is_ordered {
            elements.sort();
        }
        elements
    }
}

/// The elements of the source and of the destination.
type Contents = [Vec<String>; 2];

/// One `RENAME` or `COPY`, between a transaction that fills its keys and one that reads and deletes them.
#[derive(Debug)]
pub(crate) struct Relocation {
    collection: &'static Collection,
    keeps_source: bool,
    /// The commands that have no reply yet. The first is in flight.
    commands: VecDeque<String>,
    /// The contents that the keys may have now. There are two after a move with an unknown outcome.
    possible: Vec<Contents>,
    /// What is wrong with the replies so far.
    pub verdict: Result<(), String>,
}

impl Relocation {
    /// Draws a move between two unused keys. Half of the moves overwrite a collection.
    pub fn draw([source, destination]: &[String; 2], random: &mut ChaCha8Rng) -> Self {
        let collection = COLLECTIONS.choose(random).expect("there are types");
        let reads = [source, destination].map(|key| format!("{} {key}{}", collection.read.0, collection.read.1));
        let mut fills = vec![collection.fill(source, 's', random.gen_range(1..=MAX_ELEMENTS))];
        if random.gen_ratio(1, 2) {
            fills.push(collection.fill(destination, 'd', random.gen_range(1..=MAX_ELEMENTS / 4)));
        }
        let keeps_source = random.gen_ratio(1, 2);
        let mut commands = multi(fills.into_iter().chain(reads.clone()));
        commands.push_back(match keeps_source {
            true => format!("COPY {source} {destination} REPLACE"),
            false => format!("RENAME {source} {destination}"),
        });
        commands.extend(multi(reads.into_iter().chain([format!("DEL {source} {destination}")])));
        Self { collection, keeps_source, commands, possible: Vec::new(), verdict: Ok(()) }
    }

    pub fn command(&self) -> &str {
        &self.commands[0]
    }

    /// Handles the reply to the command in flight. Returns whether the task has ended.
    pub fn receive(&mut self, reply: &Reply) -> bool {
        let command = self.commands.pop_front().expect("a command is in flight");
        match reply {
            _ if command.starts_with("COPY") || command.starts_with("RENAME") => self.on_moved(reply),
            Reply::Error(_) => return true,
            Reply::Array(replies) if self.possible.is_empty() => {
                self.possible.push(self.contents(&replies[replies.len() - 2..]));
            }
            Reply::Array(replies) => {
                let (found, possible) = (self.contents(replies), &self.possible);
                if !possible.contains(&found) {
                    self.verdict = Err(format!("the keys hold {found:?}, and not one of {possible:?}"));
                }
            }
            _ => {}
        }
        self.commands.is_empty()
    }

    fn on_moved(&mut self, reply: &Reply) {
        let source = self.possible[0][0].clone();
        let moved = [if self.keeps_source { source.clone() } else { Vec::new() }, source];
        match reply {
            Reply::Error(error) if error.starts_with("UNCERTAIN") => self.possible.push(moved),
            Reply::Error(error) if is_refusal(error) || error.starts_with("CROSSSLOT") => {}
            Reply::Simple(_) | Reply::Integer(1) => self.possible = vec![moved],
            other => self.verdict = Err(format!("a move of {:?} got {other:?}", self.possible[0])),
        }
    }

    fn contents(&self, replies: &[Reply]) -> Contents {
        [0, 1].map(|index| self.collection.elements(&replies[index]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn holds(moved: Reply, after: [&[&'static str]; 2]) -> bool {
        let contents = |keys: [&[&'static str]; 2]| {
            Reply::Array(keys.map(|key| Reply::Array(key.iter().copied().map(Reply::bulk).collect())).into())
        };
        let commands = ["EXEC", "RENAME a b", "EXEC"].map(String::from).into();
        let (collection, possible) = (&COLLECTIONS[0], Vec::new());
        let mut task = Relocation { collection, keeps_source: false, commands, possible, verdict: Ok(()) };
        [contents([&["x", "y"], &[]]), moved, contents(after)].iter().for_each(|reply| _ = task.receive(reply));
        task.verdict.is_ok()
    }

    #[test]
    fn a_move_must_be_whole_and_agree_with_its_reply() {
        assert!(holds(Reply::ok(), [&[], &["x", "y"]]));
        assert!(!holds(Reply::ok(), [&[], &["y"]]));
        assert!(!holds(Reply::error("TRYAGAIN later"), [&[], &["x", "y"]]));
        assert!(holds(Reply::error("UNCERTAIN no reply"), [&["x", "y"], &[]]));
        assert!(!holds(Reply::error("UNCERTAIN no reply"), [&["x", "y"], &["x", "y"]]));
    }
}
