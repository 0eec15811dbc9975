//! Clients that pause for minutes, which needs virtual time.

use std::time::Duration;

use keyval_sim::network::Host;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::world::{Plan, RECOVERY_TIMEOUT, World, run_simulation};
use crate::io::streams::Stream;

/// Longer than any deadline of a client that has not logged in.
const PAUSE: Duration = Duration::from_secs(70);

async fn connect(world: &World, number: usize, request: &str) -> Stream {
    let address = world.servers[0].settings.client.listen;
    let mut stream = world.network.clone().connect(Host(2_000 + number), address).await.expect("the node listens");
    stream.write_all(request.as_bytes()).await.expect("an open connection");
    stream
}

async fn expect(stream: &mut Stream, expected: &str) {
    let mut received = vec![0; expected.len()];
    stream.read_exact(&mut received).await.expect("the connection stays open");
    assert!(received == expected.as_bytes(), "expected {expected:.60}");
}

#[test]
fn a_client_within_its_buffer_limits_may_pause_at_any_point() {
    let scenario = async |world: &mut World| {
        world.until("the mesh is healthy", RECOVERY_TIMEOUT, World::is_healthy).await.expect("the mesh starts");
        let value = "v".repeat(1 << 20);
        let bulk = format!("${}\r\n{value}\r\n", value.len());

        let mut subscriber = connect(world, 0, "SUBSCRIBE c\r\n").await;
        expect(&mut subscriber, "*3\r\n$9\r\nsubscribe\r\n$1\r\nc\r\n:1\r\n").await;
        let mut publisher = connect(world, 1, &format!("*3\r\n$7\r\nPUBLISH\r\n$1\r\nc\r\n{bulk}").repeat(7)).await;
        expect(&mut publisher, &":1\r\n".repeat(7)).await;
        let mut reader = connect(world, 2, &format!("*2\r\n$4\r\nECHO\r\n{bulk}")).await;
        let mut sender = connect(world, 3, "*1\r\n$4\r\nPI").await;
        let mut silent = connect(world, 4, "").await;

        world.advance(PAUSE).await.expect("the node keeps running");
        expect(&mut subscriber, &format!("*3\r\n$7\r\nmessage\r\n$1\r\nc\r\n{bulk}").repeat(7)).await;
        expect(&mut reader, &bulk).await;
        for (stream, rest) in [(&mut sender, "NG\r\n"), (&mut silent, "PING\r\n")] {
            stream.write_all(rest.as_bytes()).await.expect("an open connection");
            expect(stream, "+PONG\r\n").await;
        }
    };
    run_simulation(1, |_| Plan { servers: 1, copies: 1, clients: 0, ..Plan::DEFAULT }, scenario);
}
