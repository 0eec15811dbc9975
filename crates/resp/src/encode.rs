//! Encodes replies in RESP2 or RESP3.

use bytes::{BufMut, BytesMut};

use super::{Protocol, format_double};
use keyval_messages::client::Reply;

/// Values are copied in chunks of this size. For larger copies glibc uses `rep movsb`, which is several times slower on AMD
/// processors if the target's page offset is slightly above the source's, as it is after a bulk string's header.
const COPY_CHUNK_BYTES: usize = 2 << 10;

/// Appends a reply in the client's protocol.
pub fn encode(reply: &Reply, protocol: Protocol, out: &mut BytesMut) {
    match (reply, protocol) {
        (Reply::Pairs(_), _) if reply.is_by_protocol() => {
            encode(reply.in_protocol(protocol == Protocol::Resp3), protocol, out);
        }
        (Reply::Simple(text), _) => line(b'+', text, out),
        (Reply::Error(text), _) => line(b'-', text, out),
        (Reply::Integer(number), _) => header(b':', *number, out),
        (Reply::Bulk(bytes), _) => bulk(b'$', bytes, out),
        (Reply::Null, Protocol::Resp2) => out.put_slice(b"$-1\r\n"),
        (Reply::NullArray, Protocol::Resp2) => out.put_slice(b"*-1\r\n"),
        (Reply::Null | Reply::NullArray, Protocol::Resp3) => out.put_slice(b"_\r\n"),
        (Reply::Array(items) | Reply::Set(items), _) => {
            encode_aggregate_header(reply, protocol, out);
            items.iter().for_each(|item| encode(item, protocol, out));
        }
        (Reply::Map(pairs) | Reply::Pairs(pairs) | Reply::NestedMap(pairs), _) => {
            let is_nested = encode_aggregate_header(reply, protocol, out);
            for (first, second) in pairs {
                if is_nested {
                    header(b'*', 2, out);
                }
                encode(first, protocol, out);
                encode(second, protocol, out);
            }
        }
        (Reply::Decimal(text), Protocol::Resp2) => bulk(b'$', text.as_bytes(), out),
        (Reply::Decimal(text), Protocol::Resp3) => line(b',', text, out),
        (Reply::Double(number), _) => encode_double(format_double(*number).as_bytes(), protocol, out),
        (Reply::Boolean(value), Protocol::Resp2) => header(b':', i64::from(*value), out),
        (Reply::Boolean(value), Protocol::Resp3) => out.put_slice(if *value { b"#t\r\n" } else { b"#f\r\n" }),
        (Reply::Verbatim(text), Protocol::Resp2) => bulk(b'$', text.as_bytes(), out),
        (Reply::Verbatim(text), Protocol::Resp3) => {
            header(b'=', text.len() as i64 + 4, out);
            out.put_slice(b"txt:");
            out.put_slice(text.as_bytes());
            out.put_slice(b"\r\n");
        }
    }
}

/// Appends a [`Reply::Bulk`] or [`Reply::Null`] from borrowed bytes.
#[inline]
pub fn encode_bytes(bytes: Option<&[u8]>, protocol: Protocol, out: &mut BytesMut) {
    match bytes {
        Some(bytes) => bulk(b'$', bytes, out),
        None => encode(&Reply::Null, protocol, out),
    }
}

/// Appends the header of a [`Reply::Array`] with `count` elements.
pub fn encode_array(count: usize, out: &mut BytesMut) {
    header(b'*', count as i64, out);
}

/// Appends the header of a [`Reply::Bulk`]. Its `length` bytes must follow through [`encode_piece`].
pub fn encode_length(length: usize, out: &mut BytesMut) {
    header(b'$', length as i64, out);
}

/// Appends a part of a bulk string, and after the last part the closing CRLF.
pub fn encode_piece(bytes: &[u8], is_last: bool, out: &mut BytesMut) {
    out.reserve(bytes.len() + 2);
    bytes.chunks(COPY_CHUNK_BYTES).for_each(|piece| out.extend_from_slice(piece));
    if is_last {
        out.extend_from_slice(b"\r\n");
    }
}

/// Encodes one reply into a new buffer.
pub fn encode_flat(reply: &Reply, protocol: Protocol) -> bytes::Bytes {
    let mut out = BytesMut::new();
    encode(reply, protocol, &mut out);
    out.freeze()
}

/// Appends the header of an aggregate, and nothing for another reply. Returns whether its pairs are arrays of their own.
pub fn encode_aggregate_header(reply: &Reply, protocol: Protocol, out: &mut BytesMut) -> bool {
    let (kind, length, is_nested) = match (reply, protocol) {
        (Reply::Set(items), Protocol::Resp3) => (b'~', items.len(), false),
        (Reply::Array(items) | Reply::Set(items), _) => (b'*', items.len(), false),
        (Reply::Map(pairs) | Reply::NestedMap(pairs), Protocol::Resp3) => (b'%', pairs.len(), false),
        (Reply::Map(pairs) | Reply::Pairs(pairs), Protocol::Resp2) => (b'*', 2 * pairs.len(), false),
        (Reply::Pairs(pairs), Protocol::Resp3) | (Reply::NestedMap(pairs), Protocol::Resp2) => {
            (b'*', pairs.len(), true)
        }
        _ => return false,
    };
    header(kind, length as i64, out);
    is_nested
}

#[inline(always)]
fn bulk(kind: u8, bytes: &[u8], out: &mut BytesMut) {
    out.reserve(bytes.len() + 16);
    match bytes.len() {
        length @ 10..100 => {
            out.extend_from_slice(&[kind, b'0' + length as u8 / 10, b'0' + length as u8 % 10, b'\r', b'\n'])
        }
        length => header(kind, length as i64, out),
    }
    if bytes.len() <= COPY_CHUNK_BYTES {
        out.extend_from_slice(bytes);
    } else {
        bytes.chunks(COPY_CHUNK_BYTES).for_each(|piece| out.extend_from_slice(piece));
    }
    out.extend_from_slice(b"\r\n");
}

/// Appends a line of text. Line breaks in the text would end it early, so they become spaces.
fn line(kind: u8, text: &str, out: &mut BytesMut) {
    out.reserve(text.len() + 3);
    out.put_u8(kind);
    if text.bytes().any(|byte| byte == b'\r' || byte == b'\n') {
        out.extend(text.bytes().map(|byte| if byte == b'\r' || byte == b'\n' { b' ' } else { byte }));
    } else {
        out.put_slice(text.as_bytes());
    }
    out.put_slice(b"\r\n");
}

fn header(kind: u8, number: i64, out: &mut BytesMut) {
    out.reserve(24);
    out.put_u8(kind);
    out.put_slice(format_integer(number, &mut [0; 20]));
    out.put_slice(b"\r\n");
}

/// Appends a [`Reply::Integer`].
#[inline]
pub fn encode_integer(number: i64, out: &mut BytesMut) {
    match number {
        0..10 => out.extend_from_slice(&[b':', b'0' + number as u8, b'\r', b'\n']),
        _ => header(b':', number, out),
    }
}

/// Formats a number in decimal, without allocating.
#[inline]
pub fn format_integer(number: i64, buffer: &mut [u8; 20]) -> &[u8] {
    let (mut start, mut rest) = (buffer.len(), number.unsigned_abs());
    loop {
        start -= 1;
        buffer[start] = b'0' + (rest % 10) as u8;
        rest /= 10;
        if rest == 0 {
            break;
        }
    }
    if number < 0 {
        start -= 1;
        buffer[start] = b'-';
    }
    &buffer[start..]
}

/// Appends the text of a number as a RESP3 double or a RESP2 bulk string.
pub fn encode_double(text: &[u8], protocol: Protocol, out: &mut BytesMut) {
    match protocol {
        Protocol::Resp2 => bulk(b'$', text, out),
        Protocol::Resp3 => {
            out.put_u8(b',');
            out.put_slice(text);
            out.put_slice(b"\r\n");
        }
    }
}

/// Appends the header of an aggregate whose type byte is `kind`.
pub fn encode_header(kind: u8, length: usize, out: &mut BytesMut) {
    header(kind, length as i64, out);
}
