//! A fuzz target: what serde_cbor decodes, keyval's decoder decodes to the same value.
//!
//! The property is not in oracles.rs, because the tests include that file, and serde_cbor's decoder is slow to compile.
#![no_main]

use keyval_messages::election::JournalWrite;
use keyval_messages::ownership::Command;
use keyval_messages::peer::PeerMessage;
use keyval_wire::codec::{MAX_DEPTH, check, decode, encode};
use serde::Serialize;
use serde::de::DeserializeOwned;

fn compare<T: Serialize + DeserializeOwned>(bytes: &[u8]) {
    let decoded = decode::<T>(bytes);
    // No release has written the legacy form.
    let Ok(expected) = T::deserialize(&mut serde_cbor::Deserializer::from_slice(bytes).disable_legacy_enums()) else {
        return;
    };
    if check(bytes, MAX_DEPTH).is_ok() {
        assert_eq!(decoded.map(|value| encode(&value)), Ok(encode(&expected)));
    }
}

libfuzzer_sys::fuzz_target!(|data: &[u8]| {
    compare::<PeerMessage>(data);
    compare::<Command>(data);
    compare::<JournalWrite>(data);
});
