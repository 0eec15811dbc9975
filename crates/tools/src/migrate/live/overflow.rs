//! Finds out whether the source closed the replication connection because its output buffer for replicas overflowed.
//!
//! The source gives a replica no reason. It only counts such disconnections in `INFO stats`, for all kinds of clients together.

use std::time::{Duration, Instant};

use keyval_client::Client;

use crate::migrate::source::info::Info;
use crate::migrate::source::{Access, strings};

const COUNTER: &str = "client_output_buffer_limit_disconnections";
const SETTING: &str = "client-output-buffer-limit";

/// A disconnection that was counted longer ago than this was that of another client.
const RECENT: Duration = Duration::from_secs(5);

/// Why the source may have closed the connection, with the remedy.
pub enum Diagnosis {
    Overflow(String),
    /// The source is up, but too old to count overflows.
    Possible(String),
    Other,
}

#[derive(Default)]
pub struct OverflowWatch {
    count: Option<u64>,
    increased_at: Option<Instant>,
}

impl OverflowWatch {
    /// Reads the counter. Returns whether the source replied.
    pub fn sample(&mut self, client: &mut Client) -> bool {
        let Ok(info) = Info::fetch(client, "stats") else { return false };
        let count: Option<u64> = info.text(COUNTER).parse().ok();
        if self.count.is_some() && count > self.count {
            self.increased_at = Some(Instant::now());
        }
        self.count = count;
        true
    }

    /// Call this as soon as the connection to `address` is lost.
    pub fn diagnose(&mut self, access: &Access, address: &str) -> Diagnosis {
        let Ok(mut client) = access.connect(address) else { return Diagnosis::Other };
        if !self.sample(&mut client) {
            return Diagnosis::Other;
        }
        let has_overflowed = self.increased_at.take().is_some_and(|time| time.elapsed() < RECENT);
        if !has_overflowed && self.count.is_some() {
            return Diagnosis::Other;
        }
        let limit = replica_limit(&mut client).map(|limit| format!(" (now `{limit}`)")).unwrap_or_default();
        let remedy = format!(
            "raise {SETTING}{limit} to hold the writes made during a snapshot, as in `CONFIG SET {SETTING} \"replica 4gb 0 0\"`, \
             or migrate when there are fewer writes"
        );
        match has_overflowed {
            true => Diagnosis::Overflow(format!(
                "{address} closed the replication connection, because its output buffer for replicas overflowed; {remedy}"
            )),
            false => Diagnosis::Possible(format!("if the log of {address} reports an output buffer limit, {remedy}")),
        }
    }
}

fn replica_limit(client: &mut Client) -> Option<String> {
    let value = strings(client.call(&["CONFIG", "GET", SETTING]).ok()?).pop()?;
    let words: Vec<&str> = str::from_utf8(&value).ok()?.split(' ').collect();
    let class = words.chunks_exact(4).find(|class| matches!(class[0], "slave" | "replica"))?;
    Some(format!("replica {}", class[1..].join(" ")))
}
