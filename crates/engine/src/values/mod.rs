//! The data types, as encodings of subkeys, values and metadata on top of collections. Nothing here knows of RESP.

pub mod bitmap;
pub mod geo;
pub mod hyperloglog;
pub mod lcs;
pub mod list;
pub mod score;
pub mod sorted_set;
pub mod stream;
pub mod string;
