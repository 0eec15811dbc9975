//! The address, credentials and TLS settings of the source.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use keyval_client::{Client, Endpoint, read_secret, user_in_url};
use keyval_tls::{Connector, ConnectorOptions};

use crate::migrate::{Error, Result};

const DEFAULT_PORT: u16 = 6379;

/// How long the source may be silent. It is the default `repl-timeout` of Redis.
pub const TIMEOUT: Duration = Duration::from_secs(60);

/// The flags that name the source.
#[derive(Debug, Args)]
pub struct SourceArguments {
    /// The source server, or any node of the source cluster, as a redis:// or rediss:// URL or HOST:PORT.
    #[arg(long, value_name = "URL", env = "KEYVAL_FROM", hide_env_values = true)]
    from: String,
    /// The user to log in to the source as.
    #[arg(long, value_name = "USER", env = "KEYVAL_FROM_USER", hide_env_values = true)]
    from_user: Option<String>,
    /// The source's password.
    #[arg(long, value_name = "PASSWORD", env = "KEYVAL_FROM_PASSWORD", hide_env_values = true)]
    from_password: Option<String>,
    /// Read the source's password from this file.
    #[arg(long, value_name = "FILE", env = "KEYVAL_FROM_PASSWORD_FILE", hide_env_values = true)]
    from_password_file: Option<PathBuf>,
    /// Trust the CA certificates in this PEM file for the source, instead of the system's. Implies TLS.
    #[arg(long, value_name = "FILE")]
    from_cacert: Option<PathBuf>,
    /// Present the certificate in this PEM file to the source. Implies TLS.
    #[arg(long, value_name = "FILE")]
    from_cert: Option<PathBuf>,
    /// That certificate's private key, if it is in a separate file.
    #[arg(long, value_name = "FILE", requires = "from_cert")]
    from_key: Option<PathBuf>,
    /// Accept source certificates for this host name. Defaults to the host of --from.
    #[arg(long, value_name = "HOST")]
    from_tls_name: Option<String>,
}

/// How to connect to any server of the source.
#[derive(Clone)]
pub struct Access {
    tls: Option<Connector>,
    user: Option<String>,
    password: Option<String>,
}

impl Access {
    pub fn connect(&self, address: &str) -> Result<Client> {
        Client::connect_as(self.tls.as_ref(), address, self.user.clone(), self.password.as_deref(), TIMEOUT)
            .map_err(Error::source)
            .map_err(|error| match error {
                Error::Unavailable(why) => Error::Unavailable(with_source_flags(&why)),
                other => other,
            })
    }
}

impl SourceArguments {
    /// Returns the source's address from `--from`, and the credentials and TLS settings for connecting to it.
    pub fn resolve(&self) -> Result<(String, Access)> {
        let endpoint = Endpoint::parse_with_port(&self.from, self.password()?.as_deref(), DEFAULT_PORT)
            .map_err(|why| Error::Input(format!("--from: {why}")))?;
        let has_files = self.from_cacert.is_some() || self.from_cert.is_some();
        if has_files && endpoint.tls == Some(false) {
            return Err(Error::Input("--from-cacert and --from-cert need TLS; use a rediss:// URL".into()));
        }
        let tls = endpoint.tls.unwrap_or(has_files).then(|| self.connector(&endpoint.address)).transpose()?;
        let user = user_in_url(&self.from).or_else(|| self.from_user.clone());
        Ok((endpoint.address, Access { tls, user, password: endpoint.password }))
    }

    fn password(&self) -> Result<Option<String>> {
        let Some(path) = &self.from_password_file else { return Ok(self.from_password.clone()) };
        let unusable = |why| Error::Input(format!("--from-password-file {}: {why}", path.display()));
        read_secret(path).map(Some).map_err(unusable)
    }

    fn connector(&self, address: &str) -> Result<Connector> {
        let (ca, cert, key) = (self.from_cacert.as_deref(), self.from_cert.as_deref(), self.from_key.as_deref());
        let name = self.from_tls_name.as_deref().or(address.rsplit_once(':').map(|(host, _)| host));
        Connector::new(ConnectorOptions { ca, cert, key, name })
            .map_err(|error| Error::Input(with_source_flags(&error.to_string())))
    }
}

/// Rewrites the flags in a TLS error from the mesh's (`--cacert`) to the source's (`--from-cacert`).
fn with_source_flags(message: &str) -> String {
    let rename = |text: String, flag: &&str| text.replace(&format!("--{flag}"), &format!("--from-{flag}"));
    ["cacert", "cert", "key", "tls-name"].iter().fold(message.to_owned(), rename)
}
