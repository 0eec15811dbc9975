//! Connects to the first suitable server of a connection string, as libpq does.

use std::env;
use std::os::unix::ffi::OsStringExt;
use std::time::Duration;

use rand::rngs::OsRng;
use rand::seq::SliceRandom;
use tokio::time::timeout;
use tokio_postgres::Client;
use tokio_postgres::config::{LoadBalanceHosts, SslMode as Encryption};
use tokio_postgres::tls::MakeTlsConnect;

use super::connection::{Connection, Executor, Session};
use super::error::{Fault, describe};
use super::socket::{Address, Socket, resolve};
use super::tls;
use super::url::{self, Host, Options, SslMode, Target};

/// The default of `connect_timeout`. It applies to each address, and includes the login.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

const VERIFIED_BY_DEFAULT: &str = "without sslmode, a server beyond loopback must offer TLS with a trusted certificate for \
    its name; add sslrootcert=FILE to the URL for a private CA, or sslmode=prefer if the network may see the password and the data";

/// Where a database is, and how to log in.
pub struct Endpoint {
    options: Options,
}

impl Endpoint {
    /// Parses the string and checks the certificates that it names, without connecting.
    pub fn new(url: &str) -> Result<Self, String> {
        let options = url::parse(url, env::var_os("PGPASSWORD").map(OsStringExt::into_vec))?;
        tls::connector(&options.tls, options.tls.mode.unwrap_or(SslMode::Prefer))?;
        Ok(Self { options })
    }

    pub fn place(&self) -> &str {
        &self.options.place
    }

    pub fn connect(&self) -> Result<Connection, Fault> {
        let executor = Executor::new().map_err(|error| Fault::Connect(error.to_string()))?;
        let session = executor.block_on(async {
            match self.options.target {
                Target::PreferStandby => match self.try_hosts(Target::Standby).await {
                    Err(_) => self.try_hosts(Target::Any).await,
                    session => session,
                },
                target => self.try_hosts(target).await,
            }
        });
        Ok(Connection::new(executor, session.map_err(Fault::Connect)?))
    }

    async fn try_hosts(&self, target: Target) -> Result<Session, String> {
        let mut hosts: Vec<&Host> = self.options.hosts.iter().collect();
        if self.options.driver.get_load_balance_hosts() == LoadBalanceHosts::Random {
            hosts.shuffle(&mut OsRng);
        }
        let mut reasons = Vec::new();
        for host in &hosts {
            match self.try_host(host, target).await {
                Ok(session) => return Ok(session),
                Err(reason) if hosts.len() == 1 => return Err(reason),
                Err(reason) => reasons.push(format!("{}:{}: {reason}", host.name, host.port)),
            }
        }
        Err(reasons.join("; "))
    }

    async fn try_host(&self, host: &Host, target: Target) -> Result<Session, String> {
        let addresses = self.within_timeout(async { resolve(host).await.map_err(|error| error.to_string()) }).await?;
        let mut reasons = Vec::new();
        for address in addresses {
            let attempt = async {
                let session = self.log_in(host, &address).await?;
                check_target(&session.client, target).await.map(|()| session)
            };
            match self.within_timeout(attempt).await {
                Ok(session) => return Ok(session),
                Err(reason) => reasons.push(reason),
            }
        }
        reasons.dedup();
        Err(reasons.join("; "))
    }

    async fn within_timeout<T>(&self, attempt: impl Future<Output = Result<T, String>>) -> Result<T, String> {
        let limit = self.options.driver.get_connect_timeout().copied().unwrap_or(CONNECT_TIMEOUT);
        timeout(limit, attempt).await.unwrap_or_else(|_| Err(format!("no connection within {limit:?}")))
    }

    /// Connects and logs in. With `sslmode` `allow` or `prefer`, a rejected attempt is repeated with TLS switched on or off.
    async fn log_in(&self, host: &Host, address: &Address) -> Result<Session, String> {
        let is_verified_by_default = self.options.tls.mode.is_none() && !address.is_local();
        let default = if is_verified_by_default { SslMode::VerifyFull } else { SslMode::Prefer };
        let mode = self.options.tls.mode.unwrap_or(default);
        let explain =
            |reason: String| if is_verified_by_default { format!("{reason} ({VERIFIED_BY_DEFAULT})") } else { reason };
        let mut connector = tls::connector(&self.options.tls, mode).map_err(explain)?;
        let attempts: &[Encryption] = match mode {
            _ if host.is_unix() => &[Encryption::Disable],
            SslMode::Disable => &[Encryption::Disable],
            SslMode::Allow => &[Encryption::Disable, Encryption::Prefer],
            SslMode::Prefer => &[Encryption::Prefer, Encryption::Disable],
            SslMode::VerifyCa | SslMode::VerifyFull => &[Encryption::Require],
        };
        let (mut config, mut reasons) = (self.options.driver.clone(), Vec::new());
        for encryption in attempts {
            let socket = Socket::connect(address, &config).await.map_err(|error| format!("cannot connect: {error}"))?;
            let traffic = socket.traffic.clone();
            let Ok(tls) = MakeTlsConnect::<Socket>::make_tls_connect(&mut connector, &host.name);
            match config.ssl_mode(*encryption).connect_raw(socket, tls).await {
                Ok((client, io)) => return Ok(Session { client, traffic, task: tokio::spawn(io) }),
                Err(error) if error.as_db_error().is_some() => reasons.push(describe(&error)),
                Err(error) => reasons.push(explain(describe(&error))),
            }
        }
        reasons.dedup();
        Err(reasons.join("; "))
    }
}

async fn check_target(client: &Client, target: Target) -> Result<(), String> {
    let (query, complaint) = match target {
        Target::Any | Target::PreferStandby => return Ok(()),
        Target::ReadWrite => ("SELECT current_setting('transaction_read_only') = 'off'", "the session is read-only"),
        Target::ReadOnly => ("SELECT current_setting('transaction_read_only') = 'on'", "the session is not read-only"),
        Target::Primary => ("SELECT NOT pg_is_in_recovery()", "the server is a standby"),
        Target::Standby => ("SELECT pg_is_in_recovery()", "the server is not a standby"),
    };
    let row = client.query_typed_one(query, &[]).await.map_err(|error| describe(&error))?;
    if row.get(0) { Ok(()) } else { Err(format!("{complaint} (target_session_attrs)")) }
}
