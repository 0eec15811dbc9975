//! Transactions that append to lists and read them are strictly serializable.
//!
//! The method is that of Elle (Kingsbury and Alvaro, 2020). Every element is unique, so the longest read of a list shows the order of
//! its appends. That order tells which transactions must precede which, and so does real time. A cycle among them is an anomaly.
//! A transaction with an unknown outcome counts as committed once any of its elements has been read.

#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use super::{Checker, Fact};
use crate::clock::Time;

/// One command of a test transaction: an append to a list, or a read of it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ListAccess {
    /// Appends a unique element.
    Append {
        /// The index of the list that is appended to.
        list: usize,
        /// The appended value, which no other append uses.
        element: u64,
        /// The new length of the list, if the client has learnt it.
        length: Option<usize>,
    },
    /// Reads a whole list.
    Read {
        /// The index of the list that is read.
        list: usize,
        /// The elements, if the client has received them.
        elements: Option<Vec<u64>>,
    },
}

/// The outcome of a transaction, as far as its client knows.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ListOutcome {
    /// The transaction took effect before this time.
    Committed(Time),
    /// The transaction had no effect.
    Refused,
    /// The transaction may take effect at any time, completely or not at all.
    Unknown,
}

/// A transaction or a single command. The checker sees it when it starts, and again when its outcome is known.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ListTransaction {
    /// The round of the workload: a batch of transactions on fresh lists. Each round is reported completely before the next.
    pub round: u64,
    /// Identifies the transaction among those that work on the same lists.
    pub id: u64,
    /// When the client sent the transaction.
    pub start: Time,
    /// The commands, in order.
    pub accesses: Vec<ListAccess>,
    /// How the transaction ended.
    pub outcome: ListOutcome,
}

/// Checks that the transactions on each set of lists have a serial order that respects real time.
#[derive(Debug, Default)]
pub struct Serializable {
    round: u64,
    history: BTreeMap<u64, ListTransaction>,
}

impl Checker for Serializable {
    fn name(&self) -> &'static str {
        "serializable"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        let Fact::ListTransaction(transaction) = *fact else { return Ok(()) };
        let verdict = if transaction.round == self.round { Ok(()) } else { self.finish() };
        self.round = transaction.round;
        self.history.insert(transaction.id, transaction.clone());
        verdict
    }

    fn finish(&mut self) -> Result<(), String> {
        let history = std::mem::take(&mut self.history);
        check(&history.values().collect::<Vec<_>>()).map_err(|anomaly| format!("round {}: {anomaly}", self.round))
    }
}

impl ListTransaction {
    fn appends(&self) -> impl Iterator<Item = (usize, u64, Option<usize>)> {
        self.accesses.iter().filter_map(|access| match *access {
            ListAccess::Append { list, element, length } => Some((list, element, length)),
            ListAccess::Read { .. } => None,
        })
    }

    fn reads(&self) -> impl Iterator<Item = (usize, &[u64])> {
        self.accesses.iter().filter_map(ListAccess::as_read)
    }

    fn precedes(&self, other: &Self) -> bool {
        matches!(self.outcome, ListOutcome::Committed(end) if end < other.start)
    }
}

impl ListAccess {
    fn as_read(&self) -> Option<(usize, &[u64])> {
        match self {
            Self::Read { list, elements } => Some((*list, elements.as_deref()?)),
            Self::Append { .. } => None,
        }
    }
}

/// The longest read of each list, which shows the order of the appends to it.
type Orders<'a> = BTreeMap<usize, &'a [u64]>;

fn check(history: &[&ListTransaction]) -> Result<(), String> {
    let orders = orders(history)?;
    let is_read = |(list, element, _)| orders.get(&list).is_some_and(|order| order.contains(&element));
    let has_committed =
        |it: &&ListTransaction| matches!(it.outcome, ListOutcome::Committed(_)) || it.appends().any(is_read);
    let committed: Vec<&ListTransaction> = history.iter().copied().filter(has_committed).collect();
    for transaction in &committed {
        check_alone(transaction, &orders).map_err(|anomaly| format!("{anomaly}: {transaction:?}"))?;
    }
    let mut graph = Graph::of_real_time(&committed);
    orders.iter().try_for_each(|(list, order)| graph.add_list(*list, order))?;
    graph.cycle().map_or(Ok(()), Err)
}

fn orders<'a>(history: &[&'a ListTransaction]) -> Result<Orders<'a>, String> {
    let mut orders = Orders::new();
    for (list, read) in history.iter().flat_map(|transaction| transaction.reads()) {
        let order = orders.entry(list).or_default();
        if read.starts_with(order) {
            *order = read;
        } else if !order.starts_with(read) {
            return Err(format!("list {list} was read both as {order:?} and as {read:?}"));
        }
    }
    match orders.iter().find(|(_, order)| order.iter().collect::<BTreeSet<_>>().len() < order.len()) {
        Some((list, order)) => Err(format!("list {list} has a duplicate: {order:?}")),
        None => Ok(orders),
    }
}

/// Checks one committed transaction by itself: its appends are at the positions it was told, and its own reads see them in order.
fn check_alone(transaction: &ListTransaction, orders: &Orders<'_>) -> Result<(), String> {
    if transaction.outcome == ListOutcome::Refused {
        return Err("an element of a refused transaction was read".into());
    }
    for (index, access) in transaction.accesses.iter().enumerate() {
        let ListAccess::Append { list, element, length } = *access else { continue };
        let order = orders.get(&list).copied().unwrap_or_default();
        let found = order.iter().position(|it| *it == element).map(|position| position + 1);
        if length.is_some_and(|length| found != Some(length).filter(|length| *length <= order.len())) {
            return Err(format!("element {element} is lost or misplaced in {order:?}"));
        }
        let is_wrong = |(other, access): (usize, &ListAccess)| {
            access.as_read().is_some_and(|(read, all)| read == list && all.contains(&element) != (index < other))
        };
        if transaction.accesses.iter().enumerate().any(is_wrong) {
            return Err(format!("a read contradicts its own transaction's append of {element}"));
        }
    }
    Ok(())
}

/// The dependency graph: which committed transactions must precede which, and why.
struct Graph<'a> {
    transactions: &'a [&'a ListTransaction],
    successors: Vec<BTreeMap<usize, &'static str>>,
}

impl<'a> Graph<'a> {
    fn of_real_time(transactions: &'a [&'a ListTransaction]) -> Self {
        let later = |first: &&ListTransaction| {
            let indexes = (0..transactions.len()).filter(|index| first.precedes(transactions[*index]));
            indexes.map(|index| (index, "real time")).collect()
        };
        Self { transactions, successors: transactions.iter().map(later).collect() }
    }

    fn add(&mut self, from: &[usize], to: &[usize], reason: &'static str) {
        for from in from {
            self.successors[*from].extend(to.iter().filter(|to| *to != from).map(|to| (*to, reason)));
        }
    }

    fn add_list(&mut self, list: usize, order: &[u64]) -> Result<(), String> {
        let writers = self.writers(list, order)?;
        writers.windows(2).for_each(|pair| self.add(&pair[0], &pair[1], "write-write"));
        for (reader, transaction) in self.transactions.iter().enumerate() {
            for (_, read) in transaction.reads().filter(|(read, _)| *read == list) {
                read.len()
                    .checked_sub(1)
                    .into_iter()
                    .for_each(|last| self.add(&writers[last], &[reader], "write-read"));
                self.add(&[reader], &writers[read.len()], "read-write");
            }
        }
        Ok(())
    }

    /// The transaction that appended each element of a list, followed by one group with those whose elements were never read.
    fn writers(&self, list: usize, order: &[u64]) -> Result<Vec<Vec<usize>>, String> {
        let mut writers = vec![Vec::new(); order.len() + 1];
        for (writer, transaction) in self.transactions.iter().enumerate() {
            for (_, element, _) in transaction.appends().filter(|(appended, ..)| *appended == list) {
                writers[order.iter().position(|it| *it == element).unwrap_or(order.len())].push(writer);
            }
        }
        match order.iter().zip(&writers).find(|(_, writers)| writers.is_empty()) {
            Some((element, _)) => Err(format!("nobody has appended {element} to list {list}")),
            None => Ok(writers),
        }
    }

    /// Describes a cycle of dependencies, which shows that no serial order exists. None if there is no cycle.
    fn cycle(&self) -> Option<String> {
        let mut is_done = vec![false; self.transactions.len()];
        let cycle = (0..is_done.len()).find_map(|start| self.search(start, &mut Vec::new(), &mut is_done))?;
        let edges = cycle.iter().zip(cycle.iter().cycle().skip(1));
        let edges =
            edges.map(|(from, to)| format!("{:?} -{}-> ", self.transactions[*from], self.successors[*from][to]));
        Some(format!("a cycle: {}the first", edges.collect::<String>()))
    }

    fn search(&self, at: usize, path: &mut Vec<usize>, is_done: &mut [bool]) -> Option<Vec<usize>> {
        if is_done[at] {
            return None;
        }
        path.push(at);
        if let Some(start) = path.iter().rposition(|earlier| self.successors[at].contains_key(earlier)) {
            return Some(path.split_off(start));
        }
        let cycle = self.successors[at].keys().find_map(|next| self.search(*next, path, is_done));
        is_done[at] = true;
        path.pop();
        cycle
    }
}
