//! A connection to one side, which moves on to another node of a mesh when it fails.

use std::collections::BTreeSet;
use std::thread;
use std::time::{Duration, Instant};

use bytes::Bytes;
use keyval_client::{Client, ClientError, command};
use keyval_messages::client::Reply;
use keyval_messages::status::{Map, Nodes, Status};
use keyval_os::output::complain;

use super::{Error, Result};
pub use crate::transfer::Side;
use crate::transfer::indexes::{self, IndexDefinition};
use crate::transfer::libraries::{self, Code};
use crate::transfer::login::with_flags_of;
use keyval_dictionary::operations::READ_ONLY;

pub const RETRY_PAUSE: Duration = Duration::from_millis(200);

/// How often an outage is reported while it lasts.
pub const NOTICE_INTERVAL: Duration = Duration::from_secs(30);

/// The codes of the errors that may pass without a change to the command.
const TEMPORARY: &str = "TRYAGAIN CLUSTERDOWN UNCERTAIN LOADING BUSY MASTERDOWN READONLY OOM MISCONF NOREPLICAS";

/// A link that is silent for this long counts as broken. After that the timeout doubles, because the link may only be
/// slow, and it returns once no reply has been slow for a while.
const MIN_TIMEOUT: Duration = Duration::from_secs(8);
const MAX_TIMEOUT: Duration = Duration::from_secs(128);
const SLOWNESS_MEMORY: Duration = Duration::from_secs(60);

/// Takes an address and the timeout for each reply.
type Connect = Box<dyn Fn(&str, Duration) -> Result<Client, ClientError>>;

pub struct Server {
    side: Side,
    connect: Connect,
    /// The mesh's id. None for a Redis or Valkey server.
    pub mesh: Option<String>,
    /// The reply to `INFO` at the start.
    info: String,
    /// The addresses that the user gave, and then those of the mesh's nodes.
    addresses: Vec<String>,
    given: usize,
    timeout: Duration,
    /// When a reply was last slow, or missing.
    last_slow: Instant,
    /// Counts failures, and so picks the address to use.
    turn: usize,
    /// The connection and its selected database.
    client: Option<(Client, u64)>,
    has_warned_of_indexes: bool,
}

impl Server {
    /// Connects to the first of these addresses that replies.
    pub fn connect(side: Side, addresses: Vec<String>, connect: Connect) -> Result<Self> {
        let mut server = Self {
            side,
            connect,
            mesh: None,
            info: String::new(),
            given: addresses.len(),
            addresses,
            timeout: MIN_TIMEOUT,
            last_slow: Instant::now(),
            turn: 0,
            client: None,
            has_warned_of_indexes: false,
        };
        server.info = loop {
            match server.attempt(0, |client| client.text(&["INFO"])) {
                Err(Error::Unavailable(..)) if server.turn < server.given => {}
                info => break info?,
            }
        };
        if server.info("keyval_version").is_some() {
            let status: Status = server.attempt(0, |client| client.json(&["MESH", "STATUS"]))?;
            let mesh = status.mesh.ok_or_else(|| Error::Unavailable(side, "the node has not joined a mesh".into()))?;
            server.mesh = Some(mesh);
            // The next connection asks for the right to write, if it must.
            server.client = None;
            server.refresh_addresses();
        }
        Ok(server)
    }

    /// A field of `INFO`, as it was at the start.
    pub fn info(&self, name: &str) -> Option<&str> {
        self.info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'))
    }

    /// The address in use.
    pub fn address(&self) -> &str {
        &self.addresses[self.turn % self.addresses.len()]
    }

    /// Whether this is a Redis before 7.0, which has no functions and reads no `DUMP` payload of ours.
    pub fn is_redis_6(&self) -> bool {
        self.mesh.is_none() && self.info("redis_version").is_some_and(|version| version.starts_with("6."))
    }

    /// Learns which nodes the mesh has now. If that fails, the known ones stay.
    pub fn refresh_addresses(&mut self) {
        if self.mesh.is_some()
            && let Ok(roster) = self.attempt(0, |client| client.json::<Nodes>(&["MESH", "NODES"]))
        {
            self.addresses.truncate(self.given);
            self.addresses.extend(roster.nodes.into_iter().map(|node| node.client));
        }
    }

    /// Runs `work` once. After an error the connection is dropped, because it may hold unread replies.
    pub fn attempt<T>(&mut self, database: u64, work: impl FnOnce(&mut Client) -> Result<T, ClientError>) -> Result<T> {
        if self.timeout > MIN_TIMEOUT && self.last_slow.elapsed() > SLOWNESS_MEMORY {
            self.timeout = MIN_TIMEOUT;
            self.client = None;
        }
        let started = Instant::now();
        let result = self.open(database).and_then(|mut client| {
            let result = work(&mut client)?;
            self.client = Some((client, database));
            Ok(result)
        });
        if started.elapsed() > MIN_TIMEOUT / 2 {
            self.last_slow = Instant::now();
        }
        if result.is_err() && started.elapsed() >= self.timeout {
            self.timeout = MAX_TIMEOUT.min(2 * self.timeout);
        }
        self.turn += usize::from(result.is_err());
        result.map_err(|error| self.classify(error))
    }

    fn open(&mut self, database: u64) -> Result<Client, ClientError> {
        let (mut client, selected) = match self.client.take() {
            Some(open) => open,
            None => (self.reconnect()?, 0),
        };
        if selected != database {
            client.call(&["SELECT", &database.to_string()])?;
        }
        Ok(client)
    }

    /// A node that was wiped may found a new mesh at the same address, and following that would empty the target.
    fn reconnect(&self) -> Result<Client, ClientError> {
        let mut client = (self.connect)(self.address(), self.timeout)?;
        if self.mesh.is_none() {
            return Ok(client);
        }
        let status: Status = client.json(&["MESH", "STATUS"])?;
        if status.mesh != self.mesh {
            let error = std::io::Error::other("this node is not in the same mesh any more");
            return Err(ClientError::Io { at: self.address().to_owned(), error });
        }
        if self.side == Side::Target && is_read_only(&status) {
            // A verification needs no right to write, so a refusal is left to the first write.
            client.ask(&["MESH", "MIRROR", "WRITE"])?;
        }
        Ok(client)
    }

    /// Makes a mesh refuse or accept the writes of other clients. Any other server always accepts them.
    pub fn set_read_only(&mut self, is_set: bool) -> Result<()> {
        if self.mesh.is_none() || is_read_only(&self.attempt(0, |client| client.json(&["MESH", "STATUS"]))?) == is_set {
            return Ok(());
        }
        self.call(0, &["MESH", "CONFIGURE", READ_ONLY, &is_set.to_string()])?;
        self.client = None;
        Ok(())
    }

    /// The text of a [`ClientError`] speaks of keyval nodes and of `--at`, so it is not used.
    fn classify(&self, error: ClientError) -> Error {
        let side = self.side;
        match error {
            ClientError::Io { at, error } => {
                let why = format!("{at}: {error}");
                Error::Unavailable(side, if side == Side::Target { with_flags_of("to", &why) } else { why })
            }
            ClientError::Stranger { at, why } => Error::Refused(side, format!("{at} sent an unexpected reply: {why}")),
            ClientError::Refused(why) if is_temporary(&why) => Error::Unavailable(side, why),
            ClientError::Refused(why) if why.starts_with("NOAUTH") && side == Side::Target => {
                Error::Refused(side, "a password is required; set KEYVAL_TO_PASSWORD".into())
            }
            ClientError::Refused(why) => Error::Refused(side, why),
        }
    }

    /// Repeats `work` while the side is unavailable, for `patience` at most.
    pub fn retry<T>(&mut self, patience: Duration, mut work: impl FnMut(&mut Self) -> Result<T>) -> Result<T> {
        let (start, mut noticed) = (Instant::now(), None::<Instant>);
        loop {
            match work(self) {
                Err(error @ Error::Unavailable(..)) if start.elapsed() < patience => {
                    if noticed.is_none_or(|noticed| noticed.elapsed() > NOTICE_INTERVAL) {
                        complain(format_args!("{error}; retrying"));
                        noticed = Some(Instant::now());
                    }
                    thread::sleep(RETRY_PAUSE); // deliberate delay: before a retry
                }
                result => return result,
            }
        }
    }

    /// Sends a command, which must succeed.
    pub fn call(&mut self, database: u64, arguments: &[impl AsRef<[u8]>]) -> Result<Reply> {
        self.attempt(database, |client| client.send(&command(arguments)).and_then(|()| receive(client)))
    }

    /// The databases that may have keys. Selecting another one would create it in a mesh.
    pub fn databases(&mut self) -> Result<BTreeSet<u64>> {
        let mut databases = BTreeSet::from([0]);
        if self.mesh.is_some() {
            let map: Map = self.attempt(0, |client| client.json(&["MESH", "MAP"]))?;
            databases.extend(map.databases.iter().map(|pinned| pinned.database as u64));
        } else {
            let info = self.attempt(0, |client| client.text(&["INFO", "keyspace"]))?;
            let number = |line: &str| line.strip_prefix("db")?.split_once(':')?.0.parse::<u64>().ok();
            databases.extend(info.lines().filter_map(number));
        }
        Ok(databases)
    }

    /// One page of a `SCAN`, without the mirror's own keys, and the next cursor unless this was the last page.
    pub fn scan(&mut self, database: u64, cursor: &[u8]) -> Result<(Vec<Bytes>, Option<Bytes>)> {
        let reply = self.call(database, &[&b"SCAN"[..], cursor, b"COUNT", b"1000"])?;
        let Ok([Reply::Bulk(cursor), keys]) = <[Reply; 2]>::try_from(items(reply)) else {
            return Err(Error::Refused(self.side, "a reply to SCAN is malformed".into()));
        };
        let keys = strings(keys).filter(|key| !super::checkpoint::is_own_key(key)).collect();
        Ok((keys, Some(cursor).filter(|cursor| &cursor[..] != b"0")))
    }

    /// Those of `keys` that do not exist.
    pub fn absent(&mut self, database: u64, keys: &[Bytes]) -> Result<Vec<Bytes>> {
        let mut absent = Vec::new();
        for keys in keys.chunks(1_000) {
            self.attempt(database, |client| {
                client.send(&keys.iter().flat_map(|key| command(&[&b"EXISTS"[..], key])).collect::<Vec<u8>>())?;
                for key in keys {
                    if receive(client)? == Reply::Integer(0) {
                        absent.push(key.clone());
                    }
                }
                Ok(())
            })?;
        }
        Ok(absent)
    }

    /// Like [`Server::call`]. The inner error is a permanent refusal.
    pub fn try_call(&mut self, database: u64, arguments: &[Bytes]) -> Result<Result<Reply, String>> {
        match self.call(database, arguments) {
            Err(Error::Refused(_, why)) => Ok(Err(why)),
            other => other.map(Ok),
        }
    }

    /// The search indexes. None for a server that is no mesh, because it does not reveal their definitions, and
    /// for a user who may not list them.
    pub fn indexes(&mut self) -> Result<Option<Vec<IndexDefinition>>> {
        if self.mesh.is_none() {
            return Ok(None);
        }
        let listed = indexes::fetch(&mut |database, command| self.try_call(database, command))?;
        match listed {
            Ok(indexes) => Ok(Some(indexes)),
            Err(why) => self.excuse_indexes(why).map(|()| None),
        }
    }

    /// Takes the refusal of a command on search indexes. The user need not have permissions for
    /// those, so their lack is only a warning.
    pub fn excuse_indexes(&mut self, why: String) -> Result<()> {
        if !why.starts_with("NOPERM ") && !why.contains(": NOPERM ") {
            return Err(Error::Refused(self.side, why));
        }
        if !std::mem::replace(&mut self.has_warned_of_indexes, true) {
            complain(format_args!("warning: the search indexes of the two sides may differ; the {}: {why}", self.side));
        }
        Ok(())
    }

    pub fn libraries(&mut self) -> Result<Code> {
        if self.is_redis_6() {
            return Ok(Code::new());
        }
        let reply = self.call(0, &["FUNCTION", "DUMP"])?;
        libraries::decode(&reply).map_err(|why| Error::Refused(self.side, why))
    }
}

fn is_read_only(status: &Status) -> bool {
    status.problems.iter().any(|problem| problem.code == "read-only")
}

/// Whether an error says that the server's memory is full.
pub fn is_full(why: &str) -> bool {
    why.starts_with("OOM ") || why.starts_with("EXECABORT ") && why.contains("because of: OOM ")
}

/// Separates an address or URL from the further addresses that follow it after commas.
pub fn split_addresses(text: &str) -> (&str, impl Iterator<Item = &str>) {
    let is_path = text.starts_with(['/', '.']) || text.starts_with("unix:");
    // A password may contain commas.
    let start = text.rfind('@').unwrap_or(0);
    let end = text[start..].find(',').filter(|_| !is_path).map_or(text.len(), |comma| start + comma);
    (&text[..end], text[end..].split(',').map(str::trim).filter(|address| !address.is_empty()))
}

pub fn is_temporary(why: &str) -> bool {
    let is_code = |word: &str| TEMPORARY.split(' ').any(|code| code == word);
    match why.split(' ').next() {
        // The reason for which `EXEC` was refused follows in its text. Only its code counts, because the rest may quote a key.
        Some("EXECABORT") => why.split_once("because of: ").is_some_and(|(_, reason)| is_temporary(reason)),
        code => code.is_some_and(is_code) || why.starts_with("ERR max number of clients"),
    }
}

/// The next reply, which must not be an error.
pub fn receive(client: &mut Client) -> Result<Reply, ClientError> {
    match client.receive()? {
        Reply::Error(why) => Err(ClientError::Refused(why.into_owned())),
        reply => Ok(reply),
    }
}

/// The elements of an array. Any other reply has none.
pub fn items(reply: Reply) -> Vec<Reply> {
    if let Reply::Array(items) = reply { items } else { Vec::new() }
}

/// The strings of an array.
pub fn strings(reply: Reply) -> impl Iterator<Item = Bytes> {
    items(reply).into_iter().filter_map(|item| if let Reply::Bulk(bytes) = item { Some(bytes) } else { None })
}
