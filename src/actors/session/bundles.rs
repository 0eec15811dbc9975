//! Commands for the ranges of other workers are sorted into one [`Bundle`] for each, and their replies put in order again.
//!
//! Nothing else of the session is carried out until all have come back. What a worker could not answer at once goes the long way then, before
//! anything that the client has said later. All commands for one range are in one bundle: so they are applied in the order of their bytes.

use std::time::Duration;

use actix::{AsyncContext, Context, Handler};
use bytes::Buf;

use super::at_once::Done;
use super::{COMMANDS, Session};
use crate::actors::bundle::{Answer, Bundle, Sender};
use crate::actors::post::deliver;
use crate::commands::{Ask, brief_at, errors};
use crate::machines::store::GROUP;
use crate::messages::chain::COPIED;
use crate::types::{Instant, Now};

/// Over the longest that a store lets a write wait, how long a worker may take to send a bundle back.
const GRACE: Duration = Duration::from_secs(1);

/// The bundles of a session that were sent together.
pub(super) struct Bundles {
    since: Instant,
    /// Their commands, in the order in which they came.
    sorted: Vec<Sorted>,
    /// Each at its place, once it has come back.
    back: Vec<Option<Bundle>>,
    /// How many have not.
    out: usize,
}

/// One command.
#[derive(Clone, Copy, Debug)]
struct Sorted {
    /// The place of its bundle.
    bundle: u16,
    writes: bool,
    /// Bytes of the input.
    length: u32,
}

/// A bundle that is still to be made.
#[derive(Clone, Copy, Debug)]
struct Pile {
    worker: usize,
    commands: usize,
    bytes: usize,
}

impl Session {
    /// Hands the commands at the front of the input to the workers that have their ranges, if the first is not of this one.
    pub(super) fn send_bundles(&mut self, input: &[u8], now: Now, context: &mut Context<Self>) -> Done {
        let (sorted, piles, done) = self.sort(input, now);
        // What follows has to wait for them: for a few that is not worth it.
        if sorted.is_empty() || done.bytes < input.len() && sorted.len() < GROUP {
            return Done::default();
        }
        self.round = self.round.wrapping_add(1);
        let (protocol, reads_here) = (self.speaker.protocol(), self.speaker.reads_here());
        let sender = Sender { session: context.address(), round: self.round, protocol, reads_here };
        let usual = self.usual.div_ceil(sorted.len()).min(COPIED);
        let new = |(place, pile): (usize, &Pile)| {
            Bundle::new(sender.clone(), place, (pile.commands, pile.bytes), pile.commands * usual)
        };
        let (mut bundles, mut rest) = (piles.iter().enumerate().map(new).collect::<Vec<_>>(), input);
        for command in &sorted {
            let bytes = rest.split_off(..command.length as usize).expect("it was seen there");
            bundles[usize::from(command.bundle)].commands.extend_from_slice(bytes);
        }
        let back = piles.iter().map(|_| None).collect();
        self.bundles = Some(Box::new(Bundles { since: now.instant, sorted, back, out: piles.len() }));
        let mut own = None;
        for (Pile { worker, .. }, bundle) in piles.into_iter().zip(bundles) {
            match worker == self.worker.number {
                true => own = Some(bundle),
                false => deliver(&self.node.crew().stores[worker], bundle),
            }
        }
        // Last, while the others are at theirs.
        own.into_iter().for_each(|bundle| bundle.carry_out(&self.worker, now));
        done
    }

    /// Sees commands up to the first that no worker of this node is likely to answer at once.
    fn sort(&mut self, input: &[u8], now: Now) -> (Vec<Sorted>, Vec<Pile>, Done) {
        let (mut sorted, mut piles, mut done) = (Vec::new(), Vec::<Pile>::new(), Done::default());
        let store = self.worker.store();
        while self.batch.len() + sorted.len() < COMMANDS
            && let Some((brief, length)) = brief_at(&input[done.bytes..], now.wall_ms)
            && let writes = brief.ask != Ask::Get
            && let Some(worker) = store.worker_for(brief.key, !writes && self.speaker.reads_here())
            // This worker has been asked for the first already.
            && (worker != self.worker.number || !sorted.is_empty())
        {
            sorted.reserve_exact(COMMANDS - sorted.len());
            let place = piles.iter().position(|pile| pile.worker == worker).unwrap_or_else(|| {
                piles.push(Pile { worker, commands: 0, bytes: 0 });
                piles.len() - 1
            });
            piles[place].commands += 1;
            piles[place].bytes += length;
            sorted.push(Sorted { bundle: place as u16, writes, length: length as u32 });
            self.speaker.command = brief.name;
            done.add(length);
        }
        (sorted, piles, done)
    }

    /// Gives up the bundles of a worker that has long stood still.
    pub(super) fn look_after_bundles(&mut self, context: &mut Context<Self>) {
        let longest = self.node.settings.client.park + 2 * self.node.timing().failure_timeout + GRACE;
        if self.bundles.as_ref().is_some_and(|bundles| self.node.now().instant >= bundles.since + longest) {
            self.unpack_bundles(context);
            self.submit(context);
        }
    }

    /// Takes what has come back in the order of the commands. What has not is given up. What is untouched is still to be submitted.
    pub(super) fn unpack_bundles(&mut self, context: &mut Context<Self>) {
        let Some(mut bundles) = self.bundles.take() else { return };
        if bundles.back.iter().flatten().any(|bundle| !bundle.commands.is_empty()) {
            self.speaker.begin(&self.node);
        }
        self.prepare_output();
        for Sorted { bundle, writes, .. } in bundles.sorted {
            match &mut bundles.back[usize::from(bundle)] {
                Some(bundle) => self.unpack_next(bundle, context),
                None => self.batch.ready(self.speaker.protocol(), errors::given_up(writes)),
            }
        }
        self.answered = true;
    }

    fn unpack_next(&mut self, bundle: &mut Bundle, context: &mut Context<Self>) {
        match bundle.answers.pop_front() {
            Some(Answer::Text(length)) if self.batch.is_done() => {
                self.output.extend_from_slice(&bundle.text[..length]);
                bundle.text.advance(length);
            }
            Some(Answer::Text(length)) => self.batch.encoded(bundle.text.split_to(length).freeze(), length),
            Some(Answer::Reply(reply)) => self.batch.ready(bundle.sender.protocol, reply),
            Some(Answer::Awaited) => unreachable!("a bundle comes back when nothing in it waits"),
            None => {
                let words = self.parser.next(&mut bundle.commands).ok().flatten();
                self.on_command(words.expect("what was seen to be a whole command is one"), context);
            }
        }
    }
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
