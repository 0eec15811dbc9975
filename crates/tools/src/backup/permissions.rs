//! Asks a mesh whether the tool's user may run a command, without running it.

use bytes::Bytes;
use keyval_messages::client::Reply;

use super::connection::Connection;
use super::{Failure, state};

pub struct Permissions<'a> {
    connection: &'a mut Connection,
    /// None if the user may not ask.
    login: Option<Bytes>,
}

impl<'a> Permissions<'a> {
    pub fn of(connection: &'a mut Connection) -> Result<Self, Failure> {
        let login = match state::try_call(connection, &["ACL", "WHOAMI"])? {
            Ok(Reply::Bulk(name)) => Some(name),
            _ => None,
        };
        Ok(Self { connection, login })
    }

    /// Fails if the mesh would deny the command. Without `+acl|dryrun`, every command passes.
    pub fn check(&mut self, database: u64, command: &[Bytes]) -> Result<(), Failure> {
        let Some(login) = &self.login else { return Ok(()) };
        let question = [&["ACL".into(), "DRYRUN".into(), login.clone()], command].concat();
        let denial = match self.connection.try_call_in(database, &question)? {
            Ok(Reply::Bulk(denial)) => String::from_utf8_lossy(&denial).into_owned(),
            Ok(Reply::Verbatim(denial)) => denial,
            _ => return Ok(()),
        };
        Err(Failure::Input(format!("{denial}. Nothing was restored")))
    }
}
