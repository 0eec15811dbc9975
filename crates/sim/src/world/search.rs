//! A client that writes hashes, and one that searches them with the production state machine.
//!
//! A search must return each key once, with a value that it had during the search, and must not miss one that matched throughout. Its
//! total must be the number of its rows: the merge folds two rows of one key into one, so only the total shows a key that was found twice. Before
//! each search, every index is also compared with a scan of its replicas. A key is *retired* once its value is in doubt, and is then ignored.
//!
//! Some searches ask for the nearest vectors, in tiny cells. Only one that has as many rows as it asked for may miss a key.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use keyval_dictionary::indexes::{IndexChange, IndexEdit, StoredIndex};
use keyval_engine::documents::is_valid_path;
use keyval_messages::client::Reply;
use keyval_messages::node::MeshOrder;
use keyval_search::{Budget, Protocol, Query, QueryKind, Reply as Found};
use keyval_store::search::protocol::QueryText;
use keyval_store::search::{Assembly, MeshSearch, Round, SearchStep, ShardLayout, find_divergence};
use keyval_types::Generation;
use rand::Rng;

use super::requests::Payload;
use super::{Event, RequestOutcome, Requester, World};
use crate::checker::CallOutcome;
use crate::client::outcome_of;
use crate::network::{Host, between};

const INDEX: &str = "docs";
const DEFINITION: &str = "docs ON HASH PREFIX 1 doc: SCHEMA v NUMERIC t TEXT \
    e VECTOR HNSW 6 TYPE UINT8 DIM 128 DISTANCE_METRIC L2";
const KEYS: usize = 16;
/// More rows than there are keys.
const ALL_ROWS: usize = 10_000;

const TIMEOUT: Duration = Duration::from_secs(12);
const THINK: (Duration, Duration) = (Duration::from_millis(1), Duration::from_millis(300));

/// One write in this many instead alters the index, which makes every worker build it anew.
const ALTER_PERIOD: u32 = 40;

/// The values that a key may have. None stands for a missing key.
type Values = BTreeSet<Option<u64>>;

#[derive(Debug, Default)]
pub(super) struct Searches {
    is_running: bool,
    /// The keys in use, each with its last acknowledged value.
    keys: BTreeMap<String, Option<u64>>,
    /// The sum of all generations, which rises when acknowledged writes are lost.
    generation: Generation,
    write: Option<Write>,
    search: Option<Search>,
    completed: u64,
}

#[derive(Debug)]
struct Write {
    request: u64,
    keys: Vec<String>,
    value: Option<u64>,
}

#[derive(Debug)]
struct Search {
    host: Host,
    process: u64,
    query: Arc<Query>,
    /// The least value that matches.
    least: u64,
    /// The most rows that the result may have.
    most_rows: usize,
    machine: MeshSearch,
    /// The request in flight, and the number of its parts.
    request: Option<(u64, usize)>,
    possible: BTreeMap<String, Values>,
    /// The sum of all generations when the search began. None if keys could be in two ranges then.
    generation: Option<Generation>,
}

fn arguments(line: &str) -> Vec<Bytes> {
    line.split(' ').map(|word| Bytes::from(word.replace('~', " "))).collect()
}

/// The vector of the hashes with this value. Its elements are digits, and many values have the same.
fn vector_of(value: u64) -> String {
    (1..=8).map(|part| format!("{:016x}", (value % 24 * 8 + part).wrapping_mul(0x9e37_79b9_7f4a_7c15))).collect()
}

impl World {
    pub(crate) fn start_searches(&mut self) {
        self.searches.is_running = true;
        self.later(Duration::ZERO, Event::Searcher);
    }

    pub(crate) fn stop_searches(&mut self) {
        self.searches.is_running = false;
    }

    /// How many searches have ended with a result. None if the run has none, or the mesh cannot search yet.
    pub(crate) fn completed_searches(&self) -> Option<u64> {
        let can_search = self.newest_dictionary().is_some();
        (self.searches.is_running && can_search).then_some(self.searches.completed)
    }

    /// Whether a request of these clients is in flight.
    pub(crate) fn is_searching(&self) -> bool {
        self.searches.write.is_some() || self.searches.search.as_ref().is_some_and(|it| it.request.is_some())
    }

    pub(super) fn on_searcher(&mut self) {
        if !self.searches.is_running {
            return;
        }
        let pause = between(&mut self.random, THINK);
        self.later(pause, Event::Searcher);
        let Some(at) = self.completed_searches().and_then(|_| self.any_running_host()) else { return };
        self.retire_after_loss();
        match self.newest_index().map(|index| index.id) {
            None => self.order_index(at, IndexEdit::Create(arguments(DEFINITION))),
            Some(_) if self.random.gen_ratio(1, ALTER_PERIOD) => _ = self.rebuild_index(at),
            Some(_) if self.searches.write.is_none() => self.write_document(at),
            Some(_) => {}
        }
        self.continue_search();
    }

    fn newest_index(&self) -> Option<&Arc<StoredIndex>> {
        self.newest_dictionary()?.indexes().find(self.database, INDEX.as_bytes())
    }

    /// Alters the index through this host, so that every worker builds it again. None if there is no index yet.
    pub(crate) fn rebuild_index(&mut self, at: Host) -> Option<()> {
        let index = self.newest_index()?;
        let edit = IndexEdit::Alter(index.id, index.arguments.clone());
        self.order_index(at, edit);
        Some(())
    }

    /// Gives up the running search, and begins another.
    pub(crate) fn restart_search(&mut self) {
        self.searches.search = None;
        self.continue_search();
    }

    fn order_index(&mut self, at: Host, edit: IndexEdit) {
        if self.dictionary(at).is_some() {
            let change = IndexChange { token: self.next_id(), database: self.database, edit };
            self.submit(at, Payload::Order(MeshOrder::Indexes(Some(change))), Requester::Nobody, TIMEOUT);
        }
    }

    fn retire_after_loss(&mut self) {
        let generation = Generation(self.key_map().ranges().map(|range| self.generation(range).0).sum());
        if std::mem::replace(&mut self.searches.generation, generation) != generation || self.groups.is_in_doubt() {
            self.searches.keys.clear();
        }
    }

    fn trusted_generation(&self) -> Option<Generation> {
        (!self.groups.is_in_doubt()).then_some(self.searches.generation)
    }

    fn write_document(&mut self, at: Host) {
        if self.groups.is_in_doubt() {
            return;
        }
        let mut pick = || self.searches.keys.keys().nth(self.random.gen_range(0..KEYS)).cloned();
        let first = pick();
        let second = pick();
        let number = self.next_id();
        let first =
            first.unwrap_or_else(|| format!("doc:{}:{number}", ["a", "b", "c", "d"][self.random.gen_range(0..4)]));
        self.searches.keys.entry(first.clone()).or_default();
        let keys: Vec<String> = std::iter::once(first.clone()).chain(second).collect();
        // With this padding a hash is too large to be packed.
        let padding = "x".repeat(if self.random.gen_ratio(1, 4) { 2_000 } else { 1 });
        let vector = vector_of(number);
        let set =
            |key: &String| arguments(&format!("HSET {key} v {number} t word{} e {vector} p {padding}", number % 3));
        let (command, keys, value) = match self.random.gen_range(0..10) {
            0 => {
                self.searches.keys.remove(&first);
                (arguments(&format!("PEXPIRE {first} 200")), Vec::new(), None)
            }
            1 | 2 => (arguments(&format!("DEL {}", keys.join(" "))), keys, None),
            3..6 => {
                let script = format!(
                    "for~_,key~in~ipairs(KEYS)~do~redis.call('hset',key,'v',{number},'t','word0','e','{vector}')~end"
                );
                (arguments(&format!("EVAL {script} {} {}", keys.len(), keys.join(" "))), keys, Some(number))
            }
            _ => (set(&first), vec![first], Some(number)),
        };
        if let Some(search) = &mut self.searches.search {
            keys.iter().for_each(|key| search.possible.get_mut(key).into_iter().for_each(|all| _ = all.insert(value)));
        }
        let request = self.send_command(at, command, Requester::Nobody, TIMEOUT);
        self.searches.write = Some(Write { request, keys, value });
    }

    /// Handles the outcome of a request, if it is one of these clients'.
    pub(super) fn on_search_outcome(&mut self, id: u64, outcome: &RequestOutcome) {
        if let Some(write) = self.searches.write.take_if(|write| write.request == id) {
            let is_acknowledged = matches!(outcome_of(outcome), CallOutcome::Answer(_));
            for key in &write.keys {
                match self.searches.keys.get_mut(key).filter(|_| is_acknowledged) {
                    Some(value) => *value = write.value,
                    None => drop(self.searches.keys.remove(key)),
                }
            }
            // A search that begins right now may meet the write's intents.
            self.continue_search();
        }
        let Some(search) = &mut self.searches.search else { return };
        let Some((_, parts)) = search.request.take_if(|(request, _)| *request == id) else { return };
        let replies = match outcome.clone() {
            RequestOutcome::Reply(Reply::Array(replies)) if parts > 1 => replies,
            RequestOutcome::Reply(reply) => vec![reply],
            _ => return self.searches.search = None,
        };
        match search.machine.take_replies(replies) {
            Round::Advanced => self.continue_search(),
            // The client tries another node, since this one may be cut off.
            Round::Stalled(_) if self.random.gen_ratio(1, 4) => self.searches.search = None,
            Round::Stalled(_) => {}
            Round::Failed(error) => self.checkers.violate(self.queue.now(), "search", format!("it failed: {error:?}")),
        }
    }

    /// Sends the next requests of the running search, or begins one.
    pub(crate) fn continue_search(&mut self) {
        if !self.searches.is_running || self.searches.search.as_ref().is_some_and(|search| search.request.is_some()) {
            return;
        }
        let Some(mut search) = self.searches.search.take().or_else(|| self.begin_search()) else { return };
        let is_alive = self.places[search.host.0].process == search.process;
        let Some(dictionary) = self.dictionary(search.host).filter(|_| is_alive) else { return };
        match search.machine.advance(dictionary) {
            SearchStep::Send(requests) => {
                let parts = requests.len();
                let request = self.submit(search.host, Payload::Requests(requests), Requester::Nobody, TIMEOUT);
                self.searches.search = Some(Search { request: Some((request, parts)), ..search });
            }
            SearchStep::Finish(found) => self.judge_search(&search, found.parts),
            SearchStep::IndexChanged | SearchStep::GroupsChanged | SearchStep::AwaitMove => {}
        }
    }

    fn begin_search(&mut self) -> Option<Search> {
        self.retire_after_loss();
        let host = self.any_running_host()?;
        let id = self.next_id();
        let values: Vec<u64> = self.searches.keys.values().flatten().copied().collect();
        let least = values.get(self.random.gen_range(0..2 * KEYS)).copied().unwrap_or(0);
        let words = if self.random.gen_ratio(1, 3) { "~(word0|word1|word2)" } else { "" };
        let nearest = [None, Some(ALL_ROWS), None, Some(3)][id as usize % 4];
        let most_rows = nearest.unwrap_or(ALL_ROWS);
        let search = |nearest: Option<usize>| {
            let clause = nearest.map(|count| format!("=>[KNN~{count}~@e~$e] PARAMS 2 e {}", vector_of(id)));
            let clause = clause.unwrap_or_default();
            arguments(&format!("@v:[{least}~+inf]{words}{clause} RETURN 1 v LIMIT 0 {ALL_ROWS}"))
        };
        let text = QueryText { kind: QueryKind::Search, arguments: search(nearest) };
        // The cells may miss a neighbour that a scan finds, so both are asked for all.
        self.compare_indexes(&search(nearest.map(|_| ALL_ROWS)));
        self.compare_indexes(&arguments("word0|word1 WITHSCORES NOCONTENT LIMIT 0 2"));
        let dictionary = self.dictionary(host)?;
        let index = dictionary.indexes().find(self.database, INDEX.as_bytes())?.clone();
        let definition = Arc::new(
            keyval_search::Definition::parse(&index.arguments, &is_valid_path).expect("the definition is valid"),
        );
        let query = Query::parse(&definition, text.kind, &text.arguments).expect("the query is valid");
        let layout = Arc::new(ShardLayout::new(dictionary, self.database));
        let machine = MeshSearch::describe(id, layout, index).query(&query, text);
        let running =
            |key: &String| self.searches.write.iter().filter(|it| it.keys.contains(key)).map(|it| it.value).next();
        let possible = self
            .searches
            .keys
            .iter()
            .map(|(key, value)| (key.clone(), running(key).into_iter().chain([*value]).collect()));
        let process = self.places[host.0].process;
        let generation = self.trusted_generation();
        Some(Search {
            host,
            process,
            query,
            least,
            most_rows,
            machine,
            request: None,
            possible: possible.collect(),
            generation,
        })
    }

    fn compare_indexes(&mut self, arguments: &[Bytes]) {
        let divergence = self.hosts().find_map(|host| {
            let mut stores = self.places[host.0].node.as_ref()?.stores().iter();
            let what = stores.find_map(|store| find_divergence(store, arguments, self.clock(host).wall_ms))?;
            Some(format!("on {}, {what}", self.places[host.0].name))
        });
        divergence.into_iter().for_each(|what| self.checkers.violate(self.queue.now(), "index_equals_scan", what));
    }

    fn judge_search(&mut self, search: &Search, parts: Vec<Bytes>) {
        self.retire_after_loss();
        self.searches.completed += 1;
        let (total, rows) = result_of(search, parts);
        if total != rows.len() && search.generation.is_some() && search.generation == self.trusted_generation() {
            let what = format!("a search from {} counted {total} keys, and returned {rows:?}", search.least);
            return self.checkers.violate(self.queue.now(), "search", what);
        }
        for (key, possible) in search.possible.iter().filter(|(key, _)| self.searches.keys.contains_key(*key)) {
            let found: Vec<u64> = rows.iter().filter(|(other, _)| other == key).map(|(_, value)| *value).collect();
            let is_right = match found[..] {
                [] if rows.len() == search.most_rows => true,
                [] => possible.iter().any(|value| value.is_none_or(|value| value < search.least)),
                [value] => value >= search.least && possible.contains(&Some(value)),
                _ => false,
            };
            if !is_right {
                let what = format!("a search from {} found {found:?} for {key}, which had {possible:?}", search.least);
                return self.checkers.violate(self.queue.now(), "search", what);
            }
        }
    }
}

/// The total of a result, and the key and the value of each row.
fn result_of(search: &Search, parts: Vec<Bytes>) -> (usize, Vec<(String, u64)>) {
    let mut assembly = Assembly::new(search.query.clone(), parts);
    let rows = assembly.step(&mut Budget::new(u64::MAX)).expect("the parts are valid").expect("the budget is enough");
    let Found::Array(items) = rows.into_reply(Protocol::Resp2) else { panic!("a result is an array") };
    let text = |item: &Found| match item {
        Found::Bulk(bytes) => String::from_utf8_lossy(bytes).into_owned(),
        other => panic!("a result has {other:?}"),
    };
    let row = |row: &[Found]| match row {
        [key, Found::Array(fields)] => (text(key), text(&fields[1]).parse().expect("a number")),
        other => panic!("a result has {other:?}"),
    };
    let Found::Integer(total) = items[0] else { panic!("a result begins with its total") };
    (total as usize, items[1..].chunks(2).map(row).collect())
}
