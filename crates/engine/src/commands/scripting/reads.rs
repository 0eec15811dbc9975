//! Reports the keys that a script has read to the session of a `CLIENT TRACKING` client.
//!
//! The session asks for the report in the caller's argument. The script's reply then travels as `[mark, keys, reply]`, so the keys
//! share its fate on every route: inside `EXEC`, from a coordinator, or from the record of a command that is sent again.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_messages::client::Reply;

use crate::commands::{Call, Flags, signal};

/// A simple string, which no data command can take from a stored value.
const MARK: &str = "keyval-script-reads";

/// The limit on one report, counted as the keys plus [`KEY_BYTES`] each. Beyond it the client must drop its whole cache.
const MAX_BYTES: usize = 16 << 20;
const KEY_BYTES: usize = 32;

/// The keys of the read-only commands that a script has called.
#[derive(Debug, Default)]
pub(super) struct Reads {
    keys: BTreeSet<Bytes>,
    bytes: usize,
}

impl Reads {
    pub fn note(&mut self, call: Call<'_>) {
        if !call.command.flags.has(Flags::READONLY) {
            return;
        }
        for key in call.keys() {
            if self.bytes <= MAX_BYTES && !self.keys.contains(key) {
                self.bytes += key.len() + KEY_BYTES;
                self.keys.insert(Bytes::copy_from_slice(key));
            }
        }
    }

    /// Adds the report to a script's reply. An error stays as it is, because clients cache none.
    pub fn attach_to(self, reply: Reply) -> Reply {
        if matches!(reply, Reply::Error(_)) {
            return reply;
        }
        let keys = match self.bytes <= MAX_BYTES {
            true => Reply::Array(self.keys.into_iter().map(Reply::Bulk).collect()),
            false => Reply::Null,
        };
        Reply::Array(vec![Reply::Simple(MARK.into()), keys, reply])
    }
}

/// Keeps the reply of a script that was not asked for a report from being taken for one, in whole or in part.
pub(super) fn quote_marks(reply: &mut Reply) {
    match reply {
        Reply::Simple(text) if *text == MARK => *reply = signal::verbatim(Reply::Simple(MARK.into())),
        Reply::Array(items) => items.iter_mut().for_each(quote_marks),
        _ => {}
    }
}

/// Removes the reports from the reply of a script or of `EXEC`, and appends their keys to `reports`. None stands for too many keys.
pub fn detach_reads(reply: &mut Reply, reports: &mut Vec<Option<Vec<Bytes>>>) {
    let Reply::Array(items) = reply else { return };
    if !matches!(&items[..], [Reply::Simple(mark), _, _] if *mark == MARK) {
        return items.iter_mut().for_each(|item| detach_reads(item, reports));
    }
    let (own, keys) = (items.swap_remove(2), items.swap_remove(1));
    let key = |item: Reply| if let Reply::Bulk(key) = item { Some(key) } else { None };
    reports.push(if let Reply::Array(keys) = keys { keys.into_iter().map(key).collect() } else { None });
    *reply = own;
}

#[cfg(test)]
mod tests {
    use keyval_types::Now;

    use super::*;
    use crate::commands::scripting::with_reads_request;
    use crate::commands::{Args, ChangeLog, Txn};
    use crate::keyspace::Keyspace;
    use keyval_resp::{Protocol, encode_flat};

    fn eval(source: &str) -> Reply {
        let (mut keyspace, mut log) = (Keyspace::new(), ChangeLog::default());
        let request = with_reads_request(None);
        let args: [&[u8]; 5] = [b"EVAL", source.as_bytes(), b"1", b"declared", &request];
        Txn::new(&mut keyspace, &mut log, Now::default()).call(Args(&args))
    }

    #[test]
    fn a_script_reports_the_keys_that_it_reads_and_no_others() {
        let reading = eval("redis.call('set', 'w', 1) redis.call('mget', 'b', 'a', 'b') return #ARGV");
        let (mut exec, mut reports) = (Reply::Array(vec![reading, Reply::ok(), eval("return 7")]), Vec::new());
        detach_reads(&mut exec, &mut reports);
        assert_eq!(exec, Reply::Array(vec![Reply::Integer(0), Reply::ok(), Reply::Integer(7)]));
        assert_eq!(reports, [Some(vec![Bytes::from("a"), Bytes::from("b")]), Some(Vec::new())]);
    }

    #[test]
    fn a_script_cannot_imitate_a_report() {
        let mut keyspace = Keyspace::new();
        let mut log = ChangeLog::default();
        let source = format!("return {{{{{{ok = '{MARK}'}}, {{'key'}}, 7}}}}");
        let args: [&[u8]; 3] = [b"EVAL", source.as_bytes(), b"0"];
        let mut reply = Txn::new(&mut keyspace, &mut log, Now::default()).call(Args(&args));
        let mut reports = Vec::new();
        detach_reads(&mut reply, &mut reports);
        assert!(reports.is_empty());
        let expected = format!("*1\r\n*3\r\n+{MARK}\r\n*1\r\n$3\r\nkey\r\n:7\r\n");
        assert_eq!(encode_flat(&reply, Protocol::Resp2), expected);
    }

    #[test]
    fn an_error_carries_no_report() {
        assert!(matches!(eval("redis.call('get', 'a') error('x')"), Reply::Error(_)));
    }

    #[test]
    fn a_report_beyond_the_limit_names_no_keys() {
        let mut reply = Reads { bytes: MAX_BYTES + 1, ..Reads::default() }.attach_to(Reply::Integer(1));
        let mut reports = Vec::new();
        detach_reads(&mut reply, &mut reports);
        assert_eq!((reply, reports), (Reply::Integer(1), vec![None]));
    }
}
