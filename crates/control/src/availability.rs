//! Which ranges are served and fully replicated, as far as one node knows. Every status reply and metric uses these rules.

use keyval_dictionary::Dictionary;
use keyval_dictionary::Leases;
use keyval_dictionary::Published;
use keyval_messages::ownership::{Chain, MemberState, Replica};
use keyval_types::{Instant, NodeId};

/// One node's view of the mesh, from which it derives which ranges are served and fully replicated.
#[derive(Clone, Copy, Debug)]
pub struct Availability<'a> {
    dictionary: &'a Dictionary,
    has_commander: bool,
    /// Whether the lease that the commander granted to this node has expired. All nodes lose a commander at about the same time, so
    /// the other nodes' leases are assumed to have expired too.
    commander_lease_expired: bool,
}

/// Whether `leases` lacks a lease granted by a commander that is still valid at `now`.
pub fn commander_lease_expired(leases: &Leases, now: Instant) -> bool {
    leases.commander.is_none_or(|lease| lease.until <= now)
}

impl<'a> Availability<'a> {
    /// Creates the view from `observed`, the committed state corrected by this node's own failure detection
    /// ([`Heartbeat::observed`](crate::heartbeat::Heartbeat::observed)).
    pub fn new(observed: &'a Published, commander_lease_expired: bool) -> Self {
        let dictionary = &*observed.dictionary;
        let commander = observed.commander.and_then(|node| dictionary.member(node));
        let has_commander = commander.is_some_and(|member| member.standing != MemberState::Suspect);
        Self { dictionary, has_commander, commander_lease_expired }
    }

    /// Whether the range's head is reachable and has the leases that it needs.
    ///
    /// A commander removes a failed replica from a chain at once. Without a commander, the head needs a lease from every other
    /// replica. It also needs an unexpired lease from the last commander if it is the only replica, or if `replication.give_up`
    /// lets silent nodes be declared dead.
    pub fn is_served(&self, chain: &Chain) -> bool {
        if !chain.head().is_some_and(|head| self.is_reachable(head)) {
            return false;
        }
        let replicas = chain.serving().count();
        let needs_commander = replicas == 1 || self.dictionary.settings.give_up_after().is_some();
        self.has_commander
            || (self.reachable_replicas(chain) == replicas && !(needs_commander && self.commander_lease_expired))
    }

    /// Whether a commander can make another replica the head of a range that is not served.
    pub fn can_fail_over(&self, chain: &Chain) -> bool {
        self.has_commander && self.reachable_replicas(chain) > 0
    }

    /// A restarted replica from whose archive a range recovers if its other replicas stay silent.
    pub fn recovery_source(&self, chain: &Chain) -> Option<NodeId> {
        self.dictionary.recovery_sources(chain).find(|member| member.serves()).map(|member| member.node.id)
    }

    /// The number of ranges that are not served.
    pub fn unserved_ranges(&self) -> usize {
        self.dictionary.chains.iter().filter(|chain| !self.is_served(chain)).count()
    }

    /// The number of ranges with fewer reachable replicas than `replication.factor`.
    pub fn under_replicated_ranges(&self) -> usize {
        let wanted = usize::from(self.dictionary.settings.factor);
        self.dictionary.chains.iter().filter(|chain| self.reachable_replicas(chain) < wanted).count()
    }

    /// The number of nodes on the roster that this node or the commander has lost contact with.
    pub fn unreachable_nodes(&self) -> usize {
        self.dictionary.roster.values().filter(|member| member.standing == MemberState::Suspect).count()
    }

    fn reachable_replicas(&self, chain: &Chain) -> usize {
        chain.serving().filter(|replica| self.is_reachable(replica)).count()
    }

    /// Whether this node and the commander are in contact with a replica.
    pub fn is_reachable(&self, replica: &Replica) -> bool {
        let member = self.dictionary.member(replica.node);
        member.is_some_and(|member| member.serves()) && !self.dictionary.is_dead(replica.node, replica.incarnation)
    }
}
