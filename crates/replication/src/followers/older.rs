//! What a head remembers of the followers of older releases, for which it rewrites the records.
//!
//! A follower has no id, so it is known by the position that it was last sent.

use std::collections::BTreeMap;
use std::time::Duration;

use keyval_messages::chain::Change;
use keyval_messages::follow::FollowPosition;
use keyval_types::{FeatureLevel, Instant, RangeId, Stamp};

use super::FOLLOWER_TIMEOUT;

/// The most that one range remembers. No follower says when it is done.
const MAX_FOLLOWERS: usize = 16;

/// A follower polls each range just before it takes a cut. One that has been silent for longer is
/// taken to be done.
const ACTIVE_FOR: Duration = Duration::from_secs(10);

/// A backup or a mirror of an older release.
#[derive(Clone, Debug)]
pub struct OlderFollower {
    /// The feature level whose records it can read.
    pub level: FeatureLevel,
    /// The position that it was last sent.
    pub position: FollowPosition,
    /// When it last asked.
    pub last_seen: Instant,
    /// The stamp at which client writes were last paused, and the completion of the writes from
    /// `position` up to there.
    pub at_cut: Option<(Stamp, Vec<Change>)>,
}

impl OlderFollower {
    /// Whether it may ask for the writes up to a cut that is taken now.
    pub fn may_take_cut(&self, now: Instant) -> bool {
        self.position.after.is_none() && now < self.last_seen + ACTIVE_FOR
    }
}

/// The older followers of each range, with the most recent one last.
#[derive(Clone, Debug, Default)]
pub struct OlderFollowers(BTreeMap<RangeId, Vec<OlderFollower>>);

impl OlderFollowers {
    /// Removes the follower that has this position. None if this head did not send it.
    pub fn take(&mut self, range: RangeId, level: FeatureLevel, position: &FollowPosition) -> Option<OlderFollower> {
        let followers = self.0.get_mut(&range)?;
        let index = followers.iter().rposition(|it| it.level == level && it.position == *position)?;
        Some(followers.remove(index))
    }

    /// Removes the followers of a range.
    pub fn take_all(&mut self, range: RangeId) -> Vec<OlderFollower> {
        self.0.remove(&range).unwrap_or_default()
    }

    /// Remembers a follower. If the range has too many, the oldest is forgotten.
    pub fn add(&mut self, range: RangeId, follower: OlderFollower) {
        let followers = self.0.entry(range).or_default();
        followers.retain(|other| follower.last_seen < other.last_seen + FOLLOWER_TIMEOUT);
        if followers.len() == MAX_FOLLOWERS {
            followers.remove(0);
        }
        followers.push(follower);
    }

    /// Frees the ranges whose followers have all timed out.
    pub(super) fn expire(&mut self, now: Instant) {
        self.0.retain(|_, followers| followers.last().is_some_and(|last| now < last.last_seen + FOLLOWER_TIMEOUT));
    }
}
