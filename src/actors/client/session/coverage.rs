//! The keys for which a cluster port or a replica port answers, in commands that name none.

use std::sync::Arc;

use bytes::Bytes;
use keyval_dictionary::Published;
use keyval_dispatch::Spec;
use keyval_dispatch::cluster::has_single_head;
use keyval_dispatch::libraries::{drops_former_primaries, knows_only_primaries_with_slots};
use keyval_dispatch::view::{ConnectionState, headed_ranges};
use keyval_types::{NodeId, RangeId, Version};

use crate::actors::state::clients::Endpoint;
use crate::actors::state::view::{counted_head, primary_of};

/// What one endpoint covers in one version of the dictionary.
#[derive(Clone, Default)]
pub(super) struct Coverage {
    pub version: Version,
    /// The ranges that the endpoint's primary heads, in order.
    pub ranges: Arc<Vec<RangeId>>,
    /// Whether the endpoint answers for every slot.
    has_all_slots: bool,
    /// Whether the endpoint is a cluster port, and all slots have the same head.
    may_be_former_head: bool,
    /// Whether reads after `READONLY` are passed on, because clients take the endpoint for a replica.
    pub passes_reads_on: bool,
}

impl Coverage {
    pub fn of(published: &Published, me: NodeId, endpoint: Endpoint) -> Self {
        let dictionary = &published.dictionary;
        let has_single_head = has_single_head(dictionary);
        Self {
            version: dictionary.version,
            ranges: Arc::new(headed_ranges(published, primary_of(dictionary, me, endpoint))),
            has_all_slots: counted_head(dictionary, me, endpoint).is_none(),
            may_be_former_head: has_single_head && endpoint == Endpoint::Cluster,
            passes_reads_on: endpoint == Endpoint::Replica,
        }
    }

    /// Whether the endpoint answers this client for every slot.
    ///
    /// A client that knows only primaries with slots reaches another one because the only head has
    /// moved away. It asks no further node, so the former head still answers for all. Other clients
    /// add up all primaries, with or without slots.
    pub fn has_all_slots_for(&self, client: &ConnectionState) -> bool {
        self.has_all_slots || self.may_be_former_head && knows_only_primaries_with_slots(client)
    }

    /// Whether a command on all keys covers the whole mesh. For any client, a former head flushes
    /// everything, and completes a `SCAN` that it has begun.
    pub fn includes_mesh(&self, client: &ConnectionState, spec: &Spec, arguments: &[Bytes]) -> bool {
        let continues_scan = spec.name == "scan" && !begins_scan(spec, arguments);
        self.has_all_slots_for(client) || self.may_be_former_head && (spec.writes() || continues_scan)
    }

    /// Whether the command begins a `SCAN` at a former head, from which the client could not fetch the next page.
    pub fn would_strand_scan(&self, client: &ConnectionState, spec: &Spec, arguments: &[Bytes]) -> bool {
        let is_primary_without_slots = self.may_be_former_head && !self.has_all_slots && !self.passes_reads_on;
        is_primary_without_slots && begins_scan(spec, arguments) && drops_former_primaries(client)
    }
}

fn begins_scan(spec: &Spec, arguments: &[Bytes]) -> bool {
    spec.name == "scan" && arguments.get(1).is_some_and(|cursor| cursor == "0")
}
