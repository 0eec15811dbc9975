//! Protected mode, which needs a client on another host and so a simulated network.

use std::net::SocketAddr;

use keyval_sim::network::Host;
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::world::{Plan, RECOVERY_TIMEOUT, World, run_simulation};

const LOCAL: [u8; 4] = [127, 0, 0, 1];
const REMOTE: [u8; 4] = [192, 0, 2, 1];

async fn exchange(world: &World, source: [u8; 4], to: SocketAddr, request: &str) -> String {
    let mut stream = world.network.clone().connect_as(Host(2_000), source, to).await.expect("the node listens");
    let mut response = String::new();
    stream.write_all(request.as_bytes()).await.expect("an open connection");
    stream.read_to_string(&mut response).await.expect("a response");
    response
}

#[test]
fn protected_mode_refuses_another_host_on_the_client_port_and_in_the_consoles_api() {
    let scenario = async |world: &mut World| {
        world.until("the mesh is healthy", RECOVERY_TIMEOUT, World::is_healthy).await.expect("the mesh starts");
        let (client, console) = (world.servers[0].settings.client.listen, world.servers[0].settings.console.listen);
        let http = async |source, line: &str| {
            let headers = "Content-Type: application/json\r\nContent-Length: 2\r\nX-Forwarded-For: 127.0.0.1";
            exchange(world, source, console, &format!("{line} HTTP/1.1\r\n{headers}\r\n\r\n{{}}")).await
        };
        assert!(exchange(world, REMOTE, client, "").await.starts_with("-DENIED"));
        for line in ["GET /api/status", "GET /api/keys", "POST /api/key/delete", "POST /api/actions/apply"] {
            let response = http(REMOTE, line).await;
            assert!(response.starts_with("HTTP/1.1 403") && response.contains("client.protected"), "{response}");
        }
        for (source, line) in [(REMOTE, "GET /health"), (REMOTE, "GET /metrics"), (LOCAL, "GET /api/status")] {
            assert!(http(source, line).await.starts_with("HTTP/1.1 200"), "{line}");
        }
    };
    run_simulation(1, |_| Plan::DEFAULT, scenario);
}
