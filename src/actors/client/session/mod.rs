//! One client's connection: its bytes become commands, and their replies become bytes, in order.
//!
//! The commands of one read are a batch (`pipeline`). Nothing more is read while replies of a batch are outstanding. The client's next
//! commands wait in the socket's buffer, so a client that sends faster than the mesh answers is slowed down rather than refused.
//! Replies are written as soon as they are known. A client that does not read them is disconnected by a limit and a deadline, and
//! until then its input is buffered (`ahead`).

mod ahead;
mod batch;
mod bundles;
mod direct;
mod dispatch;
mod draining;
mod long;
mod pipeline;
mod reading;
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
use crate::actors::runtime::read_batching::ClientActivity;
use crate::actors::state::client_memory::STEP;
use crate::actors::state::clients::Client;
use crate::actors::state::messages::Evict;
use crate::actors::state::node::{CLIENT_DRAIN_TIME, Node};
use crate::actors::store::waiting::Tray;
use crate::actors::store::worker::{Use, Worker};
use crate::io::streams::{Reader, Stream, Writer};
use crate::messages::client::Reply;
use crate::resp::{self, Parser};
use ahead::Ahead;
use batch::Batch;
use bundles::Bundles;
use dispatch::Connection;
use draining::Draining;
use reading::Reading;
pub use shelf::Shelf;

/// The most commands, or requests to ranges, in one batch. It bounds the replies held for a client that does not read.
const MAX_BATCH_COMMANDS: usize = 256;

/// No more commands are executed while this much output waits.
const MAX_UNREAD_BYTES: usize = 256 << 10;

/// So many times that much is written in a turn, however fast the client reads.
const ROUNDS: usize = 4;

/// The output buffer is sized in steps of this many bytes.
const OUTPUT_STEP: usize = 512;

/// A longer reply is encoded only when the client is ready for it.
const MAX_EAGER_REPLY_BYTES: usize = 16 << 10;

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
    connection: Connection,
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
        let connection = Connection::new(&node, &client);
        let parser = Parser::new(connection.limits());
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
            connection,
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
        !self.closing && self.is_answered() && self.output.len() < MAX_UNREAD_BYTES
    }

    /// Whether what the client says is kept for later while no more commands may come in. Nothing is kept for a stranger.
    fn hears_ahead(&self) -> bool {
        self.stuck && self.connection.is_authenticated() && self.ahead.held() < self.node.settings.client.query_limit
    }

    /// Borrows the worker's output buffer, unless the session has one.
    fn prepare_output(&mut self) {
        if self.output.capacity() == 0 {
            self.output = self.worker.borrow(Use::Output, self.usual.next_multiple_of(OUTPUT_STEP).max(OUTPUT_STEP));
        }
    }

    /// Adds the next reply. It is encoded at once if possible, so that the replies after it can be encoded in place.
    fn reply(&mut self, reply: Reply) {
        let protocol = self.connection.protocol();
        if !self.batch.is_done() || reply.weight().max(reply.footprint()) > MAX_EAGER_REPLY_BYTES {
            return self.batch.ready(protocol, reply);
        }
        if let Reply::Error(text) = &reply {
            self.node.clients.record_error(text);
        }
        self.prepare_output();
        resp::encode(&reply, protocol, &mut self.output);
    }

    /// Adds the next reply, or a part of it, which `encode` appends to a buffer.
    fn reply_encoded(&mut self, encode: impl FnOnce(&mut BytesMut)) {
        if self.batch.is_done() {
            return encode(&mut self.output);
        }
        let mut bytes = BytesMut::new();
        encode(&mut bytes);
        let held = bytes.capacity();
        self.batch.encoded(bytes.freeze(), held);
    }

    fn submit(&mut self, context: &mut Context<Self>) {
        let Some(requests) = self.batch.take_requests() else { return };
        let submit = Submit {
            session: context.address(),
            client: self.client.id,
            requests,
            passes_on: self.connection.forwards(),
            reads_here: self.connection.accepts_replica_reads(),
        };
        // Never more than one a client, and there are at most client.max_clients of them.
        deliver(&self.door, submit);
    }

    /// Writes what is known, sets the next deadline, and closes when all is said.
    fn settle(&mut self, context: &mut Context<Self>) {
        // What is known and not read waits as it is, which takes no memory for values that are held anyway.
        for round in 0.. {
            let more =
                self.batch.write(&mut self.output, MAX_UNREAD_BYTES, |text| self.node.clients.record_error(text));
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
        if (1..=MAX_UNREAD_BYTES).contains(&output.capacity()) {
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
            self.usual = count.min(MAX_UNREAD_BYTES);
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
            return self.check_bundles(context);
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
