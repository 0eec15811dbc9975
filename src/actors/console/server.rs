//! The console's actor. It accepts connections on the main thread, and has actix-web serve one request on each.
//!
//! A connection has a deadline for its headers and another for the rest. At the connection limit the oldest one is closed for a new one,
//! so idle and slow connections cannot lock out a health check.

use std::io::{self, Cursor};
use std::net::SocketAddr;
use std::pin::Pin;
use std::rc::Rc;
use std::sync::Arc;
use std::task::{Context as Task, Poll};
use std::time::Duration;

use actix::{Actor, Addr, AsyncContext, Context, WrapFuture};
use actix_http::{Extensions, HttpService, KeepAlive};
use actix_rt::time::timeout;
use actix_service::{Service, ServiceFactory, map_config};
use actix_web::App;
use actix_web::dev::AppConfig;
use actix_web::middleware::from_fn;
use actix_web::web::Data;
use tokio::io::{AsyncRead, AsyncReadExt, Chain, Join, ReadBuf};

use super::api::{Backend, Connection};
use super::{login, request_head, routes};
use crate::actors::client::gateway::Gateway;
use crate::actors::runtime::accept::{Permit, accept_loop};
use crate::actors::state::node::Node;
use crate::actors::state::tls::Port;
use crate::io::streams::{Listener, Reader, Stream, Writer};

const MIN_CONNECTIONS: usize = 64;
const MAX_CONNECTIONS: usize = 1024;

/// The timeout for the TLS handshake and the request's headers together.
const HEAD_TIMEOUT: Duration = Duration::from_secs(5);

/// The timeout for reading the request's body, running the handler and sending the response.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(30);

/// How long unread input is discarded after the response, because closing at once would reset the connection.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);

const TLS_REQUIRED: &[u8] =
    b"HTTP/1.1 400 Bad Request\r\nConnection: close\r\n\r\nthis port requires TLS; use https://\n";

/// The connection as actix-web sees it: reading yields the headers that were already received, then the rest of the socket's input.
type Socket = Join<Chain<Cursor<Vec<u8>>, Request>, Writer>;

pub struct Console {
    node: Arc<Node>,
    listener: Option<Listener>,
    gateways: Vec<Addr<Gateway>>,
}

impl Console {
    pub fn new(node: Arc<Node>, listener: Listener, gateways: Vec<Addr<Gateway>>) -> Self {
        Self { node, listener: Some(listener), gateways }
    }
}

impl Actor for Console {
    type Context = Context<Self>;

    fn started(&mut self, context: &mut Context<Self>) {
        let listener = self.listener.take().expect("started once");
        let backend = Backend::new(self.node.clone(), std::mem::take(&mut self.gateways));
        context.spawn(listen(Data::new(backend), listener).into_actor(self));
    }
}

async fn listen(backend: Data<Backend>, listener: Listener) {
    let node = backend.node.clone();
    let app = App::new()
        .app_data(backend)
        .configure(|config| routes::configure(config, node.settings.console.api))
        .wrap(from_fn(login::require))
        .wrap(routes::security_headers());
    let factory = HttpService::build()
        .keep_alive(KeepAlive::Disabled)
        .client_disconnect_timeout(CLOSE_TIMEOUT)
        .on_connect_ext(|socket: &Socket, data: &mut Extensions| {
            _ = data.insert(socket.reader().get_ref().1.connection)
        })
        .h1(map_config(app, |()| AppConfig::default()));
    let service = Rc::new(factory.new_service(()).await.expect("the routes need no setup that can fail"));
    let serve = |stream, from, permit: Permit| {
        let (node, service) = (node.clone(), service.clone());
        async move {
            let exchange = async {
                let Ok(Ok(socket)) = timeout(HEAD_TIMEOUT, open(&node, stream, from)).await else { return };
                let _ = timeout(RESPONSE_TIMEOUT, service.call((socket, Some(from)))).await;
            };
            permit.run(exchange).await;
        }
    };
    let error = accept_loop(listener, connection_limit(&node), drop, serve).await;
    tracing::error!(%error, "cannot listen on the console port");
}

/// The most console connections at once: about half of the file descriptors that are reserved for uses other than clients.
fn connection_limit(node: &Node) -> usize {
    (node.server.client_capacity / 32).clamp(MIN_CONNECTIONS, MAX_CONNECTIONS)
}

/// Runs the TLS handshake, if any, and waits for the request's headers.
async fn open(node: &Node, mut stream: Stream, from: SocketAddr) -> io::Result<Socket> {
    if let Some(tls) = &node.tls {
        stream = tls.accept(stream, Port::Console, TLS_REQUIRED).await?;
    }
    let lacks_certificate = node.tls.as_ref().is_some_and(|tls| tls.lacks_client_certificate(&stream));
    let connection = Connection { from, local: stream.local_addr()?, lacks_certificate };
    let head = request_head::read(&mut stream).await?;
    let (reader, writer) = stream.split();
    Ok(tokio::io::join(Cursor::new(head).chain(Request { reader, connection }), writer))
}

/// The socket's read half after the request's headers, with the connection details that handlers need.
struct Request {
    reader: Reader,
    connection: Connection,
}

impl AsyncRead for Request {
    fn poll_read(mut self: Pin<&mut Self>, context: &mut Task<'_>, into: &mut ReadBuf<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.reader).poll_read(context, into)
    }
}
