//! Commands with placeholders, in lines whose arguments are separated by spaces.
//!
//! | Placeholder | Becomes |
//! |---|---|
//! | `<i>` | The number of the operation |
//! | `<n>` | A random number, drawn again for each occurrence |
//! | `<k>` | A random number that all commands of the operation share |
//! | `<v>` | The value, if it is a whole argument |
//!
//! The numbers have twelve digits, or no leading zeros if the letter is a capital.

use keyval_client::command;
use rand::distributions::Alphanumeric;
use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

/// What the placeholders are replaced with.
pub(super) struct Placeholders {
    random: ChaCha8Rng,
    /// The random numbers are below this.
    limit: u32,
    value: Vec<u8>,
}

impl Placeholders {
    pub(super) fn new(seed: u64, limit: u32, value_bytes: usize) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(seed);
        let value = (&mut random).sample_iter(Alphanumeric).take(value_bytes).collect();
        Self { random, limit, value }
    }

    /// Appends the commands of one operation.
    pub(super) fn encode(&mut self, lines: &[String], number: u32, output: &mut Vec<u8>) {
        let shared = self.random.gen_range(0..self.limit);
        for line in lines {
            let arguments: Vec<Vec<u8>> = line.split(' ').map(|word| self.expand(word, number, shared)).collect();
            output.extend(command(&arguments));
        }
    }

    fn expand(&mut self, word: &str, number: u32, shared: u32) -> Vec<u8> {
        if word == "<v>" {
            return self.value.clone();
        }
        let mut parts = word.split('<');
        let mut text = parts.next().unwrap_or_default().to_owned();
        for part in parts {
            let (name, rest) = part.split_once('>').expect("a placeholder is closed");
            let value = match name {
                "i" | "I" => number,
                "k" | "K" => shared,
                "n" | "N" => self.random.gen_range(0..self.limit),
                _ => unreachable!("no placeholder is named {name}"),
            };
            let width = if name.starts_with(char::is_uppercase) { 0 } else { 12 };
            text += &format!("{value:0width$}{rest}");
        }
        text.into_bytes()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_placeholder_is_replaced() {
        let mut output = Vec::new();
        Placeholders::new(1, 1, 0).encode(&["SET a:<i>:<I>:<N> <v>".into(), "GET <k>".into()], 7, &mut output);
        assert_eq!(output, [command(&["SET", "a:000000000007:7:0", ""]), command(&["GET", "000000000000"])].concat());
    }
}
