//! Waits for a request's headers before actix-web parses them, to bound their size and to accept a request without `Host`.
//!
//! HTTP/1.1 requires that header and actix-web insists on it, but the health checks of some load balancers and scripts leave it out.

use std::io;

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};

/// The limit for the request line and headers.
const MAX_HEAD_BYTES: usize = 32 << 10;

/// After refusing oversized headers, up to this much input is read and discarded. Closing with unread input would reset the
/// connection, and the client might not see the error.
const MAX_DISCARDED_BYTES: u64 = 1 << 20;

const TOO_LARGE: &[u8] = b"HTTP/1.1 431 Request Header Fields Too Large\r\nConnection: close\r\n\r\n\
    the request line and headers exceed 32 KiB\n";

/// Reads at least the request line and headers, and returns all that was read.
pub async fn read(stream: &mut (impl AsyncRead + AsyncWrite + Unpin)) -> io::Result<Vec<u8>> {
    let mut input = Vec::with_capacity(1024);
    while input.len() < MAX_HEAD_BYTES {
        let (searched, room) = (input.len().saturating_sub(2), MAX_HEAD_BYTES - input.len());
        if (&mut *stream).take(room as u64).read_buf(&mut input).await? == 0 {
            return Err(io::ErrorKind::UnexpectedEof.into());
        }
        if let Some(blank_line) = find_blank_line(&input[searched..]) {
            return Ok(with_host(input, searched + blank_line));
        }
    }
    stream.write_all(TOO_LARGE).await?;
    stream.shutdown().await?;
    tokio::io::copy(&mut stream.take(MAX_DISCARDED_BYTES), &mut tokio::io::sink()).await?;
    Err(io::ErrorKind::InvalidData.into())
}

fn find_blank_line(input: &[u8]) -> Option<usize> {
    (1..input.len()).find(|at| matches!(input[at - 1..], [b'\n', b'\n', ..] | [b'\n', b'\r', b'\n', ..]))
}

/// Adds `Host: localhost` to a request without that header. This cannot help a cross-site attack, because browsers always send one.
fn with_host(mut input: Vec<u8>, blank_line: usize) -> Vec<u8> {
    let is_host = |line: &[u8]| line.get(..5).is_some_and(|name| name.eq_ignore_ascii_case(b"host:"));
    if !input[..blank_line].split(|byte| *byte == b'\n').any(is_host) {
        input.splice(blank_line..blank_line, *b"Host: localhost\r\n");
    }
    input
}

#[cfg(test)]
mod tests {
    use futures_util::FutureExt;
    use rand::{Rng, SeedableRng};
    use rand_chacha::ChaCha8Rng;

    use super::*;

    fn read_in_two_parts(request: &str, cut: usize) -> io::Result<String> {
        let (first, second) = request.as_bytes().split_at(cut);
        let mut stream = tokio::io::join(first.chain(second), Vec::new());
        let mut input = read(&mut stream).now_or_never().expect("slices never wait")?;
        stream.read_to_end(&mut input).now_or_never().expect("slices never wait")?;
        Ok(String::from_utf8(input).expect("text"))
    }

    #[test]
    fn only_a_missing_host_changes_a_request_wherever_it_is_cut() {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        for _ in 0..500 {
            let end = ["\r\n", "\n"][random.gen_range(0..2)];
            let names = ["hOsT", "X-Host", "Hosts", "Accept"].into_iter().filter(|_| random.gen_bool(0.5));
            let head: String = names.map(|name| format!("{name}: a{end}")).collect();
            let added = if head.starts_with("hOsT") { "" } else { "Host: localhost\r\n" };
            let [request, expected] =
                ["", added].map(|host| format!("POST / HTTP/1.1{end}{head}{host}{end}x\nhost: b"));
            assert_eq!(read_in_two_parts(&request, random.gen_range(0..request.len())).unwrap(), expected);
        }
    }

    #[test]
    fn incomplete_and_oversized_headers_are_refused() {
        assert!(read_in_two_parts("GET / HTTP/1.1\r\n", 3).is_err());
        assert!(read_in_two_parts(&format!("GET /{} HTTP/1.1\r\n\r\n", "a".repeat(MAX_HEAD_BYTES)), 3).is_err());
    }
}
