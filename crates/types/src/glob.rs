//! Glob patterns, as `SCAN` and ACL rules take them: `*`, `?`, `[a-c]`, `[^x]`, and `\` to escape a character.

/// Whether `text` matches the pattern. Takes at most `pattern.len() * text.len()` steps, so it is meant for short texts.
pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    matches_within(pattern, text, usize::MAX).is_some_and(|(is_match, _)| is_match)
}

/// Like [`matches()`], but returns `None` after `max_steps`. Also returns the steps taken: one for each pattern byte examined.
pub fn matches_within(pattern: &[u8], text: &[u8], max_steps: usize) -> Option<(bool, usize)> {
    let (mut at, mut read, mut steps) = (0, 0, 0);
    // The pattern and text positions after the last `*`. On a mismatch, matching resumes there, one byte further in the text.
    let mut retry: Option<(usize, usize)> = None;
    while steps <= max_steps {
        if pattern.get(at) == Some(&b'*') {
            (at, steps) = (at + 1, steps + 1);
            if at == pattern.len() {
                return Some((true, steps));
            }
            retry = Some((at, read));
            continue;
        }
        match (pattern.get(at), text.get(read)) {
            (None, None) => return Some((true, steps)),
            (Some(_), Some(byte)) => {
                let (is_match, next) = match_element(pattern, at, *byte);
                steps += next - at;
                if is_match {
                    (at, read) = (next, read + 1);
                    continue;
                }
            }
            _ => {}
        }
        match retry {
            Some((star, from)) if from < text.len() => {
                retry = Some((star, from + 1));
                (at, read) = (star, from + 1);
            }
            _ => return Some((false, steps)),
        }
    }
    None
}

/// Whether `byte` matches the pattern element that starts at `at`, and where the next element starts.
fn match_element(pattern: &[u8], at: usize, byte: u8) -> (bool, usize) {
    match pattern[at] {
        b'?' => (true, at + 1),
        b'[' => class(pattern, at + 1, byte),
        b'\\' if at + 1 < pattern.len() => (pattern[at + 1] == byte, at + 2),
        literal => (literal == byte, at + 1),
    }
}

fn class(pattern: &[u8], start: usize, byte: u8) -> (bool, usize) {
    let negated = pattern.get(start) == Some(&b'^');
    let mut at = start + usize::from(negated);
    let mut found = false;
    loop {
        match &pattern[at..] {
            [] => return (found != negated, at),
            [b']', ..] => return (found != negated, at + 1),
            [b'\\', literal, ..] => {
                found |= *literal == byte;
                at += 2;
            }
            [from, b'-', to, ..] => {
                found |= (*from.min(to)..=*from.max(to)).contains(&byte);
                at += 3;
            }
            [literal, ..] => {
                found |= *literal == byte;
                at += 1;
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::matches;

    #[test]
    fn patterns_are_those_of_redis() {
        for (pattern, text) in [
            ("", ""),
            ("*", ""),
            ("a*c", "abbc"),
            ("a?c", "abc"),
            ("*a*b*", "xaxbx"),
            ("[abc]", "b"),
            ("[^abc]", "x"),
            ("[a-c]x", "bx"),
            ("[c-a]x", "bx"),
            ("\\*", "*"),
            ("[\\]]", "]"),
            ("a[b", "ab"),
            ("h\\", "h\\"),
            ("**", "abc"),
        ] {
            assert!(matches(pattern.as_bytes(), text.as_bytes()), "{pattern} {text}");
        }
        for (pattern, text) in [
            ("", "a"),
            ("a", ""),
            ("a*c", "ab"),
            ("a?c", "ac"),
            ("[abc]", "x"),
            ("[^abc]", "a"),
            ("\\*", "a"),
            ("?", ""),
        ] {
            assert!(!matches(pattern.as_bytes(), text.as_bytes()), "{pattern} {text}");
        }
    }

    #[test]
    fn pathological_patterns_do_not_take_exponential_time() {
        assert!(!matches("a*".repeat(100).as_bytes(), "a".repeat(99).as_bytes()));
        assert!(!matches(format!("{}b", "*a".repeat(500)).as_bytes(), "a".repeat(5000).as_bytes()));
    }
}
