//! Elements together with subkeys that may have to be computed, because a large list does not store its positions one by one.

use std::ops::Deref;

use keyval_messages::chain::DataRef;

use super::{Element, Elements, Source};

/// The bytes of a subkey.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Subkey<'a> {
    Borrowed(&'a [u8]),
    /// So many of these bytes.
    Short([u8; 8], u8),
}

impl Deref for Subkey<'_> {
    type Target = [u8];

    #[inline]
    fn deref(&self) -> &[u8] {
        match self {
            Self::Borrowed(bytes) => bytes,
            Self::Short(bytes, len) => &bytes[..usize::from(*len)],
        }
    }
}

/// An [`Element`] that has its subkey in every kind of collection.
#[derive(Clone, Copy, Debug)]
pub(crate) struct KeyedElement<'a> {
    pub subkey: Subkey<'a>,
    pub value: DataRef<'a>,
    pub expires_ms: Option<u64>,
}

impl KeyedElement<'_> {
    #[inline]
    pub fn element(&self) -> Element<'_> {
        Element { subkey: &self.subkey, value: self.value, expires_ms: self.expires_ms }
    }
}

impl<'a> From<Element<'a>> for KeyedElement<'a> {
    #[inline]
    fn from(Element { subkey, value, expires_ms }: Element<'a>) -> Self {
        Self { subkey: Subkey::Borrowed(subkey), value, expires_ms }
    }
}

/// An iterator over consecutive elements and their subkeys.
#[derive(Clone, Debug)]
pub(crate) struct KeyedElements<'a>(Elements<'a>);

impl<'a> Elements<'a> {
    /// The same elements with their subkeys, also in a large list. Whatever copies or deletes records of any kind must use this.
    #[inline]
    pub(crate) fn keyed(self) -> KeyedElements<'a> {
        KeyedElements(self)
    }
}

impl<'a> Iterator for KeyedElements<'a> {
    type Item = KeyedElement<'a>;

    #[inline]
    fn next(&mut self) -> Option<KeyedElement<'a>> {
        match &mut self.0.0 {
            Source::List(records) => records.next().map(KeyedElement::from),
            _ => self.0.next().map(KeyedElement::from),
        }
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        self.0.size_hint()
    }
}

impl<'a> DoubleEndedIterator for KeyedElements<'a> {
    #[inline]
    fn next_back(&mut self) -> Option<KeyedElement<'a>> {
        match &mut self.0.0 {
            Source::List(records) => records.next_back().map(KeyedElement::from),
            _ => self.0.next_back().map(KeyedElement::from),
        }
    }
}
