//! Checks under random faults that every command gets exactly one reply, in time and in order.

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::*;

/// An event that is scheduled in a simulation run.
#[derive(Clone, Debug)]
enum News {
    /// Commands reach a node.
    Ask {
        node: usize,
        link: u64,
        id: u64,
        requests: Vec<Request>,
    },
    /// Outcomes reach the router.
    Told {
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
    Mended(usize),
    Learns {
        node: usize,
        version: usize,
    },
    DoorLearns(usize),
    Submit,
}

#[derive(Clone, Debug, Default)]
struct Node {
    known: usize,
    /// The number of the current connection. Messages of an earlier connection are dropped.
    link: u64,
    up: bool,
    /// The node sends nothing before this instant.
    paused: u64,
    /// The last delivery time in each direction, so that the link keeps its order.
    last_in: u64,
    last_out: u64,
}

#[derive(Debug)]
struct Asked {
    session: u64,
    range: RangeId,
    write: bool,
    at: Instant,
    word: Option<String>,
    /// When the accepted execution happened, by a counter of all executions.
    serial: Option<u64>,
    executions: Vec<u64>,
}

struct World {
    rng: ChaCha8Rng,
    case: Case,
    nodes: Vec<Node>,
    news: BTreeMap<(u64, u64), News>,
    count: u64,
    /// The dictionary of each version.
    history: Vec<Dictionary>,
    asked: Vec<Asked>,
    names: BTreeMap<(u64, u32), usize>,
    /// The numbers of the writes that were sent and must not be sent again.
    out: BTreeSet<usize>,
    serial: u64,
}

const NODES: [NodeId; 3] = [ME, TWO, THREE];

impl World {
    fn new(seed: u64) -> Self {
        let mut case = Case::new(Some(ME));
        case.now = ms(1_000);
        let nodes = vec![Node { up: true, ..Node::default() }; 3];
        Self {
            rng: ChaCha8Rng::seed_from_u64(seed),
            case,
            nodes,
            news: BTreeMap::new(),
            count: 0,
            history: vec![dictionary(1, Some(ME))],
            asked: Vec::new(),
            names: BTreeMap::new(),
            out: BTreeSet::new(),
            serial: 0,
        }
    }

    fn later(&mut self, ns: u64, news: News) {
        self.count += 1;
        self.news.insert((self.case.now.0 + ns, self.count), news);
    }

    fn at(&mut self, at: u64, news: News) {
        self.count += 1;
        self.news.insert((at, self.count), news);
    }

    fn span(&mut self, most_ms: u64) -> u64 {
        self.rng.gen_range(1..most_ms * 1_000_000)
    }

    /// Schedules faults and batches over ten seconds, runs them, and checks the results.
    fn run(mut self) -> (usize, BTreeMap<String, usize>) {
        for _ in 0..120 {
            let at = self.span(10_000);
            self.later(at, News::Submit);
        }
        for _ in 0..self.rng.gen_range(0..30) {
            self.plan_change();
        }
        for _ in 0..self.rng.gen_range(0..8) {
            let (at, node) = (self.span(10_000), self.rng.gen_range(1..3));
            self.later(at, News::Broken(node));
        }
        for _ in 0..self.rng.gen_range(0..3) {
            let at = 1_000_000_000 + self.span(9_000);
            let until = at + self.span(6_000);
            let node = self.rng.gen_range(0..3);
            self.nodes[node].paused = until;
        }
        self.go();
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
            self.later(at + delay, News::Learns { node, version });
        }
        let delay = self.span(400);
        self.later(at + delay, News::DoorLearns(version));
    }

    fn go(&mut self) {
        loop {
            let next = self.news.first_key_value().map(|((at, _), _)| Instant(*at));
            let timer = self.case.door.deadline();
            match (next, timer) {
                (None, None) => return,
                (next, Some(at)) if next.is_none_or(|next| at <= next) => {
                    self.case.now = at.max(self.case.now);
                    self.tell(Input::Timer);
                }
                _ => {
                    let ((at, _), news) = self.news.pop_first().expect("just seen");
                    self.case.now = Instant(at).max(self.case.now);
                    self.on_news(news);
                }
            }
        }
    }

    fn on_news(&mut self, news: News) {
        match news {
            News::Submit => self.submit(),
            News::Ask { node, link, id, requests } => self.on_ask(node, link, id, &requests),
            News::Told { node, link, id, from, outcomes } => self.on_told(node, link, id, from, outcomes),
            News::NotSent { node, id } => {
                self.tell(Input::NotSent { peer: NODES[node], id });
            }
            News::Broken(node) => self.on_broken(node),
            News::Mended(node) => {
                self.nodes[node].up = true;
                self.tell(Input::LinkUp(NODES[node]));
            }
            News::Learns { node, version } => self.nodes[node].known = self.nodes[node].known.max(version - 1),
            News::DoorLearns(version) => {
                let known = self.case.door.adoption.as_ref().expect("one").published.dictionary.version.0;
                if known < version as u64 {
                    let dictionary = self.history[version - 1].clone();
                    self.tell(adopt(dictionary));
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
            let mut request = request(key, self.rng.gen_bool(0.6));
            let number = self.asked.len();
            request.words = request.words.iter().cloned().chain([number.to_string().into()]).collect();
            let (range, write, at) = (request.range, request.write, self.case.now);
            self.asked.push(Asked { session, range, write, at, word: None, serial: None, executions: Vec::new() });
            self.names.insert((ticket, place), number);
            requests.push(request);
        }
        let effects = self.case.submit(session, &requests);
        self.perform(effects);
    }

    fn on_ask(&mut self, node: usize, link: u64, id: u64, requests: &[Request]) {
        if link != self.nodes[node].link {
            return;
        }
        let mut outcomes = Vec::new();
        // A store treats all of a message's commands for a range alike, because it handles them in one step. Sometimes it is full.
        let busy = self.rng.gen_bool(0.03);
        for request in requests {
            let head = self.history[self.nodes[node].known].chain(request.range).head().map(|head| head.node);
            if busy {
                outcomes.push(Outcome::NotApplied(NotApplied::Busy));
            } else if head != Some(NODES[node]) {
                outcomes.push(not_head());
            } else if self.rng.gen_bool(0.02) && request.write {
                self.execute(request);
                outcomes.push(Outcome::Uncertain);
            } else {
                let serial = self.execute(request);
                outcomes.push(Outcome::Replied(Reply::Integer(serial as i64)));
            }
        }
        let cut = self.rng.gen_range(0..=outcomes.len());
        let rest = outcomes.split_off(cut);
        for (from, outcomes) in [(0, outcomes), (cut as u32, rest)] {
            let delay = self.span(20);
            let out = &mut self.nodes[node];
            out.last_out = out.last_out.max(self.case.now.0 + delay).max(out.paused);
            let at = out.last_out;
            self.at(at, News::Told { node, link, id, from, outcomes });
        }
    }

    fn execute(&mut self, request: &Request) -> u64 {
        self.serial += 1;
        let asked = &mut self.asked[number_of(request)];
        asked.executions.push(self.serial);
        self.serial
    }

    fn on_told(&mut self, node: usize, link: u64, id: u64, from: u32, outcomes: Vec<Outcome>) {
        if link != self.nodes[node].link {
            return;
        }
        // Commands that were reported as not applied may be sent again.
        if let Some(sent) = self.case.door.sent.get(&id) {
            let slots = sent.slots[from as usize..].iter().zip(&outcomes);
            let no: Vec<Which> = slots
                .filter(|(_, outcome)| matches!(outcome, Outcome::NotApplied(_)))
                .filter_map(|(slot, _)| *slot)
                .collect();
            for which in no {
                self.may_leave_again(which);
            }
        }
        let peer = NODES[node];
        self.tell(if node == 0 {
            Input::Outcomes { ticket: id, from, outcomes }
        } else {
            Input::Carried { peer, id, from, outcomes }
        });
    }

    fn may_leave_again(&mut self, which: Which) {
        let request = self.case.door.batches[&which.batch].commands[which.place as usize].request.as_ref();
        self.out.remove(&number_of(request.expect("open")));
    }

    fn on_broken(&mut self, node: usize) {
        if !self.nodes[node].up {
            return;
        }
        self.nodes[node].up = false;
        self.nodes[node].link += 1;
        self.tell(Input::LinkDown(NODES[node]));
        let delay = self.span(2_500);
        self.later(delay, News::Mended(node));
    }

    fn tell(&mut self, input: Input) {
        let effects = self.case.step(input);
        self.perform(effects);
    }

    fn perform(&mut self, effects: Vec<Effect>) {
        for effect in effects {
            match effect {
                Effect::Local { ticket, requests } => self.leave(0, ticket, requests),
                Effect::Carry { to, id, requests } => self.leave(to.0 as usize - 1, id, requests),
                Effect::Answer { ticket, place, reply } => self.on_answer(ticket, place, &reply),
                Effect::Unreachable(_) => {}
                Effect::Coordinated { .. } => panic!("only a coordinator reports"),
                Effect::CreateRange(range) => panic!("range {range} exists"),
            }
        }
    }

    fn leave(&mut self, node: usize, id: u64, requests: Vec<Request>) {
        for request in requests.iter().filter(|request| request.write) {
            let number = number_of(request);
            assert!(self.out.insert(number), "write {number} is sent again though its fate is unknown");
        }
        let refused = node > 0 && (!self.nodes[node].up || self.rng.gen_bool(0.05));
        if refused {
            for request in &requests {
                self.out.remove(&number_of(request));
            }
            let delay = self.span(5);
            return self.later(delay, News::NotSent { node, id });
        }
        let delay = self.span(20);
        let to = &mut self.nodes[node];
        to.last_in = to.last_in.max(self.case.now.0 + delay).max(to.paused);
        let (at, link) = (to.last_in, to.link);
        self.at(at, News::Ask { node, link, id, requests });
    }

    fn on_answer(&mut self, ticket: u64, place: u32, reply: &Reply) {
        let asked = &mut self.asked[self.names[&(ticket, place)]];
        assert!(asked.word.is_none(), "answered twice");
        let within = PARK + PARK + GRACE;
        assert!(self.case.now <= asked.at + within, "answered {:?} after it was asked", self.case.now.since(asked.at));
        match reply {
            Reply::Integer(serial) => {
                asked.serial = Some(*serial as u64);
                asked.word = Some("OK".into());
            }
            other => asked.word = text(other).split(' ').next().map(str::to_owned),
        }
    }

    fn check(self) -> (usize, BTreeMap<String, usize>) {
        let mut words = BTreeMap::new();
        let mut last: BTreeMap<(u64, RangeId), u64> = BTreeMap::new();
        for (number, asked) in self.asked.iter().enumerate() {
            let word = asked.word.clone().unwrap_or_else(|| panic!("command {number} was never answered: {asked:?}"));
            match word.as_str() {
                "OK" => assert!(!asked.write || asked.executions.len() == 1, "{asked:?}"),
                "UNCERTAIN" => assert!(asked.write && asked.executions.len() <= 1, "{asked:?}"),
                _ => assert!(!asked.write || asked.executions.is_empty(), "refused, and yet carried out: {asked:?}"),
            }
            // A command with an unknown outcome may still be applied at any time. Those with a reply must be in order.
            if let Some(serial) = asked.serial {
                let before = last.insert((asked.session, asked.range), serial);
                assert!(before.is_none_or(|before| before < serial), "command {number} was overtaken: {asked:?}");
            }
            *words.entry(word).or_default() += 1;
        }
        let door = &self.case.door;
        assert!(door.batches.is_empty() && door.sent.is_empty() && door.parked.is_empty());
        assert!(door.lines.is_empty());
        assert_eq!((door.parked_bytes, door.standing.len()), (0, 0));
        (self.asked.len(), words)
    }
}

fn number_of(request: &Request) -> usize {
    std::str::from_utf8(&request.words[2]).expect("digits").parse().expect("a number")
}

#[test]
fn in_random_worlds_every_command_has_one_fate_in_time_and_order() {
    let mut words: BTreeMap<String, usize> = BTreeMap::new();
    let mut all = 0;
    for seed in 0..300 {
        let (count, said) = World::new(seed).run();
        all += count;
        said.into_iter().for_each(|(word, times)| *words.entry(word).or_default() += times);
    }
    for word in ["OK", "TRYAGAIN", "CLUSTERDOWN", "UNCERTAIN"] {
        assert!(words.get(word).is_some_and(|times| *times > 100), "{word} is too rare: {words:?}");
    }
    assert!(words["OK"] * 2 > all, "{words:?}");
}
