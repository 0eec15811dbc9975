//! Read-only access to the copies of any mesh in a database, for restoring a mesh whose nodes are gone.

use keyval_messages::chain::Change;
use keyval_types::{MeshId, RangeId};

use super::endpoint::Endpoint;
use super::error::Fault;
use super::reader::{self, Loaded, Readers, Selection, StoredMesh};
use super::{schema, url};
use crate::archive::ArchiveError;

/// A read-only client of an archive database. It needs only the `SELECT` privilege, and works on a standby.
pub struct Database {
    endpoint: Endpoint,
    readers: Readers,
}

impl Database {
    /// Whether the text is a PostgreSQL URL.
    pub fn is_url(text: &str) -> bool {
        url::is_url(text)
    }

    /// Parses the URL and reads the certificates that it names, without connecting.
    ///
    /// # Errors
    /// When the URL is invalid, or a certificate cannot be read.
    pub fn new(url: &str) -> Result<Self, String> {
        Ok(Self { endpoint: Endpoint::new(url)?, readers: Readers::default() })
    }

    /// The server and database, without credentials.
    pub fn place(&self) -> &str {
        self.endpoint.place()
    }

    /// All meshes, the most recently written first.
    pub fn meshes(&self) -> Result<Vec<StoredMesh>, ArchiveError> {
        self.readers.snapshot(&self.endpoint, |transaction| match schema::format(transaction)? {
            0 => Err(Fault::NoTables),
            1 => Err(Fault::OtherFormat(1)),
            _ => reader::meshes(transaction, ""),
        })
    }

    /// Reads the newest intact whole copy of a range.
    pub fn read(
        &self,
        mesh: MeshId,
        range: RangeId,
        each: &mut dyn FnMut(Vec<Change>),
    ) -> Result<Loaded, ArchiveError> {
        let selection = Selection::OfMesh { mesh: &mesh.to_string(), after: None };
        self.readers.snapshot(&self.endpoint, |transaction| reader::read(transaction, range, selection, each))
    }
}
