//! The slot map of a cluster-aware client: the cluster address of each slot's head, learned from `CLUSTER SLOTS` and `MOVED`.
//!
//! All connections of a client share one map. A connection that finds it stale refreshes it from a node other than the one that
//! failed, and concurrent refreshes wait for that one reply.

use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use crate::{Client, ClientError};
use keyval_messages::client::Reply;
use keyval_messages::status::Nodes;
use keyval_types::SLOTS;

/// How to connect to a node.
#[derive(Clone, Debug)]
pub struct ConnectOptions {
    /// The clients' password, if one is set.
    pub password: Option<String>,
    /// The timeout for connecting and for each reply.
    pub patience: Duration,
}

impl ConnectOptions {
    /// Connects to a node.
    ///
    /// # Errors
    /// When the node cannot be reached or refuses the password.
    pub fn connect(&self, address: &str) -> Result<Client, ClientError> {
        Client::connect(address, self.password.as_deref(), self.patience)
    }
}

/// Maps each slot to the address that serves it.
pub struct SlotMap {
    /// How to connect to the nodes.
    pub manners: ConnectOptions,
    addresses: Vec<String>,
    /// A client port that accepts any key, used for slots that have no known head.
    plain: Option<String>,
    known: Mutex<Known>,
    /// Index of the node that was last asked for a map. Held during a refresh, so that lookups need not wait.
    fetching: Mutex<usize>,
}

#[derive(Default)]
struct Known {
    version: u64,
    heads: Heads,
}

/// The address of each slot's head; empty until the first refresh.
type Heads = Vec<Option<Arc<str>>>;

impl SlotMap {
    /// Creates an empty map for the mesh with these cluster addresses.
    pub fn new(addresses: Vec<String>, options: ConnectOptions) -> Self {
        Self { manners: options, addresses, plain: None, known: Mutex::default(), fetching: Mutex::default() }
    }

    /// Creates a map that sends every key to one client port.
    pub fn plain(address: String, options: ConnectOptions) -> Self {
        Self { plain: Some(address), ..Self::new(Vec::new(), options) }
    }

    /// Returns the map's version and the address for a slot.
    pub fn address_of(&self, slot: u16) -> (u64, Option<String>) {
        let known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        let address = known.heads.get(usize::from(slot)).and_then(Option::as_deref);
        (known.version, address.or(self.plain.as_deref()).map(str::to_owned))
    }

    /// Records a `MOVED` redirection.
    pub fn moved(&self, slot: u16, to: &str) {
        let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
        if let Some(head) = known.heads.get_mut(usize::from(slot)) {
            *head = Some(with_brackets(to));
        }
    }

    /// Fetches a new map from any node but `not_at`, unless version `seen` has already been replaced.
    pub fn refresh(&self, seen: u64, not_at: Option<&str>) {
        let mut turn = self.fetching.lock().unwrap_or_else(PoisonError::into_inner);
        if self.address_of(0).0 != seen {
            return;
        }
        // Try each node once. Each unresponsive node costs one timeout.
        for _ in 0..self.addresses.len() {
            *turn = (*turn + 1) % self.addresses.len();
            let address = &self.addresses[*turn];
            if Some(address.as_str()) == not_at {
                continue;
            }
            if let Ok(heads) = fetch_heads(address, &self.manners) {
                let mut known = self.known.lock().unwrap_or_else(PoisonError::into_inner);
                *known = Known { version: seen + 1, heads };
                return;
            }
        }
    }
}

/// Returns the cluster addresses of the nodes that are up.
///
/// # Errors
/// When the node at `address` does not list them, or one of them cannot be reached.
pub fn cluster_addresses(address: &str, options: &ConnectOptions) -> Result<Vec<String>, ClientError> {
    let roster: Nodes = options.connect(address)?.json(&["MESH", "NODES"])?;
    let addresses: Vec<String> =
        roster.nodes.into_iter().filter(|node| node.state == "up").map(|node| node.cluster).collect();
    addresses.iter().try_for_each(|address| options.connect(address)?.call(&["PING"]).map(drop))?;
    Ok(addresses)
}

/// Reads the address of each slot's head with `CLUSTER SLOTS`.
fn fetch_heads(address: &str, options: &ConnectOptions) -> Result<Heads, ClientError> {
    let mut heads = vec![None; usize::from(SLOTS)];
    let Reply::Array(runs) = options.connect(address)?.call(&["CLUSTER", "SLOTS"])? else { return Ok(heads) };
    for run in runs {
        let Reply::Array(run) = run else { continue };
        let [Reply::Integer(first), Reply::Integer(last), Reply::Array(head), ..] = run.as_slice() else { continue };
        let [Reply::Bulk(host), Reply::Integer(port), ..] = head.as_slice() else { continue };
        let address = with_brackets(&format!("{}:{port}", String::from_utf8_lossy(host)));
        let slots = *first as usize..=*last as usize;
        heads.get_mut(slots).into_iter().flatten().for_each(|head| *head = Some(Arc::clone(&address)));
    }
    Ok(heads)
}

/// An address from `MOVED` or `CLUSTER SLOTS` as the roster spells it, with an IPv6 host in brackets.
pub fn with_brackets(address: &str) -> Arc<str> {
    match address.rsplit_once(':') {
        Some((host, port)) if host.contains(':') && !host.starts_with('[') => format!("[{host}]:{port}").into(),
        _ => address.into(),
    }
}
