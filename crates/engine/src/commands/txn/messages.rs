//! Puts a transaction's messages into its outbox.

use bytes::Bytes;
use keyval_messages::pubsub::Publication;

use super::Txn;
use crate::commands::Audience;

impl<'a> Txn<'a> {
    /// Provides the counts that [`Txn::publish`] returns. They are zero otherwise.
    pub fn set_audience(&mut self, audience: Option<&'a dyn Audience>) {
        self.audience = audience;
    }

    /// Publishes a message if the transaction commits. Returns how many subscribers the channel has now.
    pub fn publish(&mut self, is_sharded: bool, channel: &[u8], message: &[u8]) -> usize {
        let receivers = self.audience.map_or(0, |audience| audience.receivers(is_sharded, channel));
        let [channel, message] = [channel, message].map(Bytes::copy_from_slice);
        self.log.outbox.publish(Publication { is_sharded, channel, message });
        receivers
    }
}
