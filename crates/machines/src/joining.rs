//! How a node without a mesh joins one or founds one.
//!
//! The node sends a join request to each configured address in turn, round after round, until it is admitted. A node that is not the
//! commander replies with the commander's address, which is tried next. A node with no addresses founds a mesh at once. A node with
//! `mesh.found` set founds one after 5 s in which no peer reported a mesh, and never once a peer has. Any other node retries forever, so
//! the order in which nodes start does not matter.
//!
//! If two nodes with `mesh.found` meet, the one with the lower id founds the mesh. The other restarts its 5 s on every reply from it.
//!
//! Name resolution and sockets belong to the actors. The commander's side of joining is in `ownership`.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::Machine;
use keyval_messages::joining::JoinAnswer;
use keyval_messages::ownership::{Candidate, MeshSettings};
use keyval_types::{Instant, MeshId, Now, Term};

/// How long a founder looks for an existing mesh before it creates one.
const LOOKING: Duration = Duration::from_secs(5);

/// The duration of the first round of join requests. Each later round takes 1.5 times as long, up to [`MAX_ROUND`].
const FIRST_ROUND: Duration = Duration::from_millis(300);

/// The longest duration of a round of join requests.
const SLOWEST: Duration = Duration::from_secs(1);

/// How long a reply outranks worse ones from the same host name. All nodes behind the name are asked again within this time.
const LATELY: Duration = Duration::from_secs(2);

/// The minimum interval between two requests of a round, however many addresses there are.
const PACE: Duration = Duration::from_millis(20);

/// How many redirects are followed before the node returns to its configured addresses.
const HOPS: u32 = 3;

/// An unchanged status is logged again after this long, and then at intervals that grow tenfold.
const REMINDER: Duration = Duration::from_secs(15);

/// The inputs of the joining machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// The deadline has passed.
    Timer,
    /// The result of a join request.
    Answered {
        /// The address that was asked.
        address: String,
        /// The reply, or an error message if there was none.
        answer: Result<JoinAnswer, String>,
    },
}

/// The effects of the joining machine.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Send a join request to this address. If a host name resolves to many nodes, the actor asks each and reports every reply.
    Ask(String),
    /// Found a mesh.
    Found,
    /// The node is admitted. It must store the mesh id and wait for the Raft log.
    Joined {
        /// The id of the mesh.
        mesh: MeshId,
        /// The mesh-wide settings.
        settings: MeshSettings,
    },
    /// Log this message for the operator.
    Note(String),
    /// The node was permanently refused, and must exit with this reason.
    End(String),
}

/// The joining machine of one node.
#[derive(Debug)]
pub struct Joining {
    /// The configured addresses to ask.
    join: Vec<String>,
    /// Whether `mesh.found` is set.
    found: bool,
    /// This node, as it applies for admission.
    me: Candidate,
    /// The duration of the current round.
    round: Duration,
    /// The index in `join` of the next address to ask.
    next: usize,
    /// When the next request is due.
    ask_at: Instant,
    /// The commander's address according to the latest redirect.
    hint: Option<Hint>,
    /// Whether any peer has reported a mesh. After that, this node never founds one.
    mesh: Heard,
    /// The start of a founder's wait of [`FOUNDING_DELAY`].
    looking_since: Instant,
    /// The latest status of each address, and when it was received.
    answers: BTreeMap<String, (Situation, Instant)>,
    /// The statuses that were last logged, when, and how long to wait before repeating them.
    told: Option<(Vec<Situation>, Instant, Duration)>,
    /// Set once the node has joined, founded or been refused. Later inputs are ignored.
    done: bool,
}

#[derive(Debug)]
struct Hint {
    peer: String,
    term: Term,
    hops: u32,
}

/// Whether a peer has reported an existing mesh, with the mesh's id if that is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Heard {
    Nothing,
    Mesh(Option<MeshId>),
}

/// The result of a join request that neither admitted nor refused this node.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Situation {
    Unreachable(String),
    NoMesh,
    Busy,
}

impl Situation {
    /// Higher for a status that is closer to admission.
    fn rank(&self) -> u8 {
        match self {
            Self::Unreachable(_) => 0,
            Self::NoMesh => 1,
            Self::Busy => 2,
        }
    }
}

impl Joining {
    /// Creates a machine that asks the addresses in `join`. It founds a mesh if there are none, or if `found` is set and it finds no mesh.
    pub fn new(join: Vec<String>, found: bool, me: Candidate, now: Now) -> Self {
        Self {
            join,
            found,
            me,
            round: FIRST_ROUND,
            next: 0,
            ask_at: now.instant,
            hint: None,
            mesh: Heard::Nothing,
            looking_since: now.instant,
            answers: BTreeMap::new(),
            told: None,
            done: false,
        }
    }

    /// This node's reply to another node's join request while it is still joining itself.
    pub fn answer(&self) -> JoinAnswer {
        match (&self.hint, self.mesh) {
            (Some(hint), _) => JoinAnswer::Elsewhere { peer: hint.peer.clone(), term: hint.term },
            (None, Heard::Mesh(Some(mesh))) => JoinAnswer::Later { mesh },
            _ if self.found || self.join.is_empty() => JoinAnswer::Founding { node: self.me.id },
            _ => JoinAnswer::NoMesh,
        }
    }

    fn on_timer(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if self.may_found(now) {
            self.done = true;
            if !self.join.is_empty() {
                effects.push(Effect::Note(format!(
                    "none of {} reported a mesh within 5s: founding one",
                    self.join.join(", ")
                )));
            }
            return effects.push(Effect::Found);
        }
        if now >= self.ask_at && !self.join.is_empty() {
            self.ask(now, effects);
        }
    }

    fn may_found(&self, now: Instant) -> bool {
        if self.join.is_empty() {
            return true;
        }
        self.found && self.mesh == Heard::Nothing && now.since(self.looking_since) >= LOOKING
    }

    /// Sends a join request to the commander if a redirect named it, and otherwise to the next address.
    fn ask(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if let Some(peer) = self.hint.as_ref().map(|hint| hint.peer.clone()) {
            self.ask_at = now + self.round;
            self.slow_down();
            return effects.push(Effect::Ask(peer));
        }
        effects.push(Effect::Ask(self.join[self.next].clone()));
        self.next = (self.next + 1) % self.join.len();
        self.ask_at = now + (self.round / self.join.len() as u32).max(PACE);
        if self.next == 0 {
            self.slow_down();
        }
    }

    fn slow_down(&mut self) {
        self.round = (self.round * 3 / 2).min(SLOWEST);
    }

    fn on_answered(
        &mut self,
        now: Instant,
        address: String,
        answer: Result<JoinAnswer, String>,
        effects: &mut Vec<Effect>,
    ) {
        let situation = match answer {
            Ok(JoinAnswer::Admitted { mesh, settings }) => {
                self.done = true;
                return effects.push(Effect::Joined { mesh, settings });
            }
            Ok(JoinAnswer::Refused(reason)) => {
                self.done = true;
                return effects.push(Effect::End(format!("{address} refused this node: {reason}")));
            }
            Ok(JoinAnswer::Elsewhere { peer, term }) => {
                self.mesh = Heard::Mesh(self.known_mesh());
                self.follow(now, peer, term);
                Situation::Busy
            }
            Ok(JoinAnswer::Later { mesh }) => {
                self.mesh = Heard::Mesh(Some(mesh));
                // If the supposed commander reports that there is none, go back to the configured addresses.
                self.forget_hint(&address);
                Situation::Busy
            }
            Ok(JoinAnswer::Founding { node }) => {
                if node < self.me.id {
                    self.looking_since = now;
                }
                Situation::NoMesh
            }
            Ok(JoinAnswer::NoMesh) => {
                self.forget_hint(&address);
                Situation::NoMesh
            }
            Err(reason) => {
                self.forget_hint(&address);
                Situation::Unreachable(reason)
            }
        };
        // A host name may resolve to many nodes. The best recent reply from any of them counts.
        let is_worse = |(known, at): &(Situation, Instant)| situation.rank() < known.rank() && now.since(*at) < LATELY;
        if !self.answers.get(&address).is_some_and(is_worse) {
            self.answers.insert(address, (situation, now));
        }
        self.tell(now, effects);
    }

    fn known_mesh(&self) -> Option<MeshId> {
        match self.mesh {
            Heard::Mesh(mesh) => mesh,
            Heard::Nothing => None,
        }
    }

    /// Follows a redirect at once, unless it is stale, repeats the current one, or exceeds [`MAX_REDIRECTS`].
    fn follow(&mut self, now: Instant, peer: String, term: Term) {
        let hops = self.hint.as_ref().map_or(0, |hint| hint.hops) + 1;
        if self.hint.as_ref().is_some_and(|hint| hint.term > term || (hint.peer == peer && hint.term == term)) {
            return;
        }
        if hops > HOPS {
            self.hint = None;
            return;
        }
        self.hint = Some(Hint { peer, term, hops });
        self.ask_at = now;
    }

    fn forget_hint(&mut self, address: &str) {
        if self.hint.as_ref().is_some_and(|hint| hint.peer == address) {
            self.hint = None;
        }
    }

    /// Logs the status of all addresses when it changes, and occasionally while it does not.
    fn tell(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if !self.join.iter().all(|address| self.answers.contains_key(address)) {
            return;
        }
        let situation: Vec<Situation> = self.join.iter().map(|address| self.answers[address].0.clone()).collect();
        let pause = match &self.told {
            Some((told, at, pause)) if *told == situation && now.since(*at) < *pause => return,
            Some((told, _, pause)) if *told == situation => *pause * 10,
            // Error texts vary between attempts, so only a different kind of status is logged at once.
            Some((told, at, pause)) if same_kinds(told, &situation) && now.since(*at) < *pause => return,
            _ => REMINDER,
        };
        self.told = Some((situation, now, pause));
        effects.push(Effect::Note(self.words()));
    }

    fn words(&self) -> String {
        let line = |address: &String| match &self.answers[address].0 {
            Situation::Unreachable(reason) => format!("{address}: {reason}"),
            Situation::NoMesh => format!("{address}: not in a mesh either"),
            Situation::Busy => format!("{address}: there is a mesh, but this node is not admitted yet"),
        };
        let lines: Vec<String> = self.join.iter().map(line).collect();
        format!("asking to join, and asking again until admitted ({})", lines.join("; "))
    }
}

fn same_kinds(one: &[Situation], other: &[Situation]) -> bool {
    one.iter().map(Situation::rank).eq(other.iter().map(Situation::rank))
}

impl Machine for Joining {
    type Input = Input;
    type Effect = Effect;

    fn step(&mut self, now: Now, input: Input, effects: &mut Vec<Effect>) {
        if self.done {
            return;
        }
        match input {
            Input::Timer => self.on_timer(now.instant, effects),
            Input::Answered { address, answer } => self.on_answered(now.instant, address, answer, effects),
        }
    }

    fn deadline(&self) -> Option<Instant> {
        if self.done {
            return None;
        }
        let founding = self.found && self.mesh == Heard::Nothing;
        let found_at = founding.then(|| self.looking_since + LOOKING);
        found_at.into_iter().chain([self.ask_at]).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyval_messages::ownership::{Addresses, Role};
    use keyval_types::{Incarnation, NodeId};

    const MESH: MeshId = MeshId(9);

    fn candidate(id: u64) -> Candidate {
        Candidate {
            id: NodeId(id),
            incarnation: Incarnation(1),
            name: format!("n{id}"),
            addresses: Addresses::default(),
            zone: String::new(),
            weight: 100,
            role: Role::Drone,
            archives: false,
            shares: false,
        }
    }

    fn joining(join: &[&str], found: bool) -> Joining {
        Joining::new(join.iter().map(ToString::to_string).collect(), found, candidate(5), Now::default())
    }

    fn at(ms: u64) -> Now {
        Now { instant: Instant(ms * 1_000_000), wall_ms: 0 }
    }

    fn step(machine: &mut Joining, ms: u64, input: Input) -> Vec<Effect> {
        let mut effects = Vec::new();
        machine.step(at(ms), input, &mut effects);
        effects
    }

    fn answered(machine: &mut Joining, ms: u64, address: &str, answer: JoinAnswer) -> Vec<Effect> {
        step(machine, ms, Input::Answered { address: address.into(), answer: Ok(answer) })
    }

    /// Runs the machine from `from` to `to` milliseconds, replying to each join request with `answer`.
    fn run(
        machine: &mut Joining,
        from: u64,
        to: u64,
        answer: impl Fn(&str, u64) -> Result<JoinAnswer, String>,
    ) -> Vec<(u64, Effect)> {
        let mut seen = Vec::new();
        let mut now = from;
        while let Some(deadline) = machine.deadline() {
            now = now.max(deadline.0.div_ceil(1_000_000));
            if now > to {
                break;
            }
            let mut queue = step(machine, now, Input::Timer);
            while !queue.is_empty() {
                for effect in std::mem::take(&mut queue) {
                    if let Effect::Ask(address) = &effect {
                        let answer = answer(address, now);
                        queue.extend(step(machine, now, Input::Answered { address: address.clone(), answer }));
                    }
                    seen.push((now, effect));
                }
            }
        }
        seen
    }

    fn refused() -> Result<JoinAnswer, String> {
        Err("connection refused".into())
    }

    fn admitted() -> JoinAnswer {
        JoinAnswer::Admitted { mesh: MESH, settings: MeshSettings::default() }
    }

    #[test]
    fn with_nobody_to_ask_it_founds_at_once() {
        let mut machine = joining(&[], false);
        assert_eq!(machine.deadline(), Some(Instant(0)));
        assert_eq!(step(&mut machine, 0, Input::Timer), [Effect::Found]);
        assert_eq!(machine.deadline(), None);
    }

    #[test]
    fn it_asks_round_by_round_and_follows_to_the_commander() {
        let mut machine = joining(&["a", "b"], false);
        assert_eq!(step(&mut machine, 0, Input::Timer), [Effect::Ask("a".into())]);
        assert_eq!(machine.deadline(), Some(at(150).instant));
        let elsewhere = JoinAnswer::Elsewhere { peer: "c".into(), term: Term(3) };
        assert_eq!(answered(&mut machine, 1, "a", elsewhere), []);
        assert_eq!(step(&mut machine, 1, Input::Timer), [Effect::Ask("c".into())]);
        let joined = Effect::Joined { mesh: MESH, settings: MeshSettings::default() };
        assert_eq!(answered(&mut machine, 2, "c", admitted()), [joined]);
        assert_eq!(machine.deadline(), None);
    }

    #[test]
    fn without_found_it_asks_for_ever_and_speaks_seldom() {
        let mut machine = joining(&["a", "b"], false);
        let seen = run(&mut machine, 0, 120_000, |_, _| refused());
        let asked = seen.iter().filter(|(_, effect)| matches!(effect, Effect::Ask(_))).count();
        assert!((200..300).contains(&asked), "{asked} askings in two minutes");
        let notes: Vec<u64> = seen.iter().filter(|(_, e)| matches!(e, Effect::Note(_))).map(|(at, _)| *at).collect();
        assert!(notes.len() == 2, "told at {notes:?}");
        assert!(!seen.iter().any(|(_, effect)| *effect == Effect::Found));
    }

    #[test]
    fn a_founder_founds_after_five_seconds_without_a_mesh() {
        let mut machine = joining(&["a", "b"], true);
        assert_eq!(machine.answer(), JoinAnswer::Founding { node: NodeId(5) });
        let seen =
            run(&mut machine, 0, 20_000, |address, _| if address == "a" { Ok(JoinAnswer::NoMesh) } else { refused() });
        assert_eq!(seen.last(), Some(&(5_000, Effect::Found)));
    }

    #[test]
    fn once_a_mesh_was_heard_of_none_is_founded() {
        let mut machine = joining(&["a", "b"], true);
        let seen =
            run(
                &mut machine,
                0,
                60_000,
                |_, now| {
                    if now < 400 { Ok(JoinAnswer::Later { mesh: MESH }) } else { refused() }
                },
            );
        assert!(!seen.iter().any(|(_, effect)| *effect == Effect::Found));
        assert_eq!(machine.answer(), JoinAnswer::Later { mesh: MESH });
    }

    #[test]
    fn of_two_founders_the_lower_id_founds() {
        let mut higher = joining(&["a"], true);
        let says = |id: u64, until: u64| {
            move |_: &str, now: u64| {
                if now < until { Ok(JoinAnswer::Founding { node: NodeId(id) }) } else { refused() }
            }
        };
        let seen = run(&mut higher, 0, 20_000, says(4, 8_000));
        let founded = seen.iter().find(|(_, effect)| *effect == Effect::Found).map(|(at, _)| *at);
        assert!(founded.is_some_and(|at| (12_000..13_000).contains(&at)), "{founded:?}");
        let mut lower = joining(&["a"], true);
        assert_eq!(run(&mut lower, 0, 20_000, says(6, 8_000)).last(), Some(&(5_000, Effect::Found)));
    }

    #[test]
    fn a_refusal_is_final() {
        let mut machine = joining(&["a"], true);
        let effects = answered(&mut machine, 0, "a", JoinAnswer::Refused("removed".into()));
        assert_eq!(effects, [Effect::End("a refused this node: removed".into())]);
        assert_eq!(answered(&mut machine, 1, "a", admitted()), []);
    }

    #[test]
    fn it_is_not_sent_in_circles_for_ever() {
        let mut machine = joining(&["a", "b"], false);
        let seen = run(&mut machine, 0, 10_000, |address, _| {
            let peer = if address == "a" { "b" } else { "a" };
            Ok(JoinAnswer::Elsewhere { peer: peer.into(), term: Term(1) })
        });
        assert!(seen.len() < 100, "{} effects in ten seconds", seen.len());
    }

    #[test]
    fn a_commander_that_has_gone_is_not_asked_for_ever() {
        let mut machine = joining(&["a"], false);
        let seen = run(&mut machine, 0, 3_000, |address, now| match address {
            "a" if now > 2_000 => Ok(admitted()),
            "a" => Ok(JoinAnswer::Elsewhere { peer: "gone".into(), term: Term(1) }),
            _ => refused(),
        });
        assert!(matches!(seen.last(), Some((_, Effect::Joined { .. }))), "{seen:?}");
    }

    #[test]
    fn a_name_of_many_nodes_is_told_of_once() {
        let mut machine = joining(&["drones"], true);
        let mut told = 0;
        for round in 0..12 {
            for answer in [refused(), Ok(JoinAnswer::NoMesh), refused()] {
                let input = Input::Answered { address: "drones".into(), answer };
                told += step(&mut machine, round * 300, input).len();
            }
        }
        assert_eq!(told, 2, "that one cannot be reached, and then that another can");
    }
}
