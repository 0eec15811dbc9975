//! Elements together with subkeys that may have to be computed, because a large list does not store its positions one by one.

use std::ops::{ControlFlow, Deref};

use keyval_messages::chain::DataRef;

use super::{Element, Elements, Source, scored};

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

    /// Visits the elements until `visit` breaks. Unlike iterating, that takes no memory if they are compressed.
    #[inline]
    pub(crate) fn stream(mut self, is_reversed: bool, mut visit: impl FnMut(Element<'_>) -> ControlFlow<()>) {
        match self.0 {
            Source::Records(records) => records.stream(is_reversed, |record| visit(record.into())),
            Source::List(records) => records.stream(is_reversed, |record| visit(record.into())),
            Source::MembersByScore(records) => records.stream(is_reversed, |record| visit(scored(record))),
            _ if is_reversed => _ = self.rev().try_for_each(visit),
            _ => _ = self.try_for_each(visit),
        }
    }

    /// Like [`Elements::stream`], for all elements and with their subkeys.
    #[inline]
    pub(crate) fn stream_keyed(self, mut visit: impl FnMut(KeyedElement<'_>)) {
        let mut visit = |element: KeyedElement<'_>| {
            visit(element);
            ControlFlow::Continue(())
        };
        match self.0 {
            Source::List(records) => records.stream(false, |record| visit(record.into())),
            _ => self.stream(false, |element| visit(element.into())),
        }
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
