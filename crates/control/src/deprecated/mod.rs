//! Former names and types that releases have exported. Each forwards or converts to the current one.
//!
//! Each submodule is named after the module that exported its items.

#![allow(deprecated, missing_docs)]

/// Implements `From` between two enums. The variants before the `;` have the same fields in both,
/// and match arms for the others follow.
macro_rules! convert {
    ($from:ident => $to:ident: $($variant:ident $fields:tt),+; $($pattern:pat => $converted:expr,)*) => {
        impl From<$from> for $to {
            fn from(value: $from) -> Self {
                match value {
                    $($from::$variant $fields => $to::$variant $fields,)+
                    $($pattern => $converted,)*
                }
            }
        }
    };
}

pub mod election;
pub mod heartbeat;
pub mod ownership;
mod shards;

use keyval_types::{Instant, Now};
pub use keyval_wire::legacy::control::{decode_problems, encode_order as released_order, reserved_setting};

/// A state machine without I/O, clock or threads: it turns each input into effects, which its actor performs.
///
/// Inputs and effects have their released types, which [`released_machine`](crate::released_machine) converts.
pub trait Machine {
    /// The state machine's inputs. They include a `Timer` variant, which the actor delivers at [`Machine::deadline`].
    type Input;
    /// What the state machine asks its actor to do, in order.
    type Effect;

    /// Handles `input` at time `now` and appends the resulting effects.
    fn step(&mut self, now: Now, input: Self::Input, effects: &mut Vec<Self::Effect>);

    /// When the state machine next needs a `Timer` input. Any step may change it.
    fn deadline(&self) -> Option<Instant>;
}

/// Implements the released [`Machine`] for a state machine, given its released input and effect, which convert with `From`.
#[macro_export]
macro_rules! released_machine {
    ($machine:ty, $input:ty, $effect:ty) => {
        impl $crate::deprecated::Machine for $machine {
            type Input = $input;
            type Effect = $effect;

            fn step(&mut self, now: keyval_types::Now, input: $input, effects: &mut Vec<$effect>) {
                let mut current = Vec::new();
                $crate::Machine::step(self, now, input.into(), &mut current);
                effects.extend(current.into_iter().map(<$effect>::from));
            }

            fn deadline(&self) -> Option<keyval_types::Instant> {
                $crate::Machine::deadline(self)
            }
        }
    };
}

released_machine!(crate::election::Election, election::Input, crate::election::Effect);
released_machine!(crate::heartbeat::Heartbeat, heartbeat::Input, heartbeat::Effect);
released_machine!(crate::joining::Joining, crate::joining::Input, crate::joining::Effect);
released_machine!(crate::ownership::Ownership, ownership::Input, ownership::Effect);

/// The released inputs of the state machines, for the simulator's adapters.
pub mod machine_io {
    pub use super::election::Input as ElectionInput;
    pub use super::heartbeat::Input as HeartbeatInput;
    pub use super::ownership::Input as OwnershipInput;
    pub use keyval_wire::legacy::control::encode_proposal as released_command;
}

#[deprecated(note = "use `event_log`")]
pub mod chronicle {
    use crate::event_log::{DEFAULT_CAPACITY, EventLog, RecordedEvent, UnrecordedEvent};

    #[deprecated(note = "use `event_log::DEFAULT_CAPACITY`")]
    pub const KEPT: usize = DEFAULT_CAPACITY;

    #[deprecated(note = "use `event_log::RecordedEvent`")]
    pub type Recorded = RecordedEvent;

    #[deprecated(note = "use `event_log::UnrecordedEvent`")]
    pub type Unrecorded = UnrecordedEvent;

    #[deprecated(note = "use `event_log::EventLog`")]
    pub type Chronicle = EventLog;
}

pub mod dictionary {
    use std::sync::Arc;

    use keyval_keymap::KeyMap;
    use keyval_messages::events::Event;
    use keyval_messages::ownership::{
        Applied, Cause, Chain, Command, Member, MeshSettings, NodeDescriptor, PlacementOverrides,
    };
    use keyval_types::{Database, Epoch, FeatureLevel, Incarnation, MeshId, NodeId, RangeId};
    use keyval_wire::legacy;

    use crate::dictionary::{
        Dictionary, RemovedNode, ReplicaCounts, TAKE_OVER_JUMP, check_placement_overrides, describe_weight_and_zone,
        spans_take_over,
    };

    #[deprecated(note = "use `TAKE_OVER_JUMP`")]
    pub const LEAP: u64 = TAKE_OVER_JUMP;

    #[deprecated(note = "use `spans_take_over`")]
    pub fn is_leap(from: Epoch, to: Epoch) -> bool {
        spans_take_over(from, to)
    }

    #[deprecated(note = "use `RemovedNode`")]
    pub type Gone = RemovedNode;

    #[deprecated(note = "use `ReplicaCounts`")]
    pub type Tally = ReplicaCounts;

    #[deprecated(note = "use `check_placement_overrides`")]
    pub fn may_assign(member: &Member, part: &PlacementOverrides) -> Result<(), String> {
        check_placement_overrides(member, part)
    }

    #[deprecated(note = "use `describe_weight_and_zone`")]
    pub fn part_words(member: &Member) -> String {
        describe_weight_and_zone(member)
    }

    impl Dictionary {
        /// Applies a committed command, and raises the version by one if anything changed. The returned events describe the change
        /// for operators.
        pub fn apply(&mut self, command: &Command) -> (Applied, Vec<Event>) {
            self.apply_proposal(&legacy::control::decode_proposal(command.untimed().unwrap_or(command).clone()))
        }

        #[deprecated(note = "use `bootstrap`")]
        pub fn found(mesh: MeshId, settings: MeshSettings, founder: NodeDescriptor) -> Self {
            Self::bootstrap(mesh, settings, founder)
        }

        #[deprecated(note = "use `bootstrap_at`")]
        pub fn found_at(
            feature_level: FeatureLevel,
            mesh: MeshId,
            settings: MeshSettings,
            founder: NodeDescriptor,
        ) -> Self {
            Self::bootstrap_at(feature_level, mesh, settings, founder)
        }

        #[deprecated(note = "use `changed_ranges`")]
        pub fn news<'a>(&'a self, known: Option<&'a Self>) -> impl Iterator<Item = (RangeId, &'a Arc<Chain>)> {
            self.changed_ranges(known)
        }

        #[deprecated(note = "use `jump_for_take_over`")]
        pub fn leap(&mut self) {
            self.jump_for_take_over()
        }

        /// The ranges that database 0 would use with the other value of `databases.pin_zero`.
        #[deprecated(note = "use `key_map`")]
        pub fn unused_by_zero(&self) -> KeyMap {
            KeyMap::of_database(Database::ZERO, self.sharded_ranges(), !self.settings.pin_zero)
        }

        /// Whether a drone that is full may get room by spreading.
        #[deprecated(note = "the stores decide that themselves")]
        #[doc(hidden)]
        pub fn will_make_room(&self) -> bool {
            crate::spread::Prospect::of(self).is_some()
        }

        #[deprecated(note = "use `draining_nodes`")]
        pub fn leavers(&self) -> impl Iterator<Item = NodeId> {
            self.draining_nodes()
        }

        #[deprecated(note = "use `is_draining`")]
        pub fn drains(&self, node: NodeId) -> bool {
            self.is_draining(node)
        }

        #[deprecated(note = "use `needs_replica`")]
        pub fn lacks_copies(&self, chain: &Chain) -> bool {
            self.needs_replica(chain)
        }

        #[deprecated(note = "use `is_under_replicated`")]
        pub fn is_short(&self, chain: &Chain) -> bool {
            self.is_under_replicated(chain)
        }

        #[deprecated(note = "use `replica_counts`")]
        pub fn tally(&self, node: NodeId) -> ReplicaCounts {
            self.replica_counts(node)
        }

        #[deprecated(note = "use `is_in_any_chain`")]
        pub fn lists(&self, node: NodeId, incarnation: Incarnation) -> bool {
            self.is_in_any_chain(node, incarnation)
        }

        #[deprecated(note = "use `depends_on`")]
        pub fn needs(&self, member: &Member) -> bool {
            self.depends_on(member)
        }

        #[deprecated(note = "use `unserved_count`")]
        pub fn unserved(&self) -> usize {
            self.unserved_count()
        }

        #[deprecated(note = "use `under_replicated_count`")]
        pub fn short_of_copies(&self) -> usize {
            self.under_replicated_count()
        }

        #[deprecated(note = "use `describe_cause`")]
        pub fn words(&self, cause: &Cause) -> String {
            self.describe_cause(cause)
        }

        #[deprecated(note = "use `check_admission`")]
        pub fn admissible(&self, candidate: &NodeDescriptor) -> Result<(), String> {
            self.check_admission(candidate)
        }

        #[deprecated(note = "use `matches_roster`")]
        pub fn shows(&self, candidate: &NodeDescriptor) -> bool {
            self.matches_roster(candidate)
        }

        #[deprecated(note = "use `describe_pause`")]
        pub fn pause_words(&self) -> &'static str {
            self.describe_pause()
        }
    }
}

pub mod placement {
    use crate::placement::CurrentReplicas;

    #[deprecated(note = "use `CurrentReplicas`")]
    pub type Present = CurrentReplicas;
}
