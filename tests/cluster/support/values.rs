//! Values that fill a node: some that compression cannot shrink, and some that it shrinks tenfold.

use std::fmt;
use std::sync::atomic::{AtomicU64, Ordering};

use rand::{RngCore, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// No command line, script or JSON string treats one of these specially. They are so many that
/// compression saves only a fifth, and a node wants a quarter.
const ALPHABET: &[u8] = b"ABCDEFGHIJKLMNOPQRSTUVWXYZabcdefghijklmnopqrstuvwxyz0123456789!%&()*+,-./:<=>?@[]^_`{|}~";

/// Displays as so many random characters, and as other ones each time, because a dictionary would
/// learn a repeated value.
#[derive(Clone, Copy, Debug)]
pub struct Noise(pub usize);

impl fmt::Display for Noise {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        static NEXT_SEED: AtomicU64 = AtomicU64::new(1 << 63);
        f.write_str(&noise(NEXT_SEED.fetch_add(1, Ordering::Relaxed), self.0))
    }
}

/// Like [`Noise`], for a value that is compared later.
pub fn noise(seed: u64, length: usize) -> String {
    let mut bytes = vec![0; length];
    ChaCha8Rng::seed_from_u64(seed).fill_bytes(&mut bytes);
    for byte in &mut bytes {
        *byte = ALPHABET[usize::from(*byte) % ALPHABET.len()];
    }
    String::from_utf8(bytes).expect("ASCII")
}

/// JSON of about this length, without spaces, that shrinks tenfold.
pub fn job(number: usize, length: usize) -> String {
    const STEP: &str = r#"{"task":"reports.render","queue":"default","retries":0,"state":"waiting","eta":null},"#;
    let token = noise(number as u64, length / 16);
    format!(r#"{{"id":{number},"token":"{token}","steps":[{}0]}}"#, STEP.repeat(length * 9 / 10 / STEP.len()))
}
