//! The data whose memory is measured: a sample of real values, repeated under new keys or ids.

use std::path::Path;

use bytes::Bytes;
use keyval_client::{Client, command};
use keyval_messages::client::Reply;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use crate::load::protocol::key_name;
use crate::machine::Cores;
use crate::resident::{connect, send};
use crate::servers::{self, Folder, Peer};

const LAUNCHER: &str = "tests/programs/run.sh";

/// How many items are read back.
const CHECKED_ITEMS: usize = 1_000;

pub(super) enum Dataset {
    Strings(Vec<Bytes>),
    /// The fields and values of each job's hash, alternating.
    BullMq(Vec<Vec<Bytes>>),
    /// Each message, with the id of its task.
    Celery(Vec<(String, String)>),
}

impl Dataset {
    /// Lets BullMQ add jobs. None if it is not installed.
    pub fn of_bullmq(jobs: u32, folder: &Folder, cores: &Cores) -> Result<Option<Self>, String> {
        let Some(peer) = produce("tests/programs/javascript/bullmq_backlog.js", jobs, folder, cores)? else {
            return Ok(None);
        };
        let mut client = connect(&peer)?;
        let hashes = (1..=jobs).map(|id| strings(&mut client, &["HGETALL", &job_key(id)]));
        Ok(Some(Self::BullMq(hashes.collect::<Result<_, _>>()?)))
    }

    /// Lets Celery send tasks. None if it is not installed.
    pub fn of_celery(tasks: u32, folder: &Folder, cores: &Cores) -> Result<Option<Self>, String> {
        let Some(peer) = produce("tests/programs/python/celery_backlog.py", tasks, folder, cores)? else {
            return Ok(None);
        };
        let mut messages = Vec::new();
        for message in strings(&mut connect(&peer)?, &["LRANGE", "celery", "0", "-1"])? {
            let json: serde_json::Value = serde_json::from_slice(&message).map_err(|error| error.to_string())?;
            let id = json["headers"]["id"].as_str().ok_or("a message of Celery has no id")?;
            messages.push((String::from_utf8_lossy(&message).into_owned(), id.to_owned()));
        }
        Ok(Some(Self::Celery(messages)))
    }

    pub fn write(&self, peer: &Peer, count: u32) -> Result<(), String> {
        let commands = (0..count).flat_map(|number| self.commands(number));
        send(peer, commands, |reply| matches!(reply, Reply::Simple(_) | Reply::Integer(1..)))
    }

    fn commands(&self, number: u32) -> Vec<Vec<u8>> {
        match self {
            Self::Strings(values) => vec![command(&[&b"SET"[..], &key_name(number), &repeated(values, number)[..]])],
            Self::BullMq(jobs) => vec![
                command(&[&["HSET".into(), job_key(number).into()], &repeated(jobs, number)[..]].concat()),
                command(&["LPUSH", "bull:orders:wait", &number.to_string()]),
            ],
            Self::Celery(messages) => vec![command(&["LPUSH", "celery", &message(messages, number)])],
        }
    }

    /// Compares a sample of what the server holds with what was written.
    pub fn check(&self, peer: &Peer, count: u32) -> Result<(), String> {
        let client = &mut connect(peer)?;
        for number in (0..count).step_by((count as usize).div_ceil(CHECKED_ITEMS)) {
            let is_equal = match self {
                Self::Strings(values) => {
                    strings(client, &["MGET", &String::from_utf8_lossy(&key_name(number))])?[0]
                        == repeated(values, number)
                }
                Self::BullMq(jobs) => {
                    let read = strings(client, &["HGETALL", &job_key(number)])?;
                    let written = repeated(jobs, number);
                    read.len() == written.len() && written.chunks(2).all(|pair| read.chunks(2).any(|it| it == pair))
                }
                Self::Celery(messages) => {
                    let index = (count - 1 - number).to_string();
                    strings(client, &["LRANGE", "celery", &index, &index])?[0] == message(messages, number)
                }
            };
            if !is_equal {
                return Err(format!("{} has other contents for item {number} than were written", peer.name));
            }
        }
        Ok(())
    }
}

pub(super) fn repeated<T>(sample: &[T], number: u32) -> &T {
    &sample[number as usize % sample.len()]
}

fn job_key(id: u32) -> String {
    format!("bull:orders:{id}")
}

/// A message of the sample, under a new random id of the same form.
fn message(messages: &[(String, String)], number: u32) -> String {
    let (text, id) = repeated(messages, number);
    let mut random = ChaCha8Rng::seed_from_u64(number.into());
    let redraw = |old| if old == '-' { old } else { char::from(b"0123456789abcdef"[random.gen_range(0..16)]) };
    text.replace(id, &id.chars().map(redraw).collect::<String>())
}

/// A new node, to which a program has added `count` jobs. None if the program or its library is missing.
fn produce(program: &str, count: u32, folder: &Folder, cores: &Cores) -> Result<Option<Peer>, String> {
    let run = |arguments: &[&str]| servers::run(Path::new(LAUNCHER), arguments, folder, super::TIMEOUT);
    if run(&["--check", program]).is_err() {
        return Ok(None);
    }
    let peer = servers::alone(None, folder, &super::PACKED, cores)?;
    run(&[program, &format!("redis://{}", peer.addresses[0]), &count.to_string()])?;
    Ok(Some(peer))
}

/// The reply to a command that must return one or more strings.
fn strings(client: &mut Client, arguments: &[&str]) -> Result<Vec<Bytes>, String> {
    let unexpected = |reply| format!("{} returned {reply:?}", arguments.join(" "));
    let string = |item| match item {
        Reply::Bulk(bytes) => Ok(bytes),
        other => Err(unexpected(other)),
    };
    match client.call(arguments).map_err(|error| error.to_string())? {
        Reply::Array(items) if !items.is_empty() => items.into_iter().map(string).collect(),
        other => Err(unexpected(other)),
    }
}
