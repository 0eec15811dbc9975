//! The messages between the brokers of two nodes.

/// A message between two brokers.
pub type BrokerMessage = crate::pubsub::PubSubMessage;
