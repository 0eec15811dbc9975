//! Bloom filters: a copy is collected and written whole. After that, the filter's shape suffices to place its changed blocks.

use keyval_engine::keyspace::updates::Patch;
use keyval_engine::values::bloom::Shape;

use super::{Header, Translator, Whole};
use crate::mirror::edit::Commands;

#[derive(Default)]
pub struct Bloom {
    copy: Whole,
    /// Set once the target has the filter.
    shape: Option<Shape>,
}

impl Translator for Bloom {
    fn translate(&mut self, patch: &Patch, header: &Header, commands: &mut Commands) {
        if let Some(shape) = &mut self.shape {
            let elements = patch.elements().map(|element| {
                (&element.subkey[..], element.value.as_ref().map(|value| &value.data[..]).unwrap_or_default())
            });
            let changes = shape.follow(&commands.key, header.collection().meta(), &elements.collect::<Vec<_>>());
            return commands.extend(changes);
        }
        self.copy.translate(patch, header, commands);
        if patch.until.is_none() {
            let copy = std::mem::take(&mut self.copy);
            self.shape = copy.stored().elements.and_then(Shape::of);
        }
    }

    fn can_patch(&self) -> bool {
        self.shape.is_some()
    }

    fn kept_bytes(&self) -> Option<usize> {
        self.shape.as_ref().map(|shape| size_of::<Self>() + self.copy.bytes() + shape.bytes())
    }
}
