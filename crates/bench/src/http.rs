//! A minimal HTTP GET, for health and version checks.

use std::io::{Read, Write};
use std::net::TcpStream;
use std::time::Duration;

/// Returns the body of the response.
pub(super) fn get(address: &str, path: &str) -> Result<String, String> {
    let failed = |error| format!("{address}: {error}");
    let mut stream = TcpStream::connect(address).map_err(failed)?;
    stream.set_read_timeout(Some(Duration::from_secs(5))).map_err(failed)?;
    write!(stream, "GET {path} HTTP/1.0\r\nHost: {address}\r\n\r\n").map_err(failed)?;
    let mut answer = String::new();
    stream.read_to_string(&mut answer).map_err(failed)?;
    match answer.split_once("\r\n\r\n") {
        Some((head, body)) if head.contains(" 200 ") => Ok(body.to_owned()),
        _ => Err(format!("{address}: {}", answer.lines().next().unwrap_or("no answer"))),
    }
}
