//! The peer protocol, and the CBOR encoding that the Raft log and the disk share with it.

/// One frame for the acknowledgements of many ranges.
#[doc(hidden)]
pub mod acks {
    pub use keyval_wire::acks::{is_ack, push, read};
}

/// CBOR, the encoding of everything that a node stores or sends, except for the client protocol.
pub mod codec {
    #[doc(hidden)]
    pub use keyval_wire::codec::decode_first_field;
    pub use keyval_wire::codec::{CodecError, MAX_DEPTH, check, decode, decode_first, encode, encode_into};
}

/// Splits a peer connection into length-prefixed frames.
pub mod frame {
    pub use keyval_wire::frame::{
        CONTROL_LIMIT, DATA_LIMIT, FrameError, Frames, HANDSHAKE_LIMIT, join_message, limit, message, push,
        push_message, value,
    };
}

/// The peer handshake, which identifies and authenticates the other end of a connection.
pub mod handshake {
    #[doc(hidden)]
    pub use keyval_wire::handshake::Binding;
    pub use keyval_wire::handshake::{
        Called, Caller, Known, LocalState, Nonce, Peer, Refused, Side, TIME_LIMIT, key_of_password,
    };
}
