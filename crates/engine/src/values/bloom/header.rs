//! The shape of a filter: its layers, their sizes, and how the next one is sized.
//!
//! The encoding is that of Redis's first `BF.SCANDUMP` chunk, in little-endian numbers without padding:
//!
//! | part | fields |
//! |---|---|
//! | start | items `u64`, layers `u32`, options `u32`, expansion `u32` |
//! | each layer | bytes `u64`, bits `u64`, items `u64`, error rate `f64`, bits per item `f64`, hashes `u32`, capacity `u64`, exponent `u8` |
//! | only with the option `VALKEY` | error rate `f64`, tightening `f64`, a seed of 32 bytes |

use std::f64::consts::LN_2;
use std::ops::Range;

use crate::rdb::{DecodeError, Source, ensure};

/// The most bytes in all layers of a filter. As for a string, `DUMP` and RDB files hold them in one piece.
pub(crate) const MAX_BYTES: usize = 512 << 20;

/// The most layers. A filter of Redis has at most 1,074, because its error rate is then too small to be halved.
pub(crate) const MAX_LAYERS: usize = 2_048;

/// A little more than the smallest error rate takes.
const MAX_HASHES: u32 = 1_100;

/// The highest capacity and item count of a layer, so that the sums over all layers fit an integer reply.
pub(super) const MAX_ITEMS: u64 = 1 << 48;

/// The options of Redis. Only filters from its early releases lack the first two.
const EXACT_SIZE: u32 = 1;
const WIDE_HASHES: u32 = 4;
const NON_SCALING: u32 = 8;

/// Marks a filter of Valkey. Redis refuses a header with this option, whose bits it would misread.
const VALKEY: u32 = 1 << 30;

/// The factor from the error rate of one layer to that of the next, in Redis.
const TIGHTENING: f64 = 0.5;

/// ln(2) and its square as Redis rounds them. The exact values give another number of hashes for some error rates.
#[allow(clippy::approx_constant, reason = "the rounding is part of the format")]
const REDIS_LN_2: f64 = 0.693_147_180_559_945;
const REDIS_LN_2_SQUARED: f64 = 0.480_453_013_918_201;

/// Why a filter cannot be created, or cannot take another item.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Refusal {
    /// It has reached its capacity, and does not scale.
    Full,
    /// It would exceed a limit.
    TooLarge,
}

/// Everything about a filter but its bits. A valid header has at least one layer.
#[derive(Clone, Debug, PartialEq)]
pub(crate) struct Header {
    /// Redis's options. Zero in a filter of Valkey.
    pub options: u32,
    /// The factor from the capacity of one layer to that of the next.
    pub expansion: u32,
    pub layers: Vec<Layer>,
    pub valkey: Option<ValkeyParameters>,
}

/// What only a filter of Valkey has.
#[derive(Clone, Copy, Debug, PartialEq)]
pub(crate) struct ValkeyParameters {
    /// The error rate of the first layer.
    pub error_rate: f64,
    /// The factor from the error rate of one layer to that of the next.
    pub tightening: f64,
    /// The keys of the two hash functions.
    pub seed: [u8; 32],
}

/// One plain Bloom filter. In a filter of Valkey, the last three fields are zero.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub(crate) struct Layer {
    pub bytes: u64,
    pub bits: u64,
    pub items: u64,
    pub capacity: u64,
    pub hashes: u32,
    pub error_rate: f64,
    pub bits_per_item: f64,
    /// Unless this is zero, the layer has two to this power bits.
    pub exponent: u8,
}

impl Header {
    /// An empty filter as Redis creates it. `error_rate` is between 0 and 1.
    pub fn redis(error_rate: f64, capacity: u64, expansion: u32, scales: bool) -> Result<Self, Refusal> {
        let options = EXACT_SIZE | WIDE_HASHES | if scales { 0 } else { NON_SCALING };
        // The rates of all layers then add up to less than the requested one.
        let first_rate = if scales { error_rate * TIGHTENING } else { error_rate };
        let mut header = Self { options, expansion, layers: Vec::new(), valkey: None };
        header.push(Layer::for_redis(first_rate, capacity, options)?)?;
        Ok(header)
    }

    /// An empty filter as Valkey creates it. With an expansion of zero, it does not scale.
    pub fn valkey(parameters: ValkeyParameters, capacity: u64, expansion: u32) -> Result<Self, Refusal> {
        let mut header = Self { options: 0, expansion, layers: Vec::new(), valkey: Some(parameters) };
        header.push(Layer::for_valkey(parameters.error_rate, capacity)?)?;
        Ok(header)
    }

    /// Whether a full filter gets another layer.
    pub fn scales(&self) -> bool {
        self.options & NON_SCALING == 0 && self.expansion > 0
    }

    pub(super) fn has_wide_hashes(&self) -> bool {
        self.options & WIDE_HASHES != 0
    }

    /// The number of items that were added and not taken for duplicates.
    pub fn items(&self) -> u64 {
        self.layers.iter().map(|layer| layer.items).sum()
    }

    /// The number of items that fit without another layer.
    pub fn capacity(&self) -> u64 {
        self.layers.iter().map(|layer| layer.capacity).sum()
    }

    /// The size of all layers.
    pub fn bytes(&self) -> usize {
        self.layers.iter().map(|layer| layer.bytes as usize).sum()
    }

    /// Each layer, with the offsets of its bytes among those of all layers.
    pub(super) fn spans(&self) -> impl Iterator<Item = (&Layer, Range<usize>)> {
        self.layers.iter().scan(0, |end: &mut usize, layer| {
            let start = *end;
            *end += layer.bytes as usize;
            Some((layer, start..*end))
        })
    }

    /// The offsets of the layer that has the byte at `offset`.
    pub fn span_at(&self, offset: usize) -> Option<Range<usize>> {
        self.spans().map(|(_, span)| span).find(|span| span.contains(&offset))
    }

    pub(super) fn last(&mut self) -> &mut Layer {
        self.layers.last_mut().expect("a filter has a layer")
    }

    /// Adds an empty layer.
    pub(super) fn grow(&mut self) -> Result<(), Refusal> {
        if !self.scales() {
            return Err(Refusal::Full);
        }
        let last = *self.last();
        let capacity = last.capacity.saturating_mul(self.expansion.into());
        let layer = match self.valkey {
            Some(valkey) => {
                Layer::for_valkey(valkey.error_rate * valkey.tightening.powi(self.layers.len() as i32), capacity)
            }
            None => Layer::for_redis(last.error_rate * TIGHTENING, capacity, self.options),
        };
        self.push(layer?)
    }

    fn push(&mut self, layer: Layer) -> Result<(), Refusal> {
        let fits = self.layers.len() < MAX_LAYERS && self.bytes() + layer.bytes as usize <= MAX_BYTES;
        if !fits || !layer.is_valid() {
            return Err(Refusal::TooLarge);
        }
        self.layers.push(layer);
        Ok(())
    }

    /// Checks a header that has come from outside. The other methods rely on this.
    pub(super) fn check(&self) -> Result<(), DecodeError> {
        let (_, full) = self.layers.split_last().ok_or(DecodeError::Corrupt)?;
        let bytes = self.layers.iter().fold(0, |sum: u64, layer| sum.saturating_add(layer.bytes));
        if self.layers.len() > MAX_LAYERS || bytes > MAX_BYTES as u64 {
            return Err(DecodeError::TooLarge);
        }
        ensure(self.layers.iter().all(Layer::is_valid))?;
        let Some(valkey) = self.valkey else {
            ensure(self.options & !(EXACT_SIZE | WIDE_HASHES | NON_SCALING) == 0)?;
            return ensure(
                self.layers.iter().all(|layer| is_rate(layer.error_rate) && layer.bits_per_item.is_finite()),
            );
        };
        // Valkey's RDB encoding can hold nothing else.
        let is_plain = |layer: &Layer| {
            let unused = [layer.error_rate.to_bits(), layer.bits_per_item.to_bits(), u64::from(layer.exponent)];
            unused == [0; 3] && layer.bits == 8 * layer.bytes && layer.items <= layer.capacity
        };
        ensure(self.options == 0 && is_rate(valkey.error_rate) && is_rate(valkey.tightening))?;
        ensure(self.layers.iter().all(is_plain) && full.iter().all(|layer| layer.items == layer.capacity))
    }

    /// The first chunk of `BF.SCANDUMP`.
    pub fn encode(&self) -> Vec<u8> {
        let options = if self.valkey.is_some() { VALKEY } else { self.options };
        let mut output = self.items().to_le_bytes().to_vec();
        output.extend([self.layers.len() as u32, options, self.expansion].into_iter().flat_map(u32::to_le_bytes));
        for layer in &self.layers {
            output.extend([layer.bytes, layer.bits, layer.items].into_iter().flat_map(u64::to_le_bytes));
            output.extend([layer.error_rate, layer.bits_per_item].into_iter().flat_map(f64::to_le_bytes));
            output.extend(layer.hashes.to_le_bytes());
            output.extend(layer.capacity.to_le_bytes());
            output.push(layer.exponent);
        }
        if let Some(valkey) = self.valkey {
            output.extend([valkey.error_rate, valkey.tightening].into_iter().flat_map(f64::to_le_bytes));
            output.extend(valkey.seed);
        }
        output
    }

    /// Decodes and checks untrusted bytes.
    pub fn decode(mut bytes: &[u8]) -> Result<Self, DecodeError> {
        let input = &mut bytes;
        let (items, count) = (read_u64(input)?, read_u32(input)?);
        let (options, expansion) = (read_u32(input)?, read_u32(input)?);
        let layers = (0..count).map(|_| Layer::decode(input)).collect::<Result<Vec<_>, _>>()?;
        let valkey = (options & VALKEY != 0).then(|| ValkeyParameters::decode(input)).transpose()?;
        let header = Self { options: options & !VALKEY, expansion, layers, valkey };
        ensure(input.is_empty())?;
        header.check()?;
        ensure(header.items() == items).map(|()| header)
    }
}

impl ValkeyParameters {
    fn decode(input: &mut impl Source) -> Result<Self, DecodeError> {
        Ok(Self { error_rate: read_f64(input)?, tightening: read_f64(input)?, seed: input.array()? })
    }
}

impl Layer {
    /// An empty layer that uses all its bits.
    pub(super) fn plain(bytes: u64, hashes: u32, capacity: u64) -> Self {
        Self { bytes, bits: bytes.saturating_mul(8), hashes, capacity, ..Self::default() }
    }

    fn for_redis(error_rate: f64, mut capacity: u64, options: u32) -> Result<Self, Refusal> {
        let bits_per_item = -(error_rate.ln() / REDIS_LN_2_SQUARED);
        let needed = capacity as f64 * bits_per_item;
        if needed > 8.0 * MAX_BYTES as f64 {
            return Err(Refusal::TooLarge);
        }
        let (mut bits, mut exponent) = ((needed as u64).max(1), 0);
        if options & EXACT_SIZE == 0 {
            exponent = bits.ilog2() as u8 + 1;
            bits = 1 << exponent;
            capacity = capacity.saturating_add(((bits as f64 - needed).trunc() / bits_per_item) as u64);
        }
        let hashes = (REDIS_LN_2 * bits_per_item).ceil() as u32;
        Ok(Self { error_rate, bits_per_item, exponent, ..Self::plain(bits.div_ceil(64) * 8, hashes, capacity) })
    }

    fn for_valkey(error_rate: f64, capacity: u64) -> Result<Self, Refusal> {
        let bytes = (capacity as f64 * error_rate.ln() / (-8.0 * (LN_2 * LN_2))).ceil();
        if bytes > MAX_BYTES as f64 || error_rate <= f64::MIN_POSITIVE {
            return Err(Refusal::TooLarge);
        }
        let hashes = (8.0 * bytes / capacity as f64 * LN_2).round() as u32;
        Ok(Self::plain(bytes as u64, hashes.max(1), capacity))
    }

    /// The number of bits that hashes select from. Zero if the layer is invalid.
    pub(super) fn modulus(&self) -> u64 {
        if self.exponent == 0 { self.bits } else { 1u64.checked_shl(self.exponent.into()).unwrap_or(0) }
    }

    fn is_valid(&self) -> bool {
        (1..=self.bytes.saturating_mul(8)).contains(&self.modulus())
            && (1..=MAX_HASHES).contains(&self.hashes)
            && (1..=MAX_ITEMS).contains(&self.capacity)
            && self.items <= MAX_ITEMS
    }

    fn decode(input: &mut impl Source) -> Result<Self, DecodeError> {
        Ok(Self {
            bytes: read_u64(input)?,
            bits: read_u64(input)?,
            items: read_u64(input)?,
            error_rate: read_f64(input)?,
            bits_per_item: read_f64(input)?,
            hashes: read_u32(input)?,
            capacity: read_u64(input)?,
            exponent: input.byte()?,
        })
    }
}

fn is_rate(number: f64) -> bool {
    number > 0.0 && number < 1.0
}

fn read_u32(input: &mut impl Source) -> Result<u32, DecodeError> {
    input.array().map(u32::from_le_bytes)
}

fn read_u64(input: &mut impl Source) -> Result<u64, DecodeError> {
    input.array().map(u64::from_le_bytes)
}

fn read_f64(input: &mut impl Source) -> Result<f64, DecodeError> {
    input.array().map(f64::from_le_bytes)
}
