//! Former names that releases 0.1.0 and 0.2.0 exported. Each forwards to the current name, and keyval itself uses none of them.
//!
//! Each submodule is named after the module that exported its items.

#![allow(deprecated, missing_docs)]

mod frame {
    use bytes::BytesMut;

    use crate::frame::Frames;

    impl Frames {
        #[deprecated(note = "use `missing_bytes`")]
        pub fn wanting(self, buffer: &BytesMut) -> usize {
            self.missing_bytes(buffer)
        }
    }
}

pub mod handshake {
    use bytes::BytesMut;

    use crate::handshake::{Called, Caller, LocalState, Peer, Refused};

    #[deprecated(note = "use `LocalState`")]
    pub type Known = LocalState;

    impl Caller {
        #[deprecated(note = "use `receive`")]
        pub fn hear(
            &mut self,
            known: &LocalState,
            input: &mut BytesMut,
            output: &mut BytesMut,
        ) -> Result<Option<Peer>, Refused> {
            self.receive(known, input, output)
        }
    }

    impl Called {
        #[deprecated(note = "use `receive`")]
        pub fn hear(
            &mut self,
            known: &LocalState,
            input: &mut BytesMut,
            output: &mut BytesMut,
        ) -> Result<Option<Peer>, Refused> {
            self.receive(known, input, output)
        }
    }
}

pub mod acks {
    use bytes::BytesMut;
    use keyval_messages::peer::PeerMessage;

    use crate::acks::{holds, push_all};
    use crate::frame::FrameError;

    pub fn is_ack(message: &PeerMessage) -> bool {
        matches!(message, PeerMessage::Chain(frame) if holds(frame))
    }

    /// # Errors
    /// If the frame would be too long for the data lane.
    pub fn push<'a>(
        acks: impl ExactSizeIterator<Item = &'a PeerMessage>,
        buffer: &mut BytesMut,
    ) -> Result<(), FrameError> {
        let frames = acks.map(|ack| match ack {
            PeerMessage::Chain(frame) => frame,
            _ => unreachable!("{ack:?} is no acknowledgement"),
        });
        push_all(frames, buffer)
    }
}
