//! Compares values with the bytes recorded in `golden/`.

use std::collections::BTreeMap;
use std::fmt::Debug;
use std::fs;
use std::path::Path;

use keyval_wire::codec;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// Named sample values.
pub type Cases<T> = Vec<(String, T)>;

/// One case for each variant of an enum. A missing variant is a compile error.
///
/// A renamed enum is written `New as Old`, because its lines in the golden file keep their names.
macro_rules! variants {
    ($type:ident: $($variants:tt)+) => {
        variants!($type as $type: $($variants)+)
    };
    ($type:ident as $label:ident: $($variant:ident $(($($item:tt)*))? $({$($field:tt)*})?),+ $(,)?) => {{
        let _exhaustive = |value: &$type| match value {
            $($type::$variant { .. } => ()),+
        };
        vec![$((
            concat!(stringify!($label), "::", stringify!($variant)).to_owned(),
            $type::$variant $(($($item)*))? $({$($field)*})?,
        )),+]
    }};
}

/// Embeds each case in a larger value, keeping its name.
pub fn wrap<T, U>(cases: Cases<T>, outer: impl Fn(T) -> U) -> Cases<U> {
    cases.into_iter().map(|(name, value)| (name, outer(value))).collect()
}

pub fn case<T>(name: &str, value: T) -> Cases<T> {
    vec![(name.to_owned(), value)]
}

/// One golden file. `finish` fails unless each case matched its line and each line had a case.
#[must_use]
pub struct Golden {
    file: &'static str,
    unused: BTreeMap<String, Vec<u8>>,
    missing: Vec<String>,
}

impl Golden {
    pub fn open(file: &'static str) -> Self {
        let path = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/formats/golden").join(file);
        let text = fs::read_to_string(path).expect("the golden file exists");
        let lines = text.lines().map(|line| line.split_once(' ').expect("a name, then bytes"));
        let unused = lines.map(|(name, bytes)| (name.to_owned(), hex::decode(bytes).expect("hexadecimal"))).collect();
        Self { file, unused, missing: Vec::new() }
    }

    /// Checks bytes that the current build produced, and returns the recorded ones.
    pub fn bytes(&mut self, name: &str, produced: &[u8]) -> Vec<u8> {
        let Some(recorded) = self.unused.remove(name) else {
            self.missing.push(format!("{name} {}", hex::encode(produced)));
            return produced.to_vec();
        };
        assert_eq!(hex::encode(produced), hex::encode(&recorded), "the encoding of {name} changed");
        recorded
    }

    /// Checks that each value encodes to its recorded bytes, and that these decode to the value.
    pub fn check<T: PartialEq + Debug>(
        mut self,
        cases: Cases<T>,
        encode: impl Fn(&T) -> Vec<u8>,
        decode: impl Fn(&[u8], &T) -> T,
    ) -> Self {
        for (name, value) in cases {
            let recorded = self.bytes(&name, &encode(&value));
            assert_eq!(decode(&recorded, &value), value, "the decoding of {name} changed");
        }
        self
    }

    pub fn cbor<T: Serialize + DeserializeOwned + PartialEq + Debug>(self, cases: Cases<T>) -> Self {
        self.check(cases, codec::encode, |bytes, _| codec::decode(bytes).expect("recorded bytes decode"))
    }

    pub fn finish(self) {
        assert!(self.missing.is_empty(), "append to golden/{}:\n{}\n", self.file, self.missing.join("\n"));
        assert!(self.unused.is_empty(), "lines of golden/{} without a case: {:?}", self.file, self.unused.keys());
    }
}
