//! The descriptor of strings.

use bytes::Bytes;
use keyval_types::KeyspaceEvents;

use super::Str;
use crate::commands::Txn;
use crate::rdb::{DecodeError, Decoder, Encoder, Format, Parts, Source, Version, tag};
use crate::values::rebuild::{Commands, with};
use crate::values::scalars::Blob;
use crate::values::{DataType, Descriptor, Digest, Order, Pager, StoredValue, View};
use keyval_resp as resp;

/// The longest string that Redis reports as `embstr`.
const MAX_EMBSTR_BYTES: usize = 44;

/// The data type of strings, which include bitmaps and HyperLogLogs.
pub struct StringType;

impl DataType for StringType {
    const DESCRIPTOR: Descriptor = Descriptor {
        name: "string",
        order: Order::Subkey,
        keeps_empty: true,
        has_named_items: false,
        has_expiring_items: false,
        is_document: false,
        events: KeyspaceEvents::STRING,
        rdb_tags: &[tag::STRING],
        rdb_modules: &[],
        length_command: "STRLEN",
        extra_element_bytes: 0,
        view: View { nouns: ["byte", "bytes"], columns: &[], pager: Pager::Bytes("GETRANGE"), groups_command: None },
    };

    type Content = Blob;

    fn read(stored: StoredValue<'_>) -> Blob {
        Blob(Str::of(stored.entry, stored.elements).to_bytes())
    }

    fn store(string: &Blob, txn: &mut Txn<'_>, key: &[u8]) {
        txn.put_owned(key, &string.0, None);
    }

    fn store_expiring(string: &Blob, txn: &mut Txn<'_>, key: &[u8], expires_ms: u64) {
        txn.put_owned(key, &string.0, Some(expires_ms));
    }

    fn encoding(stored: StoredValue<'_>) -> &'static str {
        match stored.entry.data() {
            _ if stored.elements.is_some() => "raw",
            data if resp::integer(data).is_some() => "int",
            data if data.len() <= MAX_EMBSTR_BYTES => "embstr",
            _ => "raw",
        }
    }

    fn stored_length(stored: StoredValue<'_>) -> usize {
        Str::of(stored.entry, stored.elements).len()
    }

    fn length(string: &Blob) -> usize {
        string.len()
    }

    fn digest(string: &Blob, digest: Digest) -> Digest {
        digest.bytes(string)
    }

    fn decode(decoder: &mut Decoder<impl Source>, _parts: &mut Parts) -> Result<Blob, DecodeError> {
        decoder.blob()
    }

    fn encode(string: &Blob, encoder: &mut Encoder, _format: Format) -> Version {
        encode(string, encoder)
    }

    fn dump(stored: StoredValue<'_>, encoder: &mut Encoder) -> Version {
        match stored.elements {
            None => encode(stored.entry.data(), encoder),
            Some(_) => encode(&Self::read(stored), encoder),
        }
    }

    fn rebuild(string: &Blob, key: Bytes) -> Commands<'_> {
        Box::new(std::iter::once(with(&[b"SET", &key], [string])))
    }
}

fn encode(string: &[u8], encoder: &mut Encoder) -> Version {
    encoder.output.push(tag::STRING);
    encoder.string(&string);
    Version::OLDEST
}
