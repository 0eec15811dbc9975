//! Puts through etcd's JSON gateway, over persistent HTTP connections.
//!
//! gRPC would cost etcd less per request, so the measured rate is a lower bound.

use super::protocol::{Op, key_name};
use base64::prelude::{BASE64_STANDARD, Engine};

/// Puts with values of one size.
#[derive(Clone, Debug)]
pub(crate) struct Etcd {
    value: String,
    host: String,
}

impl Etcd {
    /// `host` is the gateway's `host:port`.
    pub(crate) fn new(host: &str, value: usize) -> Self {
        Self { value: BASE64_STANDARD.encode(vec![b'x'; value]), host: host.to_owned() }
    }

    pub(super) fn encode(&self, op: Op, output: &mut Vec<u8>) {
        let body = format!("{{\"key\":\"{}\",\"value\":\"{}\"}}", BASE64_STANDARD.encode(key_name(op.key)), self.value);
        let head = format!("POST /v3/kv/put HTTP/1.1\r\nHost: {}\r\nContent-Length: {}\r\n\r\n", self.host, body.len());
        output.extend_from_slice(head.as_bytes());
        output.extend_from_slice(body.as_bytes());
    }

    pub(super) fn check(&self, input: &[u8]) -> Result<Option<usize>, String> {
        let Some(end) = input.windows(4).position(|four| four == b"\r\n\r\n") else { return Ok(None) };
        let head = String::from_utf8_lossy(&input[..end]);
        if !head.starts_with("HTTP/1.1 200") {
            return Err(format!("etcd: {}", head.lines().next().unwrap_or_default()));
        }
        let length = head.lines().find_map(|line| {
            let (name, value) = line.split_once(':')?;
            name.eq_ignore_ascii_case("content-length").then(|| value.trim().parse::<usize>().ok())?
        });
        let whole = end + 4 + length.ok_or("etcd: the reply has no Content-Length")?;
        Ok((input.len() >= whole).then_some(whole))
    }
}

#[cfg(test)]
mod tests {
    use super::super::protocol::Verb;
    use super::*;

    #[test]
    fn a_reply_ends_at_its_content_length() {
        let etcd = Etcd::new("h:1", 16);
        let mut encoded = Vec::new();
        etcd.encode(Op { verb: Verb::Set, key: 1 }, &mut encoded);
        assert!(encoded.starts_with(b"POST /v3/kv/put HTTP/1.1\r\nHost: h:1\r\nContent-Length: "));
        let whole = b"HTTP/1.1 200 OK\r\nContent-Length: 2\r\n\r\n{}";
        assert_eq!(etcd.check(whole), Ok(Some(whole.len())));
        assert_eq!(etcd.check(&whole[..whole.len() - 1]), Ok(None));
        assert!(etcd.check(b"HTTP/1.1 503 No\r\n\r\n").is_err());
    }
}
