//! The server or cluster that is copied. It is only ever sent commands that read.

mod access;
mod dumps;
pub mod info;
mod values;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use bytes::Bytes;
use keyval_client::{Client, command};
use keyval_messages::client::Reply;
use keyval_os::clock::wall_ms;
use keyval_types::{SLOTS, Slot};

pub use self::access::{Access, SourceArguments, TIMEOUT};
use self::info::Info;
pub use super::dump::Dump;
use super::selection::Patterns;
use super::target::CLOCK_MARGIN_MS;
use super::{Error, Result};

/// The longest chain of replicas that is followed to its primary.
const MAX_REPLICA_DEPTH: usize = 8;

pub struct Source {
    pub access: Access,
    pub is_cluster: bool,
    /// The server's name and version, such as `Valkey 9.1.0`.
    pub product: String,
    /// Whether the source has `PEXPIRETIME`. Before Redis 7.0, expiry times can only be derived from `PTTL`.
    pub has_exact_expiry: bool,
    /// How far the source's clock may be ahead of ours.
    pub clock_lead_ms: u64,
    /// The address of every source server seen so far, in the order in which `discover` tries them.
    known: Vec<String>,
    /// The address of each slot's primary. A single server has all slots.
    owners: Vec<Option<Arc<str>>>,
    /// Idle connections by address, each with its selected database.
    clients: BTreeMap<String, (Client, u64)>,
}

impl Source {
    pub fn connect(arguments: &SourceArguments) -> Result<Self> {
        let (address, access) = arguments.resolve()?;
        let info = Info::fetch(&mut access.connect(&address)?, "default")?;
        if info.is_keyval() || [info.text("redis_mode"), info.text("server_mode")].contains(&"sentinel") {
            let what = if info.is_keyval() { "a keyval node" } else { "a Sentinel" };
            return Err(Error::Input(format!("--from: {address} is {what}, not a Redis or Valkey server")));
        }
        let major = info.text("redis_version").split('.').next().and_then(|major| major.parse::<u32>().ok());
        let time_ms = info.text("server_time_usec").parse::<u64>().unwrap_or(0) / 1000;
        let mut source = Self {
            access,
            is_cluster: info.text("cluster_enabled") == "1",
            product: match info.text("valkey_version") {
                "" => format!("Redis {}", info.text("redis_version")),
                version => format!("Valkey {version}"),
            },
            has_exact_expiry: major.is_some_and(|major| major >= 7),
            clock_lead_ms: time_ms.saturating_sub(wall_ms()) + CLOCK_MARGIN_MS,
            known: vec![address],
            owners: Vec::new(),
            clients: BTreeMap::new(),
        };
        source.discover().map(|()| source)
    }

    /// Makes [`Self::discover`] ask this server first.
    pub fn prefer(&mut self, address: &str) {
        self.known.retain(|known| known != address);
        self.known.insert(0, address.to_owned());
    }

    /// Finds the current primaries.
    pub fn discover(&mut self) -> Result<()> {
        let mut first_error = None;
        for address in self.known.clone() {
            match if self.is_cluster { self.read_slots(&address) } else { self.find_primary(address.clone()) } {
                Ok(owners) => {
                    self.owners = owners;
                    self.prefer(&address);
                    return Ok(());
                }
                Err(error) => first_error = first_error.or(Some(error)),
            }
        }
        Err(first_error.expect("one address is known from the start"))
    }

    fn find_primary(&mut self, mut address: String) -> Result<Vec<Option<Arc<str>>>> {
        for _ in 0..MAX_REPLICA_DEPTH {
            match self.info(&address, "replication")?.primary() {
                Some(primary) => address = primary,
                None => return Ok(vec![Some(address.into()); SLOTS.into()]),
            }
        }
        Err(Error::Unavailable(format!("{address} has no primary")))
    }

    fn read_slots(&mut self, asked: &str) -> Result<Vec<Option<Arc<str>>>> {
        let mut owners = vec![None; SLOTS.into()];
        for run in items(self.call(asked, 0, &["CLUSTER", "SLOTS"])?) {
            let [Reply::Integer(first), Reply::Integer(last), nodes @ ..] = &items(run)[..] else { continue };
            let nodes: Vec<String> = nodes.iter().filter_map(|node| node_address(node, asked)).collect();
            let owner = nodes.first().map(|primary| Arc::from(primary.as_str()));
            owners.get_mut(*first as usize..=*last as usize).unwrap_or_default().fill(owner);
            self.known.extend(nodes.into_iter().filter(|node| !self.known.contains(node)).collect::<Vec<_>>());
        }
        match owners.iter().any(Option::is_some) {
            true => Ok(owners),
            false => Err(Error::Unavailable(format!("{asked} knows no primary with slots"))),
        }
    }

    pub fn owner(&self, slot: Slot) -> Option<&str> {
        self.owners[usize::from(slot.0)].as_deref()
    }

    pub fn primaries(&self) -> Vec<String> {
        let distinct: BTreeSet<&str> = self.owners.iter().filter_map(Option::as_deref).collect();
        distinct.into_iter().map(str::to_owned).collect()
    }

    /// The databases that have keys.
    pub fn databases(&mut self) -> Result<BTreeSet<u64>> {
        let mut databases = BTreeSet::new();
        for primary in self.primaries() {
            let info = self.info(&primary, "keyspace")?;
            databases.extend(info.with_prefix("db").filter_map(|(number, _)| number.parse::<u64>().ok()));
        }
        Ok(databases)
    }

    pub fn info(&mut self, address: &str, section: &str) -> Result<Info> {
        self.with_client(address, None, |client| Info::fetch(client, section))
    }

    /// Sends a command, which must succeed.
    pub fn call(&mut self, address: &str, database: u64, arguments: &[impl AsRef<[u8]>]) -> Result<Reply> {
        match self.pipeline(address, database, &[command(arguments)])?.remove(0) {
            Reply::Error(why) => Err(Error::refusal(&why)),
            reply => Ok(reply),
        }
    }

    /// Sends encoded commands. The replies may be errors.
    pub fn pipeline(&mut self, address: &str, database: u64, commands: &[Vec<u8>]) -> Result<Vec<Reply>> {
        self.with_client(address, Some(database), |client| {
            client.send(&commands.concat()).map_err(Error::source)?;
            commands.iter().map(|_| client.receive().map_err(Error::source)).collect()
        })
    }

    /// Visits the matching keys of a database in pages, with the address of their primary. A key may be visited twice.
    pub fn scan(
        &mut self,
        database: u64,
        patterns: &Patterns,
        mut visit: impl FnMut(&mut Self, &str, Vec<Bytes>) -> Result<()>,
    ) -> Result<()> {
        for primary in self.primaries() {
            let mut scan = Scan::default();
            while let Some(keys) = scan.next_page(patterns, |arguments| self.call(&primary, database, arguments))? {
                visit(self, &primary, keys)?;
            }
        }
        Ok(())
    }

    /// Filters `keys` to those that may be absent from the source: their slot's primary does not confirm them with `EXISTS`.
    pub fn doubtful(&mut self, database: u64, keys: Vec<Bytes>) -> Result<Vec<Bytes>> {
        let mut confirmed = BTreeSet::new();
        for primary in self.primaries() {
            let own: Vec<_> = keys.iter().filter(|key| self.owner(Slot::of_key(key)) == Some(&primary)).collect();
            let commands: Vec<_> = own.iter().map(|key| command(&[b"EXISTS", &key[..]])).collect();
            let replies = self.pipeline(&primary, database, &commands)?;
            confirmed.extend(
                own.into_iter()
                    .zip(replies)
                    .filter(|(_, reply)| *reply == Reply::Integer(1))
                    .map(|(key, _)| key.clone()),
            );
        }
        Ok(keys.into_iter().filter(|key| !confirmed.contains(key)).collect())
    }

    /// Runs `work` on a pooled connection to `address`. After an error the connection is dropped, because it may hold unread
    /// replies.
    fn with_client<T>(
        &mut self,
        address: &str,
        database: Option<u64>,
        work: impl FnOnce(&mut Client) -> Result<T>,
    ) -> Result<T> {
        let idle = self.clients.remove(address);
        let (mut client, mut selected) = match idle.and_then(still_open) {
            Some(idle) => idle,
            None => (self.access.connect(address)?, 0),
        };
        if let Some(database) = database.filter(|database| *database != selected) {
            client.call(&["SELECT", &database.to_string()]).map_err(Error::source)?;
            selected = database;
        }
        let result = work(&mut client)?;
        self.clients.insert(address.to_owned(), (client, selected));
        Ok(result)
    }
}

/// Checks an idle connection with `PING`, because it may have waited for hours and servers close idle connections.
fn still_open((mut client, database): (Client, u64)) -> Option<(Client, u64)> {
    client.ask(&["PING"]).is_ok().then_some((client, database))
}

/// The address of a node in a `CLUSTER SLOTS` reply. A node without a host is on the host that was `asked`.
fn node_address(node: &Reply, asked: &str) -> Option<String> {
    let Reply::Array(node) = node else { return None };
    match &node[..] {
        [Reply::Bulk(host), Reply::Integer(port), ..] if !host.is_empty() => {
            Some(info::address(&String::from_utf8_lossy(host), &port.to_string()))
        }
        [_, Reply::Integer(port), ..] => Some(format!("{}:{port}", asked.rsplit_once(':')?.0)),
        _ => None,
    }
}

/// The elements of an array. Any other reply has none.
pub fn items(reply: Reply) -> Vec<Reply> {
    if let Reply::Array(items) = reply { items } else { Vec::new() }
}

/// The strings of an array.
pub fn strings(reply: Reply) -> Vec<Bytes> {
    items(reply).into_iter().filter_map(|item| if let Reply::Bulk(bytes) = item { Some(bytes) } else { None }).collect()
}

/// A `SCAN` in progress, of the source or of the mesh.
#[derive(Default)]
pub struct Scan {
    /// The cursor of the next page. `None` before the first.
    cursor: Option<Bytes>,
}

impl Scan {
    /// The matching keys of the next page, which `call` fetches.
    pub fn next_page(
        &mut self,
        patterns: &Patterns,
        call: impl FnOnce(&[&[u8]]) -> Result<Reply>,
    ) -> Result<Option<Vec<Bytes>>> {
        if self.cursor.as_deref() == Some(b"0") {
            return Ok(None);
        }
        let reply = call(&[b"SCAN", self.cursor.as_deref().unwrap_or(b"0"), b"COUNT", b"500"])?;
        let Ok([Reply::Bulk(cursor), keys]) = <[Reply; 2]>::try_from(items(reply)) else {
            return Err(Error::Input("a reply to SCAN is malformed".into()));
        };
        self.cursor = Some(cursor);
        Ok(Some(strings(keys).into_iter().filter(|key| patterns.matches(key)).collect()))
    }
}
