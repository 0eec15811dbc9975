//! Matching: wildcards, edit distances and runs within a text.

use std::task::Poll;

use smallvec::SmallVec;

use crate::budget::Budget;

#[derive(Clone, Debug, PartialEq)]
pub(crate) enum Piece {
    Literal(Vec<u8>),
    /// `?`: one character.
    One,
    /// `*`: any characters.
    Any,
}

/// A term with wildcards. Prefixes, suffixes and infixes are such terms too.
#[derive(Clone, Debug, Default, PartialEq)]
pub(crate) struct Glob(Vec<Piece>);

/// Where a match goes on after a mismatch: what follows the latest `*`, and the text to try it at.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Retry {
    pieces_left: usize,
    bytes_left: usize,
}

impl Glob {
    pub fn literal(text: &[u8]) -> Self {
        let mut glob = Self::default();
        glob.push_bytes(text);
        glob
    }

    pub fn push_bytes(&mut self, bytes: &[u8]) {
        match self.0.last_mut() {
            _ if bytes.is_empty() => {}
            Some(Piece::Literal(literal)) => literal.extend(bytes),
            _ => self.0.push(Piece::Literal(bytes.to_vec())),
        }
    }

    pub fn push_wildcard(&mut self, wildcard: Piece) {
        if wildcard != Piece::Any || self.0.last() != Some(&Piece::Any) {
            self.0.push(wildcard);
        }
    }

    pub fn normalized(mut self, is_case_sensitive: bool) -> Self {
        for piece in &mut self.0 {
            if let Piece::Literal(literal) = piece {
                *literal = super::normalize(literal, is_case_sensitive);
            }
        }
        self
    }

    /// The bytes before the first wildcard.
    pub fn prefix(&self) -> &[u8] {
        if let Some(Piece::Literal(literal)) = self.0.first() { literal } else { &[] }
    }

    pub fn has_wildcards(&self) -> bool {
        !matches!(self.0[..], [] | [Piece::Literal(_)])
    }

    pub fn matches_everything(&self) -> bool {
        self.0 == [Piece::Any]
    }

    pub fn len(&self) -> usize {
        self.0.iter().map(|piece| if let Piece::Literal(literal) = piece { literal.len() } else { 1 }).sum()
    }

    /// The time can be the product of the two lengths. So a match that has spent the budget leaves
    /// its place in `suspended`, and the next call for the same term continues there.
    pub fn matches(&self, term: &[u8], suspended: &mut Option<Retry>, budget: &mut Budget) -> Poll<bool> {
        let mut retry = suspended.take();
        let mut pieces = &self.0[retry.map_or(0, |retry| self.0.len() - retry.pieces_left)..];
        let mut rest = &term[retry.map_or(0, |retry| term.len() - retry.bytes_left)..];
        loop {
            budget.spend(5);
            let after = match pieces.split_off_first() {
                None if rest.is_empty() => return Poll::Ready(true),
                None => None,
                Some(Piece::Any) if pieces.is_empty() => return Poll::Ready(true),
                Some(Piece::Any) => {
                    retry = Some(Retry { pieces_left: pieces.len(), bytes_left: rest.len() });
                    Some(rest)
                }
                Some(Piece::One) => skip_character(rest),
                Some(Piece::Literal(literal)) => {
                    budget.spend(literal.len().min(rest.len()) / 16);
                    rest.strip_prefix(&literal[..])
                }
            };
            if let Some(after) = after {
                rest = after;
                continue;
            }
            let Some(Retry { pieces_left, bytes_left }) = retry else { return Poll::Ready(false) };
            let Some(shorter) = skip_character(&term[term.len() - bytes_left..]) else { return Poll::Ready(false) };
            retry = Some(Retry { pieces_left, bytes_left: shorter.len() });
            if budget.is_spent() {
                *suspended = retry;
                return Poll::Pending;
            }
            pieces = &self.0[self.0.len() - pieces_left..];
            rest = shorter;
        }
    }
}

fn skip_character(text: &[u8]) -> Option<&[u8]> {
    let rest = text.get(1..)?;
    Some(&rest[rest.iter().take(3).take_while(|byte| **byte & 0xc0 == 0x80).count()..])
}

/// Whether the Levenshtein distance of two words is at most `edits`. Only the cells of the matrix
/// within `edits` of its diagonal are computed, so the time is linear. strsim computes all of them,
/// which for two long words would take many slices.
pub(crate) fn is_within_edits(word: &[char], term: &[u8], edits: usize) -> bool {
    if term.len() + edits < word.len() {
        return false;
    }
    let term: SmallVec<[char; 32]> = String::from_utf8_lossy(term).chars().collect();
    if term.len().abs_diff(word.len()) > edits {
        return false;
    }
    let mut row: SmallVec<[usize; 32]> = (0..=word.len()).collect();
    for (done, character) in term.iter().enumerate() {
        let first = done.saturating_sub(edits);
        let last = word.len().min(done + 1 + edits);
        let mut diagonal = std::mem::replace(&mut row[first], done + 1);
        for column in first..last {
            let replaced = diagonal + usize::from(word[column] != *character);
            diagonal = row[column + 1];
            row[column + 1] = replaced.min(diagonal + 1).min(row[column] + 1);
        }
        if row[first..=last].iter().all(|distance| *distance > edits) {
            return false;
        }
    }
    row[word.len()] <= edits
}

/// How often a run occurs in a text, overlapping or not, in linear time (Knuth, Morris and Pratt).
pub(crate) fn occurrences<T: PartialEq>(text: impl Iterator<Item = T>, run: &[T]) -> usize {
    if run.is_empty() {
        return text.count() + 1;
    }
    // For each length of a start of the run, the longest shorter start that is also its end.
    let mut borders = vec![0; run.len() + 1];
    let extend = |borders: &[usize], mut matched: usize, item: &T| {
        while matched > 0 && run.get(matched) != Some(item) {
            matched = borders[matched];
        }
        matched + usize::from(run[matched] == *item)
    };
    for (position, item) in run.iter().enumerate().skip(1) {
        borders[position + 1] = extend(&borders, borders[position], item);
    }
    let mut matched = 0;
    let mut count = 0;
    for item in text {
        matched = extend(&borders, matched, &item);
        count += usize::from(matched == run.len());
    }
    count
}

#[cfg(test)]
mod tests {
    use super::*;

    /// All strings of up to `length` characters.
    fn strings(alphabet: &str, length: usize) -> Vec<Vec<char>> {
        let shorter = if length == 0 { Vec::new() } else { strings(alphabet, length - 1) };
        let longer = shorter.iter().flat_map(|tail| alphabet.chars().map(move |head| [&[head], &tail[..]].concat()));
        longer.chain([Vec::new()]).collect()
    }

    fn distance(left: &[char], right: &[char]) -> usize {
        let ([a, left_rest @ ..], [b, right_rest @ ..]) = (left, right) else { return left.len() + right.len() };
        let replaced = distance(left_rest, right_rest) + usize::from(a != b);
        replaced.min(1 + distance(left_rest, right)).min(1 + distance(left, right_rest))
    }

    fn fits(pattern: &[char], text: &[char]) -> bool {
        match pattern {
            [] => text.is_empty(),
            ['*', rest @ ..] => (0..=text.len()).any(|skipped| fits(rest, &text[skipped..])),
            [first, rest @ ..] => {
                text.first().is_some_and(|next| [*next, '?'].contains(first)) && fits(rest, &text[1..])
            }
        }
    }

    #[test]
    fn the_banded_edit_distance_agrees_with_its_definition() {
        for word in strings("aé", 5) {
            for term in strings("aé", 5) {
                let expected = distance(&word, &term);
                for edits in 1..=3 {
                    assert_eq!(is_within_edits(&word, String::from_iter(&term).as_bytes(), edits), expected <= edits);
                }
            }
        }
    }

    #[test]
    fn occurrences_agree_with_their_definition() {
        for run in strings("ab", 4) {
            for text in strings("ab", 7) {
                let expected = (0..=text.len()).filter(|start| text[*start..].starts_with(&run)).count();
                assert_eq!(occurrences(text.iter().copied(), &run), expected);
            }
        }
    }

    #[test]
    fn wildcards_agree_with_their_definition() {
        for pattern in strings("aé*?", 4) {
            let mut glob = Glob::default();
            for character in &pattern {
                match character {
                    '*' => glob.push_wildcard(Piece::Any),
                    '?' => glob.push_wildcard(Piece::One),
                    other => glob.push_bytes(other.to_string().as_bytes()),
                }
            }
            for text in strings("aé", 4) {
                let term = String::from_iter(&text);
                for units in [0, u64::MAX] {
                    let mut suspended = None;
                    let steps = std::iter::repeat_with(|| {
                        glob.matches(term.as_bytes(), &mut suspended, &mut Budget::new(units))
                    });
                    assert_eq!(steps.take(10).find(Poll::is_ready), Some(Poll::Ready(fits(&pattern, &text))));
                }
            }
        }
    }
}
