//! Chooses a node that is up, among those that `--at` lists.

use std::sync::mpsc;
use std::thread;
use std::time::Duration;

use keyval_tls::Connector;

use crate::{Client, Endpoint};

const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

/// How long a node may take before the next one is asked as well.
const HEAD_START: Duration = Duration::from_millis(250);

/// The index of the first node that answers. Zero if none does, so that the caller reports that node's error.
pub(crate) fn first_to_answer(candidates: &[(Endpoint, Option<Connector>)]) -> usize {
    if candidates.len() == 1 {
        return 0;
    }
    let (sender, answers) = mpsc::channel();
    for (index, (endpoint, connector)) in candidates.iter().enumerate() {
        let address = endpoint.address.clone();
        let connector = connector.clone();
        let sender = sender.clone();
        // The thread may outlast the choice, because a name lookup has no timeout.
        thread::spawn(move || {
            let client = Client::connect_as(connector.as_ref(), &address, None, None, REPLY_TIMEOUT);
            // Any reply will do, also one that asks for a login.
            let _ = sender.send(client.and_then(|mut client| client.ask(&["PING"])).is_ok().then_some(index));
        });
        if let Ok(Some(index)) = answers.recv_timeout(HEAD_START) {
            return index;
        }
    }
    drop(sender);
    answers.iter().flatten().next().unwrap_or(0)
}
