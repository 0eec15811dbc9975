//! Creates listeners and sets the socket options of client and peer connections.
//!
//! `TCP_NODELAY` sends small messages immediately. Keepalive, and between nodes `TCP_USER_TIMEOUT`, let the kernel detect a
//! peer that vanished without closing. `SO_REUSEADDR` lets a restarted node bind its ports immediately.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, TcpListener, ToSocketAddrs};
use std::time::Duration;

pub use keyval_os::limits::raise_open_file_limit as allow_many;
use rustix::io::Errno;
use socket2::{Domain, Protocol, SockRef, Socket, TcpKeepalive, Type};

/// The accept queue's length, sized for many clients reconnecting together.
pub(super) const BACKLOG: i32 = 1024;

/// The idle time before the first keepalive probe to a client, and the interval between probes.
const CLIENT_KEEPALIVE: (Duration, Duration) = (Duration::from_secs(60), Duration::from_secs(15));

/// The keepalive times between nodes. Heartbeats detect a failure sooner, so this only cleans up abandoned connections.
const PEER_KEEPALIVE: (Duration, Duration) = (Duration::from_secs(5), Duration::from_secs(2));

/// Opens a non-blocking listener at `address` (`host:port`), using the first resolved address that can be bound. `[::]` accepts
/// both IPv4 and IPv6, or only IPv4 on a system without IPv6.
///
/// # Errors
/// When the address does not resolve, is in use, or is not permitted.
pub fn listen(address: &str) -> io::Result<TcpListener> {
    let mut last = io::Error::new(io::ErrorKind::InvalidInput, "the host name resolves to no address");
    for address in address.to_socket_addrs()? {
        match listen_at(address) {
            Ok(listener) => return Ok(listener),
            Err(error) => last = error,
        }
    }
    Err(last)
}

/// Checks that [`listen`] could use `address`. The socket never listens, so it cannot keep a node from starting.
pub(crate) fn check_address(address: SocketAddr) -> io::Result<()> {
    bind_or_fall_back(address).map(drop)
}

fn listen_at(address: SocketAddr) -> io::Result<TcpListener> {
    let socket = bind_or_fall_back(address)?;
    socket.listen(BACKLOG)?;
    Ok(socket.into())
}

fn bind_or_fall_back(address: SocketAddr) -> io::Result<Socket> {
    let lacks_ipv6 = |error: &io::Error| {
        matches!(Errno::from_io_error(error), Some(Errno::AFNOSUPPORT | Errno::PROTONOSUPPORT | Errno::ADDRNOTAVAIL))
    };
    match bind(address) {
        Err(error) if address.ip() == Ipv6Addr::UNSPECIFIED && lacks_ipv6(&error) => {
            bind((Ipv4Addr::UNSPECIFIED, address.port()).into())
        }
        bound => bound,
    }
}

fn bind(address: SocketAddr) -> io::Result<Socket> {
    let socket = Socket::new(Domain::for_address(address), Type::STREAM, Some(Protocol::TCP))?;
    if address.is_ipv6() {
        // The system's default depends on net.ipv6.bindv6only.
        socket.set_only_v6(false)?;
    }
    socket.set_reuse_address(true)?;
    socket.set_nonblocking(true)?;
    socket.bind(&address.into())?;
    Ok(socket)
}

/// Sets the socket options of a client connection.
///
/// # Errors
/// When the connection is already gone.
pub fn tune_client<'s>(stream: impl Into<SockRef<'s>>) -> io::Result<()> {
    tune(&stream.into(), CLIENT_KEEPALIVE)
}

/// Sets the socket options of a peer connection. It breaks if sent bytes stay unacknowledged for `ack_timeout`.
///
/// # Errors
/// When the connection is already gone.
pub fn tune_peer<'s>(stream: impl Into<SockRef<'s>>, ack_timeout: Duration) -> io::Result<()> {
    let socket = stream.into();
    // Without this timeout, a link would recover from a partition only after the kernel's exponential retransmission backoff.
    #[cfg(target_os = "linux")]
    socket.set_tcp_user_timeout(Some(ack_timeout))?;
    #[cfg(not(target_os = "linux"))]
    let _ = ack_timeout;
    tune(&socket, PEER_KEEPALIVE)
}

/// Turns on delayed ACKs, so that the kernel acknowledges every second segment, until the connection idles for some tens of
/// milliseconds. The kernel does this by itself only if replies go back over the same connection. A bare ACK costs both ends
/// about half as much as a message.
pub fn delay_acks<'s>(stream: impl Into<SockRef<'s>>) {
    // This fails only if the connection is gone, which the next read reports.
    #[cfg(target_os = "linux")]
    let _ = stream.into().set_tcp_quickack(false);
    #[cfg(not(target_os = "linux"))]
    let _ = stream;
}

fn tune(socket: &SockRef<'_>, (idle, interval): (Duration, Duration)) -> io::Result<()> {
    socket.set_tcp_nodelay(true)?;
    socket.set_tcp_keepalive(&TcpKeepalive::new().with_time(idle).with_interval(interval))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn binding_a_port_in_use_fails_with_addr_in_use() {
        let first = listen("127.0.0.1:0").expect("any free port");
        let address = first.local_addr().expect("bound").to_string();
        let second = listen(&address).expect_err("taken");
        assert_eq!(second.kind(), io::ErrorKind::AddrInUse);
    }

    #[test]
    fn a_closed_port_can_be_bound_again_immediately() {
        let first = listen("127.0.0.1:0").expect("any free port");
        let address = first.local_addr().expect("bound");
        let client = std::net::TcpStream::connect(address).expect("listening");
        tune_client(&client).expect("connected");
        tune_peer(&client, Duration::from_secs(1)).expect("connected");
        drop((first, client));
        listen(&address.to_string()).expect("free again");
    }
}
