//! Runs the simulator's client workload (`sim::client`) over RESP connections.

use std::io;
use std::net::SocketAddr;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use bytes::{Bytes, BytesMut};
use keyval_messages::client::Reply;
use keyval_resp::{self as resp, Protocol};
use keyval_sim::client::{Client, Workload};
use keyval_sim::network::{Host, between};
use keyval_sim::world::RequestOutcome;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::{sleep, timeout};

use super::history::History;
use super::network::Network;
use crate::io::streams::Stream;

const FIRST_CLIENT_HOST: usize = 1_000;

/// Few keys, so that clients contend.
const WORKLOAD: Workload = Workload {
    keys: 12,
    writes: 50,
    others: 25,
    objects: 30,
    long: 4,
    batches: 10,
    think: (Duration::from_millis(5), Duration::from_millis(60)),
    ..Workload::PLAIN
};

const RECONNECT_DELAY: (Duration, Duration) = (Duration::from_millis(10), Duration::from_millis(100));

pub struct Connection {
    stream: Stream,
    input: BytesMut,
}

impl Connection {
    pub async fn to(network: &Arc<Network>, name: usize, address: SocketAddr) -> Option<Self> {
        let connecting = network.clone().connect(Host(FIRST_CLIENT_HOST + name), address);
        let stream = timeout(WORKLOAD.patience, connecting).await.ok()?.ok()?;
        Some(Self { stream, input: BytesMut::new() })
    }

    /// Sends a pipeline and waits for its replies. The connection is unusable unless every result is a reply.
    pub async fn ask(&mut self, commands: Vec<Vec<Bytes>>, patience: Duration) -> Vec<RequestOutcome> {
        let (count, mut results) = (commands.len(), Vec::new());
        let lost = timeout(patience, self.call(commands, &mut results)).await.is_ok();
        results.resize(count, if lost { RequestOutcome::Lost } else { RequestOutcome::Nothing });
        results
    }

    /// Writes `request` and fills `response`, without allocating.
    pub async fn exchange(&mut self, request: &[u8], response: &mut [u8]) -> io::Result<()> {
        self.stream.write_all(request).await?;
        self.stream.read_exact(response).await.map(drop)
    }

    /// Returns when all replies have arrived or the connection has closed.
    async fn call(&mut self, commands: Vec<Vec<Bytes>>, results: &mut Vec<RequestOutcome>) {
        let (count, mut output) = (commands.len(), BytesMut::new());
        for arguments in commands {
            let command = Reply::Array(arguments.into_iter().map(Reply::Bulk).collect());
            resp::encode(&command, Protocol::Resp2, &mut output);
        }
        if self.stream.write_all_buf(&mut output).await.is_err() {
            return;
        }
        while results.len() < count {
            match resp::decode(&mut self.input).expect("valid RESP") {
                Some(reply) => results.push(RequestOutcome::Reply(reply)),
                None if self.stream.read_buf(&mut self.input).await.is_ok_and(|count| count > 0) => {}
                None => return,
            }
        }
    }
}

/// Runs one client against these addresses until the clients are stopped.
pub async fn run_client(history: Rc<History>, name: usize, addresses: Vec<SocketAddr>, seed: u64) {
    let mut random = ChaCha8Rng::seed_from_u64(seed);
    let mut client = Client::new(name as u64 + 1, Host(FIRST_CLIENT_HOST + name), WORKLOAD);
    let mut connection = None;
    while history.are_clients_running() {
        let Some(mut open) = connection.take() else {
            connection = Connection::to(&history.network, name, addresses[random.gen_range(0..addresses.len())]).await;
            sleep(between(&mut random, RECONNECT_DELAY)).await; // deliberate delay: reconnect delay
            continue;
        };
        let commands = history.choose(&mut client, &mut random);
        let results = open.ask(commands, WORKLOAD.patience).await;
        results.iter().enumerate().for_each(|(index, result)| history.record(&mut client, name, index, result));
        if results.iter().all(|result| matches!(result, RequestOutcome::Reply(_))) && random.gen_ratio(49, 50) {
            connection = Some(open);
        }
        sleep(client.think(&mut random)).await; // deliberate delay: think time
    }
}
