//! The sequence of commands, generated before the measurement starts.

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::protocol::{Op, Verb};

/// So many commands are drawn; a run goes through them again and again.
const DRAWN: usize = 1 << 18;

/// An order of commands.
#[derive(Clone, Debug)]
pub(crate) enum Order {
    /// Drawn ones, for ever.
    Drawn(Vec<Op>),
    /// These, once.
    Listed(Vec<Op>),
    /// One verb on each of these keys, once: from the first, so many, so far apart.
    Each {
        /// What is done.
        verb: Verb,
        /// The first key.
        first: u32,
        /// How many.
        count: u32,
        /// Between one and the next.
        step: u32,
    },
}

impl Order {
    /// One verb on keys that are all as likely.
    pub(crate) fn even(verb: Verb, keys: u32) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        Self::Drawn((0..DRAWN).map(|_| Op { verb, key: random.gen_range(0..keys) }).collect())
    }

    /// One verb on one key, again and again.
    pub(crate) fn one(verb: Verb, key: u32) -> Self {
        Self::Drawn(vec![Op { verb, key }])
    }

    /// One verb on keys of this list.
    pub(crate) fn among(verb: Verb, keys: &[u32]) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        Self::Drawn((0..DRAWN).map(|_| Op { verb, key: keys[random.gen_range(0..keys.len())] }).collect())
    }

    /// One verb on each key of this list, once.
    pub(crate) fn once(verb: Verb, keys: &[u32]) -> Self {
        Self::Listed(keys.iter().map(|key| Op { verb, key: *key }).collect())
    }

    /// Nine reads for each write, on keys of which the nth is read in proportion to 1/n (Zipf, exponent 0.99, as YCSB has it).
    pub(crate) fn mixed(keys: u32) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        let mut sum = 0.0;
        let sums: Vec<f64> = (1..=keys)
            .map(|rank| {
                sum += f64::from(rank).powf(-0.99);
                sum
            })
            .collect();
        let op = |_| {
            let verb = if random.gen_ratio(1, 10) { Verb::Set } else { Verb::Get };
            let drawn = random.gen_range(0.0..sum);
            let rank = sums.partition_point(|sum| *sum <= drawn) as u64;
            // Neighbours in rank lie apart: 61 and the number of keys have no common divisor.
            Op { verb, key: (rank * 61 % u64::from(keys)) as u32 }
        };
        Self::Drawn((0..DRAWN).map(op).collect())
    }

    /// How many commands it has before it ends, or begins again.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Drawn(ops) | Self::Listed(ops) => ops.len(),
            Self::Each { count, .. } => *count as usize,
        }
    }

    /// The command at a place; none after the last.
    pub(super) fn at(&self, place: usize) -> Option<Op> {
        match self {
            Self::Drawn(ops) => Some(ops[place % ops.len()]),
            Self::Listed(ops) => ops.get(place).copied(),
            Self::Each { verb, first, count, step } => {
                (place < *count as usize).then(|| Op { verb: *verb, key: first + place as u32 * step })
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_keys_are_read_far_more_often() {
        let Order::Drawn(ops) = Order::mixed(1_000) else { panic!("drawn") };
        let first = ops.iter().filter(|op| op.key == 0).count() as f64 / DRAWN as f64;
        let writes = ops.iter().filter(|op| op.verb == Verb::Set).count() as f64 / DRAWN as f64;
        assert!((0.11..0.15).contains(&first), "{first}");
        assert!((0.09..0.11).contains(&writes), "{writes}");
    }

    #[test]
    fn each_key_has_its_turn_once() {
        let order = Order::Each { verb: Verb::Set, first: 2, count: 3, step: 5 };
        let keys: Vec<u32> = (0..).map_while(|place| order.at(place)).map(|op| op.key).collect();
        assert_eq!(keys, [2, 7, 12]);
    }
}
