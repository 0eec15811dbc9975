//! Checks under random faults that every command gets exactly one reply, in time and in order, and that no write runs twice.

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;

/// An event that is scheduled in a simulation run.
#[derive(Clone, Debug)]
enum Event {
    /// Commands reach a node.
    Commands {
        node: usize,
        link: u64,
        id: u64,
        requests: Vec<RangeRequest>,
    },
    /// Outcomes reach the router.
    Outcomes {
        node: usize,
        link: u64,
        id: u64,
        from: u32,
        outcomes: Vec<Outcome>,
    },
    NotSent {
        node: usize,
        id: u64,
    },
    Broken(usize),
    Reconnected(usize),
    NodeAdopts {
        node: usize,
        version: usize,
    },
    RouterAdopts(usize),
    Submit,
}

#[derive(Clone, Debug, Default)]
struct Node {
    known: usize,
    /// The number of the current connection. Messages of an earlier connection are dropped.
    link: u64,
    up: bool,
    /// The simulated node is paused, and sends nothing before this instant.
    paused: u64,
    /// The last delivery time in each direction, so that the link keeps its order.
    last_in: u64,
    last_out: u64,
}

#[derive(Debug)]
struct Submitted {
    ticket: u64,
    session: u64,
    range: RangeId,
    write: bool,
    at: Instant,
    reply_code: Option<String>,
    /// The position, among all executions in the run, of the execution whose reply the client got. Used to check the order of
    /// commands.
    serial: Option<u64>,
    executions: Vec<u64>,
    /// The number in the command's id, once it has been sent with one.
    id_number: Option<u64>,
}

struct Simulation {
    rng: ChaCha8Rng,
    case: Case,
    /// Whether the writes are commands. Otherwise they are prepares, which get no number.
    is_numbered: bool,
    nodes: Vec<Node>,
    events: BTreeMap<(u64, u64), Event>,
    count: u64,
    /// The dictionary of each version.
    history: Vec<Dictionary>,
    commands: Vec<Submitted>,
    numbers: BTreeMap<(u64, u32), usize>,
    /// The numbers of the writes that were sent and must not be sent again.
    out: BTreeSet<usize>,
    serial: u64,
    /// The reply log that all heads share: the position of each numbered command's execution, by the number in its id.
    log: BTreeMap<u64, u64>,
    low_water: u64,
    answered_from_log: usize,
}

/// The name under which a run counts the commands that were answered from the reply log, beside its reply codes.
const FROM_LOG: &str = "from the log";

const NODES: [NodeId; 3] = [ME, TWO, THREE];

impl Simulation {
    fn new(seed: u64, is_numbered: bool) -> Self {
        let mut case = Case::new(Some(ME));
        case.now = ms(1_000);
        let nodes = vec![Node { up: true, ..Node::default() }; 3];
        Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            case,
            is_numbered,
            nodes,
            events: BTreeMap::new(),
            count: 0,
            history: vec![dictionary(1, Some(ME))],
            commands: Vec::new(),
            numbers: BTreeMap::new(),
            out: BTreeSet::new(),
            serial: 0,
            log: BTreeMap::new(),
            low_water: 0,
            answered_from_log: 0,
        }
    }

    fn later(&mut self, ns: u64, event: Event) {
        self.count += 1;
        self.events.insert((self.case.now.0 + ns, self.count), event);
    }

    fn at(&mut self, at: u64, event: Event) {
        self.count += 1;
        self.events.insert((at, self.count), event);
    }

    fn span(&mut self, most_ms: u64) -> u64 {
        self.rng.gen_range(1..most_ms * 1_000_000)
    }

    /// Schedules faults and batches over ten seconds, runs them, and checks the results.
    fn run(mut self) -> (usize, BTreeMap<String, usize>) {
        for _ in 0..120 {
            let at = self.span(10_000);
            self.later(at, Event::Submit);
        }
        for _ in 0..self.rng.gen_range(0..30) {
            self.plan_change();
        }
        for _ in 0..self.rng.gen_range(0..8) {
            let (at, node) = (self.span(10_000), self.rng.gen_range(1..3));
            self.later(at, Event::Broken(node));
        }
        for _ in 0..self.rng.gen_range(0..3) {
            let at = 1_000_000_000 + self.span(9_000);
            let until = at + self.span(6_000);
            let node = self.rng.gen_range(0..3);
            self.nodes[node].paused = until;
        }
        self.run_events();
        self.check()
    }

    /// Schedules a new dictionary version, which each node and the router adopt after a random delay.
    fn plan_change(&mut self) {
        let version = self.history.len() + 1;
        let mut next = self.history.last().expect("one").clone();
        next.version = Version(version as u64);
        for place in 0..RANGES as usize {
            if self.rng.gen_bool(0.4) {
                let head = NODES.get(self.rng.gen_range(0..4)).copied();
                next.chains[place] = chain(head, version as u64);
            }
        }
        self.history.push(next);
        let at = 300_000_000 * version as u64;
        for node in 0..3 {
            let delay = self.span(400);
            self.later(at + delay, Event::NodeAdopts { node, version });
        }
        let delay = self.span(400);
        self.later(at + delay, Event::RouterAdopts(version));
    }

    fn run_events(&mut self) {
        loop {
            let next = self.events.first_key_value().map(|((at, _), _)| Instant(*at));
            let timer = self.case.router.deadline();
            match (next, timer) {
                (None, None) => return,
                (next, Some(at)) if next.is_none_or(|next| at <= next) => {
                    self.case.now = at.max(self.case.now);
                    self.step(Input::Timer);
                }
                _ => {
                    let ((at, _), event) = self.events.pop_first().expect("the entry was just looked up");
                    self.case.now = Instant(at).max(self.case.now);
                    self.on_event(event);
                }
            }
        }
    }

    fn on_event(&mut self, event: Event) {
        match event {
            Event::Submit => self.submit(),
            Event::Commands { node, link, id, requests } => self.on_commands(node, link, id, &requests),
            Event::Outcomes { node, link, id, from, outcomes } => self.on_outcomes(node, link, id, from, outcomes),
            Event::NotSent { node, id } => {
                self.step(Input::NotSent { peer: NODES[node], id });
            }
            Event::Broken(node) => self.on_broken(node),
            Event::Reconnected(node) => {
                self.nodes[node].up = true;
                self.step(Input::LinkUp(NODES[node]));
            }
            Event::NodeAdopts { node, version } => self.nodes[node].known = self.nodes[node].known.max(version - 1),
            Event::RouterAdopts(version) => {
                let known = self.case.router.adoption.as_ref().expect("one").published.dictionary.version.0;
                if known < version as u64 {
                    let dictionary = self.history[version - 1].clone();
                    self.step(adopt(dictionary));
                }
            }
        }
    }

    fn submit(&mut self) {
        let session = self.rng.gen_range(0..4);
        let ticket = self.case.ticket + 1;
        let mut requests = Vec::new();
        for place in 0..self.rng.gen_range(1..8) {
            let key = ["a", "b", "foo", "bar"][self.rng.gen_range(0..4)];
            let write = self.rng.gen_bool(0.6);
            let mut request = if write && !self.is_numbered { unnumbered(key) } else { request(key, write) };
            let number = self.commands.len();
            request.words = request.words.iter().cloned().chain([number.to_string().into()]).collect();
            let range = request.range();
            let write = request.write;
            let at = self.case.now;
            self.commands.push(Submitted {
                ticket,
                id_number: None,
                session,
                range,
                write,
                at,
                reply_code: None,
                serial: None,
                executions: Vec::new(),
            });
            self.numbers.insert((ticket, place), number);
            requests.push(request);
        }
        let effects = self.case.submit(session, &requests);
        self.perform(effects);
    }

    fn on_commands(&mut self, node: usize, link: u64, id: u64, requests: &[RangeRequest]) {
        if link != self.nodes[node].link {
            return;
        }
        let mut outcomes = Vec::new();
        // The simulated store treats all of a message's commands for a range alike, as a real one does. Sometimes it refuses them
        // as busy.
        let busy = self.rng.gen_bool(0.03);
        let mut refused = BTreeSet::new();
        for request in requests {
            let write_id = request.id;
            let is_head = self
                .head_since(node, request.range())
                .is_some_and(|since| write_id.is_none_or(|id| since <= id.version));
            if busy {
                outcomes.push(Outcome::NotApplied(NotApplied::Busy));
            } else if !is_head || refused.contains(&(request.session, request.range())) {
                refused.insert((request.session, request.range()));
                outcomes.push(not_head());
            } else {
                let is_confirmed = !(self.rng.gen_bool(0.02) && request.write);
                let serial = self.execute_once(request, write_id).filter(|_| is_confirmed);
                outcomes.push(serial.map_or(Outcome::Uncertain, |it| Outcome::Replied(Reply::Integer(it as i64))));
            }
        }
        let cut = self.rng.gen_range(0..=outcomes.len());
        let rest = outcomes.split_off(cut);
        for (from, outcomes) in [(0, outcomes), (cut as u32, rest)] {
            let delay = self.span(20);
            let out = &mut self.nodes[node];
            out.last_out = out.last_out.max(self.case.now.0 + delay).max(out.paused);
            let at = out.last_out;
            self.at(at, Event::Outcomes { node, link, id, from, outcomes });
        }
    }

    /// The version since which a node heads a range, as far as it knows.
    fn head_since(&self, node: usize, range: RangeId) -> Option<Version> {
        let heads = |known: &&Dictionary| known.chain(range).head().is_some_and(|head| head.node == NODES[node]);
        self.history[..=self.nodes[node].known].iter().rev().take_while(heads).last().map(|known| known.version)
    }

    /// Answers a command from the reply log, or runs it. None if its number is below the low-water mark.
    fn execute_once(&mut self, request: &RangeRequest, id: Option<WriteId>) -> Option<u64> {
        let Some(id) = id else { return Some(self.execute(request)) };
        self.low_water = self.low_water.max(id.low_water);
        self.log = self.log.split_off(&self.low_water);
        if id.number < self.low_water {
            assert!(self.commands[number_of(request)].reply_code.is_some(), "the mark has passed an open command");
            return None;
        }
        if let Some(serial) = self.log.get(&id.number) {
            self.answered_from_log += 1;
            return Some(*serial);
        }
        let serial = self.execute(request);
        self.log.insert(id.number, serial);
        Some(serial)
    }

    fn execute(&mut self, request: &RangeRequest) -> u64 {
        self.serial += 1;
        let submitted = &mut self.commands[number_of(request)];
        submitted.executions.push(self.serial);
        self.serial
    }

    fn on_outcomes(&mut self, node: usize, link: u64, id: u64, from: u32, outcomes: Vec<Outcome>) {
        if link != self.nodes[node].link {
            return;
        }
        // Commands that were reported as not applied may be sent again.
        if let Some(sent) = self.case.router.sent.get(&id) {
            let slots = sent.slots[from as usize..].iter().zip(&outcomes);
            let not_applied: Vec<CommandId> = slots
                .filter(|(_, outcome)| matches!(outcome, Outcome::NotApplied(_)))
                .filter_map(|(slot, _)| *slot)
                .collect();
            for command in not_applied {
                self.allow_resend(command);
            }
        }
        let peer = NODES[node];
        self.step(if node == 0 {
            Input::Outcomes { ticket: id, from, outcomes }
        } else {
            Input::Carried { peer, id, from, outcomes }
        });
    }

    fn allow_resend(&mut self, command: CommandId) {
        let request = self.case.router.batches[&command.batch].commands[command.index as usize].request.as_ref();
        self.out.remove(&number_of(request.expect("open")));
    }

    fn on_broken(&mut self, node: usize) {
        if !self.nodes[node].up {
            return;
        }
        self.nodes[node].up = false;
        self.nodes[node].link += 1;
        self.step(Input::LinkDown(NODES[node]));
        let delay = self.span(2_500);
        self.later(delay, Event::Reconnected(node));
    }

    fn step(&mut self, input: Input) {
        let effects = self.case.step(input);
        self.perform(effects);
    }

    fn perform(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Local { ticket, requests } => self.transmit(0, ticket, requests),
                Effect::Carry { to, id, requests } => self.transmit(to.0 as usize - 1, id, requests),
                Effect::Answer { ticket, place, reply } => self.on_answer(ticket, place, &reply.into_reply()),
                Effect::Unreachable(_) => {}
                Effect::Raw(effect) => panic!("no raw command was submitted: {effect:?}"),
                Effect::Coordinated { .. } => panic!("only a coordinator reports"),
                Effect::CreateRange(range) => panic!("range {range} exists"),
            }
        }
    }

    fn transmit(&mut self, node: usize, id: u64, requests: Vec<RangeRequest>) {
        for request in &requests {
            let number = number_of(request);
            if let Some(write_id) = request.id {
                let earlier = self.commands[number].id_number.replace(write_id.number);
                assert_eq!(earlier, (write_id.attempt != Attempt::First).then_some(write_id.number));
            } else if request.write {
                assert!(!self.is_numbered, "write {number} has no id");
                assert!(self.out.insert(number), "write {number} is sent again though its outcome is unknown");
            }
        }
        let refused = node > 0 && (!self.nodes[node].up || self.rng.gen_bool(0.05));
        if refused {
            for request in &requests {
                self.out.remove(&number_of(request));
            }
            let delay = self.span(5);
            return self.later(delay, Event::NotSent { node, id });
        }
        let delay = self.span(20);
        let to = &mut self.nodes[node];
        to.last_in = to.last_in.max(self.case.now.0 + delay).max(to.paused);
        let (at, link) = (to.last_in, to.link);
        self.at(at, Event::Commands { node, link, id, requests });
    }

    fn on_answer(&mut self, ticket: u64, place: u32, reply: &Reply) {
        let submitted = &mut self.commands[self.numbers[&(ticket, place)]];
        assert!(submitted.reply_code.is_none(), "answered twice");
        let within = PARK + PARK + GRACE;
        assert!(
            self.case.now <= submitted.at + within,
            "answered {:?} after it was asked",
            self.case.now.since(submitted.at)
        );
        match reply {
            Reply::Integer(serial) => {
                submitted.serial = Some(*serial as u64);
                submitted.reply_code = Some("OK".into());
            }
            other => submitted.reply_code = text(&other.clone().into()).split(' ').next().map(str::to_owned),
        }
    }

    fn check(self) -> (usize, BTreeMap<String, usize>) {
        let mut words = BTreeMap::new();
        let mut last: BTreeMap<(u64, RangeId), u64> = BTreeMap::new();
        let mut refused = BTreeSet::new();
        for (number, submitted) in self.commands.iter().enumerate() {
            let code = submitted
                .reply_code
                .clone()
                .unwrap_or_else(|| panic!("command {number} was never answered: {submitted:?}"));
            match code.as_str() {
                "OK" => assert!(!submitted.write || submitted.executions.len() == 1, "{submitted:?}"),
                "UNCERTAIN" => assert!(submitted.write && submitted.executions.len() <= 1, "{submitted:?}"),
                _ => {
                    assert!(!submitted.write || submitted.executions.is_empty(), "refused, but applied: {submitted:?}")
                }
            }
            let batch = (submitted.ticket, submitted.range);
            if submitted.write && code == "OK" {
                assert!(!refused.contains(&batch), "write {number} ran without a write ahead of it: {submitted:?}");
            } else if submitted.write && code != "UNCERTAIN" {
                refused.insert(batch);
            }
            // A command with an unknown outcome may still be applied at any time. Those with a reply must be in order.
            if let Some(serial) = submitted.serial {
                let before = last.insert((submitted.session, submitted.range), serial);
                assert!(before.is_none_or(|before| before < serial), "command {number} was overtaken: {submitted:?}");
            }
            *words.entry(code).or_default() += 1;
        }
        let router = &self.case.router;
        assert!(router.batches.is_empty() && router.sent.is_empty() && router.parked.is_empty());
        assert!(router.queues.is_empty());
        assert_eq!((router.parked_bytes, router.parked_queues.len()), (0, 0));
        assert_eq!(router.numbers.low_water(), router.numbers.clone().take(1), "a hold is left");
        words.insert(FROM_LOG.into(), self.answered_from_log);
        (self.commands.len(), words)
    }
}

fn number_of(request: &RangeRequest) -> usize {
    std::str::from_utf8(request.words.last().expect("a number")).expect("digits").parse().expect("a number")
}

/// Runs many seeds, and returns how often each reply code occurred.
fn run_seeds(is_numbered: bool) -> BTreeMap<String, usize> {
    let mut words: BTreeMap<String, usize> = BTreeMap::new();
    let mut all = 0;
    for seed in 0..300 {
        let (count, counts) = Simulation::new(seed, is_numbered).run();
        all += count;
        counts.into_iter().for_each(|(code, times)| *words.entry(code).or_default() += times);
    }
    for code in ["OK", "TRYAGAIN", "CLUSTERDOWN", "UNCERTAIN"] {
        assert!(words.get(code).is_some_and(|times| *times > 100), "{code} is too rare: {words:?}");
    }
    assert!(words["OK"] * 2 > all, "{words:?}");
    words
}

#[test]
fn under_random_faults_every_command_gets_one_reply_in_time_and_in_order() {
    assert_eq!(run_seeds(false)[FROM_LOG], 0);
}

#[test]
fn under_random_faults_resent_writes_run_at_most_once_and_in_order() {
    let counts = run_seeds(true);
    assert!(counts[FROM_LOG] > 100, "{counts:?}");
}
