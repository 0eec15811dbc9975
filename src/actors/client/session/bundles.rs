//! Commands for the ranges of other workers are sorted into one [`Bundle`] for each, and their replies put in order again.
//!
//! Nothing else of the session is carried out until all have come back. What a worker could not answer at once goes the long way then, before
//! anything that the client has said later. All commands for one range are in one bundle: so they are applied in the order of their bytes.
//!
//! An `MGET` is a `GET` for each of its keys. It is answered wholly so or not at all: so only reads follow it among those that are sent together, and
//! unless everything is answered, they all go the long way from it on.

use std::time::Duration;

use std::sync::Arc;

use actix::{AsyncContext, Context, Handler};
use bytes::{Buf, BytesMut};

use super::at_once::Done;
use super::long::PIECE;
use super::{COMMANDS, Session};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::store::bundle::{Answer, Bundle, Sender};
use crate::commands::{brief_at, errors};
use crate::machines::store::GROUP;
use crate::messages::chain::COPIED;
use crate::resp::{self, Protocol};
use crate::types::{Instant, Now};

/// Over the longest that a store lets a write wait, how long a worker may take to send a bundle back.
const GRACE: Duration = Duration::from_secs(1);

/// The bundles of a session that were sent together.
pub(super) struct Bundles {
    since: Instant,
    /// What the client is to be told, in its order.
    sorted: Vec<Sorted>,
    /// The commands from the first `MGET` on, as they came.
    reads: BytesMut,
    /// Each at its place, once it has come back.
    back: Vec<Option<Bundle>>,
    /// How many have not.
    out: usize,
}

/// One reply, or the beginning of one.
#[derive(Clone, Copy, Debug)]
enum Sorted {
    /// The next of the bundle at this place.
    From { bundle: u16, writes: bool },
    /// The next so many are those of an `MGET`.
    Array(u16),
}

/// Commands that have been seen, and not sent yet.
#[derive(Default)]
struct Sorting {
    sorted: Vec<Sorted>,
    piles: Vec<Pile>,
    /// How many bytes a pile is expected to get.
    share: usize,
    done: Done,
    /// Where the first `MGET` begins in the input.
    reads: Option<usize>,
}

/// Those of one worker.
struct Pile {
    worker: usize,
    count: usize,
    commands: BytesMut,
}

impl Sorting {
    /// One more is this worker's. Gives where it is to be put.
    fn add(&mut self, worker: usize, writes: bool) -> &mut BytesMut {
        let place = self.piles.iter().position(|pile| pile.worker == worker).unwrap_or_else(|| {
            self.sorted.reserve_exact(COMMANDS - self.sorted.len());
            self.piles.push(Pile { worker, count: 0, commands: BytesMut::with_capacity(self.share) });
            self.piles.len() - 1
        });
        self.sorted.push(Sorted::From { bundle: place as u16, writes });
        self.piles[place].count += 1;
        &mut self.piles[place].commands
    }
}

impl Session {
    /// Hands the commands at the front of the input to the workers that have their ranges. This one has been asked for the first in vain.
    pub(super) fn send_bundles(&mut self, input: &[u8], now: Now, context: &mut Context<Self>) -> Done {
        let mut sorting = Sorting { share: input.len().min(PIECE) * 3 / 2 / self.node.workers, ..Sorting::default() };
        while let Some(length) = self.sort_next(&input[sorting.done.bytes..], &mut sorting, now) {
            sorting.done.add(length);
        }
        let (Sorting { sorted, piles, done, reads, .. }, me) = (sorting, self.worker.number);
        // What follows has to wait for them: for a few that is not worth it.
        if piles.iter().all(|pile| pile.worker == me) || done.bytes < input.len() && sorted.len() < GROUP {
            return Done::default();
        }
        self.round = self.round.wrapping_add(1);
        let (protocol, reads_here) = (self.speaker.protocol(), self.speaker.reads_here());
        let sender =
            Sender { session: Arc::new(context.address().recipient()), round: self.round, protocol, reads_here };
        let usual = self.usual.div_ceil(sorted.len()).min(COPIED);
        let reads = BytesMut::from(&input[reads.unwrap_or(done.bytes)..done.bytes]);
        let back = piles.iter().map(|_| None).collect();
        self.bundles = Some(Box::new(Bundles { since: now.instant, sorted, reads, back, out: piles.len() }));
        let mut own = None;
        for (place, Pile { worker, count, commands }) in piles.into_iter().enumerate() {
            let bundle = Bundle::new(sender.clone(), place, commands, (count, count * usual));
            if worker == me { own = Some(bundle) } else { deliver(&self.worker.stores[worker], bundle) }
        }
        // Last, while the others are at theirs.
        own.into_iter().for_each(|bundle| bundle.carry_out(&self.worker, now));
        done
    }

    /// Sorts the command that the input begins with, if workers of this node are likely to answer it at once. Gives how many bytes it takes.
    fn sort_next(&mut self, input: &[u8], sorting: &mut Sorting, now: Now) -> Option<usize> {
        let room = COMMANDS.checked_sub(self.batch.len() + sorting.sorted.len() + 1)?;
        let Some((brief, length)) = brief_at(input, now.wall_ms) else { return self.sort_many(input, sorting, room) };
        let writes = brief.ask.writes();
        let worker = self.worker.store().worker_for(brief.key, !writes && self.speaker.reads_here())?;
        if writes && sorting.reads.is_some() || worker == self.worker.number && sorting.sorted.is_empty() {
            return None;
        }
        sorting.add(worker, writes).extend_from_slice(&input[..length]);
        self.speaker.command = brief.name;
        Some(length)
    }

    /// The same for an `MGET` of so many keys at most.
    fn sort_many(&mut self, input: &[u8], sorting: &mut Sorting, most: usize) -> Option<usize> {
        let (keys, length) = self.glance_at_many(input, most)?;
        let (store, here) = (self.worker.store(), self.speaker.reads_here());
        let workers: Vec<usize> = keys.iter().map(|key| store.worker_for(key, here)).collect::<Option<_>>()?;
        sorting.reads.get_or_insert(sorting.done.bytes);
        sorting.sorted.push(Sorted::Array(keys.len() as u16));
        for (key, worker) in keys.into_iter().zip(workers) {
            let commands = sorting.add(worker, false);
            commands.extend_from_slice(b"*2\r\n$3\r\nGET\r\n");
            resp::encode_bytes(Some(key), Protocol::Resp2, commands);
        }
        self.speaker.command = "mget";
        Some(length)
    }

    /// Gives up the bundles of a worker that has long stood still.
    pub(super) fn look_after_bundles(&mut self, context: &mut Context<Self>) {
        let longest = self.worker.store().patience() + GRACE;
        if self.bundles.as_ref().is_some_and(|bundles| self.node.now().instant >= bundles.since + longest) {
            self.unpack_bundles(context);
            self.submit(context);
        }
    }

    /// Takes what has come back in the order of the commands. What has not is given up. What is untouched is still to be submitted.
    pub(super) fn unpack_bundles(&mut self, context: &mut Context<Self>) {
        let Some(mut bundles) = self.bundles.take() else { return };
        let is_whole = bundles.back.iter().all(|bundle| bundle.as_ref().is_some_and(is_whole));
        if !is_whole {
            self.speaker.begin(&self.node);
        }
        self.prepare_output();
        for sorted in bundles.sorted {
            match sorted {
                Sorted::From { bundle, writes } => match &mut bundles.back[usize::from(bundle)] {
                    Some(bundle) => self.unpack_next(bundle, context),
                    None => self.batch.ready(self.speaker.protocol(), errors::given_up(writes)),
                },
                Sorted::Array(count) if is_whole => {
                    self.tell_encoded(|output| resp::encode_array(count.into(), output))
                }
                Sorted::Array(_) => {
                    while !bundles.reads.is_empty() {
                        self.go_the_long_way(&mut bundles.reads, context);
                    }
                    break;
                }
            }
        }
        self.answered = true;
    }

    fn unpack_next(&mut self, bundle: &mut Bundle, context: &mut Context<Self>) {
        match bundle.answers.pop_front() {
            Some(Answer::Text(length)) => {
                self.tell_encoded(|output| output.extend_from_slice(&bundle.text[..length]));
                bundle.text.advance(length);
            }
            Some(Answer::Reply(reply)) => self.batch.ready(bundle.sender.protocol, reply),
            Some(Answer::Awaited) => unreachable!("a bundle comes back when nothing in it waits"),
            None => self.go_the_long_way(&mut bundle.commands, context),
        }
    }

    /// Appends bytes to the replies: behind those that wait, if any do.
    fn tell_encoded(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        if self.batch.is_done() {
            return encode(&mut self.output);
        }
        let mut bytes = BytesMut::new();
        encode(&mut bytes);
        let held = bytes.capacity();
        self.batch.encoded(bytes.freeze(), held);
    }

    /// With the first of these commands.
    fn go_the_long_way(&mut self, commands: &mut BytesMut, context: &mut Context<Self>) {
        let words = self.parser.next(commands).ok().flatten();
        self.on_command(words.expect("what was seen to be a whole command is one"), context);
    }
}

/// Whether all of it was answered, and by nothing so long that an `MGET` may have to be refused for it.
fn is_whole(bundle: &Bundle) -> bool {
    let is_long = |answer: &Answer| matches!(answer, Answer::Reply(reply) if reply.weight() > PIECE);
    bundle.commands.is_empty() && !bundle.answers.iter().any(is_long)
}

impl Handler<Bundle> for Session {
    type Result = ();

    fn handle(&mut self, bundle: Bundle, context: &mut Context<Self>) {
        let Some(bundles) = self.bundles.as_mut().filter(|_| bundle.sender.round == self.round) else { return };
        let place = bundle.place;
        bundles.back[place] = Some(bundle);
        bundles.out -= 1;
        if bundles.out == 0 {
            self.unpack_bundles(context);
            self.submit(context);
        }
    }
}
