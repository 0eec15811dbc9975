//! The reply of `FT.INFO`.

use bytes::Bytes;
use serde::{Deserialize, Serialize};

use super::{Definition, Field, FieldType, KEY_TYPES};
use crate::arguments::{keyword, name_of};
use crate::limits::MAX_CURSORS;
use crate::reply::{Protocol, Reply};
use crate::text::Language;
use crate::vector::{ALGORITHMS, Algorithm, ELEMENTS, METRICS};

const GC_FIGURES: [&str; 7] = [
    "bytes_collected",
    "total_ms_run",
    "total_cycles",
    "average_cycle_time_ms",
    "last_run_time_ms",
    "gc_numeric_trees_missed",
    "gc_blocks_denied",
];
const DIALECTS: [&str; 4] = ["dialect_1", "dialect_2", "dialect_3", "dialect_4"];

/// The figures of an index, which add up over workers.
/// [`Index::statistics`](crate::Index::statistics) counts most of them, and the server sets the
/// last three.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct IndexStatistics {
    /// Indexed documents, including expired ones that the server has not removed yet.
    pub documents: u64,
    /// Entries of those documents in the inverted index.
    pub records: u64,
    /// Documents that do not fit the schema now.
    pub failures: u64,
    /// The key of a recent failure, and the reason.
    pub last_failure: Option<(Bytes, String)>,
    /// Distinct terms of each worker.
    pub terms: u64,
    /// Bytes of the inverted index.
    pub posting_bytes: u64,
    /// Bytes of the quantized vectors.
    pub vector_bytes: u64,
    /// Bytes of the documents' keys and records.
    pub document_bytes: u64,
    /// Partitions that the figures are for.
    pub partitions: u64,
    /// Those of them whose existing keys are not all indexed yet.
    pub unindexed_partitions: u64,
    /// Open cursors.
    pub cursors: u64,
}

impl IndexStatistics {
    /// Adds the figures of another worker.
    pub fn add(&mut self, other: &Self) {
        let sums = [
            (&mut self.documents, other.documents),
            (&mut self.records, other.records),
            (&mut self.failures, other.failures),
            (&mut self.terms, other.terms),
            (&mut self.posting_bytes, other.posting_bytes),
            (&mut self.vector_bytes, other.vector_bytes),
            (&mut self.document_bytes, other.document_bytes),
            (&mut self.partitions, other.partitions),
            (&mut self.unindexed_partitions, other.unindexed_partitions),
            (&mut self.cursors, other.cursors),
        ];
        for (sum, figure) in sums {
            *sum = sum.saturating_add(figure);
        }
        self.last_failure = self.last_failure.take().max(other.last_failure.clone());
    }
}

impl Definition {
    /// The reply of `FT.INFO`.
    ///
    /// Older clients read it by position, so it has the order of RediSearch 2.4, and the later
    /// fields at its end. What keyval does not have or does not count is zero.
    pub fn info(&self, statistics: &IndexStatistics, protocol: Protocol) -> Reply {
        let megabytes = |bytes: u64| protocol.double(bytes as f64 / f64::from(1 << 20));
        let ratio = |sum: u64, count: u64| sum as f64 / count.max(1) as f64;
        let zero = || protocol.double(0.0);
        let total_bytes =
            statistics.posting_bytes.saturating_add(statistics.vector_bytes).saturating_add(statistics.document_bytes);
        let cursors = [
            ("global_idle", Reply::count(statistics.cursors)),
            ("global_total", Reply::count(statistics.cursors)),
            ("index_capacity", Reply::count(MAX_CURSORS as u64)),
            ("index_total", Reply::count(statistics.cursors)),
        ];
        let mut info = self.outline_entries(protocol);
        info.extend([
            ("num_docs", Reply::count(statistics.documents)),
            ("max_doc_id", Reply::count(statistics.documents)),
            ("num_terms", Reply::count(statistics.terms)),
            ("num_records", Reply::count(statistics.records)),
            ("inverted_sz_mb", megabytes(statistics.posting_bytes)),
            ("vector_index_sz_mb", megabytes(statistics.vector_bytes)),
            ("total_inverted_index_blocks", Reply::count(statistics.terms)),
            ("offset_vectors_sz_mb", zero()),
            ("doc_table_size_mb", megabytes(statistics.document_bytes)),
            ("sortable_values_size_mb", zero()),
            ("key_table_size_mb", zero()),
            ("records_per_doc_avg", protocol.double(ratio(statistics.records, statistics.documents))),
            ("bytes_per_record_avg", protocol.double(ratio(statistics.posting_bytes, statistics.records))),
            ("offsets_per_term_avg", zero()),
            ("offset_bits_per_record_avg", zero()),
            ("hash_indexing_failures", Reply::count(statistics.failures)),
            ("indexing", Reply::count(statistics.unindexed_partitions.min(1))),
            ("percent_indexed", protocol.double(1.0 - ratio(statistics.unindexed_partitions, statistics.partitions))),
            ("gc_stats", protocol.record(GC_FIGURES.map(|name| (name, zero())))),
            ("cursor_stats", protocol.record(cursors)),
        ]);
        info.extend(self.stop_words_entry());
        info.push(("total_index_memory_sz_mb", megabytes(total_bytes)));

        let (key, reason) = statistics.last_failure.clone().unwrap_or_else(|| ("N/A".into(), "N/A".into()));
        let errors = [
            ("indexing failures", Reply::count(statistics.failures)),
            ("last indexing error", Reply::Bulk(reason.into())),
            ("last indexing error key", Reply::Bulk(key)),
            ("background indexing status", Reply::text("OK")),
        ];
        info.push(("Index Errors", protocol.record(errors)));
        let field_names = self.fields.iter().map(|field| protocol.record(names_of(field)));
        info.extend([
            ("tag_overhead_sz_mb", zero()),
            ("text_overhead_sz_mb", zero()),
            ("geoshapes_sz_mb", zero()),
            ("total_indexing_time", zero()),
            ("number_of_uses", Reply::count(0)),
            ("cleaning", Reply::count(0)),
            ("dialect_stats", protocol.record(DIALECTS.map(|name| (name, Reply::count(0))))),
            ("field statistics", Reply::Array(field_names.collect())),
        ]);
        protocol.record(info)
    }

    /// The reply of `FT.INFO` without its figures.
    pub fn outline(&self, protocol: Protocol) -> Reply {
        protocol.record(self.outline_entries(protocol).into_iter().chain(self.stop_words_entry()))
    }

    fn outline_entries(&self, protocol: Protocol) -> Vec<(&'static str, Reply)> {
        vec![
            ("index_name", Reply::Bulk(self.name.clone())),
            ("index_options", Reply::Array(self.flags.iter().map(|option| Reply::text(option)).collect())),
            ("index_definition", self.describe(protocol)),
            ("attributes", Reply::Array(self.fields.iter().map(|field| describe_field(field, protocol)).collect())),
        ]
    }

    fn stop_words_entry(&self) -> Option<(&'static str, Reply)> {
        self.stop_words.as_ref().map(|words| ("stopwords_list", Reply::strings(words)))
    }

    fn describe(&self, protocol: Protocol) -> Reply {
        let has_language = self.language != Language::default();
        let entries = [
            ("key_type", Some(Reply::text(name_of(KEY_TYPES, self.key_type)))),
            ("prefixes", Some(Reply::strings(&self.prefixes))),
            ("filter", self.filter.as_ref().map(|filter| Reply::Bulk(filter.source.clone()))),
            ("default_language", has_language.then(|| Reply::text(self.language.name()))),
            ("language_field", self.language_field.clone().map(Reply::Bulk)),
            ("default_score", Some(protocol.double(self.score))),
            ("score_field", self.score_field.clone().map(Reply::Bulk)),
            ("indexes_all", Some(Reply::text("false"))),
        ];
        protocol.record(entries.into_iter().filter_map(|(name, value)| Some((name, value?))))
    }
}

fn names_of(field: &Field) -> Vec<(&'static str, Reply)> {
    vec![("identifier", Reply::Bulk(field.identifier.clone())), ("attribute", Reply::Bulk(field.name.clone()))]
}

fn describe_field(field: &Field, protocol: Protocol) -> Reply {
    let mut entries = names_of(field);
    entries.push(("type", Reply::text(field.type_name())));
    match &field.kind {
        FieldType::Text { weight, .. } => entries.push(("WEIGHT", protocol.double(*weight))),
        FieldType::Tag { separator } => entries.push(("SEPARATOR", Reply::Bulk(separator.iter().copied().collect()))),
        FieldType::Numeric | FieldType::Geo => {}
        FieldType::Vector { vector, tuning } => {
            entries.push(("algorithm", Reply::text(name_of(ALGORITHMS, vector.algorithm))));
            entries.push(("data_type", Reply::text(name_of(ELEMENTS, vector.element))));
            entries.push(("dim", Reply::count(vector.dimensions as u64)));
            entries.push(("distance_metric", Reply::text(name_of(METRICS, vector.metric))));
            if vector.algorithm == Algorithm::Hnsw {
                entries.push(("M", Reply::count(field.tuning("M").unwrap_or(16))));
                entries.push(("ef_construction", Reply::count(field.tuning("EF_CONSTRUCTION").unwrap_or(200))));
            }
            if vector.algorithm == Algorithm::Vamana {
                let size = |name, default| Reply::count(field.tuning(name).unwrap_or(default));
                entries.push(("graph_max_degree", size("GRAPH_MAX_DEGREE", 32)));
                entries.push(("construction_window_size", size("CONSTRUCTION_WINDOW_SIZE", 200)));
                // RedisVL fails on a compression that it does not know, and it has no name for none.
                let compression = tuning.get("COMPRESSION").filter(|name| keyword(name) != "NO_COMPRESSION");
                if let Some(compression) = compression {
                    entries.push(("compression", Reply::Bulk(compression.clone())));
                    entries.push(("training_threshold", size("TRAINING_THRESHOLD", 10_240)));
                }
                entries.extend(field.tuning("REDUCE").map(|dimensions| ("reduced_dim", Reply::count(dimensions))));
            }
        }
    }
    let flags = field.flag_names().map(Reply::text);
    match protocol {
        Protocol::Resp2 => {
            let pairs = entries.into_iter().flat_map(|(name, value)| [Reply::text(name), value]);
            Reply::Array(pairs.chain(flags).collect())
        }
        Protocol::Resp3 => protocol.record(entries.into_iter().chain([("flags", Reply::Array(flags.collect()))])),
    }
}
