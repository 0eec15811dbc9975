//! `keyval bench sink`: a plain copy over one connection into fresh memory, as a baseline for a join.

use std::hint::black_box;
use std::io::{self, Read, Write};
use std::net::{TcpListener, TcpStream};
use std::time::{Duration, Instant};

use clap::Args;

/// How long either end waits for the other to go on.
const PATIENCE: Duration = Duration::from_secs(30);

/// Where, and how much comes.
#[derive(Debug, Args)]
#[group(skip)]
pub(super) struct Arguments {
    #[arg(long)]
    at: String,
    #[arg(long)]
    bytes: usize,
}

/// Until it is killed. Were it ending by itself then, it would leave half a lesson for `make dist`.
pub(super) fn run(arguments: &Arguments) -> Result<(), String> {
    keyval_os::allocator::take_small_pages();
    let failed = |error| format!("{}: {error}", arguments.at);
    let listener = TcpListener::bind(&arguments.at).map_err(failed)?;
    loop {
        serve(&listener, arguments.bytes).map_err(failed)?;
    }
}

/// Until one has sent all.
fn serve(listener: &TcpListener, bytes: usize) -> io::Result<()> {
    let mut kept = Vec::with_capacity(bytes);
    loop {
        let (mut stream, _) = listener.accept()?;
        stream.set_read_timeout(Some(PATIENCE))?;
        kept.clear();
        // Who only looks whether it listens sends nothing.
        if (&stream).take(bytes as u64).read_to_end(&mut kept)? == bytes {
            black_box(&kept);
            return stream.write_all(b".");
        }
    }
}

/// Sends so many bytes to a sink. Gives how long it took until that had all.
pub(super) fn fill(door: &str, bytes: usize) -> Result<Duration, String> {
    let held = vec![1; bytes];
    let send = || {
        let mut stream = TcpStream::connect(door)?;
        stream.set_write_timeout(Some(PATIENCE))?;
        stream.set_read_timeout(Some(PATIENCE))?;
        let began = Instant::now();
        stream.write_all(&held)?;
        stream.read_exact(&mut [0])?;
        Ok(began.elapsed())
    };
    send().map_err(|error: io::Error| format!("the sink at {door}: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sink_answers_who_has_sent_all_and_nobody_else() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let door = listener.local_addr().unwrap().to_string();
        let sink = std::thread::spawn(move || serve(&listener, 100_000));
        let mut short = TcpStream::connect(&door).unwrap();
        short.write_all(&[1; 99_999]).unwrap();
        short.shutdown(std::net::Shutdown::Write).unwrap();
        assert_eq!(short.read(&mut [0]).unwrap(), 0);
        fill(&door, 100_000).unwrap();
        sink.join().unwrap().unwrap();
    }
}
