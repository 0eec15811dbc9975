//! Turns the changed elements of a large collection into commands, with one file for each data type.
//!
//! A type needs no entry here. Without one it gets [`Whole`], which copies the key again after each change.

mod bloom;
mod hash;
mod json;
mod list;
mod set;
mod sorted_set;
mod stream;
mod string;
mod whole;

use keyval_engine::keyspace::updates::Patch;
use keyval_engine::keyspace::{Collection, Keyspace, Kind};
use keyval_messages::chain::{ChangeRef, DataRef, Value};

pub use self::whole::Whole;
use super::edit::Commands;

/// The name of the only key in a keyspace that serves to decode a value.
const KEY: &[u8] = b"key";

/// Translates the patches of one collection in their order: a single one or all those of a copy, and later ones while it is kept.
pub trait Translator {
    /// Adds the commands that apply a patch. The key is absent if the patch is new. The caller sets the key's expiry.
    fn translate(&mut self, patch: &Patch, header: &Header, commands: &mut Commands);

    /// Whether it can translate a patch of a collection that the target has.
    fn can_patch(&self) -> bool {
        true
    }

    /// The memory that it takes, if it should be kept for the collection's next patch.
    fn kept_bytes(&self) -> Option<usize> {
        None
    }
}

pub fn translator(kind: Kind) -> Box<dyn Translator> {
    match kind {
        Kind::String => Box::new(string::Blocks),
        Kind::List => Box::new(list::List),
        Kind::Set => Box::new(set::Set),
        Kind::SortedSet => Box::new(sorted_set::SortedSet),
        Kind::Hash => Box::new(hash::Hash),
        Kind::Stream => Box::<stream::Stream>::default(),
        Kind::Json => Box::<json::Json>::default(),
        Kind::Bloom => Box::<bloom::Bloom>::default(),
        #[allow(unreachable_patterns, reason = "a new data type needs no translator")]
        _ => Box::<Whole>::default(),
    }
}

/// Adds the commands that replace a key with a packed collection of any type.
pub fn restore_packed(value: &Value, commands: &mut Commands) {
    let mut whole = Whole::default();
    whole.set_record(value);
    whole.write(value.expires_ms, commands);
}

/// The type and metadata of a large collection, without its elements.
pub struct Header(Keyspace);

impl Header {
    pub fn new(record: &Value) -> Self {
        let mut keyspace = Keyspace::new();
        keyspace.apply(ChangeRef::PutCollection(KEY, DataRef::Among(&record.data), None));
        Self(keyspace)
    }

    pub fn collection(&self) -> Collection<'_> {
        self.0.peek(KEY).and_then(|entry| self.0.collection(entry)).expect("the key holds a collection")
    }

    pub fn kind(&self) -> Kind {
        self.collection().kind()
    }
}

/// The subkeys of the elements that do not exist any more.
fn removed(patch: &Patch) -> Vec<&[u8]> {
    patch.elements().filter(|element| element.value.is_none()).map(|element| &element.subkey[..]).collect()
}

/// The subkeys and values of the elements that exist.
fn present(patch: &Patch) -> impl Iterator<Item = (&[u8], &Value)> {
    patch.elements().filter_map(|element| Some((&element.subkey[..], element.value.as_ref()?)))
}
