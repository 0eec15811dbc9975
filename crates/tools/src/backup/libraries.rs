//! The function libraries of a mesh. Backups and exports hold their sources.

use bytes::Bytes;
use keyval_client::ClientError;
use keyval_dictionary::scripts::LIBRARIES;
use keyval_engine::rdb;
use keyval_messages::client::Reply;
use serde::{Deserialize, Serialize};

use super::Failure;
use super::connection::Connection;
use super::scalars::parse_hex;

/// The libraries in a manifest. In JSON they are the payload of `FUNCTION DUMP` in hexadecimal, which has a checksum.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Libraries(pub Vec<Bytes>);

impl Libraries {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }
}

impl From<Libraries> for String {
    fn from(libraries: Libraries) -> Self {
        hex::encode(rdb::encode_libraries(&libraries.0))
    }
}

impl TryFrom<String> for Libraries {
    type Error = String;

    fn try_from(text: String) -> Result<Self, String> {
        let sources = parse_hex(&text).and_then(|dump| rdb::decode_libraries(&dump, LIBRARIES.bytes).ok());
        sources.map(Self).ok_or_else(|| "the function libraries are damaged".into())
    }
}

/// The source of every library.
pub fn fetch(connection: &mut Connection) -> Result<Vec<Bytes>, Failure> {
    match connection.call_with_retry(&["FUNCTION", "DUMP"]) {
        Ok(Reply::Bulk(dump)) => {
            rdb::decode_libraries(&dump, LIBRARIES.bytes).map_err(|error| Failure::BadReply(error.to_string()))
        }
        Ok(other) => Err(Failure::BadReply(format!("{other:?}"))),
        Err(Failure::Mesh(ClientError::Refused(why))) if predates_functions(&why) => Ok(Vec::new()),
        Err(failure) => Err(failure),
    }
}

fn predates_functions(refusal: &str) -> bool {
    refusal.starts_with("ERR unknown command") || refusal.contains("feature level")
}

/// Loads libraries in one step, replacing those of the same names.
pub fn load(connection: &mut Connection, sources: &[Bytes]) -> Result<(), Failure> {
    if !sources.is_empty() {
        let dump = rdb::encode_libraries(sources);
        connection.call_with_retry(&[&b"FUNCTION"[..], b"RESTORE", &dump, b"REPLACE"])?;
    }
    Ok(())
}

/// Extracts a library's name from its code, which starts with a line like `#!lua name=mylib`.
pub fn name(code: &Bytes) -> Bytes {
    let is_name = |word: &&[u8]| word.get(..5).is_some_and(|start| start.eq_ignore_ascii_case(b"name="));
    let word = code.split(u8::is_ascii_whitespace).find(is_name).map_or(&[][..], |word| &word[5..]);
    word.iter().copied().filter(|byte| !b"\"'".contains(byte)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_changed_digit_in_the_manifest_is_noticed() {
        let libraries = Libraries(vec!["#!lua name=a".into(), "#!lua name=b".into()]);
        let text = String::from(libraries.clone());
        assert_eq!(Libraries::try_from(text.clone()), Ok(libraries));
        assert!(Libraries::try_from(text.replace("3d62", "3d63")).is_err());
    }
}
