//! The sequence of commands, generated before the measurement starts.

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

use super::protocol::{Op, Verb};

/// The length of a random sequence, which a run repeats.
const RANDOM_COMMANDS: usize = 1 << 18;

/// A sequence of commands.
#[derive(Clone, Debug)]
pub(crate) enum Sequence {
    /// Random commands, repeated forever.
    Random(Vec<Op>),
    /// These commands, once.
    Listed(Vec<Op>),
    /// One command on each of `count` evenly spaced keys, once.
    Each {
        verb: Verb,
        first: u32,
        count: u32,
        /// The distance between consecutive keys.
        step: u32,
    },
}

impl Sequence {
    /// One command on uniformly distributed keys.
    pub(crate) fn even(verb: Verb, keys: u32) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        Self::Random((0..RANDOM_COMMANDS).map(|_| Op { verb, key: random.gen_range(0..keys) }).collect())
    }

    /// One command on one key, repeatedly.
    pub(crate) fn one(verb: Verb, key: u32) -> Self {
        Self::Random(vec![Op { verb, key }])
    }

    /// One command on random keys from this list.
    pub(crate) fn among(verb: Verb, keys: &[u32]) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        Self::Random((0..RANDOM_COMMANDS).map(|_| Op { verb, key: keys[random.gen_range(0..keys.len())] }).collect())
    }

    /// One command on each key of this list, once.
    pub(crate) fn once(verb: Verb, keys: &[u32]) -> Self {
        Self::Listed(keys.iter().map(|key| Op { verb, key: *key }).collect())
    }

    /// Nine reads for each write, on Zipf-distributed keys.
    pub(crate) fn mixed(keys: u32) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        let zipf = Zipf::new(keys);
        let op = |_| {
            let verb = if random.gen_ratio(1, 10) { Verb::Set } else { Verb::Get };
            Op { verb, key: zipf.draw(&mut random) }
        };
        Self::Random((0..RANDOM_COMMANDS).map(op).collect())
    }

    /// The number of commands before the sequence ends or repeats.
    pub(super) fn len(&self) -> usize {
        match self {
            Self::Random(ops) | Self::Listed(ops) => ops.len(),
            Self::Each { count, .. } => *count as usize,
        }
    }

    /// The command at a position. None after the end.
    pub(super) fn at(&self, place: usize) -> Option<Op> {
        match self {
            Self::Random(ops) => Some(ops[place % ops.len()]),
            Self::Listed(ops) => ops.get(place).copied(),
            Self::Each { verb, first, count, step } => {
                (place < *count as usize).then(|| Op { verb: *verb, key: first + place as u32 * step })
            }
        }
    }
}

/// A Zipf distribution of keys, with YCSB's exponent of 0.99.
pub(crate) struct Zipf {
    /// The cumulative weights of the ranks.
    sums: Vec<f64>,
}

impl Zipf {
    pub(crate) fn new(keys: u32) -> Self {
        let mut sum = 0.0;
        let sums: Vec<f64> = (1..=keys)
            .map(|rank| {
                sum += f64::from(rank).powf(-0.99);
                sum
            })
            .collect();
        Self { sums }
    }

    pub(crate) fn draw(&self, random: &mut ChaCha8Rng) -> u32 {
        let keys = self.sums.len();
        let drawn = random.gen_range(0.0..self.sums[keys - 1]);
        let rank = self.sums.partition_point(|sum| *sum <= drawn);
        // Scatter keys of neighbouring ranks. 61 is coprime to the number of keys, so no two collide.
        (rank * 61 % keys) as u32
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn some_keys_are_read_far_more_often() {
        let Sequence::Random(ops) = Sequence::mixed(1_000) else { panic!("drawn") };
        let first = ops.iter().filter(|op| op.key == 0).count() as f64 / RANDOM_COMMANDS as f64;
        let writes = ops.iter().filter(|op| op.verb == Verb::Set).count() as f64 / RANDOM_COMMANDS as f64;
        assert!((0.11..0.15).contains(&first), "{first}");
        assert!((0.09..0.11).contains(&writes), "{writes}");
    }

    #[test]
    fn each_key_is_visited_once() {
        let sequence = Sequence::Each { verb: Verb::Set, first: 2, count: 3, step: 5 };
        let keys: Vec<u32> = (0..).map_while(|place| sequence.at(place)).map(|op| op.key).collect();
        assert_eq!(keys, [2, 7, 12]);
    }
}
