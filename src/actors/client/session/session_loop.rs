//! One task on each worker does the common work of all its sessions, without waking their actors.
//!
//! The task runs after the actors that have input in this turn of the runtime, and then
//!
//! 1. starts the single commands that they have left to it, and prefetches their keys together;
//! 2. steps the store once, so that the writes of all sessions are replicated together;
//! 3. gives the sessions what the store and the router have for them;
//! 4. writes the replies.
//!
//! A session that needs more than that, such as a parser or a timer, is handed back to its actor.

use std::cell::RefCell;
use std::future::poll_fn;
use std::ops::Range;
use std::rc::{Rc, Weak};
use std::task::{Poll, Waker};

use keyval_store::direct::Lookahead;
use keyval_store::store::{Input, PREFETCH_GROUP};
use keyval_types::Instant;
use rustc_hash::FxHashMap;
use smallvec::SmallVec;

use super::statistics::count_unclaimed;
use super::{CutOffSince, Session};
use crate::actors::store::waiting::SessionInput;
use crate::actors::store::worker::Worker;

type Shared = Rc<RefCell<Session>>;

/// The sessions of one worker, and the work that they have left to its loop.
pub struct SessionLoop {
    worker: Rc<Worker>,
    /// The running sessions, by the ids of their clients.
    sessions: RefCell<FxHashMap<u64, Weak<RefCell<Session>>>>,
    left: RefCell<Left>,
}

/// What sessions have left to the loop since it last ran. Each session is listed at most once.
#[derive(Default)]
struct Left {
    /// The clients that have sent what is probably one command, with its place in `input`.
    commands: Vec<(u64, Range<usize>)>,
    input: Vec<u8>,
    /// The clients whose replies are ready.
    writes: Vec<u64>,
}

/// The lists of one run, kept for their memory.
#[derive(Default)]
struct Run {
    inputs: Vec<SessionInput>,
    /// The sessions that may have replies to write.
    ready: Vec<Shared>,
}

impl SessionLoop {
    /// Starts the loop of the current thread's worker. It runs until the result is dropped.
    pub fn start(worker: Rc<Worker>) -> Rc<Self> {
        let this = Rc::new(Self { worker, sessions: RefCell::default(), left: RefCell::default() });
        let weak = Rc::downgrade(&this);
        let mut run = Run::default();
        actix_rt::spawn(poll_fn(move |task| {
            let Some(this) = weak.upgrade() else { return Poll::Ready(()) };
            this.run(&mut run, task.waker());
            Poll::Pending
        }));
        this
    }

    pub(super) fn add(&self, client: u64, session: &Shared) {
        self.sessions.borrow_mut().insert(client, Rc::downgrade(session));
    }

    pub(super) fn remove(&self, client: u64) {
        self.sessions.borrow_mut().remove(&client);
    }

    /// Checks all sessions for waits. Returns since when the longest wait of a write has lasted, and
    /// the clients that should leave a node that is cut off.
    pub fn check_waits(&self, now: Instant, cut_off: Option<CutOffSince>) -> (Option<Instant>, Vec<u64>) {
        let mut oldest = None;
        let mut stranded = Vec::new();
        for shared in self.sessions.borrow().values().filter_map(Weak::upgrade) {
            let mut session = shared.borrow_mut();
            oldest = oldest.into_iter().chain(session.check_wait(now)).min();
            if cut_off.is_some_and(|cut_off| session.is_stranded(now, cut_off)) {
                stranded.push(session.core.client.id);
            }
        }
        stranded.sort_unstable();
        (oldest, stranded)
    }

    /// Has the loop start a client's input, after the other clients have been read.
    #[inline]
    pub(super) fn start_soon(&self, client: u64, bytes: &[u8]) {
        let Left { commands, input, .. } = &mut *self.left.borrow_mut();
        commands.push((client, input.len()..input.len() + bytes.len()));
        input.extend_from_slice(bytes);
        self.worker.session_inbox.wake();
    }

    /// Has the loop write a client's replies, after the other clients have been read.
    pub(super) fn write_soon(&self, client: u64) {
        self.left.borrow_mut().writes.push(client);
        self.worker.session_inbox.wake();
    }

    #[inline]
    fn find(&self, client: u64) -> Option<Shared> {
        self.sessions.borrow().get(&client)?.upgrade()
    }

    fn run(&self, Run { inputs, ready }: &mut Run, task: &Waker) {
        let Left { commands, input, writes } = &mut *self.left.borrow_mut();
        for group in commands.chunks(PREFETCH_GROUP) {
            self.start_group(group, input, ready);
        }
        commands.clear();
        input.clear();
        ready.extend(writes.drain(..).filter_map(|client| self.find(client)));

        // This also sends the invalidations of writes that needed no replication, ahead of their replies.
        if self.worker.store().is_unsettled() {
            self.worker.process([Input::Timer]);
        }

        self.worker.session_inbox.watch(task);
        self.worker.session_inbox.take(inputs);
        for input in inputs.drain(..) {
            match (self.find(input.client()), input) {
                (Some(shared), input) => {
                    let mut session = shared.borrow_mut();
                    session.core.on_input(input);
                    let is_listed = std::mem::replace(&mut session.is_in_loop, true);
                    drop(session);
                    if !is_listed {
                        ready.push(shared);
                    }
                }
                (None, SessionInput::Answered(list)) => count_unclaimed(&self.worker, &list),
                (None, SessionInput::Outcomes { .. }) => {}
            }
        }

        for session in ready.drain(..) {
            session.borrow_mut().leave_loop();
        }
    }

    fn start_group(&self, group: &[(u64, Range<usize>)], input: &[u8], ready: &mut Vec<Shared>) {
        let now = self.worker.now();
        let store = &mut *self.worker.store();
        let first = ready.len();
        let mut lookahead = Lookahead::default();
        let mut inputs = SmallVec::<[(&[u8], bool); PREFETCH_GROUP]>::new();
        for (client, span) in group {
            let Some(shared) = self.find(*client) else { continue };
            let bytes = &input[span.clone()];
            let session = shared.borrow();
            let is_parsed = session.may_start_raw(now.instant)
                && lookahead.push(bytes, store, session.core.connection.options()).is_some();
            drop(session);
            inputs.push((bytes, is_parsed));
            ready.push(shared);
        }
        lookahead.prefetch(store);

        let mut parsed = lookahead.commands();
        let mut clock = now.instant;
        for (session, (bytes, is_parsed)) in ready[first..].iter().zip(inputs) {
            let command = if is_parsed { parsed.next() } else { None };
            session.borrow_mut().start_single(bytes, command, store, (now, &mut clock));
        }
        self.worker.collect_tally(store);
    }
}
