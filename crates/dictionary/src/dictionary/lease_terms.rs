//! Changes the *lease terms*: the failure timeout, and whether silent replicas are given up (guard G32 in docs/internals/protocol.md).
//!
//! Nodes adopt a change at different times, so it takes two commands. The first begins a *transition*, which is safe beside both the
//! old and the new terms. The commander proposes the second once no lease on the old terms can be left (`ownership::lease_terms`).
//!
//! - `settings.timing` is what grantors promise and what every wait derives from. In a transition it has the longer timeout.
//! - [`Dictionary::holder_timing`] is what holders count, and sets the pace of heartbeats. In a transition it has the shorter one.
//! - A holder never counts a grant for longer than its grantor has promised, whichever version the grantor had.
//! - Nodes fence themselves from the first command on, and are presumed dead only from the second.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::dictionary::Dictionary;
use keyval_faults::planted::{self, Bug};
use keyval_messages::events::{Event, EventKind};
use keyval_messages::node::Proposal;
use keyval_messages::ownership::{GiveUp, Member, MemberState, MeshSettings};
use keyval_types::{FeatureLevel, Timing, Version, time_text};

/// What the dictionary keeps about changes of the lease terms. It has its default until the first one.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LeaseTerms {
    /// The version in which a transition last began or ended.
    changed: Version,
    /// Grantors with an older version may have promised less than holders count now.
    raised: Version,
    /// The shortest failure timeout of any version before `raised`.
    #[serde(with = "keyval_types::span")]
    shortest: Duration,
    transition: Option<Transition>,
}

impl LeaseTerms {
    pub(super) fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

/// A change of the lease terms that has begun. A further change joins it, and makes it begin again.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transition {
    /// The version that every replica must adopt before the transition can end.
    pub began: Version,
    /// The failure timeout before the transition. Holders count no longer one until it ends.
    #[serde(with = "keyval_types::span")]
    before: Duration,
    /// The failure timeout by which holders count: the shortest since the transition first began.
    #[serde(with = "keyval_types::span")]
    held: Duration,
    /// The failure timeout after the transition.
    #[serde(with = "keyval_types::span")]
    wanted: Duration,
    /// Whether a node with an older version may not fence itself (guard G24).
    adds_fences: bool,
}

impl Transition {
    /// How long a lease on the old terms may last after its holder has adopted the transition, by another node's clock.
    pub fn longest_old_lease(&self, timing: Timing) -> Duration {
        timing.for_grantor(Timing { failure_timeout: self.before, ..timing }.sole_lease())
    }

    /// The proposal that ends this transition, and no later one.
    pub fn end(&self) -> Proposal {
        Proposal::EndTransition(self.began)
    }
}

impl Dictionary {
    /// The change of the lease terms that is under way.
    pub fn transition(&self) -> Option<Transition> {
        self.lease_terms.transition
    }

    /// Whether a change of the failure timeout, or of giving up silent replicas, has begun and not ended.
    pub fn is_changing_lease_terms(&self) -> bool {
        self.lease_terms.transition.is_some()
    }

    /// The silent nodes that a transition may have to wait for, because a chain still lists them.
    pub fn silent_in_transition(&self) -> Vec<&Member> {
        let holds_back = |member: &&Member| {
            let is_silent = member.standing == MemberState::Suspect && !member.is_dead();
            is_silent && self.is_in_any_chain(member.node.id, member.node.incarnation)
        };
        if self.is_changing_lease_terms() { self.roster.values().filter(holds_back).collect() } else { Vec::new() }
    }

    /// The version in which the lease terms last changed. Zero if they are those of the founding.
    pub fn lease_terms_changed(&self) -> Version {
        self.lease_terms.changed
    }

    /// The timing by which a node counts its leases and sends heartbeats.
    pub fn holder_timing(&self) -> Timing {
        let timing = self.settings.timing;
        self.transition().map_or(timing, |transition| Timing { failure_timeout: transition.held, ..timing })
    }

    /// The timing by which a holder counts a lease whose grantor had dictionary version `granted`.
    pub fn timing_of_grant(&self, granted: Version) -> Timing {
        let timing = self.holder_timing();
        if granted >= self.lease_terms.raised {
            return timing;
        }
        Timing { failure_timeout: timing.failure_timeout.min(self.lease_terms.shortest), ..timing }
    }

    /// After how long without a commander a node stops serving (guard G24). None for never.
    pub fn fenced_after(&self) -> Option<Duration> {
        let span = self.settings.give_up_after()?;
        Some(if self.settings.give_up == GiveUp::ByCopies { self.holder_timing().sole_lease() } else { span })
    }

    /// After how long a silence the commander may presume a node dead (guard G24). None for never, or for not yet.
    pub fn presumed_dead_after(&self) -> Option<Duration> {
        self.settings.give_up_after().filter(|_| !self.transition().is_some_and(|transition| transition.adds_fences))
    }

    /// The settings as they will be once the transition, if there is one, has ended.
    pub(super) fn wanted_settings(&self) -> MeshSettings {
        let mut settings = self.settings.clone();
        if let Some(transition) = self.transition() {
            settings.timing.failure_timeout = transition.wanted;
        }
        settings
    }

    /// Replaces the settings, and begins a transition if that changes the lease terms.
    pub(super) fn replace_settings(&mut self, wanted: MeshSettings) {
        let (old, timing) = (self.wanted_settings(), self.settings.timing);
        let (had_fences, has_fences) = (old.give_up_after().is_some(), wanted.give_up_after().is_some());
        let changes_terms = old.timing != wanted.timing || had_fences != has_fences;
        let timeout = wanted.timing.failure_timeout;
        let (earlier, held) = (self.transition(), self.holder_timing().failure_timeout);
        self.settings = MeshSettings { timing, ..wanted };
        if !changes_terms || self.feature_level < FeatureLevel::KEY_GROUPS {
            return;
        }
        let transition = Transition {
            began: self.version.next(),
            before: earlier.map_or(timing.failure_timeout, |earlier| earlier.before),
            held: held.min(timeout),
            wanted: timeout,
            adds_fences: has_fences && (!had_fences || earlier.is_some_and(|earlier| earlier.adds_fences)),
        };
        self.settings.timing.failure_timeout = timing.failure_timeout.max(timeout);
        (self.lease_terms.changed, self.lease_terms.transition) = (transition.began, Some(transition));
        if planted::is(Bug::TermsAtOnce) {
            self.complete(transition);
        }
    }

    /// Applies the proposal of [`Transition::end`].
    pub(super) fn end_transition(&mut self, began: Version) -> Result<Vec<Event>, String> {
        let transition = self.transition().filter(|transition| transition.began == began);
        let transition = transition.ok_or("that change of the settings is no longer in progress")?;
        self.complete(transition);
        let text = format!(
            "the change of the settings is complete: failure_timeout is {}, and replication.factor is {}",
            time_text::format_duration(transition.wanted),
            self.settings.factor
        );
        Ok(vec![self.event(EventKind::SettingChanged, None, Vec::new(), text)])
    }

    fn complete(&mut self, transition: Transition) {
        self.settings.timing.failure_timeout = transition.wanted;
        let terms = &mut self.lease_terms;
        if transition.wanted > transition.held {
            let is_first = terms.raised == Version(0);
            terms.shortest = if is_first { transition.held } else { terms.shortest.min(transition.held) };
            terms.raised = transition.began;
        }
        (terms.changed, terms.transition) = (self.version.next(), None);
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::dictionary::tests::{candidate, changed, refused};
    use keyval_messages::ownership::Command;
    use keyval_types::MeshId;
    use keyval_wire::codec;

    fn founded() -> Dictionary {
        Dictionary::bootstrap(MeshId(7), MeshSettings { ranges: 16, ..MeshSettings::default() }, candidate(1, 1))
    }

    fn set(key: &str, value: &str) -> Proposal {
        Command::Configure { key: key.into(), value: value.into() }.into()
    }

    fn end(dictionary: &Dictionary) -> Proposal {
        dictionary.transition().expect("a transition").end()
    }

    /// The failure timeouts of grantors and of holders, in milliseconds.
    fn timeouts(dictionary: &Dictionary) -> [u128; 2] {
        [dictionary.settings.timing, dictionary.holder_timing()].map(|timing| timing.failure_timeout.as_millis())
    }

    #[test]
    fn grantors_use_the_longer_timeout_and_holders_the_shorter_until_the_transition_ends() {
        let mut dictionary = founded();
        for (value, during, after) in [("2s", [2_000, 500], [2_000; 2]), ("100ms", [2_000, 100], [100; 2])] {
            changed(&mut dictionary, set("failure_timeout", value));
            assert_eq!(timeouts(&dictionary), during);
            assert_eq!(dictionary.would_configure("failure_timeout", value), Ok(false));
            assert_eq!(codec::decode::<Dictionary>(&codec::encode(&dictionary)).expect("a snapshot"), dictionary);
            let end = end(&dictionary);
            changed(&mut dictionary, end);
            assert_eq!(timeouts(&dictionary), after);
        }
    }

    #[test]
    fn the_end_of_an_earlier_transition_has_no_effect() {
        let mut dictionary = founded();
        changed(&mut dictionary, set("failure_timeout", "300ms"));
        let late = end(&dictionary);
        changed(&mut dictionary, set("failure_timeout", "200ms"));
        refused(&mut dictionary, late);
    }

    #[test]
    fn with_one_replica_nodes_fence_themselves_before_any_is_presumed_dead() {
        let (mut dictionary, span) = (founded(), Some(Duration::from_secs(2)));
        changed(&mut dictionary, set("replication.factor", "1"));
        changed(&mut dictionary, set("failure_timeout", "1s"));
        assert_eq!((dictionary.fenced_after(), dictionary.presumed_dead_after()), (span, None));
        let end = end(&dictionary);
        changed(&mut dictionary, end);
        assert_eq!(dictionary.presumed_dead_after(), Some(Duration::from_secs(4)));
    }

    proptest! {
        #[test]
        fn no_holder_counts_a_grant_for_longer_than_its_grantor(steps in prop::collection::vec(0..6u32, 1..16)) {
            let mut versions = vec![founded()];
            for step in steps {
                let mut dictionary = versions[versions.len() - 1].clone();
                let command = match dictionary.transition() {
                    Some(transition) if step < 2 => transition.end(),
                    _ => set("failure_timeout", &format!("{}ms", 100 << step)),
                };
                dictionary.apply_proposal(&command);
                versions.push(dictionary);
            }
            for (index, holder) in versions.iter().enumerate() {
                for grantor in &versions[..=index] {
                    let counted = holder.timing_of_grant(grantor.version).failure_timeout;
                    prop_assert!(counted <= grantor.settings.timing.failure_timeout);
                }
            }
        }
    }
}
