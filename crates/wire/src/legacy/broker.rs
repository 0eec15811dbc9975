//! The messages between brokers.

use keyval_messages::node::BrokerMessage;
use keyval_messages::pubsub::PubSubMessage;

pub(super) fn encode(message: BrokerMessage) -> PubSubMessage {
    message
}

pub(super) fn decode(message: PubSubMessage) -> BrokerMessage {
    message
}
