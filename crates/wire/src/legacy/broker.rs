//! The messages between brokers.
//!
//! A step of a flush travels as a `Confirmed` with a version that no subscription update reaches: the
//! top three bits hold the kind of the step, and the others its number.

use keyval_messages::node::{BrokerMessage, FlushStep};
use keyval_messages::pubsub::PubSubMessage;

const KIND_SHIFT: u32 = 61;

const REQUEST: u64 = 1;
const REPORT: u64 = 2;
const MARKER: u64 = 3;
const RECEIPT: u64 = 4;

pub(super) fn decode(message: PubSubMessage) -> BrokerMessage {
    match message {
        PubSubMessage::Interests { version, is_complete, interests } => {
            BrokerMessage::Interests { version, is_complete, interests }
        }
        PubSubMessage::Confirmed { version } => {
            step_of(version).map_or(BrokerMessage::Confirmed { version }, BrokerMessage::Flush)
        }
        PubSubMessage::Announce(announcements) => BrokerMessage::Announce(announcements),
    }
}

fn step_of(version: u64) -> Option<FlushStep> {
    let number = version & ((1 << KIND_SHIFT) - 1);
    match version >> KIND_SHIFT {
        REQUEST => Some(FlushStep::Request(number)),
        REPORT => Some(FlushStep::Report(number)),
        MARKER => Some(FlushStep::Marker(number)),
        RECEIPT => Some(FlushStep::Receipt(number)),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use bytes::BytesMut;
    use keyval_messages::node::NodeMessage;
    use keyval_messages::peer::Lane;
    use keyval_messages::pubsub::{Announcement, Interest, Topic};

    use super::*;
    use crate::envelope;

    /// Each message with its form at level 9.
    fn cases() -> Vec<(BrokerMessage, PubSubMessage)> {
        let interests = vec![Interest { topic: Topic::Pattern, name: "n*".into(), clients: 2 }];
        let confirmed = |version| PubSubMessage::Confirmed { version };
        vec![
            (
                BrokerMessage::Interests { version: 7, is_complete: true, interests: interests.clone() },
                PubSubMessage::Interests { version: 7, is_complete: true, interests },
            ),
            (BrokerMessage::Confirmed { version: 7 }, confirmed(7)),
            (
                BrokerMessage::Announce(vec![Announcement::Flushed]),
                PubSubMessage::Announce(vec![Announcement::Flushed]),
            ),
            (BrokerMessage::Flush(FlushStep::Request(5)), confirmed(0x2000_0000_0000_0005)),
            (BrokerMessage::Flush(FlushStep::Report(5)), confirmed(0x4000_0000_0000_0005)),
            (BrokerMessage::Flush(FlushStep::Marker(5)), confirmed(0x6000_0000_0000_0005)),
            (BrokerMessage::Flush(FlushStep::Receipt(5)), confirmed(0x8000_0000_0000_0005)),
        ]
    }

    #[test]
    fn messages_are_read_in_their_form_of_level_9() {
        for (message, released) in cases() {
            assert_eq!(decode(released), message);
        }
    }

    #[test]
    fn frames_of_level_10_keep_their_bytes() {
        let mut lines = String::new();
        for (message, _) in cases() {
            let message = NodeMessage::Broker(message);
            let mut buffer = BytesMut::new();
            envelope::push(&message, &mut buffer).unwrap();
            lines += &format!("{}\n", buffer.escape_ascii());
            assert_eq!(envelope::read(&buffer.freeze().slice(4..), Lane::Data).unwrap(), Some(message));
        }
        assert_eq!(lines, include_str!("broker/level_10.txt"));
    }
}
