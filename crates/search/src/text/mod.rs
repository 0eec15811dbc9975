//! Turns text into words, and words into the forms that are compared.

mod pattern;
mod phonetic;

use frostem::{Algorithm, Stemmer};

pub(crate) use pattern::{Glob, Piece, Retry, is_within_edits, occurrences};
pub(crate) use phonetic::sound;

use crate::error::{Error, Result};
use crate::limits::MAX_TERM_BYTES;

/// Shorter words are their own stems, and longer ones are no words of a language.
const STEMMED_BYTES: std::ops::RangeInclusive<usize> = 4..=64;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Language {
    /// The Snowball stemmer of that language is used.
    Stemmed(Algorithm),
    /// Has no spaces between its words, so each [part](chinese_parts) of a text counts as one.
    Chinese,
}

impl Default for Language {
    fn default() -> Self {
        Self::Stemmed(Algorithm::English)
    }
}

impl Language {
    pub fn parse(name: &[u8]) -> Result<Self> {
        if name.eq_ignore_ascii_case(b"chinese") {
            return Ok(Self::Chinese);
        }
        let algorithm = Algorithm::all().iter().find(|known| name.eq_ignore_ascii_case(known.name().as_bytes()));
        algorithm.copied().map(Self::Stemmed).ok_or_else(|| Error::invalid("Invalid language"))
    }

    pub fn name(self) -> &'static str {
        match self {
            Self::Stemmed(algorithm) => algorithm.name(),
            Self::Chinese => "chinese",
        }
    }

    /// The stem of a word in lower case, if it differs from the word.
    pub fn stem(self, word: &[u8]) -> Option<Vec<u8>> {
        let word = std::str::from_utf8(word).ok().filter(|word| STEMMED_BYTES.contains(&word.len()))?;
        let algorithm = if let Self::Stemmed(algorithm) = self { algorithm } else { Algorithm::English };
        let stem = Stemmer::new(algorithm).stem(word);
        (stem != word && !stem.is_empty()).then(|| stem.into_owned().into_bytes())
    }
}

/// Splits a word into its Han characters and the runs of other letters, and drops its punctuation.
/// Empty if that leaves the word as it is.
pub(crate) fn chinese_parts(word: &[u8]) -> Vec<&[u8]> {
    let is_han =
        |character| matches!(character, '\u{3400}'..='\u{9fff}' | '\u{f900}'..='\u{faff}' | '\u{20000}'..='\u{3ffff}');
    let is_punctuation = |character: char| !character.is_ascii() && !character.is_alphanumeric();
    let Ok(text) = std::str::from_utf8(word) else { return Vec::new() };
    let mut parts = Vec::new();
    for mut rest in text.split(is_punctuation) {
        while let Some(first) = rest.chars().next() {
            let length = if is_han(first) { first.len_utf8() } else { rest.find(is_han).unwrap_or(rest.len()) };
            parts.push(&rest.as_bytes()[..length]);
            rest = &rest[length..];
        }
    }
    if parts == [word] { Vec::new() } else { parts }
}

pub(crate) fn is_default_stop_word(word: &[u8]) -> bool {
    const SORTED: [&str; 33] = [
        "a", "an", "and", "are", "as", "at", "be", "but", "by", "for", "if", "in", "into", "is", "it", "no", "not",
        "of", "on", "or", "such", "that", "the", "their", "then", "there", "these", "they", "this", "to", "was",
        "will", "with",
    ];
    word.len() <= 5 && SORTED.binary_search_by(|known| known.as_bytes().cmp(word)).is_ok()
}

/// Whether a byte belongs to a word without being escaped.
pub(crate) fn is_word_byte(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_' || !byte.is_ascii()
}

/// Whether a backslash before this byte is an escape in a tag, a string or a parameter. Any other
/// backslash stands for itself, as in `C:\dir`.
fn is_escapable(byte: u8) -> bool {
    byte.is_ascii_punctuation() || byte.is_ascii_whitespace()
}

/// A tag, a string or a parameter without the backslashes of its escapes.
pub(crate) fn unescape(mut text: &[u8]) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(text.len());
    loop {
        text = match text {
            [b'\\', escaped, rest @ ..] if is_escapable(*escaped) => {
                bytes.push(*escaped);
                rest
            }
            [byte, rest @ ..] => {
                bytes.push(*byte);
                rest
            }
            [] => return bytes,
        };
    }
}

/// Lower case, one character at a time, so that a prefix folds like the words that begin with it.
pub(crate) fn fold(text: &[u8]) -> Vec<u8> {
    if text.is_ascii() {
        return text.to_ascii_lowercase();
    }
    let mut folded = Vec::with_capacity(text.len());
    for chunk in text.utf8_chunks() {
        folded.extend(chunk.valid().chars().flat_map(char::to_lowercase).collect::<String>().bytes());
        folded.extend(chunk.invalid());
    }
    folded
}

/// A word or a tag in the form that is indexed.
pub(crate) fn normalize(term: &[u8], is_case_sensitive: bool) -> Vec<u8> {
    let term = &term[..term.len().min(MAX_TERM_BYTES)];
    if is_case_sensitive { term.to_vec() } else { fold(term) }
}

/// The normalized words of a text. A backslash makes the next byte part of the word.
pub(crate) fn words(text: &[u8]) -> impl Iterator<Item = Vec<u8>> {
    let mut bytes = text.iter().copied();
    let mut word = Vec::new();
    std::iter::from_fn(move || {
        word.clear();
        while let Some(byte) = bytes.next() {
            if byte == b'\\' {
                word.extend(bytes.next());
            } else if is_word_byte(byte) {
                word.push(byte);
            } else if !word.is_empty() {
                break;
            }
        }
        (!word.is_empty()).then(|| normalize(&word, false))
    })
}
