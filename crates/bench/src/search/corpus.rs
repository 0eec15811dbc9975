//! Passages with embeddings, for the benchmark of retrieval: generated, or read from files.

use std::fs;
use std::path::Path;

use rand::{Rng, SeedableRng};
use rand_chacha::ChaCha8Rng;

const DIMENSIONS: usize = 256;
const WORDS: usize = 14;
const VOCABULARY: f64 = 100_000.0;
/// The words before this rank are stop words, which a passage does not have.
const STOP_WORDS: f64 = 100.0;

pub(super) struct Corpus {
    pub texts: Vec<String>,
    pub dimensions: usize,
    /// One vector of length 1 for each text.
    elements: Vec<f32>,
}

impl Corpus {
    /// The words follow Zipf's law. As in a static embedding model, each word has a vector, and a
    /// passage has their sum, to which its topic adds one more.
    pub fn generate(count: usize) -> Self {
        let mut random = ChaCha8Rng::seed_from_u64(1);
        // In a small corpus, several words share a vector.
        let rows = count.min(VOCABULARY as usize);
        let table: Vec<f32> = (0..rows * DIMENSIONS).map(|_| random.gen_range(-1.0..1.0)).collect();
        let mut draw = || (STOP_WORDS * (VOCABULARY / STOP_WORDS).powf(random.gen_range(0.0..0.9999))) as usize;
        let mut texts = Vec::with_capacity(count);
        let mut elements = vec![0.0; count * DIMENSIONS];
        for vector in elements.chunks_mut(DIMENSIONS) {
            let topic = draw() % 500;
            let words: [usize; WORDS] = std::array::from_fn(|_| draw());
            for (row, weight) in words.iter().map(|word| (*word, 1.0)).chain([(topic, 3.0), (500 + topic % 20, 2.0)]) {
                vector
                    .iter_mut()
                    .zip(&table[row % rows * DIMENSIONS..])
                    .for_each(|(sum, element)| *sum += weight * element);
            }
            texts.push(words.map(|word| format!("w{word}")).join(" "));
        }
        Self::normalized(texts, DIMENSIONS, elements)
    }

    /// Reads `passages.txt`, with a passage on each line, and `vectors.f32`, with their embeddings.
    pub fn read(folder: &Path) -> Result<Self, String> {
        let read =
            |name| fs::read(folder.join(name)).map_err(|error| format!("{}: {error}", folder.join(name).display()));
        let texts: Vec<String> = String::from_utf8_lossy(&read("passages.txt")?).lines().map(str::to_owned).collect();
        let bytes = read("vectors.f32")?;
        if bytes.is_empty() || !bytes.len().is_multiple_of(4 * texts.len()) {
            return Err(format!("{}: vectors.f32 must have one FLOAT32 vector for each passage", folder.display()));
        }
        let elements: Vec<f32> = bytes.as_chunks().0.iter().map(|element| f32::from_le_bytes(*element)).collect();
        let dimensions = elements.len() / texts.len();
        Ok(Self::normalized(texts, dimensions, elements))
    }

    fn normalized(texts: Vec<String>, dimensions: usize, mut elements: Vec<f32>) -> Self {
        for vector in elements.chunks_mut(dimensions) {
            let length = dot(vector, vector).sqrt().max(f32::MIN_POSITIVE);
            vector.iter_mut().for_each(|element| *element /= length);
        }
        Self { texts, dimensions, elements }
    }

    fn vector(&self, number: usize) -> &[f32] {
        &self.elements[number * self.dimensions..][..self.dimensions]
    }

    pub fn blob(&self, number: usize) -> Vec<u8> {
        self.vector(number).iter().flat_map(|element| element.to_le_bytes()).collect()
    }

    pub fn similarity(&self, first: usize, second: usize) -> f32 {
        dot(self.vector(first), self.vector(second))
    }

    /// For each of `queries`, its similarity with the `count`th nearest of `candidates`.
    pub fn least_similarities(
        &self,
        queries: &[usize],
        candidates: impl Iterator<Item = usize>,
        count: usize,
    ) -> Vec<f32> {
        let mut best = vec![vec![f32::MIN; count]; queries.len()];
        for candidate in candidates {
            for (query, best) in queries.iter().zip(&mut best) {
                let similarity = self.similarity(*query, candidate);
                if similarity > best[0] {
                    best[0] = similarity;
                    best.sort_by(f32::total_cmp);
                }
            }
        }
        best.iter().map(|best| best[0]).collect()
    }
}

/// Sums in lanes, which the compiler vectorizes.
fn dot(left: &[f32], right: &[f32]) -> f32 {
    let (left_chunks, left_rest) = left.as_chunks::<16>();
    let (right_chunks, right_rest) = right.as_chunks::<16>();
    let mut sums = [0.0; 16];
    for (a, b) in left_chunks.iter().zip(right_chunks) {
        sums = std::array::from_fn(|lane| sums[lane] + a[lane] * b[lane]);
    }
    left_rest.iter().zip(right_rest).map(|(a, b)| a * b).chain(sums).sum()
}
