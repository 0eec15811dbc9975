//! One client's connection: its bytes to commands, their replies to bytes, in order.
//!
//! All commands that came in one read are one batch. What the connection itself knows is answered at once; what concerns keys
//! goes to the door of this thread as one message, or in parts if it has thousands of words. While a batch is out nothing more
//! is read: the client's next commands wait in the operating system's buffers, so a client that reads has us hold one batch at most,
//! and a client that sends faster than the mesh answers is slowed down rather than refused. Writing does not wait for reading:
//! what is known is written at once (but for what goes with bundles), and a reader that does not read is cut off by a limit and a deadline. Until then what it says is
//! kept (`ahead`).
//!
//! Most commands need none of that: `at_once` answers them before they are even taken out of the buffer, or has another worker do so (`bundles`).

mod ahead;
mod at_once;
mod batch;
mod bundles;
mod draining;
mod long;
mod reading;
mod running;
mod shelf;

use std::cell::RefCell;
use std::io;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context as Task, Poll};
use std::time::Duration;

use actix::{Actor, ActorContext, ActorFuture, Addr, AsyncContext, Context, Handler, Message};
use bytes::{Buf, BytesMut};

use crate::actors::client::gateway::{Ended, Gateway};
use crate::actors::client::router::{Answers, Router, Submit};
use crate::actors::runtime::mailbox::deliver;
use crate::actors::runtime::read_batching::{self, ClientActivity};
use crate::actors::state::client_memory::STEP;
use crate::actors::state::clients::Client;
use crate::actors::state::messages::Evict;
use crate::actors::state::node::{CLIENT_DRAIN_TIME, Node};
use crate::actors::store::waiting::Tray;
use crate::actors::store::worker::{Use, Worker};
use crate::io::streams::{Reader, Stream, Writer};
use crate::messages::client::Reply;
use crate::resp::{Parser, ProtocolError};
use crate::types::Now;
use ahead::Ahead;
use at_once::Done;
use batch::Batch;
use bundles::Bundles;
use draining::Draining;
use reading::Reading;
use running::Speaker;
pub use shelf::Shelf;

/// So many commands, or requests to ranges, are one batch at most: what a client that asks for large values and does not
/// read them has us hold.
const COMMANDS: usize = 256;

/// No more commands are carried out while so much waits to be written.
const UNREAD: usize = 256 << 10;

/// So many times that much is written in a turn, however fast the client reads.
const ROUNDS: usize = 4;

/// Answers that are longer do not wait until others have been heard.
const BRIEF: usize = 16 << 10;

/// Commands of more bytes have come in many reads, into a buffer that grew for them.
const LONG: usize = 128 << 10;

/// Between the parts of a batch of very many words. The runtime makes a millisecond of it.
const BETWEEN: Duration = Duration::from_micros(100);

/// How long a new connection may say nothing.
const FIRST: Duration = Duration::from_secs(60);

/// How long a client may take over one command, and over reading what it is told, without any progress.
const STALLED: Duration = Duration::from_secs(30);

/// The same while more than `client.output_limit` waits for it.
const HURRIED: Duration = Duration::from_secs(1);

/// How long a client that is told goodbye may take to hear it.
const GOODBYE: Duration = Duration::from_secs(1);

/// The client's deadline was over when the gateway looked.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct Overdue;

/// This node ends: tell the client what is known, and close.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct Part;

/// The answer to a command that another actor carries out.
#[derive(Debug, Message)]
#[rtype(result = "()")]
pub(crate) struct Later {
    place: usize,
    reply: Reply,
}

/// The actor of one connection.
pub struct Session {
    node: Arc<Node>,
    client: Arc<Client>,
    door: Addr<Router>,
    gateway: Addr<Gateway>,
    reader: Option<Reader>,
    /// None once nothing more will be written.
    writer: Option<Writer>,
    parser: Parser,
    input: BytesMut,
    /// What follows the input.
    ahead: Ahead,
    /// Input that was read may hold a whole command.
    unparsed: bool,
    batch: Batch,
    /// What workers have been handed. It follows the batch.
    bundles: Option<Box<Bundles>>,
    /// How often they have been.
    round: u32,
    /// Bytes of the input that became the commands of the batch.
    parsed: usize,
    /// What this client was last said to hold (`actors::state::client_memory`).
    held: usize,
    speaker: Speaker,
    shelf: Rc<RefCell<Shelf>>,
    worker: Rc<Worker>,
    tray: Rc<Tray>,
    output: BytesMut,
    /// The most that it has held since it was last empty: that memory is still there.
    longest: usize,
    /// How much was written last: room for the next answers.
    usual: usize,
    /// Commands were answered, and nothing of it is written yet.
    answered: bool,
    /// The same, where they were answered when they were read, and others are heard first.
    heard: bool,
    /// The input is one command, which has waited until others were heard.
    announced: bool,
    /// A future waits for the client to read on.
    draining: bool,
    /// It has not for a while: it may wait until all that it has to say is heard.
    stuck: bool,
    /// No more commands are heard.
    closing: bool,
    /// The client has closed its side.
    deserted: bool,
    spoke: ClientActivity,
}

impl Session {
    /// With a connection of its own.
    pub fn new(
        node: Arc<Node>,
        client: Arc<Client>,
        door: Addr<Router>,
        stream: Stream,
        gateway: Addr<Gateway>,
        (shelf, worker): (Rc<RefCell<Shelf>>, Rc<Worker>),
    ) -> Self {
        let (reader, writer) = stream.split();
        let speaker = Speaker::new(&node, &client);
        let parser = Parser::new(speaker.limits());
        client.set_deadline(Some(node.now().instant + FIRST));
        Self {
            node,
            client,
            door,
            gateway,
            reader: Some(reader),
            writer: Some(writer),
            parser,
            input: BytesMut::new(),
            ahead: Ahead::default(),
            unparsed: false,
            batch: Batch::default(),
            bundles: None,
            round: 0,
            parsed: 0,
            held: 0,
            speaker,
            shelf,
            worker,
            tray: Rc::default(),
            output: BytesMut::new(),
            longest: 0,
            usual: 0,
            answered: false,
            heard: false,
            announced: false,
            draining: false,
            stuck: false,
            closing: false,
            deserted: false,
            spoke: ClientActivity::default(),
        }
    }

    /// Whether all replies are in the output, or beyond it.
    fn is_answered(&self) -> bool {
        self.batch.is_done() && self.bundles.is_none()
    }

    /// Whether more commands may come in.
    fn hears(&self) -> bool {
        !self.closing && self.is_answered() && self.output.len() < UNREAD
    }

    /// Whether what the client says is kept for later while no more commands may come in. Nothing is kept for a stranger.
    fn hears_ahead(&self) -> bool {
        self.stuck && self.speaker.is_known() && self.ahead.held() < self.node.settings.client.query_limit
    }

    /// Carries out what has come, as one batch. Says whether that was a turn's work: a whole command, or a part of one of very many words.
    fn digest(&mut self, context: &mut Context<Self>) -> bool {
        self.worker.approach_expected();
        let now = self.node.now();
        let input = std::mem::take(&mut self.input);
        let done = self.carry_out_briefs(&input, now, context);
        self.input = input;
        if done.bytes > 0 {
            self.input.advance(done.bytes);
            self.parser.begin_anew();
        }
        self.digest_rest(done, now, context)
    }

    /// The same, of all the input where it lies in a buffer that others need, too.
    fn digest_from(&mut self, buffer: &[u8], context: &mut Context<Self>) -> bool {
        self.input.clear();
        if self.announce(buffer) {
            self.input.extend_from_slice(buffer);
            (self.announced, self.unparsed) = (true, true);
            return true;
        }
        let now = self.node.now();
        let done = self.carry_out_briefs(buffer, now, context);
        if done.bytes > 0 {
            self.parser.begin_anew();
        }
        self.input.extend_from_slice(&buffer[done.bytes..]);
        self.digest_rest(done, now, context)
    }

    fn digest_rest(&mut self, done: Done, now: Now, context: &mut Context<Self>) -> bool {
        self.spoke.record();
        self.unparsed = self.bundles.is_some() && !self.input.is_empty();
        let (mut commands, before) = (done.commands, done.bytes + self.input.len());
        if self.bundles.is_none() && !self.input.is_empty() {
            commands += self.parse(context);
        }
        self.speaker.note(&self.client, now.wall_ms);
        self.parsed = before - self.input.len();
        self.node.clients.record_input(commands, self.parsed as u64);
        if self.input.is_empty() || self.parsed > LONG {
            // A connection that has nothing to say holds no buffer, nor that of a long command for the few bytes behind it.
            self.input = BytesMut::from(&self.input[..]);
        }
        self.submit(context);
        // Where many speak, all are heard before the first is told: who is told first is still awake for the next.
        let has_waited = std::mem::take(&mut self.announced);
        if self.bundles.is_some() {
            // What is known is written with what they bring.
            self.wait_for(self.patience());
            self.count_held(context);
        } else if !has_waited && read_batching::has_many_clients() && self.batch.is_done() && self.output.len() <= BRIEF
        {
            self.heard = true;
        } else {
            self.settle(context);
        }
        commands > 0 || self.parser.expects_many()
    }

    /// Takes commands out of the input, and sees to each. Gives how many.
    fn parse(&mut self, context: &mut Context<Self>) -> u64 {
        self.speaker.begin(&self.node);
        let mut commands = 0;
        while !self.closing {
            let full = self.batch.len() >= COMMANDS || self.batch.requests() >= COMMANDS;
            if full || self.output.len() + self.batch.held() >= UNREAD {
                self.unparsed = true;
                break;
            }
            match self.parser.next(&mut self.input) {
                Ok(Some(words)) => {
                    commands += 1;
                    self.on_command(words, context);
                }
                Ok(None) => break,
                Err(error) => {
                    self.batch.ready(self.speaker.protocol(), error.reply());
                    self.closing = error.is_final();
                    commands += u64::from(!self.closing);
                }
            }
        }
        if self.input.len() > self.node.settings.client.query_limit {
            self.batch.ready(self.speaker.protocol(), ProtocolError::CommandTooBig.reply());
            self.closing = true;
        }
        commands
    }

    fn submit(&mut self, context: &mut Context<Self>) {
        let Some(requests) = self.batch.take_requests() else { return };
        let submit = Submit {
            session: context.address(),
            client: self.client.id,
            requests,
            passes_on: self.speaker.passes_on(),
            reads_here: self.speaker.reads_here(),
        };
        // Never more than one a client, and there are at most client.max_clients of them.
        deliver(&self.door, submit);
    }

    /// Writes what is known, sets the next deadline, and closes when all is said.
    fn settle(&mut self, context: &mut Context<Self>) {
        // What is known and not read waits as it is, which takes no memory for values that are held anyway.
        for round in 0.. {
            let more = self.batch.write(&mut self.output, UNREAD, |text| self.node.clients.record_error(text));
            self.longest = self.longest.max(self.output.len());
            if round >= ROUNDS && !self.output.is_empty() {
                self.drain(context);
                break;
            }
            self.flush(context);
            if !more || !self.output.is_empty() {
                break;
            }
        }
        self.wait_for(self.patience());
        self.count_held(context);
        if self.closing && self.is_answered() && self.output.is_empty() {
            self.say_goodbye(context);
        }
    }

    /// How long the client may take from here on without any progress; none: as long as it likes.
    fn patience(&self) -> Option<Duration> {
        let settings = &self.node.settings.client;
        match () {
            // It waits for us. From then on the bundles are looked after.
            () if self.bundles.is_some() => Some(settings.park),
            () if !self.output.is_empty() => {
                let unread = self.output.len() + self.batch.known();
                Some(if unread > settings.output_limit { HURRIED } else { STALLED })
            }
            // It waits for us.
            () if !self.batch.is_done() => None,
            () if self.closing || !self.input.is_empty() => Some(STALLED),
            () => settings.idle_timeout,
        }
    }

    fn wait_for(&self, patience: Option<Duration>) {
        self.client.set_deadline(patience.map(|patience| self.node.now().instant + patience));
    }

    /// Says what is held for this client, if that has changed much.
    fn count_held(&mut self, context: &mut Context<Self>) {
        let unanswered = if self.is_answered() { 0 } else { self.parsed };
        let said = self.ahead.held() + self.input.len() + self.parser.held() + unanswered;
        let held = said + self.batch.held() + self.longest;
        let held = held - held % STEP;
        if std::mem::replace(&mut self.held, held) == held {
            return;
        }
        match self.node.clients.buffers.hold(self.client.id, held, self.node.settings.client.memory_limit) {
            Some(id) if id == self.client.id => self.evict(context),
            Some(id) => self.node.evict_client(id),
            None => {}
        }
    }

    fn evict(&mut self, context: &mut Context<Self>) {
        if context.state().alive() {
            let (client, bytes) = (self.client.from, self.held);
            tracing::warn!(%client, bytes, "cut off: all clients together hold more than client.memory_limit, this one much of it");
            self.node.clients.record_eviction();
            context.stop();
        }
    }

    fn flush(&mut self, context: &mut Context<Self>) {
        while !self.output.is_empty() {
            let Some(writer) = &mut self.writer else {
                self.output.clear();
                return;
            };
            match writer.try_write(&self.output) {
                Ok(count) => self.wrote(count),
                Err(error) if error.kind() == io::ErrorKind::WouldBlock => return self.drain(context),
                Err(_) => return context.stop(),
            }
        }
        // A buffer is not kept by a connection that has nothing to say, nor a large one by anybody.
        self.longest = 0;
        let output = std::mem::take(&mut self.output);
        if (1..=UNREAD).contains(&output.capacity()) {
            self.worker.give_back(Use::Output, output);
        }
    }

    /// What is in the output is written later.
    fn drain(&mut self, context: &mut Context<Self>) {
        if !std::mem::replace(&mut self.draining, true) {
            context.spawn(Draining::default());
        }
    }

    fn wrote(&mut self, count: usize) {
        self.stuck = false;
        if count == self.output.len() {
            self.usual = count.min(UNREAD);
            self.output.clear();
        } else {
            self.output.advance(count);
        }
        self.node.clients.record_output(count as u64);
    }

    /// Closes our side, and waits a little for the client's: closing at once would take back what it has not read yet.
    fn say_goodbye(&mut self, context: &mut Context<Self>) {
        if self.deserted {
            return context.stop();
        }
        if self.writer.take().is_some() {
            context.run_later(GOODBYE, |_, context| context.stop());
        }
    }
}

/// Writes what became known, once all messages that waited have been heard: one write for all of them.
struct Settling;

impl ActorFuture<Session> for Settling {
    type Output = ();

    fn poll(
        self: Pin<&mut Self>,
        session: &mut Session,
        context: &mut Context<Session>,
        task: &mut Task<'_>,
    ) -> Poll<()> {
        let numbered = session.tray.take(task.waker(), |place, reply| {
            session.batch.answer_later(place, reply);
        });
        if numbered | std::mem::take(&mut session.answered) | std::mem::take(&mut session.heard) {
            session.settle(context);
        }
        Poll::Pending
    }
}

impl Actor for Session {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        let reader = self.reader.take().expect("started once");
        context.spawn(Settling);
        context.spawn(Reading(reader));
    }

    fn stopped(&mut self, _context: &mut Context<Self>) {
        deliver(&self.gateway, Ended(self.client.id));
    }
}

impl Handler<Answers> for Session {
    type Result = ();

    fn handle(&mut self, Answers(answers): Answers, context: &mut Context<Self>) {
        for (place, reply) in answers {
            self.batch.answer(place, reply);
        }
        if self.draining {
            self.batch.count_anew();
        }
        if self.batch.has_more() {
            // By a timer, for the thread looks who else speaks before it lets one ring.
            context.run_later(BETWEEN, Self::submit);
        }
        self.answered = true;
    }
}

impl Handler<Later> for Session {
    type Result = ();

    fn handle(&mut self, later: Later, _context: &mut Context<Self>) {
        self.batch.answer_later(later.place, later.reply);
        self.answered = true;
    }
}

impl Handler<Overdue> for Session {
    type Result = ();

    fn handle(&mut self, _: Overdue, context: &mut Context<Self>) {
        if self.bundles.is_some() {
            return self.look_after_bundles(context);
        }
        // It has spoken since, or what it waited for has come, and it is about to be answered.
        if self.heard || self.answered || self.announced && self.hears() {
            return;
        }
        match self.output.len() + self.batch.known() {
            0 => tracing::debug!(client = %self.client.from, "closed: it has waited too long"),
            unread => tracing::info!(client = %self.client.from, unread, "cut off: it does not read what it asked for"),
        }
        context.stop();
    }
}

impl Handler<Evict> for Session {
    type Result = ();

    fn handle(&mut self, _: Evict, context: &mut Context<Self>) {
        self.evict(context);
    }
}

impl Handler<Part> for Session {
    type Result = ();

    fn handle(&mut self, _: Part, context: &mut Context<Self>) {
        self.closing = true;
        self.settle(context);
        // What is under way may yet be answered.
        context.run_later(CLIENT_DRAIN_TIME * 4 / 5, |session, context| {
            session.unpack_bundles(context);
            session.batch.give_up();
            session.settle(context);
        });
    }
}
