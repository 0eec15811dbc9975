//! The sender of an API request. It may do what its user could do on the client port, from the same address.

use std::future::{Ready, ready};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

use actix_web::dev::Payload;
use actix_web::web::Data;
use actix_web::{FromRequest, HttpMessage, HttpRequest};
use bytes::Bytes;
use keyval_acl::{DEFAULT_USER, User};
use keyval_dispatch::{acl, errors, resolve};
use keyval_engine::commands::{Args, arg_list};
use keyval_messages::client::Reply;
use keyval_types::Database;

use super::error::{ApiError, ApiResult};
use super::session::{Command, Session, command};
use super::{Backend, Connection};
use crate::actors::client::{admin, gateway};
use crate::actors::console::login::Credentials;
use crate::actors::console::site;
use crate::actors::state::node::Node;

pub struct Caller {
    backend: Data<Backend>,
    connection: Connection,
    /// The verified HTTP Basic credentials. `None` if no password is set, so that the request needed no login.
    credentials: Option<Credentials>,
    user: Arc<User>,
}

impl FromRequest for Caller {
    type Error = ApiError;
    type Future = Ready<ApiResult<Self>>;

    fn from_request(request: &HttpRequest, _: &mut Payload) -> Self::Future {
        ready(Self::admit(request))
    }
}

impl Caller {
    fn admit(request: &HttpRequest) -> ApiResult<Self> {
        let backend = request.app_data::<Data<Backend>>().expect("the app has a backend").clone();
        let connection = *request.conn_data::<Connection>().expect("the server describes each connection");
        let (node, credentials) = (&backend.node, request.extensions().get::<Credentials>().cloned());
        if site::is_cross_origin(request.headers()) {
            return Err(ApiError::denied("the API does not serve requests from other sites"));
        }
        if connection.lacks_certificate {
            return Err(ApiError::denied("the API needs a client certificate, because tls.require_client_cert is set"));
        }
        if gateway::is_protected_from(node, connection.from) {
            return Err(errors::protected().into());
        }
        let client_listen =
            if node.settings.client.is_off { Ipv4Addr::LOCALHOST.into() } else { node.settings.client.listen.ip() };
        if credentials.is_none() && !is_open_to_clients(connection.local.ip(), client_listen) {
            return Err(ApiError::denied(
                "without a password, the console works only on loopback and at the address in client.listen; use one of \
                 these, or set client.password",
            ));
        }
        if credentials.is_none() && !site::is_own_host(request.headers(), &node.me.addresses.console) {
            return Err(ApiError::denied(
                "without a password, the console works only at an IP address, at localhost and at the host in \
                 console.announce; use one of these, or set client.password",
            ));
        }
        let name = credentials.as_ref().map_or(DEFAULT_USER, |credentials| &credentials.name);
        let user = node.known_users().get(name, node.password()).unwrap_or_default();
        Ok(Self { backend, connection, credentials, user })
    }

    pub fn node(&self) -> &Arc<Node> {
        &self.backend.node
    }

    pub fn name(&self) -> &[u8] {
        self.credentials.as_ref().map_or(DEFAULT_USER, |credentials| &credentials.name)
    }

    /// Whether the user's rules allow a command.
    pub fn may(&self, command: &[Bytes], database: Database) -> bool {
        self.check(command, database).is_ok()
    }

    /// Fails with the client port's error unless the user's rules allow a command.
    pub fn require(&self, command: &[Bytes]) -> ApiResult<()> {
        Ok(self.check(command, Database::ZERO)?)
    }

    fn check(&self, command: &[Bytes], database: Database) -> Result<(), Reply> {
        let args = arg_list(command);
        acl::check(&self.user, resolve(command)?, Args(&args), database).map_err(|why| acl::denied(why, self.name()))
    }

    /// Whether the user may run the `MESH` commands behind all console actions, as a user with `+@admin` may.
    pub fn is_admin(&self) -> bool {
        let orders =
            [command!["MESH", "DRAIN", "node"], command!["MESH", "STEPDOWN"], command!["MESH", "WEIGHT", "node", "1"]];
        orders.iter().all(|order| self.may(order, Database::ZERO))
    }

    pub fn require_admin(&self) -> ApiResult<()> {
        match self.is_admin() {
            true => Ok(()),
            false => Err(ApiError::from_text("NOPERM changes in the console need a user with +@admin")),
        }
    }

    /// Runs a read-only `MESH` command without opening a client session. An open console page therefore does not count as client
    /// traffic, and still works when `client.max_clients` is reached.
    pub async fn inspect(&self, command: Command) -> ApiResult<Reply> {
        self.check(&command, Database::ZERO)?;
        Ok(match admin::mesh(self.node(), &self.user, &command) {
            admin::Answer::Now(reply) => reply,
            admin::Answer::Later(reply) => reply.await,
        })
    }

    /// Opens a session as this user, in a database.
    pub async fn session(&self, database: Database) -> ApiResult<Session> {
        let Backend { node, gateways, sessions } = &**self.backend;
        let permit = sessions.clone().acquire_owned().await.expect("the semaphore is never closed");
        let stream = gateway::connect_in_process(node, gateways, self.connection.from, self.connection.local)?;
        let mut session = Session::new(stream, permit);
        if let Some(Credentials { name, password }) = &self.credentials {
            session.call(command!["AUTH", name, password]).await?;
        }
        // Looking at a key should not protect it from eviction.
        let options = [command!["CLIENT", "SETNAME", "console"], command!["CLIENT", "NO-TOUCH", "ON"]];
        let mut setup: Vec<Command> = options.into_iter().filter(|option| self.may(option, database)).collect();
        setup.extend((database != Database::ZERO).then(|| command!["SELECT", database.to_string()]));
        session.pipeline(&setup).await?;
        Ok(session)
    }
}

/// Whether a local address is loopback, or one at which the client port listens too.
fn is_open_to_clients(local: IpAddr, client_listen: IpAddr) -> bool {
    let (local, listen) = (local.to_canonical(), client_listen.to_canonical());
    let is_wildcard = listen == Ipv6Addr::UNSPECIFIED || listen == Ipv4Addr::UNSPECIFIED && local.is_ipv4();
    local.is_loopback() || local == listen || is_wildcard
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_is_open_if_it_is_loopback_or_the_client_port_listens_at_it() {
        for (local, listen, is_open) in [
            ("::ffff:127.0.0.1", "192.0.2.1", true),
            ("::ffff:192.0.2.1", "192.0.2.1", true),
            ("::ffff:192.0.2.1", "0.0.0.0", true),
            ("192.0.2.1", "::", true),
            ("192.0.2.1", "127.0.0.1", false),
            ("192.0.2.2", "192.0.2.1", false),
            ("2001:db8::1", "0.0.0.0", false),
        ] {
            assert_eq!(
                is_open_to_clients(local.parse().unwrap(), listen.parse().unwrap()),
                is_open,
                "{local} {listen}"
            );
        }
    }
}
