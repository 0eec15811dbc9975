//! The mesh that is copied into: commands for the whole of it, and the guard for the keys that it already has.
//!
//! A migration *claims* a database before it writes to it. From then on the selected keys of that database are the migration's,
//! and it deletes them if it has to start again.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use keyval_client::{Client, ClientError, ConnectOptions, Endpoint, command};
use keyval_messages::client::Reply;
use keyval_messages::status::{Map, Nodes};
use keyval_os::clock::wall_ms;
use keyval_os::output::complain;
use keyval_types::{Database, time_text};

use super::selection::Selection;
use super::skipped::Skipped;
use super::source::info::Info;
use super::source::{Scan, strings};
use super::{Error, Result};
use crate::backup::connection::{Connection, is_transient};
use crate::backup::doubts::Doubts;
use crate::backup::scalars::Blob;
use crate::mesh_settings;
use crate::transfer::verify::reading::{Reading, advance_all};

const REPLY_TIMEOUT: Duration = Duration::from_secs(30);
/// How long the mesh may be unavailable.
const RETRY_LIMIT: Duration = Duration::from_secs(60);
const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// The `client.park` that is assumed if the node does not tell its own.
const DEFAULT_PARK: Duration = Duration::from_secs(30);

/// How far the clocks of the nodes may differ from each other.
pub const CLOCK_MARGIN_MS: u64 = 1_000;

pub struct Target {
    pub selection: Selection,
    pub skipped: Skipped,
    /// How far the clock of a node may be ahead of ours.
    pub clock_lead_ms: u64,
    /// The node's `client.park`.
    pub park: Duration,
    options: ConnectOptions,
    /// The client addresses of the nodes. The first is in use.
    addresses: Vec<String>,
    client: Option<(Client, Database)>,
    claimed: BTreeSet<Database>,
}

impl Target {
    pub fn connect(Endpoint { address, password, .. }: Endpoint, selection: Selection) -> Result<Self> {
        let options = ConnectOptions { password, patience: REPLY_TIMEOUT };
        let mut client = options.connect(&address).map_err(Error::mesh)?;
        let info = Info::parse(&client.text(&["INFO", "server", "memory"]).map_err(Error::mesh)?);
        if !info.is_keyval() {
            return Err(Error::Input(format!("--at: {address} is not a keyval node")));
        }
        if info.text("memory_evicts") == "1" {
            complain(
                "warning: a policy in `keyval ctl memory list` evicts, so a mesh or limit that is too small drops keys",
            );
        } else if info.text("maxmemory_policy") != "noeviction" {
            complain("warning: memory.policy is not noeviction, so a mesh that is too small drops keys");
        }
        let time = strings(client.call(&["TIME"]).map_err(Error::mesh)?);
        let seconds = time.first().and_then(|seconds| String::from_utf8_lossy(seconds).parse::<u64>().ok());
        let clock_lead_ms = (seconds.unwrap_or(0) * 1000).saturating_sub(wall_ms()) + CLOCK_MARGIN_MS;
        let nodes = client.json::<Nodes>(&["MESH", "NODES"]).map_or(Vec::new(), |roster| roster.nodes);
        let addresses = [address].into_iter().chain(nodes.into_iter().map(|node| node.client)).collect();
        let park = mesh_settings::value(&mut client, "client.park").and_then(|it| time_text::parse_duration(&it).ok());
        Ok(Self {
            park: park.unwrap_or(DEFAULT_PARK),
            selection,
            skipped: Skipped::default(),
            clock_lead_ms,
            options,
            addresses,
            client: None,
            claimed: BTreeSet::new(),
        })
    }

    /// The latest time that a node's clock may show.
    pub fn latest_ms(&self) -> u64 {
        wall_ms() + self.clock_lead_ms
    }

    /// A connection to a node that has just answered, for a [`Writer`](crate::backup::writing::Writer).
    pub fn connection(&mut self) -> Result<Connection> {
        self.call(Database::ZERO, &["PING"])?;
        Ok(Connection::new(&self.addresses[0], self.options.password.as_deref()))
    }

    pub fn is_zero_pinned(&mut self) -> Result<bool> {
        // A database that is pinned to its own range gets that range on first use, so use it before locating a key.
        self.call(Database::ZERO, &["DBSIZE"])?;
        let location: serde_json::Value =
            self.retry(Database::ZERO, |client| client.json(&["MESH", "LOCATE", "key"]))?;
        // While the database is being pinned, the key is in a group, and the cluster port still redirects by slot.
        let is_grouped = location.get("group").is_some();
        Ok(!is_grouped && self.map()?.databases.iter().any(|pinned| location["range"] == pinned.range))
    }

    fn map(&mut self) -> Result<Map> {
        self.retry(Database::ZERO, |client| client.json(&["MESH", "MAP"]))
    }

    /// The source databases that the migration covers, each with its database in the mesh.
    pub fn scope(&mut self, in_source: &BTreeSet<u64>) -> Result<Vec<(u64, Database)>> {
        let map = self.map()?;
        let pinned = map.databases.iter().filter_map(|pinned| Database::new(pinned.database as i64));
        self.selection.scope(in_source, &pinned.chain([Database::ZERO]).collect::<Vec<_>>())
    }

    /// Reserves all databases of [`Self::scope`] for the migration. Unless `replace`, they must have no key that it would cover.
    pub fn claim_all(&mut self, in_source: &BTreeSet<u64>, replace: bool) -> Result<()> {
        for (from, to) in self.scope(in_source)? {
            if replace {
                self.claimed.insert(to);
            }
            self.claim(from)?;
        }
        Ok(())
    }

    /// The mesh's database for a source database. The first call reserves it for the migration, and fails if it has a key that
    /// matches `--match`.
    pub fn claim(&mut self, from: u64) -> Result<Database> {
        let to = self.selection.databases.target(from)?;
        if !self.claimed.contains(&to) {
            if let Some(key) = self.any_key(to)? {
                return Err(self.occupied(from, to, &key));
            }
            self.claimed.insert(to);
        }
        Ok(to)
    }

    fn any_key(&mut self, database: Database) -> Result<Option<Bytes>> {
        let (mut scan, patterns) = (Scan::default(), self.selection.patterns.clone());
        while let Some(mut keys) = scan.next_page(&patterns, |arguments| self.call(database, arguments))? {
            if let Some(key) = keys.pop() {
                return Ok(Some(key));
            }
        }
        Ok(None)
    }

    /// Whether any database that the migration has reserved holds a key that matches `--match`.
    pub fn has_keys(&mut self) -> Result<bool> {
        self.claimed()
            .into_iter()
            .try_fold(false, |found, (_, database)| Ok(found || self.any_key(database)?.is_some()))
    }

    /// Fails unless the mesh serves every database that the migration has reserved.
    pub fn check_available(&mut self) -> Result<()> {
        self.claimed().into_iter().try_for_each(|(_, database)| self.call(database, &["DBSIZE"]).map(drop))
    }

    fn occupied(&self, from: u64, to: Database, key: &Bytes) -> Error {
        let (key, is_whole) = (Blob(key.clone()), self.selection.is_whole_mesh());
        let advice = match is_whole {
            true => "use --replace to delete all keys of the mesh first, or --db or --match to keep them".to_owned(),
            false => format!("use --replace, with --db {from}:{to}, to delete the selected keys first"),
        };
        Error::Input(format!("database {to} of the mesh already has keys, such as {key}; {advice}"))
    }

    /// The databases that the migration has reserved, as pairs of the source's number and the mesh's database.
    pub fn claimed(&self) -> Vec<(u64, Database)> {
        self.selection.databases.pairs().filter(|(_, to)| self.claimed.contains(to)).collect()
    }

    /// Deletes the keys that match `--match` from every database that the migration has reserved.
    pub fn clear_all(&mut self) -> Result<()> {
        self.claimed().into_iter().try_for_each(|(_, database)| self.clear(database))
    }

    /// Deletes the keys that match `--match` from a database of the mesh.
    pub fn clear(&mut self, database: Database) -> Result<()> {
        match self.selection.patterns.is_all() {
            true => self.write(database, &["FLUSHDB"]),
            false => self.scan(database, |target, keys| target.delete(database, &keys)),
        }
    }

    pub fn delete(&mut self, database: Database, keys: &[Bytes]) -> Result<()> {
        let arguments: Vec<&[u8]> = [&b"DEL"[..]].into_iter().chain(keys.iter().map(|key| &key[..])).collect();
        if keys.is_empty() { Ok(()) } else { self.write(database, &arguments) }
    }

    /// Visits the keys of a database of the mesh that match `--match`, a page at a time.
    pub fn scan(
        &mut self,
        database: Database,
        mut visit: impl FnMut(&mut Self, Vec<Bytes>) -> Result<()>,
    ) -> Result<()> {
        let (mut scan, patterns) = (Scan::default(), self.selection.patterns.clone());
        while let Some(keys) = scan.next_page(&patterns, |arguments| self.call(database, arguments))? {
            visit(self, keys)?;
        }
        Ok(())
    }

    /// Completes the readings.
    pub fn read_values(&mut self, database: Database, readings: &mut [Reading]) -> Result<()> {
        while !readings.iter().all(Reading::is_done) {
            self.retry(database, |client| advance_all(client, readings))?;
        }
        Ok(())
    }

    /// Sends a command that only reads.
    pub fn call(&mut self, database: Database, arguments: &[impl AsRef<[u8]>]) -> Result<Reply> {
        self.retry(database, |client| client.send(&command(arguments)).and_then(|()| receive(client)))
    }

    /// Sends a write that may be repeated. When this returns, no earlier attempt can be applied any more.
    pub fn write(&mut self, database: Database, arguments: &[impl AsRef<[u8]>]) -> Result<()> {
        let mut doubts = Doubts::default();
        self.retry(database, |client| {
            let reply = client.send(&command(arguments)).and_then(|()| receive(client));
            reply.inspect_err(|error| doubts.note(error, None))
        })?;
        thread::sleep(doubts.time_left(self.park)); // deliberate delay: see `Doubts`
        Ok(())
    }

    /// Tries one node after the other while the mesh is unavailable.
    fn retry<T>(
        &mut self,
        database: Database,
        mut work: impl FnMut(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T> {
        let start = Instant::now();
        loop {
            match self.attempt(database, &mut work) {
                Ok(result) => return Ok(result),
                Err(error) if start.elapsed() > RETRY_LIMIT => return Err(Error::mesh(error)),
                Err(ClientError::Io { .. }) => self.addresses.rotate_left(1),
                Err(ClientError::Refused(why)) if is_transient(&why) && !why.starts_with("MOVED") => {}
                Err(error) => return Err(Error::mesh(error)),
            }
            thread::sleep(RETRY_PAUSE); // deliberate delay: before a retry
        }
    }

    fn attempt<T>(
        &mut self,
        database: Database,
        work: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, ClientError> {
        let (mut client, selected) = match self.client.take() {
            Some(open) => open,
            None => (self.options.connect(&self.addresses[0])?, Database::ZERO),
        };
        if selected != database {
            client.call(&["SELECT", &database.to_string()])?;
        }
        let result = work(&mut client)?;
        self.client = Some((client, database));
        Ok(result)
    }
}

fn receive(client: &mut Client) -> Result<Reply, ClientError> {
    match client.receive()? {
        Reply::Error(why) => Err(ClientError::Refused(why.into_owned())),
        reply => Ok(reply),
    }
}
