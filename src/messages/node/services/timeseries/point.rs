//! What one node did during one slot of time.

use base64::Engine;
use base64::engine::general_purpose::STANDARD;
use serde::{Deserialize, Serialize};

/// An amount per second, of which a point keeps the mean and the peak.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "the names say it all")]
pub enum Rate {
    Commands,
    Errors,
    Hits,
    Misses,
    BytesIn,
    BytesOut,
    /// CPU seconds, so 1 is one busy core.
    Cpu,
    Connections,
    Evicted,
}

/// A level, of which a point keeps the highest sample.
#[derive(Clone, Copy, Debug)]
#[expect(missing_docs, reason = "the names say it all")]
pub enum Gauge {
    MedianLatency,
    P99Latency,
    MemoryUsed,
    MemoryResident,
    Keys,
    Clients,
    BlockedClients,
    DiskUsed,
    DiskTotal,
    ArchiveSize,
    ArchiveBehind,
    ArchiveLag,
    ReplicationLag,
}

impl Rate {
    /// Each rate in the order of the variants, with its name in the API.
    pub const ALL: [(Self, &'static str); 9] = [
        (Self::Commands, "commands"),
        (Self::Errors, "errors"),
        (Self::Hits, "hits"),
        (Self::Misses, "misses"),
        (Self::BytesIn, "bytes_in"),
        (Self::BytesOut, "bytes_out"),
        (Self::Cpu, "cpu"),
        (Self::Connections, "connections"),
        (Self::Evicted, "evicted"),
    ];
}

impl Gauge {
    /// Each gauge in the order of the variants, with its name in the API.
    pub const ALL: [(Self, &'static str); 13] = [
        (Self::MedianLatency, "p50_us"),
        (Self::P99Latency, "p99_us"),
        (Self::MemoryUsed, "memory_used_bytes"),
        (Self::MemoryResident, "memory_resident_bytes"),
        (Self::Keys, "keys"),
        (Self::Clients, "clients"),
        (Self::BlockedClients, "blocked_clients"),
        (Self::DiskUsed, "disk_used_bytes"),
        (Self::DiskTotal, "disk_total_bytes"),
        (Self::ArchiveSize, "archive_bytes"),
        (Self::ArchiveBehind, "archive_behind_bytes"),
        (Self::ArchiveLag, "archive_lag_ms"),
        (Self::ReplicationLag, "replication_lag_ms"),
    ];

    /// Whether the mesh's value is that of the worst node, and not the sum of all.
    fn is_duration(self) -> bool {
        matches!(self, Self::MedianLatency | Self::P99Latency | Self::ArchiveLag | Self::ReplicationLag)
    }

    /// Whether zero means that there was nothing to measure.
    fn is_unknown_at_zero(self) -> bool {
        matches!(self, Self::MedianLatency | Self::P99Latency | Self::DiskUsed | Self::DiskTotal)
    }
}

// The layout of a point, which is sent and stored. A new figure must go at the end.
const SAMPLES: usize = 0;
const SUMS: usize = 1;
const PEAKS: usize = SUMS + Rate::ALL.len();
const GAUGES: usize = PEAKS + Rate::ALL.len();
const FIELDS: usize = GAUGES + Gauge::ALL.len();

/// The number of samples, the sum and the peak of each rate, and the peak of each gauge. All are finite and not negative.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize)]
#[serde(into = "String", try_from = "String")]
pub struct Point([f32; FIELDS]);

impl Point {
    /// A point without samples.
    pub const EMPTY: Self = Self([0.0; FIELDS]);

    /// A point of one sample.
    pub fn sample(rate: impl Fn(Rate) -> f64, gauge: impl Fn(Gauge) -> u64) -> Self {
        let mut point = Self::EMPTY;
        point.0[SAMPLES] = 1.0;
        for (name, _) in Rate::ALL {
            let value = Some(rate(name) as f32).filter(|value| is_valid(*value)).unwrap_or_default();
            point.0[SUMS + name as usize] = value;
            point.0[PEAKS + name as usize] = value;
        }
        for (name, _) in Gauge::ALL {
            point.0[GAUGES + name as usize] = gauge(name) as f32;
        }
        point
    }

    /// Whether the point has no samples.
    pub fn is_empty(&self) -> bool {
        self.0[SAMPLES] == 0.0
    }

    /// The mean of a rate. None if the point is empty.
    pub fn mean(&self, rate: Rate) -> Option<f32> {
        (!self.is_empty()).then(|| self.0[SUMS + rate as usize] / self.0[SAMPLES])
    }

    /// The highest sample of a rate. None if the point is empty.
    pub fn peak(&self, rate: Rate) -> Option<f32> {
        self.mean(rate).map(|mean| mean.max(self.0[PEAKS + rate as usize]))
    }

    /// The highest sample of a gauge. None if nothing was measured.
    pub fn gauge(&self, gauge: Gauge) -> Option<f32> {
        let value = self.0[GAUGES + gauge as usize];
        let is_unknown = self.is_empty() || (value == 0.0 && gauge.is_unknown_at_zero());
        (!is_unknown).then_some(value)
    }

    /// Adds what the same node did at another time.
    pub fn append(&mut self, other: &Self) {
        for (index, (own, other)) in self.0.iter_mut().zip(other.0).enumerate() {
            *own = if index < PEAKS { *own + other } else { own.max(other) };
        }
    }

    /// Merges another copy of this point.
    pub fn join(&mut self, other: &Self) {
        for (own, other) in self.0.iter_mut().zip(other.0) {
            *own = own.max(other);
        }
    }

    /// What several nodes did together in one slot. The peaks are right only for a slot of one sample, in which they coincide.
    pub fn total<'a>(points: impl Iterator<Item = &'a Self>) -> Self {
        let mut total = Self::EMPTY;
        for point in points {
            for (index, (own, other)) in total.0.iter_mut().zip(point.0).enumerate() {
                let is_maximum = index == SAMPLES || (index >= GAUGES && Gauge::ALL[index - GAUGES].0.is_duration());
                *own = if is_maximum { own.max(other) } else { *own + other };
            }
        }
        total
    }

    /// This point's peaks, with the means of `other`.
    pub fn with_means_of(mut self, other: &Self) -> Self {
        self.0[..PEAKS].copy_from_slice(&other.0[..PEAKS]);
        self
    }

    /// The exact bits of all figures, in the order in which they are stored.
    pub fn bits(&self) -> impl Iterator<Item = u32> {
        self.0.iter().map(|value| value.to_bits())
    }
}

fn is_valid(value: f32) -> bool {
    value.is_finite() && value.is_sign_positive()
}

/// The exact bits in Base64, because copies are compared by their digests.
impl From<Point> for String {
    fn from(point: Point) -> Self {
        STANDARD.encode(point.0.map(f32::to_le_bytes).as_flattened())
    }
}

/// Ignores the figures that a newer node has added.
impl TryFrom<String> for Point {
    type Error = &'static str;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        let bytes = STANDARD.decode(text).map_err(|_| "a point is not in Base64")?;
        let mut point = Self::EMPTY;
        for (value, bytes) in point.0.iter_mut().zip(bytes.as_chunks::<4>().0) {
            *value = f32::from_le_bytes(*bytes);
        }
        let is_sound = !point.is_empty() && point.0.into_iter().all(is_valid);
        is_sound.then_some(point).ok_or("a point has an impossible value")
    }
}
