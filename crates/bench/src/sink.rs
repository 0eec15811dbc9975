//! `keyval-lab bench sink`: a plain copy over one connection into fresh memory, as a baseline for a join.

use std::hint::black_box;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use clap::Args;

/// The timeout of each read and write.
const IO_TIMEOUT: Duration = Duration::from_secs(30);

/// The listening address, and the number of bytes to expect.
#[derive(Debug, Args)]
#[group(skip)]
pub(super) struct Arguments {
    #[arg(long)]
    at: String,
    #[arg(long)]
    bytes: usize,
}

/// Runs until it is killed. Exiting by itself could race with the kill, and leave a truncated PGO profile for `make dist`.
pub(super) fn run(arguments: &Arguments) -> Result<(), String> {
    keyval_os::allocator::disable_huge_pages();
    let failed = |error| format!("{}: {error}", arguments.at);
    let listener = TcpListener::bind(&arguments.at).map_err(failed)?;
    loop {
        serve(&listener, arguments.bytes).map_err(failed)?;
    }
}

/// Accepts connections until one has sent all the bytes.
fn serve(listener: &TcpListener, bytes: usize) -> io::Result<()> {
    let mut kept = Vec::with_capacity(bytes);
    loop {
        let (mut stream, _) = listener.accept()?;
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        kept.clear();
        // A readiness check connects and sends nothing.
        if (&stream).take(bytes as u64).read_to_end(&mut kept)? == bytes {
            black_box(&kept);
            return stream.write_all(b".");
        }
    }
}

/// Sends `bytes` bytes to a sink, and returns the time until it had received them all.
pub(super) fn fill(address: &str, bytes: usize) -> Result<Duration, String> {
    let held = vec![1; bytes];
    let send = || {
        let mut stream = TcpStream::connect(address)?;
        stream.set_write_timeout(Some(IO_TIMEOUT))?;
        stream.set_read_timeout(Some(IO_TIMEOUT))?;
        let began = Instant::now();
        stream.write_all(&held)?;
        stream.read_exact(&mut [0])?;
        Ok(began.elapsed())
    };
    send().map_err(|error: io::Error| format!("the sink at {address}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sink_replies_only_after_all_bytes_have_arrived() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        let sink = std::thread::spawn(move || serve(&listener, 100_000));
        let mut short = TcpStream::connect(&address).unwrap();
        short.write_all(&[1; 99_999]).unwrap();
        short.shutdown(std::net::Shutdown::Write).unwrap();
        assert_eq!(short.read(&mut [0]).unwrap(), 0);
        fill(&address, 100_000).unwrap();
        sink.join().unwrap().unwrap();
    }
}
