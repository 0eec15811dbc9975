//! The score of a sorted set's member, as eight bytes that sort like the number.

const SIGN: u64 = 1 << 63;

/// Encodes a score that is not NaN. Negative zero is stored as zero, because the two must sort as equal.
#[inline]
pub fn encode(score: f64) -> [u8; 8] {
    let bits = if score == 0.0 { 0 } else { score.to_bits() };
    (if bits & SIGN == 0 { bits | SIGN } else { !bits }).to_be_bytes()
}

/// Decodes a score. Bytes of another length read as zero.
#[inline]
pub fn decode(bytes: &[u8]) -> f64 {
    let bits = bytes.try_into().map_or(SIGN, u64::from_be_bytes);
    f64::from_bits(if bits & SIGN == 0 { !bits } else { bits & !SIGN })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encoded_scores_sort_like_numbers_and_decode_to_them() {
        let scores = [f64::NEG_INFINITY, f64::MIN, -1.5, -5e-324, 0.0, 5e-324, 1.0, 1.5, f64::MAX, f64::INFINITY];
        assert!(scores.map(encode).is_sorted_by(|low, high| low < high));
        assert_eq!(scores.map(|score| decode(&encode(score))), scores);
        assert_eq!(encode(-0.0), encode(0.0));
    }
}
