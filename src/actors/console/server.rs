//! A minimal HTTP server for `GET /health` and `GET /metrics`, with one request per connection.
//!
//! `/health` returns 200 if this node is on the roster, knows a commander and has no problem of its own. Otherwise it
//! returns 503 with the reasons.
//!
//! Once a password is set, every other path needs a user. `acl.protect_monitoring` extends that to these two.

use std::sync::Arc;
use std::time::Duration;

use actix::{Actor, AsyncContext, Context, WrapFuture};
use actix_rt::time::{sleep, timeout};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use super::login::{self, Verdict};
use super::metrics;
use crate::actors::runtime::accept::{Permit, accept_loop};
use crate::actors::state::node::Node;
use crate::actors::state::tls::Port;
use crate::actors::state::users::FAILED_LOGIN_DELAY;
use crate::io::streams::{Listener, Stream};

const MAX_CONNECTIONS: usize = 64;
const REQUEST_TIMEOUT: Duration = Duration::from_secs(2);
/// The limit for the request line and headers.
const MAX_REQUEST_BYTES: usize = 4096;

const TLS_REQUIRED: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\nthis port requires TLS; use https://\n";

const UNAUTHORIZED: &[u8] = b"HTTP/1.1 401 Unauthorized\r\nWWW-Authenticate: Basic realm=\"keyval\"\r\n\
    Content-Length: 0\r\nConnection: close\r\n\r\n";

pub struct Console {
    node: Arc<Node>,
    listener: Option<Listener>,
}

impl Console {
    pub fn new(node: Arc<Node>, listener: Listener) -> Self {
        Self { node, listener: Some(listener) }
    }
}

impl Actor for Console {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        let listener = self.listener.take().expect("started once");
        context.spawn(listen(self.node.clone(), listener).into_actor(self));
    }
}

async fn listen(node: Arc<Node>, listener: Listener) {
    let serve = |stream, permit: Permit| {
        let node = node.clone();
        async move {
            permit.run(timeout(REQUEST_TIMEOUT, respond(&node, stream))).await;
        }
    };
    let error = accept_loop(listener, MAX_CONNECTIONS, drop, serve).await;
    tracing::error!(%error, "cannot listen on the console port");
}

async fn respond(node: &Node, mut stream: Stream) -> std::io::Result<()> {
    if let Some(tls) = &node.tls {
        stream = tls.accept(stream, Port::Console, TLS_REQUIRED).await?;
    }
    let mut request = Vec::with_capacity(512);
    while !request.windows(4).any(|end| end == b"\r\n\r\n") && request.len() < MAX_REQUEST_BYTES {
        if stream.read_buf(&mut request).await? == 0 {
            break;
        }
    }
    let line = request.split(|byte| *byte == b'\r').next().unwrap_or_default();
    let path =
        std::str::from_utf8(line).unwrap_or_default().strip_prefix("GET ").and_then(|rest| rest.split(' ').next());
    let is_open = matches!(path, Some("/health" | "/metrics")) && !node.settings.acl.protect_monitoring;
    let verdict = if is_open { Verdict::Allowed } else { login::check(node, &request) };
    if verdict == Verdict::Wrong {
        sleep(FAILED_LOGIN_DELAY).await; // not a guess: it slows guessing down
    }
    if verdict != Verdict::Allowed {
        stream.write_all(UNAUTHORIZED).await?;
        return stream.shutdown().await;
    }
    let (status, content_type, body) = match path {
        Some("/health") => health(node),
        Some("/metrics") => ("200 OK", "text/plain; version=0.0.4", metrics::render(node)),
        Some(_) => ("404 Not Found", "text/plain", "not found; try /health or /metrics\n".into()),
        None => ("400 Bad Request", "text/plain", "only GET is supported\n".into()),
    };
    let head = format!(
        "HTTP/1.1 {status}\r\nContent-Type: {content_type}\r\nContent-Length: {}\r\nConnection: close\r\n\r\n",
        body.len()
    );
    stream.write_all(head.as_bytes()).await?;
    stream.write_all(body.as_bytes()).await?;
    stream.shutdown().await
}

/// Why this node is unhealthy. Empty if it is healthy.
fn problems(node: &Node) -> Vec<String> {
    let Some(published) = node.adopted() else {
        return vec!["joining: this node belongs to no mesh yet".into()];
    };
    let mut problems = Vec::new();
    if !published.dictionary.roster.contains_key(&node.me.id) {
        problems.push("not on the roster".into());
    }
    if published.commander.is_none() {
        problems.push("no commander is known".into());
    }
    problems.extend(node.health.problems.get().remove(&node.me.id).unwrap_or_default());
    problems
}

fn health(node: &Node) -> (&'static str, &'static str, String) {
    let reasons = problems(node);
    let status = if reasons.is_empty() { "200 OK" } else { "503 Service Unavailable" };
    let body = serde_json::json!({ "healthy": reasons.is_empty(), "node": node.me.name, "reasons": reasons });
    (status, "application/json", format!("{body}\n"))
}
