//! Why a database operation failed.

use std::error::Error;
use std::time::Duration;

use tokio_postgres::error::SqlState;

use super::schema::FORMAT;
use crate::archive::ArchiveError;

#[derive(Debug, thiserror::Error)]
pub enum Fault {
    /// The request contradicts what is stored. This is the only fault after which the connection is still usable.
    #[error(transparent)]
    Refused(ArchiveError),
    #[error("the tables have format {0}")]
    OtherFormat(u64),
    #[error("it has no keyval tables")]
    NoTables,
    #[error("{0}")]
    Connect(String),
    #[error("the server has not responded for {0:?}")]
    Silent(Duration),
    #[error("{}", describe(.0))]
    Server(#[from] tokio_postgres::Error),
}

impl Fault {
    pub fn has_code(&self, code: &SqlState) -> bool {
        matches!(self, Self::Server(error) if error.code() == Some(code))
    }

    /// Whether the operation might succeed if it is given more time.
    pub fn is_timeout(&self) -> bool {
        matches!(self, Self::Silent(_)) || self.has_code(&SqlState::QUERY_CANCELED)
    }

    pub fn breaks_connection(&self) -> bool {
        !matches!(self, Self::Refused(_))
    }

    /// Converts this fault into an `ArchiveError` that names the database at `place`.
    pub fn at(self, place: &str) -> ArchiveError {
        match self {
            Self::Refused(error) => error,
            Self::OtherFormat(found) => ArchiveError::OtherFormat { place: place.into(), found, known: FORMAT },
            fault => ArchiveError::Unavailable { place: place.into(), cause: fault.to_string() },
        }
    }
}

/// The server's message, or else the driver's message with its cause.
pub fn describe(error: &tokio_postgres::Error) -> String {
    match (error.as_db_error(), error.source()) {
        (Some(reply), _) => reply.message().to_owned(),
        (None, Some(source)) => format!("{error}: {source}"),
        (None, None) => error.to_string(),
    }
}
