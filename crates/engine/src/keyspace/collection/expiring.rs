//! Packed hashes whose fields may expire. The value of each packed element begins with the field's
//! expiry, so `packed` finds, inserts and removes those elements like any others.

use std::iter::successors;

use keyval_messages::chain::DataRef;
use keyval_messages::changes::{Reader, put_number};

use keyval_messages::collections::has_expiries;

use super::format::{read_element, write_element};
use super::{Element, Kind, Stored, packed};

/// What an expiry of this century adds to a field.
const EXPIRY_BYTES: usize = 6;

/// The field that a packed element stands for.
pub(super) fn field(element: Element<'_>) -> Element<'_> {
    let stored = element.value.slice();
    let mut reader = Reader::new(stored);
    let expires_ms = reader.number().filter(|expiry| *expiry > 0);
    Element { subkey: element.subkey, value: DataRef::Among(&stored[reader.offset()..]), expires_ms }
}

fn stored_value(field: Element<'_>) -> Vec<u8> {
    let mut stored = Vec::with_capacity(EXPIRY_BYTES + field.value.slice().len());
    put_number(&mut stored, field.expires_ms.map_or(0, |expiry| expiry.max(1)));
    stored.extend_from_slice(field.value.slice());
    stored
}

fn each(elements: &[u8]) -> impl Iterator<Item = Element<'_>> {
    successors(read_element(elements), |(_, rest)| read_element(rest)).map(|(element, _)| element)
}

/// The bytes that expiries add to a packed hash of `len` fields when one is put.
pub(crate) fn added_bytes(len: usize, has_expiries: bool) -> usize {
    EXPIRY_BYTES + if has_expiries { 0 } else { len }
}

/// Converts the elements of a packed hash without expiries.
pub(crate) fn convert(elements: &mut Vec<u8>) {
    let plain = elements.clone();
    elements.clear();
    for field in each(&plain) {
        write_element(elements, field.subkey, &stored_value(field));
    }
}

/// Sets a field. An existing one keeps its place.
pub(crate) fn put(elements: &mut Vec<u8>, field: Element<'_>) {
    let old = packed::find(elements, field.subkey).map(|(_, bytes)| bytes);
    packed::put(elements, Kind::Hash, old, field.subkey, &stored_value(field));
}

/// The earliest expiry of a field in the stored value of a collection, if that is a packed hash.
#[inline]
pub(crate) fn first_expiry(value: &[u8]) -> Option<u64> {
    if has_expiries(value) { fields(value).filter_map(|field| field.expires_ms).min() } else { None }
}

/// The fields in the stored value of a packed hash with expiries.
pub(crate) fn fields(value: &[u8]) -> impl Iterator<Item = Element<'_>> {
    let elements = match Stored::decode(value) {
        Stored::Packed { elements, has_expiries: true, .. } => elements,
        _ => &[],
    };
    each(elements).map(field)
}

/// The stored value of a packed hash with expiries, without its expired fields. None if no field is left.
pub(crate) fn without_expired(value: &[u8], wall_ms: u64) -> Option<Vec<u8>> {
    let mut elements = Vec::with_capacity(value.len());
    let mut len = 0;
    for field in fields(value).filter(|field| field.expires_ms.is_none_or(|expiry| expiry > wall_ms)) {
        write_element(&mut elements, field.subkey, &stored_value(field));
        len += 1;
    }
    let mut stored = Vec::with_capacity(value.len());
    Stored::Packed { kind: Kind::Hash, len, meta: &[], elements: &elements, has_expiries: true }.encode(&mut stored);
    (len > 0).then_some(stored)
}
