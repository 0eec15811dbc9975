//! The filters of `CLIENT LIST` and `CLIENT KILL`.

use core::net::SocketAddr;
use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_messages::client::Reply;
use keyval_resp as resp;
use keyval_types::Database;

use super::cluster::host_and_port;
use super::errors;
use super::state::Mode;
use super::view::{ClientInfo, View};

/// The letters that Valkey knows in the `flags` field.
const FLAG_LETTERS: &[u8] = b"AbBcdeEiIMNOPrRStTuUx";

/// Which clients a command selects: those that meet every condition.
#[derive(Debug)]
pub(super) struct ClientFilter<'a> {
    /// Each with its name, and whether it is negated. A later one replaces an earlier one of the same name, but ids add up.
    conditions: Vec<(Vec<u8>, bool, Condition<'a>)>,
    skips_caller: bool,
}

#[derive(Debug)]
enum Condition<'a> {
    Ids(BTreeSet<u64>),
    Text(fn(&ClientInfo) -> &str, &'a [u8]),
    Flags(BTreeSet<u8>),
    Subscribed(bool),
    Database(Database),
    MinAgeSeconds(u64),
    MinIdleSeconds(u64),
    Redirects,
    User(&'a [u8]),
    Constant(bool),
}

impl<'a> ClientFilter<'a> {
    /// `skips_caller` is the default of `SKIPME`.
    pub fn parse(mut options: &'a [Bytes], skips_caller: bool) -> Result<Self, Reply> {
        let mut filter = Self { conditions: Vec::new(), skips_caller };
        while let [name, rest @ ..] = options {
            let (name, value) = (name.to_ascii_uppercase(), rest.first().ok_or_else(errors::syntax)?);
            let (is_negated, kind) = name.strip_prefix(b"NOT-").map_or((false, &name[..]), |kind| (true, kind));
            let more_ids = rest[1..].iter().take_while(|word| kind == b"ID" && resp::integer(word).is_some()).count();
            options = &rest[1 + more_ids..];
            if name == b"SKIPME" {
                filter.skips_caller = yes_or_no(value)?;
                continue;
            }
            let mut condition =
                if kind == b"ID" { ids(&rest[..=more_ids])? } else { condition(kind, is_negated, value)? };
            let earlier = filter.conditions.iter_mut().find(|(earlier, ..)| *earlier == name);
            if let (Condition::Ids(ids), Some((_, _, Condition::Ids(earlier)))) = (&mut condition, earlier) {
                ids.append(earlier);
            }
            filter.conditions.retain(|(earlier, ..)| *earlier != name);
            filter.conditions.push((name, is_negated, condition));
        }
        Ok(filter)
    }

    /// Refuses a filter that names an unknown user.
    pub fn check_users(self, view: &View) -> Result<Self, Reply> {
        for (_, _, condition) in &self.conditions {
            if let Condition::User(name) = condition
                && view.user(name).is_none()
            {
                let shown = String::from_utf8_lossy(&name[..name.len().min(128)]);
                return Err(Reply::error(format!("ERR No such user '{shown}'")));
            }
        }
        Ok(self)
    }

    /// The selected clients. `caller` is the id of the client that asks.
    pub fn select<'v>(&self, view: &'v View, caller: u64) -> impl Iterator<Item = &'v ClientInfo> {
        view.clients.iter().filter(move |client| self.matches(client, caller, view.now.wall_ms))
    }

    fn matches(&self, client: &ClientInfo, caller: u64, wall_ms: u64) -> bool {
        !(self.skips_caller && client.state.id == caller)
            && self.conditions.iter().all(|(_, is_negated, condition)| condition.holds(client, wall_ms) != *is_negated)
    }
}

impl Condition<'_> {
    fn holds(&self, client: &ClientInfo, wall_ms: u64) -> bool {
        let seconds_since = |then_ms: u64| wall_ms.saturating_sub(then_ms) / 1000;
        match self {
            Self::Ids(ids) => ids.contains(&client.state.id),
            Self::Text(field, text) => field(client).as_bytes() == *text,
            Self::Flags(letters) => letters.is_subset(&flags(client).bytes().collect()),
            Self::Subscribed(is_subscribed) => client.state.subscriptions.any() == *is_subscribed,
            Self::Database(database) => client.state.database == *database,
            Self::MinAgeSeconds(seconds) => seconds_since(client.since_ms) >= *seconds,
            Self::MinIdleSeconds(seconds) => seconds_since(client.active_ms) >= *seconds,
            Self::Redirects => client.state.accepts_redirects,
            Self::User(name) => client.state.user_name() == *name,
            Self::Constant(holds) => *holds,
        }
    }
}

fn condition<'a>(kind: &[u8], is_negated: bool, value: &'a [u8]) -> Result<Condition<'a>, Reply> {
    let refuse = |text: String| Err(Reply::error(text));
    let shown = String::from_utf8_lossy(&value[..value.len().min(128)]);
    Ok(match kind {
        b"ADDR" => Condition::Text(|client| &client.address, value),
        b"LADDR" => Condition::Text(|client| &client.door_address, value),
        b"IP" => Condition::Text(|client| host_and_port(&client.address).unwrap_or_default().0, value),
        b"NAME" => Condition::Text(|client| &client.state.name, value),
        b"LIB-NAME" => Condition::Text(|client| &client.state.library, value),
        b"LIB-VER" => Condition::Text(|client| &client.state.library_version, value),
        b"TYPE" => match &value.to_ascii_uppercase()[..] {
            b"NORMAL" => Condition::Subscribed(false),
            b"PUBSUB" => Condition::Subscribed(true),
            b"MASTER" | b"PRIMARY" | b"REPLICA" | b"SLAVE" => Condition::Constant(false),
            _ => return refuse(format!("ERR Unknown client type '{shown}'")),
        },
        b"USER" => Condition::User(value),
        b"FLAGS" if value.iter().all(|letter| FLAG_LETTERS.contains(letter)) => {
            Condition::Flags(value.iter().copied().collect())
        }
        b"FLAGS" if is_negated => return refuse(format!("ERR Unknown flags found in the NOT-FLAGS filter: {shown}")),
        b"FLAGS" => return refuse(format!("ERR Unknown flags found in the provided filter: {shown}")),
        b"CAPA" if value.iter().all(|letter| *letter == b'r') => Condition::Redirects,
        b"CAPA" => return refuse(format!("ERR Unknown capa found in the provided filter: {shown}")),
        b"DB" => Condition::Database(database(if is_negated { "NOT-DB" } else { "DB" }, value)?),
        b"MAXAGE" if !is_negated => Condition::MinAgeSeconds(positive("maxage", value)?),
        b"IDLE" if !is_negated => Condition::MinIdleSeconds(positive("idle", value)?),
        _ => return Err(errors::syntax()),
    })
}

fn ids(values: &[Bytes]) -> Result<Condition<'static>, Reply> {
    let id = |value: &Bytes| resp::integer(value).ok_or_else(errors::syntax).and_then(|_| positive("client-id", value));
    values.iter().map(id).collect::<Result<_, _>>().map(Condition::Ids)
}

fn integer(name: &str, value: &[u8]) -> Result<i64, Reply> {
    resp::integer(value).ok_or_else(|| Reply::error(format!("ERR {name} is not an integer or out of range")))
}

fn positive(name: &str, value: &[u8]) -> Result<u64, Reply> {
    match integer(name, value)? {
        ..1 => Err(Reply::error(format!("ERR {name} should be greater than 0"))),
        number => Ok(number.unsigned_abs()),
    }
}

fn database(name: &str, value: &[u8]) -> Result<Database, Reply> {
    let out_of_range = || Reply::error(format!("ERR {name} number should be between 0 and {}", Database::COUNT - 1));
    Database::new(integer(name, value)?).ok_or_else(out_of_range)
}

fn yes_or_no(value: &[u8]) -> Result<bool, Reply> {
    match &value.to_ascii_uppercase()[..] {
        b"YES" => Ok(true),
        b"NO" => Ok(false),
        _ => Err(errors::syntax()),
    }
}

/// The `flags` field of `CLIENT LIST`.
pub(super) fn flags(client: &ClientInfo) -> String {
    let state = &client.state;
    let tracking = state.tracking.as_deref();
    let all = [
        (state.is_monitor, 'O'),
        (state.subscriptions.any(), 'P'),
        (state.queued_commands.is_some(), 'x'),
        (state.is_blocked, 'b'),
        (tracking.is_some(), 't'),
        (tracking.is_some_and(|it| it.is_redirect_broken), 'R'),
        (tracking.is_some_and(|it| it.mode == Mode::Broadcast), 'B'),
        (is_on_unix_socket(client), 'U'),
        (state.readonly, 'r'),
        (state.no_evict, 'e'),
        (state.no_touch, 'T'),
    ];
    let letters: String = all.into_iter().filter_map(|(is_set, letter)| is_set.then_some(letter)).collect();
    if letters.is_empty() { "N".into() } else { letters }
}

/// The local address of such a client is `PATH:0`.
fn is_on_unix_socket(client: &ClientInfo) -> bool {
    client.door_address.ends_with(":0") && client.door_address.parse::<SocketAddr>().is_err()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::view::ConnectionState;

    #[test]
    fn a_client_is_selected_if_it_meets_every_condition() {
        let state = ConnectionState { name: "worker".into(), readonly: true, ..ConnectionState::new(7, false) };
        let client = ClientInfo { state, address: "[::1]:5".into(), active_ms: 8_000, ..ClientInfo::default() };
        let cases = [
            ("ID 3 7 NAME worker", true),
            ("ID 3 7 NAME other", false),
            ("NOT-ID 3 7", false),
            ("ID 7 ID 3", true),
            ("NOT-ID 7 NOT-ID 3", false),
            ("name other name worker", true),
            ("IP ::1 ADDR [::1]:5 USER default DB 0", true),
            ("MAXAGE 10 IDLE 2", true),
            ("IDLE 3", false),
            ("FLAGS r NOT-FLAGS rx", true),
            ("TYPE normal NOT-TYPE pubsub NOT-CAPA r", true),
            ("TYPE replica", false),
            ("SKIPME yes", false),
        ];
        for (line, is_selected) in cases {
            let options: Vec<Bytes> = line.split(' ').map(Bytes::from).collect();
            assert_eq!(
                ClientFilter::parse(&options, false).unwrap().matches(&client, 7, 10_000),
                is_selected,
                "{line}"
            );
        }
    }
}
