//! Keeps the messages of a write until the nodes of their subscribers have them (guard G39 in docs/internals/protocol.md).
//!
//! Each such node has an entry of its own in the reply log. So the messages reach every replica with
//! their write, survive copies, splits and merges, and end once that node has confirmed them or is dead.

use keyval_messages::pubsub::{Addressee, Announcement, WritePosition};
use keyval_messages::replies::{ReplyEntry, StoredReply};
use keyval_types::Sequence;
use keyval_wire::codec;

use super::{MAX_POP_REPLY_BYTES, ReplyLog, SharedReplies, sender_of};
use crate::exactly_once::Sender;
use crate::log::InFlight;

impl ReplyLog {
    /// Records what the last write has published for one node.
    pub fn record_messages(
        &mut self,
        write: WritePosition,
        addressee: &Addressee,
        in_flight: InFlight,
        shared: &mut SharedReplies,
    ) {
        let sender = Sender::subscribers(addressee.node, write.log);
        let Sender { node, incarnation, source } = sender;
        let sequence = write.sequence;
        let number = sequence.0;
        let low_water = number.min(addressee.confirmed.0 + 1);
        let encoded = addressee.messages.as_ref().map(codec::encode);
        let kept = encoded.filter(|bytes| bytes.len() <= MAX_POP_REPLY_BYTES && shared.budget.admits(bytes.len()));
        let reply = kept.as_deref().map_or(StoredReply::Floor, StoredReply::Messages);
        let entry = ReplyEntry { sequence, node, incarnation, source, number, low_water, reply };
        shared.change(self, |log, senders| {
            senders.raise_low_water(sender, low_water);
            if kept.is_some() { log.push(&entry, in_flight, senders) } else { log.skip(&entry) }
        });
    }

    /// What a new head must announce before its own messages.
    pub fn unconfirmed_messages(&self, shared: &SharedReplies) -> Vec<Announcement> {
        let floors = self.floors().iter().map(|(sender, number)| (*sender, *number, StoredReply::Floor));
        let entries = self.entries().map(|entry| (sender_of(&entry), entry.number, entry.reply));
        let mut announcements = Vec::new();
        for (sender, number, stored) in floors.chain(entries) {
            let Some(log) = sender.subscribed_log() else { continue };
            if shared.senders.is_finished(&sender, number) {
                continue;
            }
            let write = WritePosition { log, sequence: Sequence(number) };
            let messages = if let StoredReply::Messages(bytes) = stored { codec::decode(bytes).ok() } else { None };
            let announcement = match messages {
                Some(messages) => Announcement::Written(write, messages),
                None => Announcement::Forgotten(write),
            };
            announcements.push(Announcement::Repeated((sender.node, sender.incarnation), Box::new(announcement)));
        }
        announcements
    }
}
