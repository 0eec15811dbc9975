//! The sequential specification of the commands that simulated clients send to collections. It shares no code with the engine.
//!
//! It supports only the command forms that `client::commands` generates. They work on a pair of keys, which both have the same type.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Display;
use std::ops::Range;

use super::{KEY_B, json};

pub(super) const NIL: &str = "nil";
const OK: &str = "OK";
const ERROR: &str = "ERR";

/// The model has no clock: an expiry below this, in Unix milliseconds, counts as past, and clients send no other that a run reaches.
const PAST_MS: i64 = 1_000;

/// The model's state: the values of the two keys that the commands of one history work on.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(in crate::checker) struct Pair([Value; 2]);

/// The value of a key. At most one field is in use, and none if the key does not exist.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Value {
    bloom: Option<Bloom>,
    /// Each field's value and expiry.
    hash: BTreeMap<String, (String, Option<i64>)>,
    list: Vec<String>,
    set: BTreeSet<String>,
    scores: BTreeMap<String, i64>,
    stream: Option<Stream>,
    string: Vec<u8>,
    json: Option<json::Document>,
}

/// A Bloom filter. The items that clients send cause no false positives.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Bloom {
    items: BTreeSet<String>,
    /// The capacity, if the filter does not scale.
    limit: Option<usize>,
}

/// A stream with at most one consumer group. All entry ids have the form `1-n`, and are stored as `n`.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Stream {
    entries: BTreeMap<i64, String>,
    next_id: i64,
    group: Option<Group>,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Group {
    first_undelivered: i64,
    /// The entries that are delivered but not acknowledged, each with the consumer that owns it.
    pending: BTreeMap<i64, String>,
}

impl Pair {
    /// Runs a command on the model, and returns the expected reply in the text form of `render`.
    pub fn execute(&mut self, command: &str) -> String {
        let words: Vec<&str> = command.split(' ').collect();
        match words[..] {
            ["DEL", ref keys @ ..] => count(keys, |key| std::mem::take(self.key(key)).exists()),
            ["EXISTS", ref keys @ ..] => count(keys, |key| self.key(key).exists()),
            ["RENAME", from, _] if !self.key(from).exists() => ERROR.into(),
            ["RENAME", from, to] => {
                *self.key(to) = std::mem::take(self.key(from));
                OK.into()
            }
            ["COPY", from, _, "REPLACE"] if !self.key(from).exists() => "0".into(),
            ["COPY", from, to, "REPLACE"] => {
                *self.key(to) = self.key(from).clone();
                "1".into()
            }
            ["LMOVE", from, to, "RIGHT", "LEFT"] => {
                let element = self.key(from).list.pop();
                self.key(to).list.splice(..0, element.clone());
                or_nil(element)
            }
            ["SMOVE", from, to, member] => {
                let moved = self.key(from).set.take(member);
                self.key(to).set.extend(moved.clone());
                flag(moved.is_some())
            }
            ["SUNIONSTORE", to, _, _] => self.store_set(to, &self.0[0].set | &self.0[1].set),
            ["SINTERSTORE", to, _, _] => self.store_set(to, &self.0[0].set & &self.0[1].set),
            ["ZUNIONSTORE", to, "2", _, _] => {
                let mut union = self.0[0].scores.clone();
                self.0[1].scores.iter().for_each(|(member, score)| *union.entry(member.clone()).or_default() += score);
                self.key(to).scores = union;
                self.key(to).scores.len().to_string()
            }
            ["JSON.MGET", _, _, path] => join(self.0.each_mut().map(|value| value.execute("JSON.GET", &[path]))),
            ["JSON.MSET", .., number] => json::set_numbers(self.0.each_mut().map(|value| &mut value.json), number),
            ["XGROUP", name, key, _, ref arguments @ ..] => self.key(key).group(name, arguments),
            ["XREADGROUP", "GROUP", _, consumer, "COUNT", count, "STREAMS", key, ">"] => {
                self.key(key).group("XREADGROUP", &[consumer, count, key])
            }
            [name @ ("XACK" | "XCLAIM" | "XPENDING"), key, _, ref arguments @ ..] => {
                self.key(key).group(name, arguments)
            }
            [name, key, ref arguments @ ..] => self.key(key).execute(name, arguments),
            _ => unmodelled(command),
        }
    }

    fn key(&mut self, key: &str) -> &mut Value {
        &mut self.0[usize::from(key == KEY_B)]
    }

    fn store_set(&mut self, key: &str, set: BTreeSet<String>) -> String {
        self.key(key).set = set;
        self.key(key).set.len().to_string()
    }
}

impl Value {
    fn exists(&self) -> bool {
        *self != Self::default()
    }

    fn execute(&mut self, name: &str, arguments: &[&str]) -> String {
        match name {
            "SET" | "SETRANGE" | "SETBIT" | "STRLEN" | "APPEND" | "GET" | "GETRANGE" => self.string(name, arguments),
            _ if name.starts_with("JSON.") => json::execute(&mut self.json, name, arguments),
            _ if name.starts_with("BF.") => self.bloom(name, arguments),
            _ if name.starts_with('H') => self.hash(name, arguments),
            _ if name.starts_with(['L', 'R']) => self.list(name, arguments),
            _ if name.starts_with('S') => self.set(name, arguments),
            _ if name.starts_with('Z') => self.sorted_set(name, arguments),
            _ => self.stream(name, arguments),
        }
    }

    fn bloom(&mut self, name: &str, arguments: &[&str]) -> String {
        match (name, arguments) {
            ("BF.RESERVE", _) if self.bloom.is_some() => ERROR.into(),
            ("BF.RESERVE", [_, capacity, options @ ..]) => {
                let limit = options.contains(&"NONSCALING").then(|| index(capacity));
                self.bloom = Some(Bloom { limit, ..Bloom::default() });
                OK.into()
            }
            ("BF.ADD" | "BF.MADD", items) | ("BF.INSERT", ["CAPACITY", _, "ERROR", _, "ITEMS", items @ ..]) => {
                let (bloom, mut replies) = (self.bloom.get_or_insert_default(), Vec::new());
                for item in items {
                    if bloom.limit == Some(bloom.items.len()) && !bloom.items.contains(*item) {
                        replies.push(ERROR.to_owned());
                        break;
                    }
                    replies.push(flag(bloom.items.insert((*item).into())));
                }
                join(replies)
            }
            ("BF.EXISTS" | "BF.MEXISTS", items) => {
                join(items.iter().map(|item| flag(self.bloom.as_ref().is_some_and(|it| it.items.contains(*item)))))
            }
            ("BF.CARD", []) => self.bloom.as_ref().map_or(0, |bloom| bloom.items.len()).to_string(),
            _ => unmodelled(name),
        }
    }

    fn hash(&mut self, name: &str, arguments: &[&str]) -> String {
        let hash = &mut self.hash;
        match (name, arguments) {
            ("HSET", pairs) => {
                count(pairs.chunks(2), |pair| hash.insert(pair[0].into(), (pair[1].into(), None)).is_none())
            }
            ("HDEL", fields) => count(fields, |field| hash.remove(*field).is_some()),
            ("HPEXPIREAT" | "HPERSIST" | "HPEXPIRETIME", [.., field]) if !hash.contains_key(*field) => "-2".into(),
            ("HPEXPIREAT", [at, .., field]) if number(at) < PAST_MS => {
                hash.remove(*field);
                "2".into()
            }
            ("HPEXPIREAT", [at, .., field]) => {
                hash.entry((*field).into()).or_default().1 = Some(number(at));
                "1".into()
            }
            ("HPERSIST", [.., field]) => {
                hash.entry((*field).into()).or_default().1.take().map_or(-1, |_| 1).to_string()
            }
            ("HPEXPIRETIME", [.., field]) => hash[*field].1.unwrap_or(-1).to_string(),
            ("HGET", [field]) => or_nil(hash.get(*field).map(|(value, _)| value)),
            ("HLEN", []) => hash.len().to_string(),
            ("HGETALL", []) => join(hash.iter().map(|(field, (value, _))| format!("{field} {value}"))),
            _ => unmodelled(name),
        }
    }

    fn list(&mut self, name: &str, arguments: &[&str]) -> String {
        let (len, list) = (self.list.len(), &mut self.list);
        match (name, arguments) {
            ("LPUSH", elements) => elements.iter().for_each(|element| list.insert(0, (*element).into())),
            ("RPUSH", elements) => list.extend(elements.iter().map(ToString::to_string)),
            ("LINSERT", _) if len == 0 => {}
            ("LINSERT", ["BEFORE", pivot, element]) => match list.iter().position(|it| it == pivot) {
                Some(index) => list.insert(index, (*element).into()),
                None => return "-1".into(),
            },
            ("LLEN", []) => {}
            ("LPOP", _) if len == 0 => return NIL.into(),
            ("LPOP", [count]) => return join(list.drain(..len.min(index(count)))),
            ("RPOP", []) => return or_nil(list.pop()),
            ("LSET", [at, element]) => {
                return list.get_mut(index(at)).map(|it| *it = (*element).into()).map_or(ERROR, |()| OK).into();
            }
            ("LREM", ["0", element]) => {
                list.retain(|it| it != element);
                return (len - list.len()).to_string();
            }
            ("LTRIM", [start, stop]) => {
                *list = list[ranks(start, stop, len)].to_vec();
                return OK.into();
            }
            ("LINDEX", [at]) => return or_nil(list.get(index(at))),
            ("LRANGE", [start, stop]) => return join(&list[ranks(start, stop, len)]),
            _ => unmodelled(name),
        }
        list.len().to_string()
    }

    fn set(&mut self, name: &str, arguments: &[&str]) -> String {
        match (name, arguments) {
            ("SADD", members) => count(members, |member| self.set.insert((*member).into())),
            ("SREM", members) => count(members, |member| self.set.remove(*member)),
            ("SISMEMBER", [member]) => flag(self.set.contains(*member)),
            ("SCARD", []) => self.set.len().to_string(),
            ("SMEMBERS", []) => join(&self.set),
            _ => unmodelled(name),
        }
    }

    fn sorted_set(&mut self, name: &str, arguments: &[&str]) -> String {
        let scores = &mut self.scores;
        let mut ranked: Vec<(i64, String)> = scores.iter().map(|(member, score)| (*score, member.clone())).collect();
        ranked.sort();
        let with_scores =
            |members: &[(i64, String)]| join(members.iter().map(|(score, member)| format!("{member} {score}")));
        match (name, arguments) {
            ("ZADD", pairs) => count(pairs.chunks(2), |pair| scores.insert(pair[1].into(), number(pair[0])).is_none()),
            ("ZINCRBY", [increment, member]) => {
                let score = scores.entry((*member).into()).or_default();
                *score += number(increment);
                score.to_string()
            }
            ("ZREM", members) => count(members, |member| scores.remove(*member).is_some()),
            ("ZPOPMIN", [count]) => {
                ranked.truncate(index(count));
                scores.retain(|member, score| !ranked.contains(&(*score, member.clone())));
                with_scores(&ranked)
            }
            ("ZREMRANGEBYRANK", [start, stop]) => {
                count(&ranked[ranks(start, stop, ranked.len())], |(_, member)| scores.remove(member).is_some())
            }
            ("ZSCORE", [member]) => or_nil(scores.get(*member)),
            ("ZRANK", [member]) => or_nil(ranked.iter().position(|(_, it)| it == member)),
            ("ZRANGE", [start, stop, "WITHSCORES"]) => with_scores(&ranked[ranks(start, stop, ranked.len())]),
            _ => unmodelled(name),
        }
    }

    fn stream(&mut self, name: &str, arguments: &[&str]) -> String {
        let mut missing = Stream::default();
        let stream = if name == "XADD" {
            self.stream.get_or_insert_default()
        } else {
            self.stream.as_mut().unwrap_or(&mut missing)
        };
        match (name, arguments) {
            ("XADD", ["1-*", fields @ ..]) => {
                stream.entries.insert(stream.next_id, fields.join(" "));
                stream.next_id += 1;
                format!("1-{}", stream.next_id - 1)
            }
            ("XDEL", ids) => count(ids, |id| stream.entries.remove(&sequence(id)).is_some()),
            ("XTRIM", ["MAXLEN", len]) => {
                count(index(len)..stream.entries.len(), |_| stream.entries.pop_first().is_some())
            }
            ("XLEN", []) => stream.entries.len().to_string(),
            ("XRANGE", ["-", "+"]) => join(stream.entries.iter().map(entry)),
            _ => unmodelled(name),
        }
    }

    /// Runs a consumer group command on the stream. `arguments` are those after the group's name.
    fn group(&mut self, name: &str, arguments: &[&str]) -> String {
        match (name, &mut self.stream) {
            ("CREATE", Some(Stream { group: Some(_), .. })) => "BUSYGROUP".into(),
            ("CREATE", stream) => {
                stream.get_or_insert_default().group = Some(Group::default());
                OK.into()
            }
            ("DESTROY", Some(stream)) => flag(stream.group.take().is_some()),
            (_, Some(Stream { group: Some(group), entries, .. })) => group.execute(name, arguments, entries),
            ("DESTROY" | "DELCONSUMER", None) => ERROR.into(),
            ("XACK", _) => "0".into(),
            _ => "NOGROUP".into(),
        }
    }

    fn string(&mut self, name: &str, arguments: &[&str]) -> String {
        let string = &mut self.string;
        match (name, arguments) {
            ("APPEND", [suffix]) => string.extend(suffix.bytes()),
            ("SETRANGE", [offset, part]) => {
                let range = index(offset)..index(offset) + part.len();
                string.resize(string.len().max(range.end), 0);
                string[range].copy_from_slice(part.as_bytes());
            }
            ("STRLEN", []) => {}
            ("SET", [value]) => {
                *string = value.as_bytes().to_vec();
                return OK.into();
            }
            ("SETBIT", [offset, bit]) => {
                let (byte, mask) = (index(offset) / 8, 0x80 >> (index(offset) % 8));
                string.resize(string.len().max(byte + 1), 0);
                let old = string[byte];
                string[byte] = if *bit == "1" { old | mask } else { old & !mask };
                return flag(old & mask != 0);
            }
            ("GET", []) => return or_nil((!string.is_empty()).then(|| text(string))),
            ("GETRANGE", [start, stop]) => return text(&string[ranks(start, stop, string.len())]),
            _ => unmodelled(name),
        }
        string.len().to_string()
    }
}

impl Group {
    fn execute(&mut self, name: &str, arguments: &[&str], entries: &BTreeMap<i64, String>) -> String {
        match (name, arguments) {
            ("XREADGROUP", [consumer, count, key]) => {
                let delivered: Vec<_> = entries.range(self.first_undelivered..).take(index(count)).collect();
                let Some((last, _)) = delivered.last() else { return NIL.into() };
                self.first_undelivered = **last + 1;
                self.pending.extend(delivered.iter().map(|(id, _)| (**id, (*consumer).into())));
                format!("{key} {}", join(delivered.into_iter().map(entry)))
            }
            ("XACK", ids) => count(ids, |id| self.pending.remove(&sequence(id)).is_some()),
            // Claiming a deleted entry only removes it from the pending entries.
            ("XCLAIM", [consumer, "0", id, "JUSTID"]) => {
                let is_claimed = self.pending.remove(&sequence(id)).is_some() && entries.contains_key(&sequence(id));
                self.pending.extend(is_claimed.then(|| (sequence(id), (*consumer).into())));
                join(is_claimed.then_some(id))
            }
            ("DELCONSUMER", [consumer]) => {
                self.pending.extract_if(.., |_, owner| owner == consumer).count().to_string()
            }
            ("XPENDING", []) => self.summary(),
            _ => unmodelled(name),
        }
    }

    fn summary(&self) -> String {
        let Some((first, last)) = self.pending.keys().min().zip(self.pending.keys().max()) else {
            return format!("0 {NIL} {NIL} {NIL}");
        };
        let consumers: BTreeSet<&String> = self.pending.values().collect();
        let counts = consumers.iter().map(|name| format!("{name} {}", count(self.pending.values(), |it| it == *name)));
        format!("{} 1-{first} 1-{last} {}", self.pending.len(), join(counts))
    }
}

/// Bytes as text, with one character for each byte.
pub(super) fn text(bytes: &[u8]) -> String {
    bytes.iter().copied().map(char::from).collect()
}

/// The ranks from `start` to `stop` inclusive, where a negative rank counts from the end.
fn ranks(start: &str, stop: &str, len: usize) -> Range<usize> {
    let absolute = |rank: i64| if rank < 0 { rank + len as i64 } else { rank };
    let end = (absolute(number(stop)) + 1).clamp(0, len as i64);
    absolute(number(start)).clamp(0, end) as usize..end as usize
}

fn entry((id, fields): (&i64, &String)) -> String {
    format!("1-{id} {fields}")
}

fn sequence(id: &str) -> i64 {
    number(&id["1-".len()..])
}

fn number(text: &str) -> i64 {
    text.parse().expect("clients send valid numbers")
}

fn index(text: &str) -> usize {
    text.parse().expect("clients send valid indexes")
}

/// Runs `action` on each item, and replies how often it returned true.
fn count<T>(items: impl IntoIterator<Item = T>, action: impl FnMut(T) -> bool) -> String {
    items.into_iter().map(action).map(usize::from).sum::<usize>().to_string()
}

fn flag(value: bool) -> String {
    u8::from(value).to_string()
}

fn or_nil(value: Option<impl Display>) -> String {
    value.map_or(NIL.into(), |value| value.to_string())
}

fn join(items: impl IntoIterator<Item: Display>) -> String {
    items.into_iter().map(|item| item.to_string()).collect::<Vec<_>>().join(" ")
}

fn unmodelled(command: &str) -> ! {
    panic!("the model does not know this form of {command}")
}
