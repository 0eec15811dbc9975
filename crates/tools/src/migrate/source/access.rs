//! The address, credentials and TLS settings of the source.

use std::path::PathBuf;
use std::time::Duration;

use clap::Args;
use keyval_client::Client;
use keyval_tls::ConnectorOptions;

use crate::migrate::{Error, Result};
use crate::transfer::login::{Login, LoginFlags, with_flags_of};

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
pub struct Access(Login);

impl Access {
    pub fn connect(&self, address: &str) -> Result<Client> {
        self.0.connect(address, TIMEOUT).map_err(|error| match Error::source(error) {
            Error::Unavailable(why) => Error::Unavailable(with_flags_of("from", &why)),
            other => other,
        })
    }
}

impl SourceArguments {
    /// Returns the source's address from `--from`, and the credentials and TLS settings for connecting to it.
    pub fn resolve(&self) -> Result<(String, Access)> {
        let (ca, cert, key) = (self.from_cacert.as_deref(), self.from_cert.as_deref(), self.from_key.as_deref());
        let flags = LoginFlags {
            family: "from",
            url: &self.from,
            user: self.from_user.as_deref(),
            password: self.from_password.as_deref(),
            password_file: self.from_password_file.as_deref(),
            tls: ConnectorOptions { ca, cert, key, name: self.from_tls_name.as_deref() },
        };
        let (address, login) = flags.resolve().map_err(Error::Input)?;
        Ok((address, Access(login)))
    }
}
