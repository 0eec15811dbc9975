//! The address, credentials and TLS settings of the side that `--at` does not name.

use std::path::Path;
use std::time::Duration;

use keyval_client::{Client, ClientError, Endpoint, read_secret, user_in_url};
use keyval_tls::{Connector, ConnectorOptions};

const DEFAULT_PORT: u16 = 6379;

/// The values of a family of flags, such as `--from`, `--from-user` and `--from-cacert`.
pub struct LoginFlags<'a> {
    /// `from` or `to`.
    pub family: &'static str,
    pub url: &'a str,
    pub user: Option<&'a str>,
    pub password: Option<&'a str>,
    pub password_file: Option<&'a Path>,
    pub tls: ConnectorOptions<'a>,
}

/// How to connect to any server of one side.
#[derive(Clone)]
pub struct Login {
    tls: Option<Connector>,
    user: Option<String>,
    password: Option<String>,
}

impl Login {
    pub fn connect(&self, address: &str, timeout: Duration) -> Result<Client, ClientError> {
        Client::connect_as(self.tls.as_ref(), address, self.user.clone(), self.password.as_deref(), timeout)
    }
}

impl LoginFlags<'_> {
    /// Returns the address in the URL, and how to connect to it.
    pub fn resolve(&self) -> Result<(String, Login), String> {
        let family = self.family;
        let endpoint = Endpoint::parse_with_port(self.url, self.read_password()?.as_deref(), DEFAULT_PORT)
            .map_err(|why| format!("--{family}: {why}"))?;
        let has_files = self.tls.ca.is_some() || self.tls.cert.is_some();
        if has_files && endpoint.tls == Some(false) {
            return Err(format!("--{family}-cacert and --{family}-cert need TLS; use a rediss:// URL"));
        }
        let tls = endpoint.tls.unwrap_or(has_files).then(|| self.connector(&endpoint.address)).transpose()?;
        let user = user_in_url(self.url).or_else(|| self.user.map(str::to_owned));
        Ok((endpoint.address, Login { tls, user, password: endpoint.password }))
    }

    fn read_password(&self) -> Result<Option<String>, String> {
        let Some(path) = self.password_file else { return Ok(self.password.map(str::to_owned)) };
        read_secret(path).map(Some).map_err(|why| format!("--{}-password-file {}: {why}", self.family, path.display()))
    }

    fn connector(&self, address: &str) -> Result<Connector, String> {
        let ConnectorOptions { ca, cert, key, name } = self.tls;
        let name = name.or(address.rsplit_once(':').map(|(host, _)| host));
        Connector::new(ConnectorOptions { ca, cert, key, name })
            .map_err(|error| with_flags_of(self.family, &error.to_string()))
    }
}

/// Rewrites the flags in a TLS error from the mesh's (`--cacert`) to those of a family (`--from-cacert`).
pub fn with_flags_of(family: &str, message: &str) -> String {
    let rename = |text: String, flag: &&str| text.replace(&format!("--{flag}"), &format!("--{family}-{flag}"));
    ["cacert", "cert", "key", "tls-name"].iter().fold(message.to_owned(), rename)
}
