//! A TCP proxy that delays all bytes by a fixed time, without limiting their rate.
//!
//! It uses threads, because the timers of the runtime round to a millisecond.

use std::io::{self, Read, Write};
use std::net::{Shutdown, SocketAddr, TcpListener, TcpStream};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, mpsc};
use std::thread;
use std::time::{Duration, Instant};

const READ_BUFFER_BYTES: usize = 256 << 10;

/// Accepts connections on loopback until it is dropped. Each one lasts until its ends close it.
pub(super) struct DelayProxy {
    address: SocketAddr,
    is_closed: Arc<AtomicBool>,
}

impl DelayProxy {
    /// Forwards to `target`, with `delay` in each direction. The proxy's threads run on the cores of the calling thread.
    pub(super) fn open(target: &str, delay: Duration) -> Result<Self, String> {
        let failed = |error: io::Error| format!("cannot open a proxy for {target}: {error}");
        let listener = TcpListener::bind("127.0.0.1:0").map_err(failed)?;
        let proxy = Self { address: listener.local_addr().map_err(failed)?, is_closed: Arc::default() };
        let (target, is_closed) = (target.to_owned(), proxy.is_closed.clone());
        thread::spawn(move || {
            for client in listener.incoming().take_while(|_| !is_closed.load(Ordering::SeqCst)).flatten() {
                // If the target does not listen yet, the client sees its connection close and dials again.
                let _ = connect(client, &target, delay);
            }
        });
        Ok(proxy)
    }

    pub(super) fn address(&self) -> String {
        self.address.to_string()
    }
}

impl Drop for DelayProxy {
    fn drop(&mut self) {
        self.is_closed.store(true, Ordering::SeqCst);
        // Wakes the accepting thread.
        let _ = TcpStream::connect(self.address);
    }
}

fn connect(client: TcpStream, target: &str, delay: Duration) -> io::Result<()> {
    let server = TcpStream::connect(target)?;
    client.set_nodelay(true)?;
    server.set_nodelay(true)?;
    forward(client.try_clone()?, server.try_clone()?, delay);
    forward(server, client, delay);
    Ok(())
}

/// Copies one direction. Reading goes on while earlier bytes wait, so that delays do not add up.
fn forward(mut from: TcpStream, mut to: TcpStream, delay: Duration) {
    let (sender, in_flight) = mpsc::channel::<(Instant, Vec<u8>)>();
    thread::spawn(move || {
        let mut buffer = vec![0; READ_BUFFER_BYTES];
        while let Ok(length @ 1..) = from.read(&mut buffer) {
            if sender.send((Instant::now() + delay, buffer[..length].to_vec())).is_err() {
                break;
            }
        }
    });
    thread::spawn(move || {
        for (due, bytes) in in_flight {
            // deliberate delay: the latency of the link
            thread::sleep(due.saturating_duration_since(Instant::now()));
            if to.write_all(&bytes).is_err() {
                break;
            }
        }
        let _ = to.shutdown(Shutdown::Write);
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn both_directions_are_delayed_and_pass_on_the_end_of_the_stream() {
        let (listener, delay) = (TcpListener::bind("127.0.0.1:0").unwrap(), Duration::from_millis(20));
        let proxy = DelayProxy::open(&listener.local_addr().unwrap().to_string(), delay).unwrap();
        let client = TcpStream::connect(proxy.address()).unwrap();
        let server = listener.accept().unwrap().0;
        for (mut from, to) in [(&client, &server), (&server, &client)] {
            let began = Instant::now();
            from.write_all(b"bytes").unwrap();
            from.shutdown(Shutdown::Write).unwrap();
            assert_eq!(io::read_to_string(to).unwrap(), "bytes");
            assert!(began.elapsed() >= delay);
        }
    }
}
