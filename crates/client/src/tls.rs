//! The TLS flags of the tools. A tool talks to one mesh, so they apply to every connection of the process.

use std::path::Path;
use std::sync::{PoisonError, RwLock};

use clap::Args;
use keyval_tls::{Connector, ConnectorOptions};

use crate::address::split_list;
use crate::choice::first_to_answer;
use crate::secret::variable;
use crate::{Endpoint, password_or_file};

static CONNECTOR: RwLock<Option<Connector>> = RwLock::new(None);

/// The connector of this process, if it uses TLS.
pub(crate) fn connector() -> Option<Connector> {
    CONNECTOR.read().unwrap_or_else(PoisonError::into_inner).clone()
}

/// The TLS flags, named as in `valkey-cli`.
#[derive(Clone, Debug, Default, Args)]
pub struct TlsArguments {
    /// Connect with TLS. Implied by a rediss:// URL, --cacert and --cert.
    #[arg(long, global = true)]
    tls: bool,
    /// Trust the CA certificates in this PEM file instead of the system's.
    #[arg(long = "cacert", value_name = "FILE", global = true, hide_env_values = true)]
    #[arg(env = variable(["KEYVAL__TLS__CA", "KEYVAL_TLS_CA"]))]
    tls_ca: Option<String>,
    /// Present the certificate in this PEM file.
    #[arg(long = "cert", value_name = "FILE", global = true, hide_env_values = true)]
    #[arg(env = variable(["KEYVAL__TLS__CERT", "KEYVAL_TLS_CERT"]))]
    tls_cert: Option<String>,
    /// The certificate's private key, if it is in a separate file.
    #[arg(long = "key", value_name = "FILE", global = true, hide_env_values = true)]
    #[arg(env = variable(["KEYVAL__TLS__KEY", "KEYVAL_TLS_KEY"]))]
    tls_key: Option<String>,
    /// Accept node certificates for this host name. Defaults to the host of --at.
    #[arg(long, value_name = "HOST", global = true)]
    tls_name: Option<String>,
}

impl TlsArguments {
    /// Parses `--at`, and turns TLS on or off for this process. The scheme of a URL overrides the certificate flags.
    /// Of a list of nodes, it returns the first that answers.
    ///
    /// # Errors
    /// When the address is invalid, or a file cannot be used.
    pub fn connect_to(&self, at: &str, password: Option<&str>) -> Result<Endpoint, String> {
        let password = password_or_file(password)?;
        let mut candidates = Vec::new();
        for entry in split_list(at) {
            let endpoint = Endpoint::parse(&entry, password.as_deref())?;
            let host = endpoint.address.rsplit_once(':').map(|(host, _)| host);
            let connector = self.connector(self.tls || endpoint.tls.unwrap_or(self.has_files()), host)?;
            candidates.push((endpoint, connector));
        }
        let chosen = first_to_answer(&candidates);
        let (endpoint, connector) = candidates.swap_remove(chosen);
        *CONNECTOR.write().unwrap_or_else(PoisonError::into_inner) = connector;
        Ok(endpoint)
    }

    /// Turns TLS on or off for this process, for nodes on this machine.
    ///
    /// # Errors
    /// When a file cannot be used.
    pub fn connect_locally(&self) -> Result<(), String> {
        *CONNECTOR.write().unwrap_or_else(PoisonError::into_inner) =
            self.connector(self.tls || self.has_files(), None)?;
        Ok(())
    }

    /// The settings that give these files to a node that the tool starts.
    ///
    /// # Errors
    /// When TLS is requested without a certificate.
    pub fn node_settings(&self) -> Result<Vec<(String, String)>, String> {
        if self.tls && path(&self.tls_cert).is_none() {
            return Err("the nodes need a certificate for TLS: pass --cert and --key".into());
        }
        let files = [("tls.cert", &self.tls_cert), ("tls.key", &self.tls_key), ("tls.ca", &self.tls_ca)];
        Ok(files.into_iter().filter_map(|(key, file)| Some((key.to_owned(), file.clone()?))).collect())
    }

    /// The flags as they would be typed, each before its value.
    pub fn to_flags(&self) -> Vec<&str> {
        let values = [
            ("--cacert", &self.tls_ca),
            ("--cert", &self.tls_cert),
            ("--key", &self.tls_key),
            ("--tls-name", &self.tls_name),
        ];
        let given = values.into_iter().filter_map(|(flag, value)| Some([flag, value.as_deref()?]));
        self.tls.then_some("--tls").into_iter().chain(given.flatten()).collect()
    }

    fn has_files(&self) -> bool {
        path(&self.tls_ca).or(path(&self.tls_cert)).is_some()
    }

    fn connector(&self, is_on: bool, host: Option<&str>) -> Result<Option<Connector>, String> {
        let (ca, cert, key) = (path(&self.tls_ca), path(&self.tls_cert), path(&self.tls_key));
        let options = ConnectorOptions { ca, cert, key, name: self.tls_name.as_deref().or(host) };
        is_on.then(|| Connector::new(options)).transpose().map_err(|error| error.to_string())
    }
}

/// An empty variable counts as unset, as it does for a node.
fn path(flag: &Option<String>) -> Option<&Path> {
    flag.as_deref().map(str::trim).filter(|text| !text.is_empty()).map(Path::new)
}
