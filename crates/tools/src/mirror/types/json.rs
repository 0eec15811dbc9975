//! JSON documents: an element does not show where in its document it is. So the translator keeps all of them, and compares the document
//! before and after a patch.

use keyval_engine::keyspace::updates::Patch;
use keyval_engine::values::DataType;
use keyval_engine::values::json::{self, JsonType};

use super::{Header, Translator, Whole};
use crate::mirror::edit::Commands;

/// A head sends a smaller document whole.
const MIN_KEPT_BYTES: usize = 64 << 10;

#[derive(Default)]
pub struct Json {
    records: Whole,
    /// Whether the target has the document that the records make up.
    is_written: bool,
}

impl Translator for Json {
    fn translate(&mut self, patch: &Patch, _: &Header, commands: &mut Commands) {
        let old = self.is_written.then(|| JsonType::read(self.records.stored()));
        self.records.collect(patch);
        if patch.until.is_none() {
            let new = JsonType::read(self.records.stored());
            let changes = json::commands(&commands.key, old.as_ref().map(|old| &old.0[..]), &new.0);
            commands.extend(changes);
            self.is_written = true;
        }
    }

    fn can_patch(&self) -> bool {
        self.is_written
    }

    fn kept_bytes(&self) -> Option<usize> {
        Some(self.records.bytes()).filter(|bytes| *bytes >= MIN_KEPT_BYTES)
    }
}
