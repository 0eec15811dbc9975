//! Decides when a founder, the node that created a mesh, abandons that mesh to join an older one.
//!
//! A founder with an empty data directory cannot tell a first installation from a mesh whose members are all down, so it may found a second
//! mesh. Its mesh is *unconfirmed* until its join addresses have answered as members of that mesh.
//!
//! - Only the founder of an unconfirmed mesh yields. An established mesh keeps its data if a stale address is reused.
//! - A founder yields only to an older mesh, so of two meshes at most one yields.
//!
//! From its high bits down, a mesh id has 48 random bits, a tag of 32 bits, and the founding time in 48 bits of milliseconds. The random bits
//! come first because cluster node ids use only a prefix. An id without the tag is from release 0.2.0 or earlier, and is older than any
//! tagged one.

use std::collections::BTreeMap;

use keyval_types::MeshId;

const TIME_BITS: u32 = 48;
const TIME_MASK: u128 = (1 << TIME_BITS) - 1;
const TAG: u128 = 0x6b76_6d31 << TIME_BITS;
const TAG_MASK: u128 = 0xffff_ffff << TIME_BITS;

/// Builds the id of a mesh that is founded at `wall_ms`. The id embeds that time, so that two meshes can be compared by age.
pub fn new_mesh_id(wall_ms: u64, random: u128) -> MeshId {
    MeshId((random & !(TAG_MASK | TIME_MASK)) | TAG | (u128::from(wall_ms) & TIME_MASK))
}

/// Whether `mesh` was founded before `other`. Of two ids without a founding time, neither is older.
pub fn is_older(mesh: MeshId, other: MeshId) -> bool {
    let order = |id: MeshId| (id.0 & TAG_MASK == TAG).then_some((id.0 & TIME_MASK, id));
    order(mesh) < order(other)
}

/// Whether a mesh counts as confirmed although a join address has never answered: it has other members and is a day old. Otherwise
/// one spare address would let its founder yield for ever.
pub fn is_established(mesh: MeshId, members: usize, wall_ms: u64) -> bool {
    const DAY_MS: u128 = 24 * 3600 * 1000;
    members > 1 && u128::from(wall_ms) >= (mesh.0 & TIME_MASK) + DAY_MS
}

/// What a probe found at one of the socket addresses that a join address resolves to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Probed {
    /// The probe reached the probing node itself.
    ThisNode,
    /// The probe reached another node, which has authenticated itself as a member of the mesh with this id.
    MemberOf(MeshId),
    /// No reply, or a node without a mesh.
    Nothing,
}

/// What the node that founded a mesh does after probing one of its join addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    /// The probes so far neither confirm the mesh nor show an older one, so keep probing.
    Undecided,
    /// The join addresses lead to members of this mesh, so its founder will never abandon it for another.
    Confirmed,
    /// Abandon the mesh and join this older one.
    YieldTo(MeshId),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum AddressStatus {
    Unknown,
    /// The address leads only to this node. It neither confirms the mesh nor blocks its confirmation, since founders usually list
    /// their own name.
    OnlyThisNode,
    /// Another member of this mesh has answered at the address at least once.
    Member,
}

/// A newly founded mesh that may duplicate an existing one. Tracks which of the founder's join addresses have answered as its
/// members.
#[derive(Debug)]
pub struct UnconfirmedMesh {
    mesh: MeshId,
    addresses: BTreeMap<String, AddressStatus>,
}

impl UnconfirmedMesh {
    /// Starts tracking the `join` addresses, none of which has answered yet.
    pub fn new(mesh: MeshId, join: &[String]) -> Self {
        Self { mesh, addresses: join.iter().map(|address| (address.clone(), AddressStatus::Unknown)).collect() }
    }

    /// Records a probe of a join address. `results` is empty if the address did not resolve.
    pub fn record(&mut self, address: &str, results: &[Probed]) -> Verdict {
        for result in results {
            if let Probed::MemberOf(other) = *result
                && is_older(other, self.mesh)
            {
                return Verdict::YieldTo(other);
            }
        }
        if let Some(status) = self.addresses.get_mut(address) {
            *status = if *status == AddressStatus::Member || results.contains(&Probed::MemberOf(self.mesh)) {
                AddressStatus::Member
            } else if !results.is_empty() && results.iter().all(|result| *result == Probed::ThisNode) {
                AddressStatus::OnlyThisNode
            } else {
                AddressStatus::Unknown
            };
        }
        let has = |wanted: AddressStatus| self.addresses.values().any(|status| *status == wanted);
        if has(AddressStatus::Member) && !has(AddressStatus::Unknown) { Verdict::Confirmed } else { Verdict::Undecided }
    }
}

#[cfg(test)]
mod tests {
    use super::Probed::{MemberOf, Nothing, ThisNode};
    use super::*;

    fn founded_at(wall_ms: u64) -> MeshId {
        new_mesh_id(wall_ms, 0)
    }

    fn unconfirmed(join: &[&str]) -> UnconfirmedMesh {
        UnconfirmedMesh::new(founded_at(100), &join.iter().map(ToString::to_string).collect::<Vec<_>>())
    }

    #[test]
    fn an_id_holds_random_bits_then_the_tag_then_the_time() {
        assert_eq!(new_mesh_id(0x0123_4567_89ab, u128::MAX).to_string(), "ffffffffffff6b766d310123456789ab");
    }

    #[test]
    fn meshes_are_ordered_by_founding_time_and_untagged_ones_come_first() {
        let untagged = MeshId(u128::MAX);
        let ordered = [untagged, new_mesh_id(1, u128::MAX), founded_at(2), new_mesh_id(2, u128::MAX)];
        for (i, one) in ordered.iter().enumerate() {
            for (j, other) in ordered.iter().enumerate() {
                assert_eq!(is_older(*one, *other), i < j, "{one} and {other}");
            }
        }
        assert!(!is_older(MeshId(1), untagged) && !is_older(untagged, MeshId(1)));
    }

    #[test]
    fn a_founder_yields_only_to_an_older_mesh() {
        let mut mesh = unconfirmed(&["a"]);
        assert_eq!(mesh.record("a", &[MemberOf(founded_at(101))]), Verdict::Undecided);
        let results = [MemberOf(founded_at(100)), MemberOf(founded_at(99))];
        assert_eq!(mesh.record("a", &results), Verdict::YieldTo(founded_at(99)));
    }

    #[test]
    fn a_mesh_is_confirmed_once_every_address_has_answered_as_a_member() {
        let (mut mesh, member) = (unconfirmed(&["self", "a", "b"]), MemberOf(founded_at(100)));
        assert_eq!(mesh.record("self", &[ThisNode]), Verdict::Undecided);
        assert_eq!(mesh.record("a", &[member]), Verdict::Undecided);
        assert_eq!(mesh.record("a", &[Nothing]), Verdict::Undecided);
        for results in [&[][..], &[Nothing], &[ThisNode, Nothing]] {
            assert_eq!(mesh.record("b", results), Verdict::Undecided, "{results:?}");
        }
        assert_eq!(mesh.record("b", &[Nothing, member]), Verdict::Confirmed);
    }

    #[test]
    fn a_name_that_resolves_only_to_the_founder_confirms_nothing() {
        let mut mesh = unconfirmed(&["all"]);
        assert_eq!(mesh.record("all", &[ThisNode]), Verdict::Undecided);
        assert_eq!(mesh.record("all", &[ThisNode, MemberOf(founded_at(100))]), Verdict::Confirmed);
    }

    #[test]
    fn a_mesh_with_other_members_is_established_after_a_day() {
        let (mesh, day) = (new_mesh_id(1000, 7), 86_400_000);
        assert!(is_established(mesh, 2, 1000 + day));
        assert!(!is_established(mesh, 2, 999 + day));
        assert!(!is_established(mesh, 1, 1000 + 100 * day));
    }
}
