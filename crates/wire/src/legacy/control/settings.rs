//! Orders and proposals that travel as `Configure`, with a key that is no setting.
//!
//! The value is the change as CBOR in hexadecimal, or a version in decimal. With a malformed value
//! the order or command stays a `Configure`, which is refused like any unknown setting.

use keyval_messages::node::{CommanderMessage, MeshOrder, Proposal};
use keyval_messages::ownership::{Command, Order, OwnershipMessage};
use keyval_types::Version;
use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::codec;

const GROUPS: &str = "groups.change";
const BACKUPS: &str = "backup.change";
const TRANSITION: &str = "lease_terms.transition";

/// The order id of [`CommanderMessage::AdoptedTransition`]. No real order has it.
const REPORT_ID: u64 = 0;

/// Why an operator may not set this key: the commander would take its value for an internal change.
/// The key of a transition needs no check, because it counts only with the id of a report.
pub fn reserved_setting(key: &str) -> Option<&'static str> {
    match key {
        GROUPS => Some("that is no setting; MESH GROUP changes the key groups"),
        BACKUPS => Some("that is no setting"),
        _ => None,
    }
}

/// The form of an order at level 9.
pub fn encode_order(order: MeshOrder) -> Order {
    match order {
        MeshOrder::Admin(order) => order,
        MeshOrder::Groups(change) => Order::Configure { key: GROUPS.into(), value: to_hex(&change) },
        MeshOrder::Backups(change) => Order::Configure { key: BACKUPS.into(), value: to_hex(&change) },
        // No mesh below level 10 has indexes or reports. This order changes nothing.
        MeshOrder::Indexes(_) | MeshOrder::Report(_) => Order::Scripts(None),
    }
}

/// The inverse of [`encode_order`].
pub fn decode_order(order: Order) -> MeshOrder {
    let hidden = match &order {
        Order::Configure { key, value } if key == GROUPS => from_hex(value).map(MeshOrder::Groups),
        Order::Configure { key, value } if key == BACKUPS => from_hex(value).map(MeshOrder::Backups),
        _ => None,
    };
    hidden.unwrap_or(MeshOrder::Admin(order))
}

/// The form of a message for the commander at level 9.
pub fn encode_for_commander(message: CommanderMessage) -> OwnershipMessage {
    match message {
        CommanderMessage::Order { id, order } => OwnershipMessage::Order { id, order: encode_order(order) },
        CommanderMessage::AdoptedTransition(began) => {
            let order = Order::Configure { key: TRANSITION.into(), value: began.0.to_string() };
            OwnershipMessage::Order { id: REPORT_ID, order }
        }
    }
}

/// The inverse of [`encode_for_commander`], from the fields of [`OwnershipMessage::Order`].
pub fn decode_for_commander(id: u64, order: Order) -> CommanderMessage {
    if let Order::Configure { key, value } = &order
        && id == REPORT_ID
        && key == TRANSITION
        && let Ok(began) = value.parse()
    {
        return CommanderMessage::AdoptedTransition(Version(began));
    }
    CommanderMessage::Order { id, order: decode_order(order) }
}

/// The form of a proposal at level 9.
pub fn encode_proposal(proposal: Proposal) -> Command {
    let configure = |key: &str, value| Command::Configure { key: key.into(), value };
    match proposal {
        Proposal::Command(command) => command,
        Proposal::Groups(change) => configure(GROUPS, to_hex(&change)),
        Proposal::Backups(change) => configure(BACKUPS, to_hex(&change)),
        Proposal::EndTransition(began) => configure(TRANSITION, began.0.to_string()),
        // No mesh below level 10 has these proposals. Every dictionary refuses the empty change.
        Proposal::Regroup(_) | Proposal::Workers(_) | Proposal::Indexes(_) | Proposal::Report(_) => {
            Command::SetChains(Vec::new())
        }
    }
}

/// The inverse of [`encode_proposal`].
pub fn decode_proposal(command: Command) -> Proposal {
    let hidden = match &command {
        Command::Configure { key, value } => match key.as_str() {
            GROUPS => from_hex(value).map(Proposal::Groups),
            BACKUPS => from_hex(value).map(Proposal::Backups),
            TRANSITION => value.parse().ok().map(Version).map(Proposal::EndTransition),
            _ => None,
        },
        _ => None,
    };
    hidden.unwrap_or(Proposal::Command(command))
}

fn to_hex(change: &impl Serialize) -> String {
    let digits = codec::encode(change).into_iter().flat_map(|byte| [byte >> 4, byte & 15]);
    digits.filter_map(|digit| char::from_digit(digit.into(), 16)).collect()
}

fn from_hex<T: DeserializeOwned>(value: &str) -> Option<T> {
    let byte = |pair: &[u8]| u8::from_str_radix(std::str::from_utf8(pair).ok()?, 16).ok();
    codec::decode(&value.as_bytes().chunks(2).map(byte).collect::<Option<Vec<u8>>>()?).ok()
}
