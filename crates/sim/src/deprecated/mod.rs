//! Former names that releases 0.1.0 and 0.2.0 exported. Each forwards to the current name, and keyval itself uses none of them.
//!
//! Each submodule is named after the module that exported its items.

#![allow(deprecated, missing_docs)]

mod archive {
    use crate::archive::Archive;
    use crate::clock::Time;

    impl Archive {
        #[deprecated(note = "use `pending`")]
        pub fn waiting(&self) -> usize {
            self.pending()
        }

        #[deprecated(note = "use `pending_since`")]
        pub fn waiting_since(&self) -> Option<Time> {
            self.pending_since()
        }
    }
}

pub mod checker {
    use bytes::Bytes;
    use keyval_control::dictionary::Dictionary;
    use keyval_types::RangeId;

    use crate::checker::{
        ArchiveWindow, CounterConflict, FreshGeneration, Increment, Monotonic, ObjectCommand, ReplicaView, ValidChains,
        View, find_divergence, find_imbalance,
    };

    #[deprecated(note = "use `FreshGeneration`")]
    pub type Anew = FreshGeneration;

    #[deprecated(note = "use `OneActiveHead`")]
    pub use crate::checker::OneActiveHead as OneAnswerer;

    #[deprecated(note = "use `AuthorizedReplies`")]
    pub use crate::checker::AuthorizedReplies as LawfulAnswers;

    #[deprecated(note = "use `ValidChains`")]
    pub type Complete = ValidChains;

    #[deprecated(note = "use `Increment`")]
    pub type Counted = Increment;

    #[deprecated(note = "use `CounterConflict`")]
    pub type Clash = CounterConflict;

    #[deprecated(note = "use `EqualReplicas`")]
    pub use crate::checker::EqualReplicas as EqualCopies;

    #[deprecated(note = "use `find_divergence`")]
    pub fn unequal(views: &[View]) -> Option<String> {
        find_divergence(views)
    }

    #[deprecated(note = "use `ReplicaView`")]
    pub type Copied = ReplicaView;

    #[deprecated(note = "use `Monotonic`")]
    pub type NeverBack = Monotonic;

    #[deprecated(note = "use `ObjectCommand`")]
    pub use crate::checker::ObjectCommand as Asked;

    #[deprecated(note = "use `CallOutcome`")]
    pub use crate::checker::CallOutcome as Came;

    #[deprecated(note = "use `Balanced`")]
    pub use crate::checker::Balanced as Shares;

    #[deprecated(note = "use `find_imbalance`")]
    pub fn uneven(dictionary: &Dictionary) -> Option<String> {
        find_imbalance(dictionary)
    }

    #[deprecated(note = "use `DurablePromises`")]
    pub use crate::checker::DurablePromises as StableWords;

    #[deprecated(note = "use `ArchiveWindow`")]
    pub type Window = ArchiveWindow;

    impl View {
        #[deprecated(note = "use `replica`")]
        pub fn copy_of(&self, range: RangeId) -> ReplicaView {
            self.replica(range)
        }
    }

    impl ObjectCommand {
        #[deprecated(note = "use `arguments`")]
        pub fn words(&self, key: &Bytes) -> Vec<Bytes> {
            self.arguments(key)
        }
    }
}

pub mod client {
    use bytes::Bytes;
    use keyval_types::{Generation, RangeId};
    use rand_chacha::ChaCha8Rng;

    use crate::client::{Client, HistoryEntry, KeyRotation, Workload};
    use crate::clock::Time;
    use crate::world::RequestOutcome;

    #[deprecated(note = "use `Workload`")]
    pub type Habits = Workload;

    #[deprecated(note = "use `HistoryEntry`")]
    pub use crate::client::HistoryEntry as Learnt;

    #[deprecated(note = "use `KeyRotation`")]
    pub type Eras = KeyRotation;

    impl Client {
        #[deprecated(note = "use `next_commands`")]
        pub fn act(
            &mut self,
            now: Time,
            ranges: usize,
            generation: impl Fn(RangeId) -> Generation,
            eras: &mut KeyRotation,
            random: &mut ChaCha8Rng,
        ) -> Vec<Vec<Bytes>> {
            self.next_commands(now, ranges, generation, eras, random)
        }

        #[deprecated(note = "use `pending_range`")]
        pub fn waits_for(&self, index: usize) -> Option<RangeId> {
            self.pending_range(index)
        }

        #[deprecated(note = "use `record_outcome`")]
        pub fn hear(
            &mut self,
            now: (Time, Generation),
            index: usize,
            outcome: &RequestOutcome,
            eras: &mut KeyRotation,
        ) -> Option<HistoryEntry> {
            self.record_outcome(now, index, outcome, eras)
        }

        #[deprecated(note = "use `should_retry`")]
        pub fn tries_again(&mut self, random: &mut ChaCha8Rng) -> bool {
            self.should_retry(random)
        }
    }
}

mod disk {
    use keyval_types::Term;

    use crate::disk::{Disk, Identity};

    impl Disk {
        #[deprecated(note = "use `store_identity`")]
        pub fn keep_identity(&mut self, identity: Identity) {
            self.store_identity(identity)
        }

        #[deprecated(note = "use `pending`")]
        pub fn waiting(&self) -> usize {
            self.pending()
        }

        #[deprecated(note = "use `last_index_in_term`")]
        pub fn reached(&self, term: Term) -> u64 {
            self.last_index_in_term(term)
        }
    }
}

pub mod network {
    use keyval_messages::peer::Lane;
    use keyval_types::NodeId;

    use crate::network::{Context, FramePayload, Host, MAX_FRAMES, Network, NetworkConditions, TO_CALLEE, TO_CALLER};

    #[deprecated(note = "use `MAX_FRAMES`")]
    pub const FRAMES: usize = MAX_FRAMES;

    #[deprecated(note = "use `NetworkConditions`")]
    pub type Weather = NetworkConditions;

    #[deprecated(note = "use `FramePayload`")]
    pub type Parcel = FramePayload;

    #[deprecated(note = "use `Notification`")]
    pub use crate::network::Notification as News;

    #[deprecated(note = "use `DialResult`")]
    pub use crate::network::DialResult as Greeting;

    #[deprecated(note = "use `TO_CALLEE`")]
    pub const THERE: usize = TO_CALLEE;

    #[deprecated(note = "use `TO_CALLER`")]
    pub const BACK: usize = TO_CALLER;

    impl Network {
        #[deprecated(note = "use `ensure_link`")]
        pub fn want(&mut self, from: Host, to: Host, node: NodeId, lane: Lane, context: &mut Context<'_>) {
            self.ensure_link(from, to, node, lane, context)
        }

        #[deprecated(note = "use `retain_links`")]
        pub fn keep_links(&mut self, from: Host, is_kept: impl Fn(NodeId) -> bool, context: &mut Context<'_>) {
            self.retain_links(from, is_kept, context)
        }

        #[deprecated(note = "use `on_process_exit`")]
        pub fn end(&mut self, host: Host, silently: bool, context: &mut Context<'_>) {
            self.on_process_exit(host, silently, context)
        }

        #[deprecated(note = "use `release`")]
        pub fn let_go(&mut self, from: Host, to: Host, context: &mut Context<'_>) {
            self.release(from, to, context)
        }

        #[deprecated(note = "use `release_all`")]
        pub fn let_all_go(&mut self, context: &mut Context<'_>) {
            self.release_all(context)
        }
    }
}

pub mod node;

mod queue {
    use crate::clock::Time;
    use crate::queue::Queue;

    impl<E> Queue<E> {
        #[deprecated(note = "use `advance_to`")]
        pub fn pass(&mut self, at: Time) {
            self.advance_to(at)
        }
    }
}

pub mod script {
    use crate::script::{InteractiveScenario, LineResult, Scenario, generate};
    use crate::trace::TraceEntry;

    #[deprecated(note = "use `Scenario`")]
    pub type Story = Scenario;

    #[deprecated(note = "use `generate`")]
    pub fn tell(text: &str) -> std::io::Result<String> {
        generate(text)
    }

    #[deprecated(note = "use `InteractiveScenario`")]
    pub type ByHand = InteractiveScenario;

    impl InteractiveScenario {
        #[deprecated(note = "use `run_line`")]
        pub fn say(&mut self, line: &str) -> LineResult {
            self.run_line(line)
        }

        #[deprecated(note = "use `run_script`")]
        pub fn tell(&mut self, text: &str) -> Result<Vec<TraceEntry>, String> {
            self.run_script(text)
        }
    }
}

pub mod swarm {
    use crate::swarm::{BALANCED_WITHIN_TIMEOUTS, Fault, Options, Outcome, all_faults, max_initial_nodes, run_seed};

    #[deprecated(note = "use `BALANCED_WITHIN_TIMEOUTS`")]
    pub const EVEN_WITHIN: u32 = BALANCED_WITHIN_TIMEOUTS;

    #[deprecated(note = "use `max_initial_nodes`")]
    pub fn most_nodes() -> usize {
        max_initial_nodes()
    }

    #[deprecated(note = "use `run_seed`")]
    pub fn play(seed: u64, options: &Options) -> Outcome {
        run_seed(seed, options)
    }

    #[deprecated(note = "use `Fault`")]
    pub use crate::swarm::Fault as Harm;

    #[deprecated(note = "use `all_faults`")]
    pub fn harms() -> impl Iterator<Item = Fault> {
        all_faults()
    }
}

pub mod trace {
    use std::fmt;

    use keyval_messages::peer::PeerMessage;

    use crate::clock::Time;
    use crate::trace::{Trace, TraceEntry, TraceLevel, variant_name};

    #[deprecated(note = "use `TraceEntry`")]
    pub type Happening = TraceEntry;

    #[deprecated(note = "use `TraceEvent`")]
    pub use crate::trace::TraceEvent as What;

    #[deprecated(note = "use `TraceLevel`")]
    pub use crate::trace::TraceLevel as Keep;

    #[deprecated(note = "use `variant_name`")]
    pub fn first_word(message: &impl fmt::Debug) -> String {
        variant_name(message)
    }

    impl Trace {
        #[deprecated(note = "use `raise_level`")]
        pub fn keep(&mut self, level: TraceLevel) {
            self.raise_level(level)
        }

        #[deprecated(note = "use `logs_all`")]
        pub fn keeps_all(&self) -> bool {
            self.logs_all()
        }

        #[deprecated(note = "use `hash_event`")]
        pub fn fold(&mut self, at: Time, kind: u8, who: u64, what: u64) {
            self.hash_event(at, kind, who, what)
        }

        #[deprecated(note = "use `log_detail`")]
        pub fn line(&mut self, at: Time, text: impl FnOnce() -> String) {
            self.log_detail(at, text)
        }

        #[deprecated(note = "use `log`")]
        pub fn tell(&mut self, at: Time, place: Option<&str>, text: impl FnOnce() -> String) {
            self.log(at, place, text)
        }

        #[deprecated(note = "use `log_message`")]
        pub fn heard(&mut self, at: Time, from: &str, to: &str, message: &PeerMessage) {
            self.log_message(at, from, to, message)
        }
    }
}

pub mod world {
    use std::time::Duration;

    use bytes::Bytes;
    use keyval_messages::client::Reply;
    use keyval_messages::events;
    use keyval_types::{NodeId, RangeId};

    use crate::checker::{ReplicaView, View};
    use crate::clock::Time;
    use crate::network::Host;
    use crate::node::MachineInput;
    use crate::world::{CommanderInfo, HostState, NodeSpec, RequestOutcome, Requester, WatchHit, World, format_reply};

    #[deprecated(note = "use `RequestOutcome`")]
    pub use crate::world::RequestOutcome as Told;

    #[deprecated(note = "use `Requester`")]
    pub use crate::world::Requester as Asker;

    #[deprecated(note = "use `NodeSpec`")]
    pub type Spec = NodeSpec;

    #[deprecated(note = "use `HostState`")]
    pub type Place = HostState;

    #[deprecated(note = "use `format_reply`")]
    pub fn words(reply: &Reply) -> String {
        format_reply(reply)
    }

    #[deprecated(note = "use `CommanderInfo`")]
    pub type Standing = CommanderInfo;

    #[deprecated(note = "use `WatchAction`")]
    pub use crate::world::WatchAction as Deed;

    #[deprecated(note = "use `WatchHit`")]
    pub type Sighting = WatchHit;

    impl World {
        #[deprecated(note = "use `send_command`")]
        pub fn ask(&mut self, host: Host, arguments: Vec<Bytes>, asker: Requester, timeout: Duration) -> u64 {
            self.send_command(host, arguments, asker, timeout)
        }

        #[deprecated(note = "use `take_outcome`")]
        pub fn told(&mut self, id: u64) -> Option<(Time, RequestOutcome)> {
            self.take_outcome(id)
        }

        #[deprecated(note = "use `wake_clients`")]
        pub fn hurry_clients(&mut self) {
            self.wake_clients()
        }

        #[deprecated(note = "use `is_range_used`")]
        pub fn is_asked_for(&self, range: RangeId) -> bool {
            self.is_range_used(range)
        }

        #[deprecated(note = "use `stop_clients`")]
        pub fn rest_clients(&mut self) {
            self.stop_clients()
        }

        #[deprecated(note = "use `add_host`")]
        pub fn add_place(&mut self, spec: NodeSpec) -> Host {
            self.add_host(spec)
        }

        #[deprecated(note = "use `disable_sites`")]
        pub fn calm_sites(&mut self) {
            self.disable_sites()
        }

        #[deprecated(note = "use `deliver`")]
        pub fn tell(&mut self, host: Host, mail: MachineInput) {
            self.deliver(host, mail)
        }

        #[deprecated(note = "use `with_node_names`")]
        pub fn named(&self, text: &str) -> String {
            self.with_node_names(text)
        }

        #[deprecated(note = "use `log`")]
        pub fn tell_of(&mut self, host: Host, text: impl FnOnce() -> String) {
            self.log(host, text)
        }

        #[deprecated(note = "use `active_heads`")]
        pub fn answerers(&self, range: RangeId) -> Vec<NodeId> {
            self.active_heads(range)
        }

        #[deprecated(note = "use `expected_voters`")]
        pub fn seats_for(&self, drones: usize, witnesses: usize) -> usize {
            self.expected_voters(drones, witnesses)
        }

        #[deprecated(note = "use `replicas`")]
        pub fn copies(&self, range: RangeId) -> Vec<ReplicaView> {
            self.replicas(range)
        }

        #[deprecated(note = "use `views_with_digests`")]
        pub fn whole_views(&self) -> Vec<View> {
            self.views_with_digests()
        }

        #[deprecated(note = "use `check_quiet`")]
        pub fn look_quietly(&mut self) {
            self.check_quiet()
        }

        #[deprecated(note = "use `reset_unlogged`")]
        pub fn snap(&mut self, one: Host, other: Host) {
            self.reset_unlogged(one, other)
        }

        #[deprecated(note = "use `release`")]
        pub fn let_go(&mut self, from: Host, to: Host) {
            self.release(from, to)
        }
    }

    impl HostState {
        #[deprecated(note = "use `events`")]
        pub fn notes(&self) -> impl Iterator<Item = &(Time, events::Event)> {
            self.events()
        }
    }
}
