//! The fallback for any type: collects the whole value in memory, and writes it at once.

use bytes::Bytes;
use keyval_engine::keyspace::Keyspace;
use keyval_engine::keyspace::updates::Patch;
use keyval_engine::rdb::{self, Version};
use keyval_engine::values::StoredValue;
use keyval_messages::chain::{Change, Value};

use super::{Header, KEY, Translator};
use crate::mirror::edit::Commands;

#[derive(Default)]
pub struct Whole(Keyspace);

impl Whole {
    /// Applies a patch to the value in memory. The value can be read once the patch is the last of its copy.
    pub fn collect(&mut self, patch: &Patch) {
        for element in patch.elements() {
            let key = Bytes::from([&patch.prefix[..], &element.subkey[..]].concat());
            self.0.apply(&match &element.value {
                Some(value) => Change::PutElement(key, value.clone()),
                None => Change::DeleteElement(key),
            });
        }
        self.set_record(&patch.header);
    }

    pub fn set_record(&mut self, record: &Value) {
        let record = Value { data: record.data.clone(), expires_ms: None };
        self.0.apply(&Change::PutCollection(Bytes::from_static(KEY), record));
    }

    pub fn stored(&self) -> StoredValue<'_> {
        StoredValue::of(&self.0, self.0.peek(KEY).expect("the key's record was set"))
    }

    /// The memory that the value takes.
    pub fn bytes(&self) -> usize {
        self.0.bytes()
    }

    /// Adds the commands that replace the key.
    ///
    /// What not every target can hold is written with its own commands, because a target names the one that it lacks, while `RESTORE`
    /// calls the payload damaged or drops a part of it. A payload would also have all the zeros of a sparse Bloom filter.
    pub fn write(&self, expires_ms: Option<u64>, commands: &mut Commands) {
        let stored = self.stored();
        let payload =
            (commands.may_restore && stored.kind().descriptor().rdb_modules.is_empty()).then(|| stored.dump());
        match payload.filter(|payload| !rdb::payload_version(payload).is_some_and(Version::is_redis_only)) {
            Some(payload) => {
                let expiry = expires_ms.unwrap_or(0).to_string();
                commands.push_text("RESTORE", &[expiry.as_bytes(), &payload], "REPLACE ABSTTL");
            }
            None => {
                let (value, key) = (stored.to_value(), commands.key.clone());
                commands.push("UNLINK", &[]);
                commands.extend(value.rebuild(key));
                if expires_ms.is_some() {
                    commands.set_expiry(expires_ms);
                }
            }
        }
    }
}

impl Translator for Whole {
    fn translate(&mut self, patch: &Patch, _: &Header, commands: &mut Commands) {
        self.collect(patch);
        if patch.until.is_none() {
            self.write(None, commands);
        }
    }

    fn can_patch(&self) -> bool {
        false
    }
}
