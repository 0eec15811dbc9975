//! Copies all ranges while clients keep writing, and then takes a *cut*: a snapshot that is consistent across ranges.
//!
//! Each `MESH FOLLOW` returns a page of a range's keys and the writes since the previous page, so the copy is always exact as of one
//! stamp. A fully copied range is polled for new writes, before they fall out of its head's backlog.
//!
//! For the cut, client writes are paused in the whole mesh, and all heads are asked twice for their stamps. If every head reports the
//! same pause both times, then all were paused at one instant between the two replies. So the cut never contains a write without those
//! that preceded it. Writes resume immediately, and the changes up to the reported stamps are fetched afterwards. The pause expires by
//! itself if this process dies or is too slow.
//!
//! A key moves to or from its key group in a cross-range transaction, and a cut splits none (guard T13 in docs/internals/protocol.md). So a cut
//! has each key once, provided that it has every range that existed when the pause began.

use std::collections::BTreeMap;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_messages::follow::{FollowReply, HeadPosition, follow_command};
use keyval_messages::status::Status;
use keyval_os::clock::wall_ms;
use keyval_types::{RangeId, Stamp};
use keyval_wire::codec;

use super::Failure;
use super::connection::Connection;
use super::folder::Data;

/// The number of pages of keys requested together. It is small, so that client commands do not queue behind them.
const PAGES_PER_REQUEST: usize = 8;
/// The number of ranges polled together for new writes. These replies are small.
const POLLS_PER_REQUEST: usize = 64;
/// The longest time between two polls of a range. A head keeps only its last few thousand writes (its backlog) for such polls.
const MAX_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A range that is written faster than this is polled more often.
const BUSY_BYTES_PER_SECOND: f64 = 64e3;
/// The most times that a heavily written range is polled while client writes are paused.
const MAX_POLLS_IN_PAUSE: usize = 8;
/// The backup fails once the ranges' copies have restarted more often than this on average.
const MAX_RESTARTS_PER_RANGE: usize = 5;
/// How long all heads may take to confirm the pause.
const PAUSE_CONFIRM_TIMEOUT: Duration = Duration::from_millis(800);
/// The time between two checks whether the node has learned of the pause.
const PAUSE_POLL: Duration = Duration::from_millis(2);
/// The pause expires after this many milliseconds, so that a tool that dies holds up no write for longer.
const PAUSE_MS: &str = "1000";
/// How long a range may go without replying, for example because it has no head.
const RANGE_TIMEOUT: Duration = Duration::from_secs(60);
/// How many times the backup pauses client writes for a consistent snapshot before it gives up.
const MAX_CUT_ATTEMPTS: u32 = 10;
/// Client writes are paused only if all heads first answer within this time, multiplied by the number of the attempt.
const MAX_HEAD_LATENCY: Duration = Duration::from_millis(200);

/// Receives progress reports during a copy.
pub trait CopyObserver {
    /// Reports the number of fully copied ranges and the bytes received so far.
    fn copied(&self, ranges: usize, bytes: u64);
    /// Reports something that the user should know, such as a retry.
    fn notice(&self, what: &str);
}

/// A snapshot position that is consistent across all ranges.
pub struct Cut {
    /// The last write of each range.
    stamps: Vec<Stamp>,
    /// When the snapshot was taken, in Unix milliseconds.
    pub wall_ms: u64,
    /// How long client writes were paused.
    pub paused: Duration,
}

/// A copy of a mesh in progress.
pub struct Copier<'a, P> {
    connection: &'a mut Connection,
    data: &'a mut Data,
    progress: P,
    followed: Instant,
    /// The heavily written ranges, each with when that was last seen. They are polled often, so that their backlogs do not overflow.
    busy: BTreeMap<RangeId, Instant>,
    /// When each range last replied.
    last_polled: BTreeMap<RangeId, Instant>,
    /// How often the copy of a range had to restart, summed over all ranges.
    restarts: usize,
    /// Whether a range's copy restarted after the snapshot position was fixed, so that its state at that position is gone.
    lost: bool,
    bytes: u64,
}

impl<'a, P: CopyObserver> Copier<'a, P> {
    /// Starts a copy, or resumes the one in `data`.
    pub fn new(connection: &'a mut Connection, data: &'a mut Data, progress: P) -> Self {
        Self {
            connection,
            data,
            progress,
            followed: Instant::now(),
            busy: BTreeMap::new(),
            last_polled: BTreeMap::new(),
            restarts: 0,
            lost: false,
            bytes: 0,
        }
    }

    /// Copies all ranges and takes a consistent snapshot (a cut). On success the data file holds every range exactly as of it.
    ///
    /// # Errors
    /// When the mesh is unavailable for too long, or the disk fails.
    pub fn run(&mut self) -> Result<Cut, Failure> {
        for tries in 1..=MAX_CUT_ATTEMPTS {
            if !self.prepare(MAX_HEAD_LATENCY * tries)? {
                self.progress.notice("ranges are moving, so client writes would be paused for too long; retrying");
                thread::sleep(MAX_POLL_INTERVAL); // polling interval
                continue;
            }
            let Some(cut) = self.cut()? else {
                self.progress.notice("not all heads paused in time; client writes have resumed; retrying");
                thread::sleep(MAX_POLL_INTERVAL * tries); // polling interval
                continue;
            };
            if self.complete(&cut)? {
                return Ok(cut);
            }
            self.progress.notice("a range's copy restarted while writes were paused; retrying");
        }
        Err(Failure::NoCut)
    }

    /// Copies all ranges, including those that are created meanwhile. Returns whether all heads then answer within this time.
    fn prepare(&mut self, limit: Duration) -> Result<bool, Failure> {
        loop {
            let known = self.data.ranges();
            self.catch_up()?;
            let are_fast = self.heads_reply_within(limit)?;
            if self.data.ranges() == known {
                return Ok(are_fast);
            }
        }
    }

    fn all(&self) -> impl Iterator<Item = RangeId> + use<P> {
        (0..self.data.ranges()).map(|range| RangeId(range as u16))
    }

    fn is_copied(&self, range: RangeId) -> bool {
        self.data.place(range).is_some_and(|place| place.after.is_none())
    }

    /// Copies until every range has all its keys and lags only slightly.
    fn catch_up(&mut self) -> Result<(), Failure> {
        loop {
            self.copy_all()?;
            // The first poll fetches the writes made during the copy, and the second those made during the first poll.
            self.follow_all()?;
            self.follow_all()?;
            // If a range was polled so late that its head no longer had the missed writes, its copy has restarted. Then loop
            // again.
            if self.all().all(|range| self.is_copied(range)) {
                return Ok(());
            }
        }
    }

    fn copy_all(&mut self) -> Result<(), Failure> {
        let mut answered = Instant::now();
        loop {
            let left: Vec<RangeId> = self.all().filter(|range| !self.is_copied(*range)).collect();
            self.progress.copied(self.data.ranges() - left.len(), self.bytes);
            let Some(pieces) = left.chunks(PAGES_PER_REQUEST).next() else { return Ok(()) };
            if self.fetch(pieces, None)? {
                answered = Instant::now();
            } else if answered.elapsed() > RANGE_TIMEOUT {
                // The connection's own timeout does not cover this, because other ranges may keep replying.
                return Err(Failure::RangeTimeout(pieces[0]));
            }
            self.follow_busy()?;
            if self.followed.elapsed() > MAX_POLL_INTERVAL {
                self.follow_all()?;
            }
        }
    }

    /// Polls every fully copied range for new writes.
    fn follow_all(&mut self) -> Result<(), Failure> {
        let whole: Vec<RangeId> = self.all().filter(|range| self.is_copied(*range)).collect();
        for ranges in whole.chunks(POLLS_PER_REQUEST) {
            self.fetch(ranges, None)?;
            self.follow_busy()?;
        }
        self.followed = Instant::now();
        Ok(())
    }

    /// Polls the heavily written ranges.
    fn follow_busy(&mut self) -> Result<(), Failure> {
        // Clients write in bursts, so a range counts as busy for a while after it goes quiet.
        self.busy.retain(|_, seen| seen.elapsed() < MAX_POLL_INTERVAL);
        let busy: Vec<RangeId> = self.busy.keys().copied().filter(|range| self.is_copied(*range)).collect();
        busy.chunks(POLLS_PER_REQUEST).try_for_each(|ranges| self.fetch(ranges, None).map(drop))
    }

    /// Sends one `MESH FOLLOW` for each range, fetching no writes beyond the positions in `stamps` if given. Returns whether any
    /// range replied.
    fn fetch(&mut self, ranges: &[RangeId], stamps: Option<&[Stamp]>) -> Result<bool, Failure> {
        let (count, mut answered) = (self.data.ranges(), false);
        let args = |range: &RangeId| {
            let last = stamps.map(|stamps| stamps[usize::from(range.0)].sequence);
            follow_command(*range, self.data.place(*range), last)
        };
        let commands: Vec<Vec<Bytes>> = ranges.iter().map(args).collect();
        for (range, reply) in ranges.iter().zip(self.connection.read_all::<FollowReply>(&commands)?) {
            let Some(reply) = reply else { continue };
            answered = true;
            let before = self.data.length();
            self.restarts += usize::from(reply.anew && self.data.place(*range).is_some());
            self.lost |= reply.anew && stamps.is_some();
            self.data.add(*range, &reply)?;
            let bytes = self.data.length() - before;
            self.bytes += bytes;
            let since_last_poll = self
                .last_polled
                .insert(*range, Instant::now())
                .map_or(MAX_POLL_INTERVAL, |last_polled| last_polled.elapsed());
            if reply.behind > 0 || bytes as f64 > BUSY_BYTES_PER_SECOND * since_last_poll.as_secs_f64() {
                self.busy.insert(*range, Instant::now());
            }
        }
        if self.restarts > MAX_RESTARTS_PER_RANGE * count { Err(Failure::TooBusy) } else { Ok(answered) }
    }

    /// Whether all heads answer within this time.
    fn heads_reply_within(&mut self, limit: Duration) -> Result<bool, Failure> {
        let started = Instant::now();
        Ok(!self.heads()?.is_empty() && started.elapsed() <= limit)
    }

    /// Pauses client writes just long enough to learn the last write of every head. `None` if not all heads paused in time.
    fn cut(&mut self) -> Result<Option<Cut>, Failure> {
        self.follow_busy()?;
        let started = Instant::now();
        self.lost = false;
        if let Err(error) = self.connection.call(&["MESH", "PAUSE", PAUSE_MS]) {
            // The pause may have taken effect despite the error.
            let _ = self.connection.call(&["MESH", "RESUME", "BRIEF"]);
            let notice = format!("could not pause client writes: {error}");
            self.connection.wait(error)?;
            self.progress.notice(&notice);
            return Ok(None);
        }
        let stamps = self.stamps_in_pause(started + PAUSE_CONFIRM_TIMEOUT);
        let taken = if let Ok(Some(stamps)) = &stamps { self.fetch_busy(stamps) } else { Ok(()) };
        // Resume client writes whatever the outcome. If this command is lost, the snapshot stays valid and the pause expires by
        // itself.
        if let Err(error) = self.connection.call(&["MESH", "RESUME", "BRIEF"]) {
            self.progress.notice(&format!(
                "could not resume client writes; they resume automatically after {PAUSE_MS} ms: {error}"
            ));
        }
        let paused = started.elapsed();
        let wall_ms = wall_ms();
        taken?;
        Ok(stamps?.map(|stamps| Cut { stamps, wall_ms, paused }))
    }

    /// Fetches the last writes of heavily written ranges during the pause, because their heads would discard them soon after it.
    fn fetch_busy(&mut self, stamps: &[Stamp]) -> Result<(), Failure> {
        for _ in 0..MAX_POLLS_IN_PAUSE {
            let applied = |range: &RangeId| self.data.place(*range).map(|place| place.applied);
            let is_missing = |range: &RangeId| applied(range) != Some(stamps[usize::from(range.0)]);
            let missing: Vec<RangeId> = self.busy.keys().copied().filter(is_missing).collect();
            if self.lost || missing.is_empty() || missing.len() > POLLS_PER_REQUEST {
                break;
            }
            self.fetch(&missing, Some(stamps))?;
        }
        Ok(())
    }

    fn stamps_in_pause(&mut self, deadline: Instant) -> Result<Option<Vec<Stamp>>, Failure> {
        let mut before = None;
        // The node asks the heads of the ranges in its own dictionary. That has all earlier ranges once it has the pause.
        let mut knows_all_ranges = false;
        while Instant::now() < deadline {
            if !knows_all_ranges {
                knows_all_ranges = self.node_knows_pause();
                continue;
            }
            let heads = self.heads()?;
            let pause = heads.first().and_then(|head| head.paused);
            let paused = pause.filter(|_| heads.iter().all(|head| head.paused == pause));
            if paused.is_some() && paused == before {
                return Ok(Some(heads.into_iter().map(|head| head.applied).collect()));
            }
            before = paused;
        }
        Ok(None)
    }

    fn node_knows_pause(&mut self) -> bool {
        let status = super::json::<Status>(self.connection, "STATUS");
        let is_paused = status.is_ok_and(|status| status.problems.iter().any(|it| it.code == "writes-paused"));
        if !is_paused {
            thread::sleep(PAUSE_POLL); // polling interval
        }
        is_paused
    }

    /// Asks every head for its last write and whether it is paused. Empty if some range cannot reply now.
    fn heads(&mut self) -> Result<Vec<HeadPosition>, Failure> {
        let heads = match self.connection.call(&["MESH", "STAMPS"]) {
            Ok(Reply::Array(heads)) => heads,
            Ok(other) => return Err(Failure::BadReply(format!("{other:?}"))),
            Err(error) => return self.connection.wait(error).map(|()| Vec::new()),
        };
        // A database or a key group may have been created since the backup began. Its range must be copied before a cut counts.
        self.data.include(heads.len());
        if heads.len() != self.data.ranges() {
            return Ok(Vec::new());
        }
        let head = |reply| match reply {
            Reply::Bulk(bytes) => codec::decode(&bytes).map_err(|error| Failure::BadReply(error.to_string())),
            other => Err(Failure::BadReply(format!("{other:?}"))),
        };
        heads.into_iter().map(head).collect()
    }

    /// Fetches the remaining writes up to the snapshot position `cut`. Returns false if a range's state there is no longer
    /// available.
    fn complete(&mut self, cut: &Cut) -> Result<bool, Failure> {
        let stamp = |range: RangeId| cut.stamps[usize::from(range.0)];
        loop {
            let applied = |range: RangeId| self.data.place(range).map(|place| place.applied);
            let is_right = |range: &RangeId| self.is_copied(*range) && applied(*range) == Some(stamp(*range));
            let missing: Vec<RangeId> = self.all().filter(|range| !is_right(range)).collect();
            let is_lost = |range: &RangeId| !self.is_copied(*range) || applied(*range) > Some(stamp(*range));
            if self.lost || missing.iter().any(is_lost) {
                return Ok(false);
            }
            let Some(next) = missing.chunks(POLLS_PER_REQUEST).next() else { return Ok(true) };
            self.fetch(next, Some(&cut.stamps))?;
        }
    }
}

#[cfg(test)]
mod tests {
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};

    use bytes::BytesMut;
    use keyval_messages::chain::{Change, Value};
    use keyval_messages::follow::FollowPosition;
    use keyval_messages::status::{NodeCounts, RangeCounts};
    use keyval_resp::{self as resp, Protocol};
    use keyval_types::{Epoch, MeshId, Sequence};
    use serde_json::json;

    use super::*;

    struct Quiet;

    impl CopyObserver for Quiet {
        fn copied(&self, _: usize, _: u64) {}
        fn notice(&self, _: &str) {}
    }

    /// A fake head of a single range, which returns its two keys one page at a time. Just before the first pause its buffer of
    /// recent writes overflows, so the copy must restart.
    struct Head {
        applied: Sequence,
        paused: bool,
        pauses: usize,
    }

    impl Head {
        fn stamp(&self) -> Stamp {
            Stamp { epoch: Epoch(1), sequence: self.applied }
        }

        fn answer(&mut self, args: &[String]) -> Reply {
            let args: Vec<&str> = args.iter().map(String::as_str).collect();
            match args[..] {
                ["MESH", "STAMPS"] => {
                    let head = HeadPosition { applied: self.stamp(), paused: self.paused.then_some((1, 1)) };
                    return Reply::Array(vec![Reply::bulk(codec::encode(&head))]);
                }
                ["MESH", "PAUSE", _] => {
                    self.applied = if self.pauses == 0 { self.applied.next() } else { self.applied };
                    (self.paused, self.pauses) = (true, self.pauses + 1);
                }
                ["MESH", "STATUS"] => {
                    let paused = json!({"code": "writes-paused", "grave": false, "what": "", "doing": ""});
                    let status = json!({
                        "me": {"id": "1", "name": "n1"}, "state": "up", "term": 1, "version": 1, "well": true,
                        "nodes": NodeCounts::default(), "ranges": RangeCounts::default(),
                        "problems": Vec::from_iter(self.paused.then_some(paused)),
                    });
                    return Reply::bulk(status.to_string());
                }
                ["MESH", "RESUME", "BRIEF"] => self.paused = false,
                ["MESH", "FOLLOW", _, ref place @ ..] => return Reply::bulk(codec::encode(&self.follow(place))),
                _ => panic!("{args:?}"),
            }
            Reply::ok()
        }

        fn follow(&self, place: &[&str]) -> FollowReply {
            let reply = |anew, key: Option<&'static str>, after: Option<&'static str>| {
                let value = Value { data: "v".into(), expires_ms: None };
                let changes = key.map(|key| Change::Put(key.into(), value)).into_iter().collect();
                FollowReply {
                    anew,
                    changes,
                    place: FollowPosition { applied: self.stamp(), after: after.map(Bytes::from), in_elements: false },
                    behind: 0,
                }
            };
            match place {
                [_, sequence, rest @ ..] if *sequence == self.applied.to_string() => match rest {
                    ["AFTER", _] => reply(false, Some("second"), None),
                    _ => reply(false, None, None),
                },
                _ => reply(true, Some("first"), Some("first")),
            }
        }

        fn serve(mut self, mut stream: TcpStream) -> usize {
            let (mut input, mut bytes) = (BytesMut::new(), [0; 4096]);
            loop {
                while let Some(Reply::Array(args)) = resp::decode(&mut input).expect("a command") {
                    let arg = |arg| match arg {
                        Reply::Bulk(arg) => String::from_utf8(arg.into()).expect("text"),
                        other => panic!("{other:?}"),
                    };
                    let (mut output, args) = (BytesMut::new(), args.into_iter().map(arg).collect::<Vec<_>>());
                    resp::encode(&self.answer(&args), Protocol::Resp2, &mut output);
                    stream.write_all(&output).expect("the client reads");
                }
                match stream.read(&mut bytes).expect("the client writes") {
                    0 => return self.pauses,
                    count => input.extend_from_slice(&bytes[..count]),
                }
            }
        }
    }

    #[test]
    fn a_cut_is_retried_if_the_copy_of_a_range_restarts_after_it() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let at = listener.local_addr().unwrap().to_string();
        let head = Head { applied: Sequence(5), paused: false, pauses: 0 };
        let serving = thread::spawn(move || head.serve(listener.accept().unwrap().0));
        let folder = tempfile::tempdir().unwrap();
        let mut data = Data::begin(folder.path(), MeshId(1), 1).unwrap();
        let mut connection = Connection::new(&at, None);
        Copier::new(&mut connection, &mut data, Quiet).run().unwrap();
        let keyspace = data.read(RangeId(0)).unwrap();
        assert!(keyspace.peek(b"first").is_some() && keyspace.peek(b"second").is_some(), "{} keys", keyspace.len());
        drop(connection);
        assert_eq!(serving.join().unwrap(), 2, "the cut was tried again");
    }
}
