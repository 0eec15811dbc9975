//! Replies, as a tree that the server encodes.

use bytes::Bytes;

/// The protocol of a client. Search replies have a different shape in each.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// RESP2.
    Resp2,
    /// RESP3.
    Resp3,
}

/// A reply. One for RESP2 contains no `Map` and no `Double`.
#[derive(Clone, Debug, PartialEq)]
pub enum Reply {
    /// A missing value.
    Null,
    /// An integer.
    Integer(i64),
    /// A floating-point number.
    Double(f64),
    /// A bulk string.
    Bulk(Bytes),
    /// An array.
    Array(Vec<Reply>),
    /// A map, in order.
    Map(Vec<(Reply, Reply)>),
}

impl Reply {
    pub(crate) fn text(text: &'static str) -> Self {
        Self::Bulk(Bytes::from_static(text.as_bytes()))
    }

    pub(crate) fn count(count: u64) -> Self {
        Self::Integer(i64::try_from(count).unwrap_or(i64::MAX))
    }

    pub(crate) fn strings<'a>(strings: impl IntoIterator<Item = &'a Bytes>) -> Self {
        Self::Array(strings.into_iter().cloned().map(Self::Bulk).collect())
    }
}

impl Protocol {
    pub(crate) fn map(self, pairs: impl IntoIterator<Item = (Reply, Reply)>) -> Reply {
        match self {
            Self::Resp2 => Reply::Array(pairs.into_iter().flat_map(<[Reply; 2]>::from).collect()),
            Self::Resp3 => Reply::Map(pairs.into_iter().collect()),
        }
    }

    /// A map with fixed names.
    pub(crate) fn record(self, pairs: impl IntoIterator<Item = (&'static str, Reply)>) -> Reply {
        self.map(pairs.into_iter().map(|(name, value)| (Reply::text(name), value)))
    }

    pub(crate) fn double(self, number: f64) -> Reply {
        match self {
            Self::Resp2 => Reply::Bulk(number.to_string().into()),
            Self::Resp3 => Reply::Double(number),
        }
    }
}
