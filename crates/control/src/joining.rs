//! How a node without a mesh joins one or founds one.
//!
//! The node sends a join request to each configured address in turn, round after round, until it is admitted. A node that is not the
//! commander replies with the commander's address, which is tried next. A node with no addresses founds a mesh at once. A node with
//! `mesh.found` set founds one after 5 s in which no peer reported a mesh, and never once a peer has. Any other node retries forever, so
//! the order in which nodes start does not matter.
//!
//! With `mesh.found_needs_all`, those 5 s run only while every address answers. They still have to pass, because a member that is starting
//! reports no mesh until it has read its journal.
//!
//! If two nodes with `mesh.found` meet, the one with the lower id founds the mesh. The other restarts its 5 s on every reply from it.
//!
//! Name resolution and sockets belong to the actors. The commander's side of joining is in `ownership`.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_messages::joining::JoinAnswer;
use keyval_messages::ownership::{MeshSettings, NodeDescriptor};
use keyval_types::Machine;
use keyval_types::{Instant, MeshId, Now, Term};

/// How long a node with `mesh.found` looks for an existing mesh before it creates one.
const FOUNDING_DELAY: Duration = Duration::from_secs(5);

/// The duration of the first pass of join requests over all addresses. Each later pass takes 1.5 times as long, up to
/// [`MAX_ROUND`].
const FIRST_ROUND: Duration = Duration::from_millis(300);

/// The longest duration of one pass of join requests over all configured addresses.
const MAX_ROUND: Duration = Duration::from_secs(1);

/// A host name may resolve to many nodes. The most promising reply from any of them is kept for this long, within which all are
/// asked again.
const BEST_REPLY_TTL: Duration = Duration::from_secs(2);

/// The minimum interval between join requests to consecutive addresses, however many addresses there are.
const MIN_REQUEST_INTERVAL: Duration = Duration::from_millis(20);

/// How many redirects are followed before the node returns to its configured addresses.
const MAX_REDIRECTS: u32 = 3;

/// An unchanged status of the join attempts is logged again after this long, and then at intervals that grow tenfold.
const REMINDER_INTERVAL: Duration = Duration::from_secs(15);

/// The inputs of the `Joining` state machine.
#[derive(Clone, Debug)]
pub enum Input {
    /// The instant that `Machine::deadline` returned has passed.
    Timer,
    /// The result of a join request.
    Answered {
        /// The address that was asked.
        address: String,
        /// The reply, or an error message if there was none.
        answer: Result<JoinAnswer, String>,
    },
}

/// What the `Joining` state machine asks its actor to do.
#[derive(Clone, Debug, PartialEq)]
pub enum Effect {
    /// Send a join request to this address. If a host name resolves to many nodes, the actor asks each and reports every reply.
    Ask(String),
    /// Create a new mesh with this node as its first member.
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

/// The state machine with which a node that has no mesh yet joins one or creates one.
#[derive(Debug)]
pub struct Joining {
    /// The configured addresses to ask.
    join: Vec<String>,
    /// Whether `mesh.found` is set, which lets this node create a mesh if it finds none.
    found: bool,
    /// Whether `mesh.found_needs_all` is set: this node creates a mesh only if every join address answers that it has none.
    found_needs_all: bool,
    /// The details of this node that it sends in join requests.
    me: NodeDescriptor,
    /// The duration of the current pass of join requests over all addresses.
    round: Duration,
    /// The index in `join` of the next address to ask.
    next: usize,
    /// When the next request is due.
    ask_at: Instant,
    /// The commander's address according to the latest redirect.
    redirect: Option<Redirect>,
    /// Whether any peer has reported a mesh. After that, this node never founds one.
    mesh: MeshSeen,
    /// When this node began to look for an existing mesh. With `mesh.found`, it creates one [`FOUNDING_DELAY`] later.
    looking_since: Instant,
    /// The latest status of each address, and when it was received.
    answers: BTreeMap<String, (AddressStatus, Instant)>,
    /// The statuses that were last logged, when, and how long to wait before repeating them.
    logged: Option<(Vec<AddressStatus>, Instant, Duration)>,
    /// Set once the node has joined, founded or been refused. Later inputs are ignored.
    done: bool,
}

#[derive(Debug)]
struct Redirect {
    peer: String,
    term: Term,
    hops: u32,
}

/// Whether a peer has reported an existing mesh, with the mesh's id if that is known.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum MeshSeen {
    Nothing,
    Mesh(Option<MeshId>),
}

/// The result of a join request that neither admitted nor refused this node.
#[derive(Clone, Debug, PartialEq, Eq)]
enum AddressStatus {
    Unreachable(String),
    NoMesh,
    Busy,
}

impl AddressStatus {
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
    /// Creates a state machine that asks the addresses in `join` for admission. It founds a mesh if there are no addresses, or if
    /// `found` is set and it finds no mesh.
    pub fn new(join: Vec<String>, found: bool, me: NodeDescriptor, now: Now) -> Self {
        Self {
            join,
            found,
            found_needs_all: false,
            me,
            round: FIRST_ROUND,
            next: 0,
            ask_at: now.instant,
            redirect: None,
            mesh: MeshSeen::Nothing,
            looking_since: now.instant,
            answers: BTreeMap::new(),
            logged: None,
            done: false,
        }
    }

    /// Sets whether this node creates a mesh only after every join address has answered that it has none. If a host name resolves
    /// to several nodes, an answer from one is enough.
    #[must_use]
    pub fn with_found_needs_all(mut self, found_needs_all: bool) -> Self {
        self.found_needs_all = found_needs_all;
        self
    }

    /// This node's reply to another node's join request while it is still joining itself.
    pub fn answer(&self) -> JoinAnswer {
        match (&self.redirect, self.mesh) {
            (Some(redirect), _) => JoinAnswer::Elsewhere { peer: redirect.peer.clone(), term: redirect.term },
            (None, MeshSeen::Mesh(Some(mesh))) => JoinAnswer::Later { mesh },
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
        self.is_about_to_found() && now.since(self.looking_since) >= FOUNDING_DELAY
    }

    /// Whether only [`FOUNDING_DELAY`] keeps this node from founding a mesh.
    fn is_about_to_found(&self) -> bool {
        self.found && self.mesh == MeshSeen::Nothing && !self.lacks_answers()
    }

    fn lacks_answers(&self) -> bool {
        let has_no_mesh = |address: &String| matches!(self.answers.get(address), Some((AddressStatus::NoMesh, _)));
        self.found_needs_all && !self.join.iter().all(has_no_mesh)
    }

    /// Sends a join request to the commander if a redirect named it, and otherwise to the next address.
    fn ask(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if let Some(peer) = self.redirect.as_ref().map(|redirect| redirect.peer.clone()) {
            self.ask_at = now + self.round;
            self.slow_down();
            return effects.push(Effect::Ask(peer));
        }
        effects.push(Effect::Ask(self.join[self.next].clone()));
        self.next = (self.next + 1) % self.join.len();
        self.ask_at = now + (self.round / self.join.len() as u32).max(MIN_REQUEST_INTERVAL);
        if self.next == 0 {
            self.slow_down();
        }
    }

    fn slow_down(&mut self) {
        self.round = (self.round * 3 / 2).min(MAX_ROUND);
    }

    fn on_answered(
        &mut self,
        now: Instant,
        address: String,
        answer: Result<JoinAnswer, String>,
        effects: &mut Vec<Effect>,
    ) {
        let status = match answer {
            Ok(JoinAnswer::Admitted { mesh, settings }) => {
                self.done = true;
                return effects.push(Effect::Joined { mesh, settings });
            }
            Ok(JoinAnswer::Refused(reason)) => {
                self.done = true;
                return effects.push(Effect::End(format!("{address} refused this node: {reason}")));
            }
            Ok(JoinAnswer::Elsewhere { peer, term }) => {
                self.mesh = MeshSeen::Mesh(self.known_mesh());
                self.follow(now, peer, term);
                AddressStatus::Busy
            }
            Ok(JoinAnswer::Later { mesh }) => {
                self.mesh = MeshSeen::Mesh(Some(mesh));
                // If the node that a redirect named as commander cannot admit this node yet, go back to the configured addresses.
                self.forget_redirect(&address);
                AddressStatus::Busy
            }
            Ok(JoinAnswer::Founding { node }) => {
                if node < self.me.id {
                    self.looking_since = now;
                }
                AddressStatus::NoMesh
            }
            Ok(JoinAnswer::NoMesh) => {
                self.forget_redirect(&address);
                AddressStatus::NoMesh
            }
            Err(reason) => {
                self.forget_redirect(&address);
                AddressStatus::Unreachable(reason)
            }
        };
        if self.lacks_answers() {
            self.looking_since = now;
        }
        // A host name may resolve to many nodes. The best recent reply from any of them counts.
        let is_worse =
            |(known, at): &(AddressStatus, Instant)| status.rank() < known.rank() && now.since(*at) < BEST_REPLY_TTL;
        if !self.answers.get(&address).is_some_and(is_worse) {
            self.answers.insert(address, (status, now));
        }
        self.log_status(now, effects);
    }

    fn known_mesh(&self) -> Option<MeshId> {
        match self.mesh {
            MeshSeen::Mesh(mesh) => mesh,
            MeshSeen::Nothing => None,
        }
    }

    /// Follows a redirect at once, unless it is stale, repeats the current one, or exceeds [`MAX_REDIRECTS`].
    fn follow(&mut self, now: Instant, peer: String, term: Term) {
        let hops = self.redirect.as_ref().map_or(0, |redirect| redirect.hops) + 1;
        if self
            .redirect
            .as_ref()
            .is_some_and(|redirect| redirect.term > term || (redirect.peer == peer && redirect.term == term))
        {
            return;
        }
        if hops > MAX_REDIRECTS {
            self.redirect = None;
            return;
        }
        self.redirect = Some(Redirect { peer, term, hops });
        self.ask_at = now;
    }

    fn forget_redirect(&mut self, address: &str) {
        if self.redirect.as_ref().is_some_and(|redirect| redirect.peer == address) {
            self.redirect = None;
        }
    }

    /// Logs the status of all addresses when it changes, and occasionally while it does not.
    fn log_status(&mut self, now: Instant, effects: &mut Vec<Effect>) {
        if !self.join.iter().all(|address| self.answers.contains_key(address)) {
            return;
        }
        let status: Vec<AddressStatus> = self.join.iter().map(|address| self.answers[address].0.clone()).collect();
        let pause = match &self.logged {
            Some((logged, at, pause)) if *logged == status && now.since(*at) < *pause => return,
            Some((logged, _, pause)) if *logged == status => *pause * 10,
            // Error texts vary between attempts, so only a different kind of status is logged at once.
            Some((logged, at, pause)) if same_kinds(logged, &status) && now.since(*at) < *pause => return,
            _ => REMINDER_INTERVAL,
        };
        self.logged = Some((status, now, pause));
        effects.push(Effect::Note(self.describe_status()));
    }

    fn describe_status(&self) -> String {
        let line = |address: &String| match &self.answers[address].0 {
            AddressStatus::Unreachable(reason) => format!("{address}: {reason}"),
            AddressStatus::NoMesh => format!("{address}: not in a mesh either"),
            AddressStatus::Busy => format!("{address}: there is a mesh, but this node is not admitted yet"),
        };
        let lines: Vec<String> = self.join.iter().map(line).collect();
        format!("asking to join, and asking again until admitted ({})", lines.join("; "))
    }
}

fn same_kinds(one: &[AddressStatus], other: &[AddressStatus]) -> bool {
    one.iter().map(AddressStatus::rank).eq(other.iter().map(AddressStatus::rank))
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
        let found_at = self.is_about_to_found().then(|| self.looking_since + FOUNDING_DELAY);
        found_at.into_iter().chain([self.ask_at]).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use keyval_messages::ownership::{Addresses, Role};
    use keyval_types::{Incarnation, NodeId};

    const MESH: MeshId = MeshId(9);

    fn candidate(id: u64) -> NodeDescriptor {
        NodeDescriptor {
            id: NodeId(id),
            incarnation: Incarnation(1),
            name: format!("n{id}"),
            addresses: Addresses::default(),
            zone: String::new(),
            host: String::new(),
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

    /// Runs the state machine from `from` to `to` milliseconds, replying to each join request with `answer`.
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
    fn a_node_without_addresses_founds_at_once() {
        let mut machine = joining(&[], false);
        assert_eq!(machine.deadline(), Some(Instant(0)));
        assert_eq!(step(&mut machine, 0, Input::Timer), [Effect::Found]);
        assert_eq!(machine.deadline(), None);
    }

    #[test]
    fn a_redirect_to_the_commander_is_followed() {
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
    fn without_found_a_node_retries_forever_and_logs_rarely() {
        let mut machine = joining(&["a", "b"], false);
        let seen = run(&mut machine, 0, 120_000, |_, _| refused());
        let asked = seen.iter().filter(|(_, effect)| matches!(effect, Effect::Ask(_))).count();
        assert!((200..300).contains(&asked), "{asked} requests in two minutes");
        let notes: Vec<u64> = seen.iter().filter(|(_, e)| matches!(e, Effect::Note(_))).map(|(at, _)| *at).collect();
        assert!(notes.len() == 2, "logged at {notes:?}");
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
    fn no_mesh_is_founded_once_a_peer_has_reported_one() {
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
    fn with_found_needs_all_the_wait_runs_only_while_every_address_answers() {
        let mut machine = joining(&["a", "b"], true).with_found_needs_all(true);
        let seen = run(&mut machine, 0, 90_000, |address, now| match (address, now) {
            ("a", _) | (_, 20_000..22_000 | 60_000..) => Ok(JoinAnswer::NoMesh),
            _ => refused(),
        });
        assert!(matches!(seen.last(), Some((65_000..=66_000, Effect::Found))), "{:?}", seen.last());
    }

    #[test]
    fn with_found_needs_all_one_address_is_enough_to_join() {
        let mut machine = joining(&["a", "b"], true).with_found_needs_all(true);
        let seen =
            run(
                &mut machine,
                0,
                60_000,
                |address, now| {
                    if address == "b" && now > 30_000 { Ok(admitted()) } else { refused() }
                },
            );
        assert!(matches!(seen.last(), Some((_, Effect::Joined { .. }))), "{:?}", seen.last());
    }

    #[test]
    fn of_two_founders_the_lower_id_founds() {
        let mut higher = joining(&["a"], true);
        let replies = |id: u64, until: u64| {
            move |_: &str, now: u64| {
                if now < until { Ok(JoinAnswer::Founding { node: NodeId(id) }) } else { refused() }
            }
        };
        let seen = run(&mut higher, 0, 20_000, replies(4, 8_000));
        let founded = seen.iter().find(|(_, effect)| *effect == Effect::Found).map(|(at, _)| *at);
        assert!(founded.is_some_and(|at| (12_000..13_000).contains(&at)), "{founded:?}");
        let mut lower = joining(&["a"], true);
        assert_eq!(run(&mut lower, 0, 20_000, replies(6, 8_000)).last(), Some(&(5_000, Effect::Found)));
    }

    #[test]
    fn a_refusal_is_final() {
        let mut machine = joining(&["a"], true);
        let effects = answered(&mut machine, 0, "a", JoinAnswer::Refused("removed".into()));
        assert_eq!(effects, [Effect::End("a refused this node: removed".into())]);
        assert_eq!(answered(&mut machine, 1, "a", admitted()), []);
    }

    #[test]
    fn a_redirect_loop_causes_no_request_storm() {
        let mut machine = joining(&["a", "b"], false);
        let seen = run(&mut machine, 0, 10_000, |address, _| {
            let peer = if address == "a" { "b" } else { "a" };
            Ok(JoinAnswer::Elsewhere { peer: peer.into(), term: Term(1) })
        });
        assert!(seen.len() < 100, "{} effects in ten seconds", seen.len());
    }

    #[test]
    fn a_redirect_to_an_unreachable_commander_is_dropped() {
        let mut machine = joining(&["a"], false);
        let seen = run(&mut machine, 0, 3_000, |address, now| match address {
            "a" if now > 2_000 => Ok(admitted()),
            "a" => Ok(JoinAnswer::Elsewhere { peer: "gone".into(), term: Term(1) }),
            _ => refused(),
        });
        assert!(matches!(seen.last(), Some((_, Effect::Joined { .. }))), "{seen:?}");
    }

    #[test]
    fn a_host_name_with_many_nodes_logs_only_its_best_status() {
        let mut machine = joining(&["drones"], true);
        let mut logged = 0;
        for round in 0..12 {
            for answer in [refused(), Ok(JoinAnswer::NoMesh), refused()] {
                let input = Input::Answered { address: "drones".into(), answer };
                logged += step(&mut machine, round * 300, input).len();
            }
        }
        assert_eq!(logged, 2, "one message for the unreachable node, then one for the reachable node");
    }
}
