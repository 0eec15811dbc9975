//! One node with a real store and two coordinators, whose clients do what a session does. It counts the requests to the store.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use keyval_engine::commands::blocking::{BlockingReply, WaiterId};
use keyval_messages::client::Reply;
use keyval_messages::election::Membership;
use keyval_messages::ownership::{Addresses, MeshSettings, NodeDescriptor, Role};
use keyval_messages::request::RangeRequest;
use keyval_messages::request::{BlockingStep, RangeOperation};
use keyval_types::{Address, Database, Incarnation, Instant, MeshId, NodeId, Now, RangeId, Term};

use crate::Machine;
use crate::coordinator::{Config, Coordinator};
use crate::router::{self, Effect, Input};
use crate::store::{self, Store};
use keyval_dictionary::Dictionary;
use keyval_dictionary::Published;
use keyval_dictionary::spread::Spread;
use keyval_dictionary::{Adoption, Lease, Leases};

const ME: NodeId = NodeId(1);
const INCARNATION: Incarnation = Incarnation(1);
const RANGES: u16 = 16;
const PARK: Duration = Duration::from_millis(1_500);

/// The ticket of the requests whose replies go to no blocked client.
const PLAIN: u64 = 1 << 40;

pub struct Node {
    now: Instant,
    store: Store,
    coordinators: [Coordinator; 2],
    /// The inputs that are under way, in order.
    queue: VecDeque<Delivery>,
    /// The clients that are blocked, by the ticket of their requests.
    clients: BTreeMap<u64, Client>,
    last_client: u64,
    plain_reply: Option<Reply>,
    /// The number of requests that the store has got, by their name.
    pub requests: BTreeMap<String, usize>,
    /// The replies of the blocking commands that have ended, by client.
    pub results: BTreeMap<u64, String>,
    /// Whether a client that is woken leaves instead of trying, once.
    pub deserts: bool,
}

enum Delivery {
    Store(store::Input),
    Coordinator(usize, Input),
}

struct Client {
    worker: usize,
    to: Address,
    command: Vec<Bytes>,
    is_confirmed: bool,
}

fn words(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::from(word.to_owned())).collect()
}

fn waiter(client: u64) -> WaiterId {
    WaiterId { incarnation: INCARNATION, client, first_attempt: 0 }
}

fn show(reply: &Reply) -> String {
    match reply {
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Error(text) => text.split(' ').next().unwrap_or_default().to_owned(),
        Reply::Array(items) => items.iter().map(show).collect::<Vec<_>>().join(" "),
        other => format!("{other:?}"),
    }
}

impl Node {
    pub fn new() -> Self {
        Self::founded(Spread::Always)
    }

    /// A node whose ranges are one shard.
    pub fn packed() -> Self {
        Self::founded(Spread::Never)
    }

    fn founded(spread: Spread) -> Self {
        let mut node = Self::joining();
        node.found_mesh(spread);
        node
    }

    /// A node that has no dictionary yet.
    pub fn joining() -> Self {
        let coordinator = |worker| {
            let router = router::Config { me: ME, incarnation: INCARNATION, park: PARK };
            let (script_limits, confinement) = Default::default();
            Coordinator::new(Config { router, worker, clock: None, script_limits, confinement })
        };
        Self {
            now: Instant(1),
            store: Store::new(store::Config { me: ME, incarnation: INCARNATION, worker: 0, workers: 1, park: PARK }),
            coordinators: [0, 1].map(coordinator),
            queue: VecDeque::new(),
            clients: BTreeMap::new(),
            last_client: 0,
            plain_reply: None,
            requests: BTreeMap::new(),
            results: BTreeMap::new(),
            deserts: false,
        }
    }

    pub fn found_mesh(&mut self, spread: Spread) {
        let founder = NodeDescriptor {
            id: ME,
            incarnation: INCARNATION,
            name: "drone".into(),
            addresses: Addresses::default(),
            zone: String::new(),
            host: String::new(),
            weight: 100,
            role: Role::Drone,
            archives: false,
            shares: false,
        };
        let settings = MeshSettings { ranges: RANGES, factor: 1, min_copies: 1, ..MeshSettings::default() };
        let dictionary = Arc::new(Dictionary::bootstrap(MeshId(7), settings, founder).founded_with(spread));
        let lease = Lease { giver: INCARNATION, version: dictionary.version, until: self.now + 1_000 * PARK };
        let seats = Membership::default();
        let published = Published { dictionary, term: Term(1), commander: Some(ME), commanding: true, seats };
        let adoption = Arc::new(Adoption { published: Arc::new(published), promises: BTreeMap::new() });
        self.queue.extend([
            Delivery::Store(store::Input::Adopt(adoption.clone())),
            Delivery::Store(store::Input::Leases(Arc::new(Leases { commander: Some(lease), ..Leases::default() }))),
            Delivery::Coordinator(0, Input::Adopt(adoption.clone())),
            Delivery::Coordinator(1, Input::Adopt(adoption)),
        ]);
        self.pass(5_000);
    }

    /// Starts a blocking command on a coordinator, and returns its client. Nothing is delivered yet.
    pub fn start(&mut self, worker: usize, line: &str) -> u64 {
        self.start_in(Address::Coordinator(Database::ZERO), worker, line)
    }

    /// Like [`Node::start`], for a command that waits at the head of its first argument.
    pub fn start_at_head(&mut self, line: &str) -> u64 {
        self.start_in(RangeId::of_key(&words(line)[1], RANGES.into()).into(), 0, line)
    }

    fn start_in(&mut self, to: Address, worker: usize, line: &str) -> u64 {
        self.last_client += 1;
        self.clients.insert(self.last_client, Client { worker, to, command: words(line), is_confirmed: false });
        self.attempt(self.last_client);
        self.last_client
    }

    /// Starts a command for several clients, and delivers everything.
    pub fn block(&mut self, worker: usize, count: usize, line: &str) -> Vec<u64> {
        let clients = (0..count).map(|_| self.start(worker, line)).collect();
        self.deliver();
        clients
    }

    /// Whether a timeout may end the client's command.
    pub fn is_confirmed(&self, client: u64) -> bool {
        self.clients.get(&client).is_some_and(|client| client.is_confirmed)
    }

    pub fn leave(&mut self, client: u64) {
        let Client { worker, to, .. } = self.clients.remove(&client).expect("it is blocked");
        self.submit(worker, (PLAIN + client, client), RangeRequest::blocking(to, waiter(client), BlockingStep::Leave));
    }

    /// Runs a command on the key in its argument `key`.
    pub fn run_on(&mut self, key: usize, line: &str) -> String {
        let words = words(line);
        self.submit(
            1,
            (PLAIN, PLAIN),
            RangeRequest::command(RangeId::of_key(&words[key], RANGES.into()), words.into(), true),
        );
        self.deliver();
        show(&self.plain_reply.take().expect("the command is answered"))
    }

    pub fn run(&mut self, line: &str) -> String {
        self.run_on(1, line)
    }

    /// Makes the heads forget their waiters, as a failover does.
    pub fn drop_waiters(&mut self) {
        self.queue.push_back(Delivery::Store(store::Input::LinkDown(ME)));
        self.deliver();
    }

    pub fn count(&self, name: &str) -> usize {
        self.requests.get(name).copied().unwrap_or_default()
    }

    /// Lets time pass, a millisecond at a time.
    pub fn pass(&mut self, ms: u64) {
        self.deliver();
        for _ in 0..ms {
            self.now = self.now + Duration::from_millis(1);
            let now = self.now;
            let is_due = |deadline: Option<Instant>| deadline.is_some_and(|at| at <= now);
            self.queue.extend(is_due(self.store.deadline()).then_some(Delivery::Store(store::Input::Timer)));
            let due = (0..2).filter(|worker| is_due(self.coordinators[*worker].deadline()));
            self.queue.extend(due.map(|worker| Delivery::Coordinator(worker, Input::Timer)));
            self.deliver();
        }
    }

    pub fn deliver(&mut self) {
        let now = Now { instant: self.now, wall_ms: 1_000_000 + self.now.0 / 1_000_000 };
        while let Some(delivery) = self.queue.pop_front() {
            match delivery {
                Delivery::Store(input) => {
                    let mut effects = Vec::new();
                    self.store.step(now, input, &mut effects);
                    effects.into_iter().for_each(|effect| self.on_store_effect(effect));
                }
                Delivery::Coordinator(worker, input) => {
                    let mut effects = Vec::new();
                    self.coordinators[worker].step(now, input, &mut effects);
                    effects.into_iter().for_each(|effect| self.on_effect(worker, effect));
                }
            }
        }
    }

    fn on_store_effect(&mut self, effect: store::Effect) {
        if let store::Effect::Outcomes { ticket, from, outcomes } = effect {
            let input = Input::Outcomes { ticket: ticket / 2, from, outcomes: outcomes.into_vec() };
            self.queue.push_back(Delivery::Coordinator(ticket as usize % 2, input));
        }
    }

    fn on_effect(&mut self, worker: usize, effect: Effect) {
        match effect {
            Effect::Local { ticket, requests } => {
                for request in &requests {
                    let name = match request.operation {
                        RangeOperation::Participant(_) => "TXN",
                        RangeOperation::Blocking(_, BlockingStep::Join | BlockingStep::JoinFor(_)) => "JOIN",
                        RangeOperation::Blocking(_, BlockingStep::Leave) => "LEAVE",
                        _ => "other",
                    };
                    *self.requests.entry(name.to_owned()).or_default() += 1;
                }
                let ticket = ticket * 2 + worker as u64;
                self.queue.push_back(Delivery::Store(store::Input::Batch { ticket, from: ME, requests }));
            }
            Effect::Answer { ticket: PLAIN, reply, .. } => self.plain_reply = Some(reply.into_reply()),
            Effect::Answer { ticket, reply, .. } => self.on_reply(ticket, reply.into_reply().into()),
            _ => {}
        }
    }

    fn on_reply(&mut self, id: u64, reply: BlockingReply) {
        let Some(client) = self.clients.get_mut(&id) else { return };
        match reply {
            BlockingReply::Result(result) => {
                self.clients.remove(&id);
                self.results.insert(id, show(&result));
            }
            BlockingReply::Woken if std::mem::take(&mut self.deserts) => self.leave(id),
            BlockingReply::Woken => self.attempt(id),
            reply => {
                client.is_confirmed |= matches!(reply, BlockingReply::Blocked(_));
                let worker = client.worker;
                let to = client.to;
                self.submit(worker, (id, !id), RangeRequest::blocking(to, waiter(id), BlockingStep::Await(PARK)));
            }
        }
    }

    fn attempt(&mut self, id: u64) {
        let Client { worker, to, command, .. } = &self.clients[&id];
        let attempt = RangeOperation::Blocking(waiter(id), BlockingStep::Attempt(0));
        let words = command.iter().cloned().collect();
        self.submit(*worker, (id, id), RangeRequest::new(*to, attempt, words, command[0] != "XREAD"));
    }

    fn submit(&mut self, worker: usize, (ticket, session): (u64, u64), request: RangeRequest) {
        let requests = vec![RangeRequest { session, ..request }];
        let input = Input::Submit { ticket, session, requests, is_from_client_port: true, reads_here: false };
        self.queue.push_back(Delivery::Coordinator(worker, input));
    }
}
