//! The facts about a data type.

use keyval_types::KeyspaceEvents;
use serde::Serialize;

use crate::rdb::ModuleId;

/// The facts about a data type. No field has a default, so that a new type decides each.
#[derive(Clone, Copy, Debug)]
pub struct Descriptor {
    /// What `TYPE` replies, `SCAN` filters by and exports record. Digests include it.
    pub name: &'static str,
    /// How the keyspace orders its elements. This is part of the stored format.
    pub order: Order,
    /// Whether a key stays when it has no element left.
    pub keeps_empty: bool,
    /// Whether the first byte string of each [`Item`](super::Item) is a name that no other item of the value has.
    pub has_named_items: bool,
    /// Whether a named item can expire by itself.
    pub has_expiring_items: bool,
    /// Whether a value is one tree. Its elements then mean nothing alone, and its text may be longer than the longest string.
    pub is_document: bool,
    /// The class of its keyspace notifications.
    pub events: KeyspaceEvents,
    /// The type bytes of its RDB encodings.
    pub rdb_tags: &'static [u8],
    /// The module types under which RDB files hold it, in each version that it can read.
    pub rdb_modules: &'static [ModuleId],
    /// The command that takes a key and replies with its length. A type without one can name `EXISTS`.
    pub length_command: &'static str,
    /// How many more bytes an element of a large collection takes in keyval than in Valkey (docs/internals/benchmarks.md).
    pub extra_element_bytes: u64,
    /// How the console shows it.
    pub view: View,
}

/// How the keyspace orders the elements of a collection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Order {
    /// By subkey, so that ranges of subkeys can be read.
    Subkey,
    /// By subkey, which is a list position. A large collection stores these in chunks.
    Position,
    /// By insertion while the collection is packed, and then by the subkey's hash.
    Hash,
    /// By value, which is an encoded score, and then by subkey.
    Score,
}

/// How the console shows a value. The web page receives the fields that are serialized.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct View {
    /// What the length counts, in the singular and the plural.
    pub nouns: [&'static str; 2],
    /// One column for each cell of a row. Without columns, the value is shown as text.
    pub columns: &'static [Column],
    /// How the value is read.
    #[serde(skip)]
    pub pager: Pager,
    /// The command that lists a key's consumer groups, without the key.
    #[serde(skip)]
    pub groups_command: Option<[&'static str; 2]>,
}

/// The title and the style of a column in the console.
#[derive(Clone, Copy, Debug, Serialize)]
pub struct Column(pub &'static str, pub ColumnStyle);

/// How the console shows the cells of a column.
#[derive(Clone, Copy, Debug, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum ColumnStyle {
    /// A position or an ID.
    Index,
    /// Short text that identifies the row.
    Name,
    /// Text of any length.
    Text,
    /// A number.
    Number,
    /// Milliseconds. The column is left out if no row has the cell.
    Duration,
    /// This cell and all that follow are names and values, alternating.
    Pairs,
}

/// The commands with which the console reads a page of a value. It is a client, so that the user's permissions apply.
#[derive(Clone, Copy, Debug)]
pub enum Pager {
    /// Text by byte offsets, with a command like `GETRANGE`.
    Bytes(&'static str),
    /// Text that a command returns only whole.
    Document(&'static str),
    /// Rows by cursor.
    Scan {
        /// A command like `HSCAN`.
        command: &'static str,
        /// The number of strings in a row.
        width: usize,
        /// A command like `HPTTL`, whose replies add a cell to the rows that expire.
        ttl_command: Option<&'static str>,
    },
    /// Rows by index, which is their first cell.
    Index {
        /// A command like `LRANGE`.
        command: &'static str,
        /// Options that each add a string to every element, like `WITHSCORES`.
        options: &'static [&'static str],
    },
    /// Rows by descending ID, with a command like `XREVRANGE`.
    Entries(&'static str),
    /// One page of names and values, which a command returns alternating.
    Facts(&'static str),
}
