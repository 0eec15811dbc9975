//! The one list of data types. [`Kind`], [`Value`] and every dispatch on a type are generated from it.

use serde::Serialize;

use super::{DataType, Descriptor};

/// Converts between a type's content and its variant of [`Value`].
pub(super) trait Variant: DataType {
    fn to_value(content: Self::Content) -> Value;
    fn from_value(value: Value) -> Option<Self::Content>;
    fn in_value(value: &Value) -> Option<&Self::Content>;
}

/// `$d` is a dollar sign, which the macros that this one defines cannot spell otherwise.
macro_rules! register {
    ($d:tt $($(#[$doc:meta])* $name:ident = $code:literal => $ty:ty,)+) => {
        /// The data type of a key. Its discriminant is its stored code.
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
        pub enum Kind {
            $($(#[$doc])* $name = $code,)+
        }

        /// A value of any data type as plain data, or some consecutive items of one. It serializes as the `value` of an export.
        #[derive(Clone, Debug, PartialEq, Serialize)]
        #[serde(untagged)]
        pub enum Value {
            $($(#[$doc])* $name(<$ty as DataType>::Content),)+
        }

        const COUNT: usize = [$(Kind::$name),+].len();

        impl Kind {
            /// Every data type, in the order of registration.
            pub const LISTED: [Self; COUNT] = [$(Self::$name),+];

            /// The facts about this type.
            #[inline]
            pub const fn descriptor(self) -> &'static Descriptor {
                match self {
                    $(Self::$name => &<$ty as DataType>::DESCRIPTOR,)+
                }
            }
        }

        impl Value {
            /// The value's data type.
            pub fn kind(&self) -> Kind {
                match self {
                    $(Self::$name(_) => Kind::$name,)+
                }
            }
        }

        $(impl Variant for $ty {
            fn to_value(content: Self::Content) -> Value {
                Value::$name(content)
            }

            fn from_value(value: Value) -> Option<Self::Content> {
                if let Value::$name(content) = value { Some(content) } else { None }
            }

            fn in_value(value: &Value) -> Option<&Self::Content> {
                if let Value::$name(content) = value { Some(content) } else { None }
            }
        })+

        /// `with_type!(kind, T => body)` evaluates `body` with `T` as the [`DataType`] of a [`Kind`].
        macro_rules! with_type {
            ($d kind:expr, $d alias:ident => $d body:expr) => {
                match $d kind {
                    $(Kind::$name => {
                        type $d alias = $ty;
                        $d body
                    })+
                }
            };
        }

        /// `with_content!(value, T, content => body)` does the same for a [`Value`], and binds its content.
        macro_rules! with_content {
            ($d value:expr, $d alias:ident, $d content:ident => $d body:expr) => {
                match $d value {
                    $(Value::$name($d content) => {
                        #[allow(dead_code, reason = "some bodies need only the content")]
                        type $d alias = $ty;
                        $d body
                    })+
                }
            };
        }

        pub(super) use with_content;
        pub(super) use with_type;
    };
}

// A code is stored with every collection, and nodes send each other positions in this list. So add a type at the end, with the
// next code.
register! { $
    /// A plain string, or a long string that is stored as a collection of blocks.
    String = 0 => crate::values::string::StringType,
    /// A Redis hash, as created by `HSET`.
    Hash = 4 => crate::values::hash::HashType,
    /// A Redis list, as created by `LPUSH`.
    List = 1 => crate::values::list::ListType,
    /// A Redis set, as created by `SADD`.
    Set = 2 => crate::values::set::SetType,
    /// A Redis sorted set, as created by `ZADD`.
    SortedSet = 3 => crate::values::sorted_set::SortedSetType,
    /// A Redis stream, as created by `XADD`.
    Stream = 5 => crate::values::stream::StreamType,
    /// A JSON document, as created by `JSON.SET`.
    Json = 6 => crate::values::json::JsonType,
    /// A Bloom filter, as created by `BF.ADD`.
    Bloom = 7 => crate::values::bloom::BloomType,
}

const _: () = assert!(Kind::ALL.len() <= 16, "the id of a collection has four bits for the code of its type");

impl Kind {
    /// Every data type, indexed by its stored code. A gap in the codes does not compile.
    pub const ALL: [Self; COUNT] = {
        let (mut all, mut index) = (Self::LISTED, 0);
        while index < COUNT {
            all[Self::LISTED[index] as usize] = Self::LISTED[index];
            index += 1;
        }
        all
    };

    /// The name that `TYPE` replies with.
    pub fn name(self) -> &'static str {
        self.descriptor().name
    }

    /// The type with exactly this name.
    pub fn named(name: &str) -> Option<Self> {
        Self::LISTED.into_iter().find(|kind| kind.name() == name)
    }
}
