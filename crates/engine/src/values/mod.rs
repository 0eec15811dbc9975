//! The data types, as encodings of subkeys, values and metadata on top of collections. Their commands are in `commands`.
//!
//! Each type has a folder with one implementation of [`DataType`], and one line in `registry.rs`. Code that works on keys of any
//! type does not match on types: it asks the type's [`Descriptor`], a [`StoredValue`] or a [`Value`].

pub mod bitmap;
pub mod bloom;
mod content;
mod data_type;
mod descriptor;
mod digest;
pub mod geo;
pub mod hash;
pub mod hyperloglog;
pub mod json;
pub mod lcs;
pub mod list;
pub mod rebuild;
mod registry;
pub mod scalars;
pub mod score;
pub mod set;
pub mod sorted_set;
mod stored;
pub mod stream;
pub mod string;
#[cfg(test)]
mod tests;
mod value;

pub use content::{Content, Item};
pub use data_type::DataType;
pub use descriptor::{Column, ColumnStyle, Descriptor, Order, Pager, View};
pub use digest::Digest;
pub use registry::{Kind, Value};
pub use stored::StoredValue;
pub use value::{EncodedValue, PartChecker};
