//! The fallback for any type: collects the whole value in memory, and writes it with `RESTORE`.

use bytes::Bytes;
use keyval_engine::commands::execute;
use keyval_engine::keyspace::Keyspace;
use keyval_engine::keyspace::updates::Patch;
use keyval_messages::chain::{Change, Value};
use keyval_messages::client::Reply;
use keyval_types::Now;

use super::{Header, KEY, Translator};
use crate::mirror::edit::Commands;

#[derive(Default)]
pub struct Whole(Keyspace);

impl Whole {
    /// Adds the `RESTORE` of the collection that has this key record, and the elements that were collected.
    pub fn restore(&mut self, record: &Value, expires_ms: Option<u64>, commands: &mut Commands) {
        let key = Bytes::from_static(KEY);
        self.0.apply(&Change::PutCollection(key.clone(), Value { data: record.data.clone(), expires_ms: None }));
        // At time zero no field has expired. The target drops those that have by its own clock.
        let payload = match execute(&mut self.0, Now::default(), &[Bytes::from_static(b"DUMP"), key]).reply {
            Reply::Bulk(payload) => payload,
            // The target refuses this, which names the key to the user.
            _ => Bytes::new(),
        };
        let expiry = expires_ms.unwrap_or(0).to_string();
        commands.push_text("RESTORE", &[expiry.as_bytes(), &payload], "REPLACE ABSTTL");
    }
}

impl Translator for Whole {
    fn translate(&mut self, patch: &Patch, _: &Header, commands: &mut Commands) {
        for element in patch.elements() {
            let key = Bytes::from([&patch.prefix[..], &element.subkey[..]].concat());
            self.0.apply(&match &element.value {
                Some(value) => Change::PutElement(key, value.clone()),
                None => Change::DeleteElement(key),
            });
        }
        if patch.until.is_none() {
            self.restore(&patch.header, None, commands);
        }
    }

    fn can_patch(&self) -> bool {
        false
    }
}
