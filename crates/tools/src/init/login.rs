//! Connects to the prepared hosts with the files of the mesh's directory.

use std::net::{TcpStream, ToSocketAddrs};
use std::time::Duration;

use keyval_client::{Client, ClientError, read_secret};
use keyval_tls::{Connector, ConnectorOptions};
use rustls::pki_types::CertificateDer;

use super::directory::{Directory, file};
use crate::config::ADMINISTRATOR;

const REPLY_TIMEOUT: Duration = Duration::from_secs(3);

pub(super) struct Login {
    tls: Connector,
    password: String,
    /// Present if the mesh has users, whose default one may lack permissions.
    administrator_password: Option<String>,
}

impl Login {
    pub fn read(directory: &Directory) -> Result<Self, String> {
        let [ca, certificate, key] =
            [file::CA, file::CLIENT_CERTIFICATE, file::CLIENT_KEY].map(|it| directory.path(it));
        let has_certificate = directory.has(file::CLIENT_CERTIFICATE);
        let options = ConnectorOptions {
            ca: Some(&ca),
            cert: has_certificate.then_some(&certificate),
            key: has_certificate.then_some(&key),
            name: None,
        };
        let secret = |name: &str| {
            let path = directory.path(name);
            read_secret(&path).map_err(|why| format!("{}: {why}", path.display()))
        };
        let has_users = directory.has(file::ADMINISTRATOR_PASSWORD);
        Ok(Self {
            tls: Connector::new(options).map_err(|error| error.to_string())?,
            password: secret(file::PASSWORD)?,
            administrator_password: has_users.then(|| secret(file::ADMINISTRATOR_PASSWORD)).transpose()?,
        })
    }

    /// Logs in as the default user.
    pub fn connect_with_password(&self, address: &str) -> Result<Client, ClientError> {
        Client::connect_as(Some(&self.tls), address, None, Some(&self.password), REPLY_TIMEOUT)
    }

    /// Logs in with all permissions.
    pub fn connect(&self, address: &str) -> Result<Client, ClientError> {
        let Some(password) = &self.administrator_password else { return self.connect_with_password(address) };
        match Client::connect_as(Some(&self.tls), address, Some(ADMINISTRATOR.into()), Some(password), REPLY_TIMEOUT) {
            // A node has no users until it is in a mesh. With the password, it tells why it is in none.
            Err(ClientError::Refused(why)) => {
                let mut client = self.connect_with_password(address).map_err(|_| ClientError::Refused(why.clone()))?;
                let status: serde_json::Value = client.json(&["MESH", "STATUS"])?;
                if status["mesh"].is_null() { Ok(client) } else { Err(ClientError::Refused(why)) }
            }
            other => other,
        }
    }

    /// The certificate that a node presents.
    pub fn certificate_at(&self, address: &str) -> std::io::Result<Option<CertificateDer<'static>>> {
        let reach = |address| TcpStream::connect_timeout(&address, REPLY_TIMEOUT).ok();
        let mut socket = address.to_socket_addrs()?.find_map(reach).ok_or(std::io::ErrorKind::HostUnreachable)?;
        socket.set_read_timeout(Some(REPLY_TIMEOUT))?;
        let mut session = self.tls.start(address)?;
        while session.is_handshaking() {
            session.complete_io(&mut socket)?;
        }
        Ok(session.peer_certificates().and_then(<[_]>::first).cloned())
    }
}
