//! A code for how an English word sounds, after the main rules of Metaphone.

/// The consonant sounds of a word in lower case, with `A` for a leading vowel. Short words and
/// words with anything but ASCII letters have no code.
pub(crate) fn sound(word: &[u8]) -> Option<Vec<u8>> {
    if word.len() < 3 || !word.iter().all(u8::is_ascii_lowercase) {
        return None;
    }
    let mut rest = match word {
        [b'g' | b'k' | b'p', b'n', ..] | [b'w', b'r', ..] | [b'p', b's', ..] => &word[1..],
        _ => word,
    };
    let mut code = Vec::new();
    while !rest.is_empty() {
        let (sounds, letters) = next_sound(rest, code.is_empty());
        code.extend(sounds.bytes());
        rest = &rest[letters..];
    }
    code.dedup();
    (!code.is_empty()).then_some(code)
}

/// The sounds at the start of `rest`, and how many letters spell them.
fn next_sound(rest: &[u8], is_first: bool) -> (&'static str, usize) {
    match rest {
        [b'a' | b'e' | b'i' | b'o' | b'u' | b'y' | b'w', ..] if is_first => ("A", 1),
        [b'h', ..] if is_first => ("H", 1),
        [b'x', ..] if is_first => ("S", 1),
        [b's', b'c', b'h', ..] => ("SK", 3),
        [b't', b'c', b'h', ..] | [b's' | b't', b'i', b'a' | b'o', ..] => ("X", 3),
        [b'c', b'h', b'r' | b'l', ..] => ("K", 2),
        [b'c' | b's', b'h', ..] => ("X", 2),
        [b'c', b'e' | b'i' | b'y', ..] | [b's' | b'z', ..] => ("S", 1),
        [b'd', b'g', b'e' | b'i' | b'y', ..] => ("J", 2),
        [b'g', b'h', ..] if !is_first => ("", 2),
        [b'g', b'e' | b'i' | b'y', ..] | [b'j', ..] => ("J", 1),
        [b'p', b'h', ..] => ("F", 2),
        [b'm', b'b'] => ("M", 2),
        [b'c' | b'g' | b'k' | b'q', ..] => ("K", 1),
        [b'd' | b't', ..] => ("T", 1),
        [b'f' | b'v', ..] => ("F", 1),
        [b'b' | b'p', ..] => ("P", 1),
        [b'x', ..] => ("KS", 1),
        [b'l', ..] => ("L", 1),
        [b'm', ..] => ("M", 1),
        [b'n', ..] => ("N", 1),
        [b'r', ..] => ("R", 1),
        _ => ("", 1),
    }
}
