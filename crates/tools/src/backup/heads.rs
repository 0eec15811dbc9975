//! Connections to the primaries of a mesh's slots, for writing many keys. In a spread mesh those are the heads.
//!
//! A key of a key group also goes to the primary of its slot, which forwards it. So one key's commands share a connection while it moves.

use std::collections::BTreeMap;

use keyval_client::{Client, ClientError, SlotMap, cluster_addresses};
use keyval_dispatch::libraries::LOADER_NAME;
use keyval_messages::client::Reply;
use keyval_messages::status::{Map, Nodes};
use keyval_types::{Database, Slot};

use super::Failure;
use super::connection::{Connection, is_transient};
use super::doubts::Doubts;

/// The outcome of a command.
#[derive(Debug)]
pub enum Outcome {
    Done(Reply),
    /// The command was not applied, and may succeed if it is sent again later.
    NotApplied(ClientError),
    /// The command may have been applied, or may still be.
    Uncertain(ClientError),
    /// The command was refused permanently.
    Refused(ClientError),
}

pub struct Heads<'a> {
    connection: &'a mut Connection,
    slots: SlotMap,
    /// Whether the cluster ports can be reached from here.
    is_direct: bool,
    database: Database,
    /// The cluster port address of the head of each pinned (single-range) database that has been looked up.
    pinned: BTreeMap<Database, String>,
    /// The connections that have selected `database`, by address.
    clients: BTreeMap<String, Client>,
    /// The connections that have selected other databases.
    idle_clients: BTreeMap<Database, BTreeMap<String, Client>>,
    /// The commands that have had an unknown outcome.
    pub doubts: Doubts,
}

impl<'a> Heads<'a> {
    /// Looks up the heads through `connection`. If some node's cluster port cannot be reached from here, all commands go to the
    /// node of `connection` instead.
    pub fn new(connection: &'a mut Connection) -> Self {
        let (at, options) = (connection.address().to_owned(), connection.connect_options().clone());
        let addresses = cluster_addresses(&at, &options);
        let is_direct = addresses.is_ok();
        let slots = match addresses {
            Ok(addresses) => SlotMap::new(addresses, options),
            Err(_) => SlotMap::plain(at, options),
        };
        slots.refresh(0, None);
        let (pinned, clients, idle_clients) = Default::default();
        Self {
            connection,
            slots,
            is_direct,
            database: Database::ZERO,
            pinned,
            clients,
            idle_clients,
            doubts: Doubts::default(),
        }
    }

    pub fn connection(&mut self) -> &mut Connection {
        self.connection
    }

    /// Whether commands for different slots may travel on different connections.
    pub fn is_direct(&self) -> bool {
        self.is_direct
    }

    pub fn database(&self) -> Database {
        self.database
    }

    /// Sets the database of the following commands.
    pub fn select(&mut self, database: Database) {
        self.idle_clients.insert(self.database, std::mem::take(&mut self.clients));
        self.clients = self.idle_clients.remove(&database).unwrap_or_default();
        self.database = database;
    }

    /// Pipelines encoded commands, each to the head of its slot. All nodes get their commands before any reply is read.
    /// The outcomes are in the order of the commands.
    pub fn exchange(&mut self, commands: &[(Slot, &[u8])]) -> Vec<Outcome> {
        if self.is_direct && self.database != Database::ZERO && !self.pinned.contains_key(&self.database) {
            self.pinned.extend(self.find_pinned_head().map(|head| (self.database, head)));
        }
        let addresses: Vec<String> = commands.iter().map(|(slot, _)| self.address(*slot)).collect();
        let mut pipelines: BTreeMap<&str, Vec<u8>> = BTreeMap::new();
        for (address, (_, command)) in addresses.iter().zip(commands) {
            pipelines.entry(address).or_default().extend_from_slice(command);
        }
        let mut unsent = BTreeMap::new();
        for (address, pipeline) in pipelines {
            if let Err(outcome) = self.send(address, &pipeline) {
                self.clients.remove(address);
                unsent.insert(address, outcome);
            }
        }
        let outcome = |(address, (slot, _)): (&String, &(Slot, &[u8]))| {
            unsent.remove(address.as_str()).unwrap_or_else(|| self.receive(address, *slot))
        };
        let outcomes: Vec<Outcome> = addresses.iter().zip(commands).map(outcome).collect();
        if outcomes.iter().any(|outcome| matches!(outcome, Outcome::Done(_))) {
            self.connection.reset_timeout();
        }
        // A node's last error tells whether its connection was lost.
        let mut errors = BTreeMap::new();
        for (address, outcome) in addresses.iter().zip(&outcomes) {
            if let Outcome::Uncertain(error) = outcome {
                errors.insert(address, error);
            }
        }
        for error in errors.into_values() {
            self.doubts.note(error, self.is_direct.then(|| self.connection.connect_options()));
            self.idle_clients.clear();
        }
        outcomes
    }

    /// Refreshes the slot map and pauses before a retry. Fails with `cause` after a minute without progress.
    pub fn wait(&mut self, cause: ClientError) -> Result<(), Failure> {
        self.slots.refresh(self.slots.address_of(0).0, None);
        self.pinned.clear();
        self.connection.wait(cause)
    }

    /// The node to send a command for this slot to. If the head of a single-range database is not known yet, the slot's node
    /// forwards the command.
    fn address(&self, slot: Slot) -> String {
        let head = self.pinned.get(&self.database).cloned().or_else(|| self.slots.address_of(slot.0).1);
        head.unwrap_or_else(|| self.connection.address().to_owned())
    }

    fn find_pinned_head(&self) -> Option<String> {
        let any = self.slots.address_of(0).1?;
        let mut client = self.connection.connect_options().connect(&any).ok()?;
        let (map, nodes): (Map, Nodes) = (client.json(&["MESH", "MAP"]).ok()?, client.json(&["MESH", "NODES"]).ok()?);
        let pinned = map.databases.iter().find(|pinned| pinned.database == self.database.number());
        let head = pinned.and_then(|pinned| pinned.holders.first())?;
        nodes.nodes.into_iter().find(|node| node.id == head.id).map(|node| node.cluster)
    }

    fn connect(&self, address: &str) -> Result<Client, Outcome> {
        let mut client = self.connection.connect_options().connect(address).map_err(Outcome::NotApplied)?;
        // The user may lack the permission for a name.
        match client.call(&["CLIENT", "SETNAME", LOADER_NAME]) {
            Ok(_) | Err(ClientError::Refused(_)) => {}
            Err(error) => return Err(Outcome::NotApplied(error)),
        }
        if self.database != Database::ZERO {
            client.call(&["SELECT", &self.database.to_string()]).map_err(|error| match error {
                ClientError::Refused(_) => Outcome::Refused(error),
                _ => Outcome::NotApplied(error),
            })?;
        }
        Ok(client)
    }

    fn send(&mut self, address: &str, pipeline: &[u8]) -> Result<(), Outcome> {
        if !self.clients.contains_key(address) {
            let client = self.connect(address)?;
            self.clients.insert(address.to_owned(), client);
        }
        self.clients.get_mut(address).expect("connected").send(pipeline).map_err(Outcome::Uncertain)
    }

    fn receive(&mut self, address: &str, slot: Slot) -> Outcome {
        let Some(client) = self.clients.get_mut(address) else {
            let error = std::io::ErrorKind::NotConnected.into();
            return Outcome::Uncertain(ClientError::Io { at: address.to_owned(), error });
        };
        match client.receive() {
            Ok(Reply::Error(why)) => self.classify(why.into_owned(), slot),
            Ok(reply) => Outcome::Done(reply),
            Err(error) => {
                self.clients.remove(address);
                Outcome::Uncertain(error)
            }
        }
    }

    fn classify(&self, why: String, slot: Slot) -> Outcome {
        if let Some((_, to)) = why.strip_prefix("MOVED ").and_then(|rest| rest.split_once(' ')) {
            self.slots.moved(slot.0, to);
        }
        match (why.starts_with("UNCERTAIN "), is_transient(&why)) {
            (true, _) => Outcome::Uncertain(ClientError::Refused(why)),
            (false, true) => Outcome::NotApplied(ClientError::Refused(why)),
            (false, false) => Outcome::Refused(ClientError::Refused(why)),
        }
    }
}
