//! The commands that bring one key of the target up to date, and the replies that they should get.

use bytes::Bytes;
use keyval_client::command;
use keyval_engine::values::Kind;
use keyval_messages::client::Reply;
use keyval_types::RangeId;

/// The most elements in one command. It is even, so that it splits no pair.
pub const MAX_ARGUMENTS: usize = 512;

/// How Redis refuses `XIDMPRECORD` for an entry that was deleted.
pub const ENTRY_IS_GONE: &str = "No such message";

#[derive(Clone, Copy, Debug)]
pub enum Expect {
    Success,
    /// Success, or an error that begins with this text, apart from the code `ERR`. Later parts of an error may quote a key.
    SuccessOr(&'static str),
    Integer(usize),
    /// An array that is not empty.
    Elements,
}

impl Expect {
    pub fn is_met_by(self, reply: &Reply) -> bool {
        match (self, reply) {
            (Self::SuccessOr(text), Reply::Error(why)) => why.strip_prefix("ERR ").unwrap_or(why).starts_with(text),
            (_, Reply::Error(_)) => false,
            (Self::Integer(number), reply) => *reply == Reply::Integer(number as i64),
            (Self::Elements, reply) => matches!(reply, Reply::Array(items) if !items.is_empty()),
            (Self::Success | Self::SuccessOr(_), _) => true,
        }
    }
}

#[derive(Debug)]
pub struct Command {
    /// In RESP.
    pub bytes: Vec<u8>,
    pub expect: Expect,
}

impl Command {
    /// Whether an error says that the target does not have this command, or not yet.
    pub fn is_missing_by(&self, why: &str) -> bool {
        // The lengths of the array and of the name come first.
        let name = self.bytes.split(|byte| *byte == b'\n').nth(2).unwrap_or_default().trim_ascii_end();
        let (name, why) = (String::from_utf8_lossy(name).to_lowercase(), why.to_lowercase());
        why.replace('`', "'").contains(&format!("unknown command '{name}'"))
            || why.contains(&format!("'{name}' needs feature level"))
    }

    /// Leaves out the counters of a stream, which Redis has only from 7.0 on.
    pub fn drop_stream_counters(&mut self) {
        let Ok(Some(arguments)) = keyval_resp::decode(&mut self.bytes[..].into()) else { return };
        let arguments: Vec<Bytes> = super::server::strings(arguments).collect();
        let count = match &arguments[..] {
            [name, ..] if name == "XSETID" => 3,
            [name, action, ..]
                if name == "XGROUP" && (action == "SETID" || action == "CREATE") && arguments.len() > 6 =>
            {
                5
            }
            _ => return,
        };
        self.bytes = command(&arguments[..count]);
    }
}

/// What the target is sent.
#[derive(Clone, Debug, Default)]
pub struct Dialect {
    /// See [`super::server::Server::is_redis_6`].
    pub is_redis_6: bool,
    /// The types whose keys are left out.
    pub skipped: Vec<Kind>,
}

/// What an edit relies on.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Basis {
    /// Nothing: it replaces the key, and may be repeated.
    Nothing,
    /// The value that the target holds.
    Key,
    /// A staging key, in which the value is built.
    Staging,
}

#[derive(Debug)]
pub struct Edit {
    pub range: RangeId,
    pub database: u64,
    pub key: Bytes,
    pub basis: Basis,
    pub commands: Vec<Command>,
}

/// Builds commands that all name one key.
pub struct Commands {
    pub key: Bytes,
    pub list: Vec<Command>,
    /// Whether the target reads our `DUMP` payloads.
    pub may_restore: bool,
}

impl Commands {
    pub fn on(key: Bytes) -> Self {
        Self { key, list: Vec::new(), may_restore: true }
    }

    /// Adds `name key arguments...`. The name may include a subcommand.
    pub fn push(&mut self, name: &str, arguments: &[&[u8]]) -> &mut Command {
        let mut all: Vec<&[u8]> = name.split(' ').map(str::as_bytes).collect();
        all.push(&self.key);
        all.extend(arguments);
        let bytes = command(&all);
        self.list.push(Command { bytes, expect: Expect::Success });
        self.list.last_mut().expect("a command was just added")
    }

    /// Like [`Self::push`], with further arguments that spaces separate in `text`.
    pub fn push_text(&mut self, name: &str, arguments: &[&[u8]], text: &str) -> &mut Command {
        let all: Vec<&[u8]> = arguments.iter().copied().chain(text.split(' ').map(str::as_bytes)).collect();
        self.push(name, &all)
    }

    /// Adds as many `name key arguments... elements...` as the elements need.
    pub fn push_batches(&mut self, name: &str, arguments: &[&[u8]], elements: &[impl AsRef<[u8]>]) {
        for batch in elements.chunks(MAX_ARGUMENTS) {
            let all: Vec<&[u8]> = arguments.iter().copied().chain(batch.iter().map(AsRef::as_ref)).collect();
            self.push(name, &all);
        }
    }

    /// Adds commands that the engine has encoded for this key.
    pub fn extend(&mut self, encoded: impl IntoIterator<Item = Vec<u8>>) {
        self.list.extend(encoded.into_iter().map(|bytes| Command { bytes, expect: Expect::SuccessOr(ENTRY_IS_GONE) }));
    }

    pub fn set_expiry(&mut self, expires_ms: Option<u64>) {
        match expires_ms {
            Some(time) => self.push_text("PEXPIREAT", &[], &time.to_string()),
            None => self.push("PERSIST", &[]),
        };
    }

    /// Replaces `key` with the value that was built, and makes the following commands name `key`.
    pub fn rename_to(&mut self, key: &Bytes) {
        let staging = std::mem::replace(&mut self.key, key.clone());
        self.push("UNLINK", &[]);
        // A hash is gone if all its fields have expired.
        let bytes = command(&[&b"RENAME"[..], &staging, key]);
        self.list.push(Command { bytes, expect: Expect::SuccessOr("no such key") });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::mirror::server::is_temporary;

    #[test]
    fn a_key_that_an_error_quotes_decides_nothing() {
        let is_accepted = |error: &'static str| Expect::SuccessOr("no such key").is_met_by(&Reply::error(error));
        assert!(is_accepted("ERR no such key"));
        assert!(!is_accepted("NOPERM No permissions to access the 'no such key' key"));

        let aborted = |reason: &str| format!("EXECABORT Transaction discarded because of: {reason}");
        assert!(is_temporary(&aborted("OOM command not allowed when used memory > 'maxmemory'.")));
        assert!(!is_temporary(&aborted("NOPERM No permissions to access the 'a BUSY day' key")));
    }
}
