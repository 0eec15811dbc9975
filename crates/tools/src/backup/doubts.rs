//! Tells for how long a command with an unknown outcome may still be applied.

use std::io::ErrorKind::{BrokenPipe, ConnectionRefused, ConnectionReset, UnexpectedEof};
use std::time::{Duration, Instant};

use keyval_client::{ClientError, ConnectOptions};

/// The time for a command that its node has given up or sent before it exited. A head holds that for 1.5 s, and the rest is a margin.
const IN_TRANSIT: Duration = Duration::from_secs(5);

/// A node replies within twice `client.park` and one second. The other second is a margin.
const REPLY_MARGIN: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub struct Doubts {
    /// When a command last had an unknown outcome.
    pub last: Option<Instant>,
    /// When a connection was last lost to a node that may still run, and so may go on sending its commands.
    last_abandoned: Option<Instant>,
}

impl Doubts {
    /// Takes the error that has left a command in doubt. `direct` is present if the connection was
    /// to a node's own address. Any other may be that of a load balancer, which also turns
    /// connections away while its nodes only stall.
    pub fn note(&mut self, error: &ClientError, direct: Option<&ConnectOptions>) {
        let now = Instant::now();
        self.last = Some(now);
        if let ClientError::Io { at, .. } = error
            && !direct.is_some_and(|options| has_exited(at, options))
        {
            self.last_abandoned = Some(now);
        }
    }

    /// The time until none of those commands can be applied any more, given the nodes' `client.park`.
    pub fn time_left(&self, park: Duration) -> Duration {
        let left = |since: Option<Instant>, span: Duration| since.map(|since| span.saturating_sub(since.elapsed()));
        left(self.last, IN_TRANSIT).max(left(self.last_abandoned, 2 * park + REPLY_MARGIN)).unwrap_or_default()
    }
}

/// Whether the host turns connections to a node away. Silence proves nothing.
fn has_exited(address: &str, options: &ConnectOptions) -> bool {
    match options.connect(address).and_then(|mut client| client.call(&["PING"])) {
        Err(ClientError::Io { error, .. }) => {
            matches!(error.kind(), ConnectionRefused | ConnectionReset | BrokenPipe | UnexpectedEof)
        }
        _ => false,
    }
}

#[cfg(test)]
mod tests {
    use std::net::TcpListener;

    use super::*;

    #[test]
    fn a_refused_connection_shortens_the_wait_only_at_the_address_of_a_node() {
        let options = ConnectOptions { password: None, patience: Duration::from_secs(5) };
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let address = listener.local_addr().unwrap().to_string();
        drop(listener);
        let error = options.connect(&address).map(drop).unwrap_err();
        let park = Duration::from_secs(30);
        for (direct, waits_long) in [(Some(&options), false), (None, true)] {
            let mut doubts = Doubts::default();
            doubts.note(&error, direct);
            assert_eq!(doubts.time_left(park) > 2 * park, waits_long);
        }
    }
}
