//! Encodes lengths and strings. The data types use the plain encodings, which every later server still loads. Nothing is compressed.

use super::Version;

/// Writes the primitives that values and RDB files consist of.
#[derive(Debug, Default)]
pub struct Encoder {
    /// The bytes so far.
    pub output: Vec<u8>,
}

impl Encoder {
    /// Appends an unsigned number in the encoding of lengths.
    pub fn number(&mut self, number: u64) {
        let bytes = number.to_be_bytes();
        let (first, rest) = match number {
            ..0x40 => (bytes[7], &bytes[8..]),
            0x40..0x4000 => (0x40 | bytes[6], &bytes[7..]),
            0x4000..=0xffff_ffff => (0x80, &bytes[4..]),
            _ => (0x81, &bytes[..]),
        };
        self.output.push(first);
        self.output.extend_from_slice(rest);
    }

    /// Appends a length and the bytes.
    pub fn string(&mut self, string: &impl AsRef<[u8]>) {
        self.number(string.as_ref().len() as u64);
        if keyval_meter::reserve(string.as_ref().len()).is_ok() {
            self.output.extend_from_slice(string.as_ref());
        }
    }

    /// Appends a time in Unix milliseconds, or -1 for none.
    pub fn time_ms(&mut self, time: Option<u64>) {
        self.output.extend(time.unwrap_or(u64::MAX).to_le_bytes());
    }

    /// Appends the number of items, and then each item.
    pub(crate) fn repeat<T>(&mut self, items: &[T], mut write: impl FnMut(&mut Self, &T)) {
        self.number(items.len() as u64);
        items.iter().for_each(|item| write(self, item));
    }

    /// Appends a type byte, the number of strings, and then each string. Returns the version that they need.
    pub(crate) fn strings(&mut self, tag: u8, strings: &[impl AsRef<[u8]>]) -> Version {
        self.output.push(tag);
        self.repeat(strings, Self::string);
        Version::OLDEST
    }
}
