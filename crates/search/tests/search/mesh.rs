//! Workers with indexes, driven through the phases of a query as a server does.

use std::cell::Cell;
use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
use keyval_search::{
    Budget, Completion, Definition, Effort, Error, Index, Loading, Merge, Partial, Partitions, PlainHash, Protocol,
    Query, QueryKind, QueryRun, Reply, Rows, StatisticsRun, TermStatistics,
};

/// Splits at spaces, except between backticks.
pub fn arguments(text: &str) -> Vec<Bytes> {
    let parts = text.split('`').enumerate();
    let words =
        parts.flat_map(|(number, part)| if number % 2 == 0 { part.split_whitespace().collect() } else { vec![part] });
    words.map(|word| Bytes::copy_from_slice(word.as_bytes())).collect()
}

pub fn definition(text: &str) -> Result<Arc<Definition>, Error> {
    Definition::parse(&arguments(text), &|path| path.starts_with(b"$")).map(Arc::new)
}

/// A hash from alternating names and values.
pub fn hash(text: &str) -> PlainHash {
    let fields = arguments(text).chunks(2).map(|pair| (pair[0].clone(), pair[1].clone())).collect();
    PlainHash { fields, expires_at: None }
}

pub fn blob(vector: &[f32]) -> Bytes {
    vector.iter().flat_map(|element| element.to_le_bytes()).collect()
}

/// A reply on one line, with arrays in brackets and maps in braces.
pub fn show(reply: &Reply) -> String {
    match reply {
        Reply::Null => "nil".to_owned(),
        Reply::Integer(number) => number.to_string(),
        Reply::Double(number) => format!("{number:?}"),
        Reply::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        Reply::Array(items) => format!("[{}]", items.iter().map(show).collect::<Vec<_>>().join(" ")),
        Reply::Map(pairs) => {
            let pairs: Vec<_> = pairs.iter().map(|(name, value)| format!("{}: {}", show(name), show(value))).collect();
            format!("{{{}}}", pairs.join(", "))
        }
    }
}

fn transmitted(partial: &Partial) -> Partial {
    serde_cbor::from_slice(&serde_cbor::to_vec(partial).unwrap()).unwrap()
}

/// Merges the results of the runs, which travel as they would between nodes.
pub fn merge(query: &Arc<Query>, runs: impl IntoIterator<Item = QueryRun>, slice: u64) -> Result<Rows, Error> {
    let mut merge = Merge::new(query.clone());
    for partial in runs.into_iter().flat_map(QueryRun::finish) {
        merge.add(transmitted(&partial));
    }
    loop {
        if let Some(rows) = merge.step(&mut Budget::new(slice))? {
            return Ok(rows);
        }
    }
}

/// Every worker indexes all keys, as replicas do, and answers for its share of the partitions.
pub struct Mesh {
    pub definition: Arc<Definition>,
    pub documents: BTreeMap<Bytes, PlainHash>,
    pub workers: Vec<Index>,
    pub partitions: u32,
    /// The partitions from this one on are scanned.
    pub indexed_partitions: u32,
    pub slice: u64,
    pub now: u64,
    /// The most work that a slice of a query has done.
    pub longest_slice: Cell<usize>,
}

impl Mesh {
    pub fn new(text: &str, workers: usize, partitions: u32) -> Self {
        let definition = definition(text).unwrap();
        let workers = (0..workers).map(|_| Index::new(definition.clone())).collect();
        Self {
            definition,
            documents: BTreeMap::new(),
            workers,
            partitions,
            indexed_partitions: partitions,
            slice: 2000,
            now: 0,
            longest_slice: Cell::new(0),
        }
    }

    /// The documents get the keys 1, 2 and so on.
    pub fn with(text: &str, documents: &[&str]) -> Self {
        let mut mesh = Self::new(text, 2, 5);
        for (number, document) in (1..).zip(documents) {
            mesh.put(&format!("{number}"), hash(document));
        }
        mesh
    }

    pub fn partition(&self, key: &[u8]) -> u32 {
        key.iter().map(|byte| u32::from(*byte)).sum::<u32>() % self.partitions
    }

    pub fn put(&mut self, key: &str, document: PlainHash) {
        let partition = self.partition(key.as_bytes());
        for index in &mut self.workers {
            index.upsert(partition, key.as_bytes(), &document, &mut Budget::slice());
        }
        self.documents.insert(key.to_owned().into(), document);
    }

    pub fn delete(&mut self, key: &str) {
        let partition = self.partition(key.as_bytes());
        self.workers.iter_mut().for_each(|index| index.remove(partition, key.as_bytes(), &mut Budget::slice()));
        self.documents.remove(key.as_bytes());
    }

    fn share(&self, worker: usize) -> Partitions {
        (0..self.indexed_partitions).filter(|partition| *partition as usize % self.workers.len() == worker).collect()
    }

    fn unindexed(&self, worker: usize) -> impl Iterator<Item = (&Bytes, &PlainHash)> {
        self.documents.iter().filter(move |(key, _)| {
            let partition = self.partition(key);
            partition >= self.indexed_partitions && partition as usize % self.workers.len() == worker
        })
    }

    /// Does one slice of some work.
    fn sliced<T>(&self, work: impl FnOnce(&mut Budget) -> T) -> T {
        let mut budget = Budget::new(self.slice);
        let outcome = work(&mut budget);
        self.longest_slice.set(self.longest_slice.get().max(budget.spent()));
        outcome
    }

    pub fn statistics(&self, query: &Arc<Query>) -> TermStatistics {
        let mut statistics = TermStatistics::default();
        for (worker, index) in self.workers.iter().enumerate().filter(|_| query.needs_statistics()) {
            let mut run = StatisticsRun::new(query.clone(), self.share(worker));
            while !self.sliced(|budget| run.step(index, self.now, budget)) {}
            self.unindexed(worker).for_each(|(key, document)| run.scan(key, document, self.now, &mut Budget::slice()));
            statistics.add(&run.finish());
        }
        statistics
    }

    fn partials(
        &self,
        query: &Arc<Query>,
        statistics: &TermStatistics,
        loading: &Loading,
    ) -> Result<Vec<Partial>, Error> {
        let mut partials = Vec::new();
        for (worker, index) in self.workers.iter().enumerate() {
            let mut run = QueryRun::with_loading(query.clone(), self.share(worker), statistics, loading.clone());
            while !self.sliced(|budget| run.step(index, &self.documents, self.now, budget))? {}
            for (key, document) in self.unindexed(worker) {
                run.scan(key, document, self.now, &mut Budget::new(self.slice))?;
            }
            partials.extend(run.finish().map(|partial| transmitted(&partial)));
        }
        Ok(partials)
    }

    /// What the first worker looks at for a query on these partitions.
    pub fn effort(&self, query: &Arc<Query>, partitions: std::ops::Range<u32>) -> Effort {
        let mut run = QueryRun::new(query.clone(), partitions.collect(), &self.statistics(query));
        while !run.step(&self.workers[0], &self.documents, self.now, &mut Budget::slice()).unwrap() {}
        run.effort()
    }

    pub fn finish(&self, mut merge: Merge) -> Result<Rows, Error> {
        loop {
            if let Some(rows) = self.sliced(|budget| merge.step(budget))? {
                return Ok(rows);
            }
        }
    }

    /// The first round of a query. Its rows may have missing keys.
    pub fn find(&self, query: &Arc<Query>, statistics: &TermStatistics) -> Result<Rows, Error> {
        let is_late = query.loads_late() && self.indexed_partitions == self.partitions;
        let mut merge = Merge::new(query.clone());
        let partials = self.partials(query, statistics, &if is_late { Loading::Late } else { Loading::Eager })?;
        partials.into_iter().for_each(|partial| merge.add(partial));
        self.finish(merge)
    }

    /// The second round.
    pub fn complete(&self, query: &Arc<Query>, statistics: &TermStatistics, rows: Rows) -> Result<Rows, Error> {
        let keys: Vec<_> = rows.missing_keys().into_iter().map(|key| (self.partition(&key), key)).collect();
        if keys.is_empty() {
            return Ok(rows);
        }
        let mut completion = Completion::new(rows);
        self.partials(query, statistics, &Loading::Keys(keys))?.into_iter().for_each(|partial| completion.add(partial));
        loop {
            if let Some(rows) = self.sliced(|budget| completion.step(budget))? {
                return Ok(rows);
            }
        }
    }

    pub fn run(&self, kind: QueryKind, arguments: &[Bytes]) -> Result<Rows, Error> {
        let query = Query::parse(&self.definition, kind, arguments)?;
        let statistics = self.statistics(&query);
        self.complete(&query, &statistics, self.find(&query, &statistics)?)
    }

    /// The reply in RESP2, or the error.
    pub fn answer(&self, kind: QueryKind, arguments: &[Bytes]) -> String {
        self.run(kind, arguments).map_or_else(
            |error| error.to_string(),
            |mut rows| {
                while !rows.prepare(Protocol::Resp2, &mut Budget::new(self.slice)) {}
                show(&rows.into_reply(Protocol::Resp2))
            },
        )
    }

    pub fn search(&self, text: &str) -> String {
        self.answer(QueryKind::Search, &arguments(text))
    }

    pub fn aggregate(&self, text: &str) -> String {
        self.answer(QueryKind::Aggregate, &arguments(text))
    }
}
