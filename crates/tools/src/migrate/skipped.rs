//! The keys that `--skip-unsupported` leaves out of a migration.
//!
//! The mesh lacks such a key, so no command on it is replayed. Instead the key is read again after
//! each write, which also notices when it is deleted or gets a value that keyval supports.

use std::collections::BTreeSet;

use bytes::Bytes;
use keyval_engine::rdb::{DecodeError, Value};
use keyval_os::output::complain;

use super::source::Dump;
use super::{Error, Result};
use crate::backup::scalars::Blob;

#[derive(Default)]
pub struct Skipped {
    pub is_allowed: bool,
    /// Each with the number of its database in the source.
    keys: BTreeSet<(u64, Bytes)>,
}

impl Skipped {
    pub fn contains(&self, key: &(u64, Bytes)) -> bool {
        self.keys.contains(key)
    }

    pub fn insert(&mut self, key: (u64, Bytes)) {
        // Without the flag, an unsupported key has either expired or stops the migration.
        if self.is_allowed {
            self.keys.insert(key);
        }
    }

    pub fn keys(&self) -> impl Iterator<Item = &(u64, Bytes)> {
        self.keys.iter()
    }

    pub fn clear(&mut self) {
        self.keys.clear();
    }

    /// The keys as the object of a sentence, if there are any.
    pub fn description(&self) -> Option<String> {
        (!self.keys.is_empty()).then(|| format!("the {} skipped keys", self.keys.len()))
    }

    /// The value that the mesh should have for a dump. None if the source lacks the key, or if it is skipped.
    pub fn decode(&mut self, database: u64, dump: &Dump) -> Result<Option<Value>> {
        let key = (database, dump.name.clone());
        match dump.decode() {
            Ok(value) => {
                self.keys.remove(&key);
                Ok(value)
            }
            Err(why) if why.is_damage() => Err(Error::key(database, &dump.name, why)),
            Err(why) if self.is_allowed => {
                self.add(key, why);
                Ok(None)
            }
            Err(why) => Err(Error::key(database, &dump.name, format_args!("{why}; see --skip-unsupported"))),
        }
    }

    fn add(&mut self, (database, name): (u64, Bytes), why: DecodeError) {
        if self.keys.insert((database, Bytes::copy_from_slice(&name))) {
            complain(format_args!("skipped: the key {} of database {database}: {why}", Blob(name)));
        }
    }

    pub fn report(&self) {
        if !self.keys.is_empty() {
            complain(format_args!("warning: {} unsupported keys were skipped", self.keys.len()));
        }
    }
}
