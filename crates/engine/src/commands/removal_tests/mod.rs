//! Commands that remove many elements: what they write, and what readers of their records see.

mod costs;
mod model;

use bytes::Bytes;
use keyval_messages::chain::Change;
use keyval_messages::client::Reply;
use keyval_types::{Now, Sequence};

use super::{Executed, Options, execute_with};
use crate::keyspace::{Amount, Keyspace};

/// A keyspace, and all writes that it has applied.
#[derive(Clone, Default)]
struct Head {
    keyspace: Keyspace,
    options: Options,
    wall_ms: u64,
    writes: Vec<Vec<Change>>,
}

impl Head {
    fn without_deferral(self) -> Self {
        Self { options: Options { defers_writes: false, ..self.options }, ..self }
    }

    /// Runs a command and rolls it back.
    fn attempt(&mut self, line: &str) -> Executed {
        let arguments: Vec<Bytes> = line.split_whitespace().map(|word| word.to_owned().into()).collect();
        execute_with(self.options, &mut self.keyspace, Now { wall_ms: self.wall_ms, ..Now::default() }, &arguments)
    }

    fn run(&mut self, line: &str) -> Reply {
        let Executed { reply, changes } = self.attempt(line);
        self.commit(changes);
        reply
    }

    /// Runs a command that must succeed, and returns the number of its changes.
    #[track_caller]
    fn write(&mut self, line: &str) -> usize {
        let reply = self.run(line);
        assert!(!matches!(reply, Reply::Error(_)), "{line:.60}: {reply:?}");
        self.writes.last().map_or(0, Vec::len)
    }

    fn commit(&mut self, changes: Vec<Change>) {
        changes.iter().for_each(|change| self.keyspace.apply(change));
        self.writes.push(changes);
        self.keyspace.note_write(Sequence(self.writes.len() as u64));
    }

    fn sweep(&mut self, keys: usize) {
        self.commit(self.keyspace.sweep(Amount { keys, bytes: usize::MAX }));
    }
}

/// A pattern once for each number, which takes the place of `#`.
fn repeated(pattern: &str, numbers: impl IntoIterator<Item = usize>) -> String {
    numbers.into_iter().map(|number| pattern.replace('#', &number.to_string())).collect()
}
