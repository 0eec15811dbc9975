//! Decides by the slot map whether a cluster port or a replica port takes a command, as a node of a Valkey cluster does.
//!
//! A command that is taken goes to its head like any other, on whichever node that is.

use bytes::Bytes;
use keyval_dispatch::{Flags, Spec, Work, errors, keys, lookup};
use keyval_engine::commands::scripting::ScriptKind;
use keyval_messages::client::{CommandArgsVec, Reply};
use keyval_types::Slot;

use super::Core;
use crate::actors::state::clients::Endpoint;

/// The error with which the connection's port refuses a command, if it does.
pub(super) fn refusal(Core { connection, node, .. }: &Core, spec: &Spec, arguments: &[Bytes]) -> Option<Reply> {
    let dictionary = &connection.published.as_ref()?.dictionary;
    let is_replica = connection.endpoint == Endpoint::Replica;
    // `PUBLISH` and `PFCOUNT` may write too, but a Valkey replica takes them.
    let is_script = matches!(spec.work, Work::Data(_, command) if ScriptKind::of(command).is_some());
    let writes = spec.flags.has(Flags::WRITE) || is_script && spec.writes();
    let names_channels = matches!(spec.work, Work::PubSub(_));
    let channels = spec.keys.places(if names_channels { arguments.len() } else { 0 }).map(|place| &arguments[place]);
    let mut slots = keys(spec, arguments).chain(channels).map(|name| Slot::of_key(name));
    let Some(slot) = slots.next() else {
        return (is_replica && writes).then(|| Reply::error("READONLY You can't write against a read only replica."));
    };
    // A pinned database has no slots, so every primary takes any of its keys.
    let is_pinned = !names_channels && dictionary.key_map(connection.database()).is_pinned();
    if !is_pinned && slots.any(|other| other != slot) {
        return Some(errors::cross_slot());
    }
    let range = slot.range(dictionary.sharded_ranges());
    let primary = dictionary.member(dictionary.primary_of(range)?)?;
    let has_slot = is_pinned || primary.node.id == connection.primary(node, dictionary);
    if has_slot && (names_channels || connection.has_role_for(writes)) {
        return None;
    }
    // The client would find the primary down, or be sent back because that does not know of its slots yet.
    let is_down = !primary.serves() || node.lost_peers.snapshot().contains_key(&primary.node.id);
    let is_handing_over = !is_replica && node.cluster_changes.has_just_lost(range, node.now().instant);
    (!is_down && !is_handing_over).then(|| errors::moved(slot, &primary.node.addresses.cluster))
}

/// Lets a replica port run a script without keys, as long as that only reads.
pub(super) fn adapt_script(core: &Core, arguments: &mut CommandArgsVec) {
    if core.connection.endpoint != Endpoint::Replica || arguments.get(2).is_none_or(|keys| keys != "0") {
        return;
    }
    let Some(Work::Data(_, command)) = lookup(&arguments[0]).map(|spec| spec.work) else { return };
    arguments[0] = Bytes::from_static(match ScriptKind::of(command) {
        Some(ScriptKind::Source) => b"EVAL_RO",
        Some(ScriptKind::Sha) => b"EVALSHA_RO",
        Some(ScriptKind::Function) => b"FCALL_RO",
        None => return,
    });
}
