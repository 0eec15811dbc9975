//! Paths, in Redis's dialect of JSONPath. The crates for JSONPath need a whole document as a tree, and know only RFC 9535.
//!
//! Where the RFC and Redis agree, so does this module. docs/differences/json.md has the cases in
//! which it follows the RFC against Redis.
//!
//! A path that does not begin with `$.` or `$[`, and is not `$`, is a *legacy* path. It selects the same values as it would after a
//! `$`, but a command replies for one of them instead of all.

mod parse;
mod pattern;
mod search;

use std::borrow::Cow;

pub use self::search::{Addition, Location, Search};

/// A parsed path.
#[derive(Debug)]
pub struct Path<'p> {
    segments: Vec<Segment<'p>>,
    pub is_legacy: bool,
}

impl Path<'_> {
    pub fn is_root(&self) -> bool {
        self.segments.is_empty()
    }
}

#[derive(Debug)]
struct Segment<'p> {
    /// After `..`, the selector also applies to every value below the current one.
    descends: bool,
    selector: Selector<'p>,
}

#[derive(Debug)]
enum Selector<'p> {
    Name(Cow<'p, [u8]>),
    /// Counted from the end if negative, as the bounds of a slice are.
    Index(i64),
    Slice {
        start: i64,
        end: i64,
        step: usize,
    },
    Wildcard,
    Union(Vec<Self>),
    Filter(Box<Filter<'p>>),
}

#[derive(Debug)]
enum Filter<'p> {
    Any(Vec<Self>),
    All(Vec<Self>),
    Not(Box<Self>),
    Exists(Term<'p>),
    Compare(Term<'p>, Operator, Term<'p>),
}

#[derive(Debug)]
enum Term<'p> {
    /// An encoded node.
    Literal(Vec<u8>),
    /// After `@`.
    Current(Vec<Segment<'p>>),
    /// After `$`.
    Root(Vec<Segment<'p>>),
}

#[derive(Clone, Copy, Debug)]
enum Operator {
    Equal,
    NotEqual,
    Less,
    LessOrEqual,
    Greater,
    GreaterOrEqual,
    Matches,
}
