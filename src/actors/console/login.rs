//! HTTP Basic authentication. Once any password is set, every path needs a user, except `/health` and `/metrics`.
//! `acl.protect_monitoring` extends the rule to these two. With `client.protected = "private"` and
//! no password, other addresses get no path at all.

use actix_rt::time::sleep;
use actix_web::body::BoxBody;
use actix_web::dev::{ServiceRequest, ServiceResponse};
use actix_web::http::header;
use actix_web::middleware::Next;
use actix_web::web::Data;
use actix_web::{HttpMessage, HttpResponse};
use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use bytes::Bytes;
use keyval_acl::PasswordHash;
use keyval_settings::ProtectedMode;

use super::api::{Backend, Connection};
use crate::actors::client::gateway::is_protected_from;
use crate::actors::state::node::Node;
use crate::actors::state::users::{FAILED_LOGIN_DELAY, Knowledge};

/// A user name and password from HTTP Basic authentication. Once verified, they are stored in the request's extensions.
#[derive(Clone)]
pub struct Credentials {
    pub name: Bytes,
    pub password: Bytes,
}

/// The middleware that refuses a request without the login that it needs.
pub async fn require(request: ServiceRequest, next: Next<BoxBody>) -> actix_web::Result<ServiceResponse> {
    let node = request.app_data::<Data<Backend>>().expect("the app has a backend").node.clone();
    let from = request.conn_data::<Connection>().expect("the server describes each connection").from;
    if node.settings.client.protected == ProtectedMode::Private && is_protected_from(&node, from) {
        let why = "DENIED without client.password, client.protected admits only loopback and private addresses\n";
        return Ok(request.into_response(HttpResponse::Forbidden().body(why)));
    }
    let is_public = matches!(request.path(), "/health" | "/metrics") && !node.settings.acl.protect_monitoring;
    if is_public || !needs_login(&node) {
        return next.call(request).await;
    }
    match credentials(&request) {
        Some(credentials) if verify(&node, &credentials, &request) => {
            request.extensions_mut().insert(credentials);
            return next.call(request).await;
        }
        Some(_) => sleep(FAILED_LOGIN_DELAY).await, // deliberate delay: it slows guessing down
        None => {}
    }
    let challenge = (header::WWW_AUTHENTICATE, "Basic realm=\"keyval\"");
    Ok(request.into_response(HttpResponse::Unauthorized().insert_header(challenge).finish()))
}

fn needs_login(node: &Node) -> bool {
    let users = node.known_users().all(node.password());
    let is_open = users.get(keyval_acl::DEFAULT_USER).is_some_and(|user| user.is_open());
    let may_have_users = node.users.knowledge() == Knowledge::Unknown
        && (node.settings.acl.protect_monitoring || !node.settings.acl.file.is_empty());
    !is_open || may_have_users || users.values().any(|user| !user.passwords().is_empty())
}

/// Whether the credentials are valid. A failed login is logged.
fn verify(node: &Node, Credentials { name, password }: &Credentials, request: &ServiceRequest) -> bool {
    let user = node.known_users().get(name, node.password());
    // Refuse `nopass` users: they accept any password, which would open the console to everyone.
    let is_valid = user.as_ref().is_some_and(|user| user.accepts(&PasswordHash::of(password)) && !user.is_nopass());
    if !is_valid {
        let client = request.peer_addr().map_or("console".into(), |from| format!("{from} (console)"));
        node.users.report_failed_login(node.now().instant, client, user.map(|_| &name[..]));
    }
    is_valid
}

fn credentials(request: &ServiceRequest) -> Option<Credentials> {
    let value = request.headers().get(header::AUTHORIZATION)?.to_str().ok()?;
    let (_, encoded) = value.trim().split_once(' ').filter(|(scheme, _)| scheme.eq_ignore_ascii_case("basic"))?;
    let decoded = Bytes::from(STANDARD.decode(encoded.trim()).ok()?);
    let colon = decoded.iter().position(|byte| *byte == b':')?;
    Some(Credentials { name: decoded.slice(..colon), password: decoded.slice(colon + 1..) })
}
