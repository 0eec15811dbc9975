//! Reads a JSON document with `JSON.GET`, and hashes the text as it arrives.
//!
//! The parser is `serde_json`, which shares no code with keyval's. The digest ignores what differs
//! between servers that hold the same document: Redis reorders an object's members when it deletes
//! one, and Valkey writes a whole number without a fraction.

use std::fmt;
use std::io::{self, BufReader, Read};
use std::time::Duration;

use keyval_client::{Client, ClientError, command};
use keyval_engine::values::Digest;
use serde::de::{Deserialize, Deserializer, MapAccess, SeqAccess, Visitor};

use super::pages::{Page, ReadError, ValueReader, parse, refusal};
use super::summary::Fingerprint;

/// How long the server may be silent within a reply.
const TIMEOUT: Duration = Duration::from_secs(60);

pub struct JsonReader;

impl ValueReader for JsonReader {
    fn command(&self, key: &[u8]) -> Vec<u8> {
        command(&[b"JSON.GET", key])
    }

    fn receive(&mut self, client: &mut Client) -> Result<Page, ReadError> {
        let header = client.receive_line()?;
        let length: u64 = match header.split_at_checked(1) {
            Some(("$", "-1")) => return Ok(Page::Empty),
            Some(("$", length)) => parse(length.as_bytes())?,
            Some(("-", why)) => return Err(refusal(why)),
            _ => return Err(ReadError::Unexpected),
        };
        // The line break after the text is white space to the parser.
        let mut text = Input(client).take(length + 2);
        let digest = match serde_json::from_reader::<_, Hashed>(BufReader::new(&mut text)) {
            Err(error) if error.is_io() => return Err(connection_error(error.into())),
            result => result.map_err(|why| ReadError::Value(format!("its text is not valid JSON: {why}"))),
        };
        io::copy(&mut text, &mut io::sink()).map_err(connection_error)?;
        Ok(Page::Last(Fingerprint::of(digest?.0)))
    }
}

/// The undecoded input of a connection.
struct Input<'a>(&'a mut Client);

impl Read for Input<'_> {
    fn read(&mut self, buffer: &mut [u8]) -> io::Result<usize> {
        let bytes = self.0.receive_bytes(buffer.len(), TIMEOUT).map_err(io::Error::other)?;
        if bytes.is_empty() {
            return Err(io::ErrorKind::TimedOut.into());
        }
        buffer[..bytes.len()].copy_from_slice(&bytes);
        Ok(bytes.len())
    }
}

fn connection_error(error: io::Error) -> ReadError {
    let timeout = |error| ClientError::Io { at: "the reply to JSON.GET".into(), error };
    error.downcast::<ClientError>().unwrap_or_else(timeout).into()
}

/// The digest of a JSON value. Each type starts from its own seed.
struct Hashed(Digest);

impl<'de> Deserialize<'de> for Hashed {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(Hashing).map(Self)
    }
}

struct Hashing;

impl<'de> Visitor<'de> for Hashing {
    type Value = Digest;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Digest, E> {
        Ok(Digest(0))
    }

    fn visit_bool<E>(self, value: bool) -> Result<Digest, E> {
        Ok(Digest(1).number(value.into()))
    }

    fn visit_i64<E>(self, value: i64) -> Result<Digest, E> {
        Ok(whole_number(value.into()))
    }

    fn visit_u64<E>(self, value: u64) -> Result<Digest, E> {
        Ok(whole_number(value.into()))
    }

    fn visit_f64<E>(self, value: f64) -> Result<Digest, E> {
        let is_whole = value.fract() == 0.0 && value.abs() <= u64::MAX as f64;
        Ok(if is_whole { whole_number(value as i128) } else { Digest(3).number(value.to_bits()) })
    }

    fn visit_str<E>(self, value: &str) -> Result<Digest, E> {
        Ok(Digest(4).bytes(value.as_bytes()))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut items: A) -> Result<Digest, A::Error> {
        let mut digest = Digest(5);
        while let Some(Hashed(item)) = items.next_element()? {
            digest = digest.number(item.0);
        }
        Ok(digest)
    }

    fn visit_map<A: MapAccess<'de>>(self, mut members: A) -> Result<Digest, A::Error> {
        let mut sum = 0u64;
        while let Some((Hashed(name), Hashed(value))) = members.next_entry()? {
            sum = sum.wrapping_add(name.number(value.0).0);
        }
        Ok(Digest(6).number(sum))
    }
}

fn whole_number(value: i128) -> Digest {
    Digest(2).bytes(&value.to_le_bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn digest(text: &str) -> Digest {
        serde_json::from_str::<Hashed>(text).unwrap().0
    }

    #[test]
    fn the_digest_ignores_the_order_of_members_and_the_form_of_numbers_and_strings() {
        assert_eq!(digest(r#"{"a":1,"b":[2,0.5,"é"]}"#), digest(r#"{"b":[2.0,5e-1,"\u00e9"],"a":1}"#));
        for (one, other) in [
            ("[2,3]", "[3,2]"),
            (r#"{"a":1,"b":2}"#, r#"{"a":2,"b":1}"#),
            ("[4096.0,8192.0]", "[4096.0,8190.0]"),
            ("9007199254740993", "9007199254740992"),
            ("[[],[1]]", "[[[]],1]"),
            ("{}", "[]"),
            ("1", r#""1""#),
        ] {
            assert_ne!(digest(one), digest(other), "{one}");
        }
    }

    #[test]
    fn the_deepest_document_that_keyval_holds_can_be_read() {
        let nested = |depth: usize| digest(&("[".repeat(depth) + &"]".repeat(depth)));
        assert_ne!(nested(127), nested(126));
    }
}
