//! The functions of `REDUCE`. Their results do not depend on the order of the rows, or on how the
//! rows are divided among states that are then merged.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::expression::Resolve;
use super::sink::Rank;
use super::sum::Sum;
use super::{Property, Row, SortKey};
use crate::arguments::{Arguments, bad_arguments, keyword};
use crate::error::{Error, Result, check_limit};
use crate::value::Value;

const MAX_SAMPLE: usize = 1000;
/// Distinct values that are summarized in one step.
const PIECE_VALUES: usize = 1024;
/// Bytes of a tree's entry, apart from its values.
const ENTRY_BYTES: usize = 48;

#[derive(Debug)]
pub(crate) struct Reducer {
    function: Function,
    property: Property,
}

#[derive(Debug)]
enum Function {
    Count,
    Sum,
    Average,
    Min,
    Max,
    CountDistinct,
    ToList,
    StandardDeviation,
    Quantile(f64),
    FirstValue(Option<SortKey>),
    Sample(usize),
}

/// What a reducer keeps for one group. The reducer decides which parts it uses.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct State {
    count: u64,
    sum: Sum,
    extreme: Option<f64>,
    /// How often each value has occurred.
    values: BTreeMap<Value, u64>,
    /// The values of the rows that rank first.
    chosen: BTreeMap<Rank, Value>,
}

/// What the distinct values of a state come to, as far as they have been read in their order.
#[derive(Debug, Default)]
pub(crate) struct Summary {
    distinct: u64,
    /// With repetitions.
    count: f64,
    mean: f64,
    /// The sum of the squared differences from the mean.
    squares: f64,
    /// The list, or the quantile alone.
    kept: Vec<Value>,
}

impl State {
    /// Takes out values until their bytes have used up `room`, and all else. Merging the piece back
    /// restores the state.
    pub fn take_piece(&mut self, room: &mut usize) -> Self {
        let mut piece = Self {
            count: std::mem::take(&mut self.count),
            sum: std::mem::take(&mut self.sum),
            extreme: self.extreme.take(),
            ..Self::default()
        };
        while *room > 0
            && let Some((value, count)) = self.values.pop_first()
        {
            *room = room.saturating_sub(ENTRY_BYTES + value.size());
            piece.values.insert(value, count);
        }
        while *room > 0
            && let Some((rank, value)) = self.chosen.pop_first()
        {
            *room = room.saturating_sub(chosen_bytes(&rank, &value));
            piece.chosen.insert(rank, value);
        }
        piece
    }

    /// Bytes of memory.
    pub fn size(&self) -> usize {
        let values = self.values.keys().map(|value| ENTRY_BYTES + value.size());
        let chosen = self.chosen.iter().map(|(rank, value)| chosen_bytes(rank, value));
        size_of::<Self>() + values.chain(chosen).sum::<usize>()
    }

    /// Returns the bytes by which the state has grown.
    fn count_value(&mut self, value: Value, count: u64) -> usize {
        let size = ENTRY_BYTES + value.size();
        let total = self.values.entry(value).or_insert(0);
        let is_new = *total == 0;
        *total = total.saturating_add(count);
        if is_new { size } else { 0 }
    }

    /// Returns the bytes by which the state has grown.
    fn choose(&mut self, rank: Rank, value: Value, capacity: usize) -> usize {
        let size = chosen_bytes(&rank, &value);
        self.chosen.insert(rank, value);
        let dropped = (self.chosen.len() > capacity).then(|| self.chosen.pop_last()).flatten();
        size.saturating_sub(dropped.map_or(0, |(rank, value)| chosen_bytes(&rank, &value)))
    }
}

fn chosen_bytes(rank: &Rank, value: &Value) -> usize {
    ENTRY_BYTES + rank.size() + value.size()
}

impl Reducer {
    pub fn parse(name: &[u8], mut arguments: Arguments<'_>, resolve: Resolve<'_>) -> Result<Self> {
        let name = keyword(name);
        let property = (name != "COUNT").then(|| arguments.value(&name));
        let function = match name.as_str() {
            "COUNT" => Function::Count,
            "SUM" => Function::Sum,
            "AVG" => Function::Average,
            "MIN" => Function::Min,
            "MAX" => Function::Max,
            "COUNT_DISTINCT" | "COUNT_DISTINCTISH" => Function::CountDistinct,
            "TOLIST" => Function::ToList,
            "STDDEV" => Function::StandardDeviation,
            "QUANTILE" => match arguments.number(&name)? {
                share @ 0.0..=1.0 => Function::Quantile(share),
                _ => return Err(Error::invalid("Percentage must be between 0.0 and 1.0")),
            },
            "FIRST_VALUE" if arguments.eat("BY") => {
                let property = resolve(arguments.value(&name)?)?;
                Function::FirstValue(Some(SortKey {
                    property,
                    descending: !arguments.eat("ASC") && arguments.eat("DESC"),
                }))
            }
            "FIRST_VALUE" => Function::FirstValue(None),
            "RANDOM_SAMPLE" => {
                let size = arguments.number(&name)?;
                check_limit("The size of a sample", size, MAX_SAMPLE)?;
                Function::Sample(size)
            }
            _ => return Err(Error::invalid(format!("No such reducer: {name}"))),
        };
        if matches!(function, Function::Quantile(_)) && !arguments.0.is_empty() {
            // The resolution of Redis's estimate. The result here is exact.
            arguments.number::<u32>(&name)?;
        }
        if arguments.next().is_some() {
            return Err(bad_arguments(&name, "Too many arguments"));
        }
        let property = match property {
            Some(name) => resolve(name?)?,
            None => Property::of_document(0),
        };
        Ok(Self { function, property })
    }

    /// Whether the result is a [wrapped](Property::is_wrapped) value of one of the rows.
    pub fn is_wrapped(&self) -> bool {
        self.property.is_wrapped && matches!(self.function, Function::FirstValue(_))
    }

    /// Adds the row that arrived at this position. Returns the bytes by which the state has grown.
    pub fn add(&self, state: &mut State, row: &Row, sequence: u64) -> usize {
        let value = row.get(self.property.column);
        let operand = self.property.read(&row.values);
        let numbers = operand.items().iter().filter_map(Value::to_number).filter(|number| !number.is_nan());
        match &self.function {
            Function::Count => state.count += 1,
            Function::Sum | Function::Average => {
                for number in numbers {
                    state.count += 1;
                    state.sum.add(number);
                }
            }
            Function::Min | Function::Max => numbers.for_each(|number| self.extend(state, number)),
            Function::CountDistinct | Function::ToList => {
                let items = value.items().iter().filter(|item| !item.is_null());
                return items.map(|item| state.count_value(item.clone(), 1)).sum();
            }
            Function::StandardDeviation | Function::Quantile(_) => {
                state.count += numbers.clone().count() as u64;
                return numbers.map(|number| state.count_value(Value::number(number), 1)).sum();
            }
            Function::FirstValue(Some(_)) if value.is_null() => {}
            Function::FirstValue(order) => {
                return state.choose(Rank::new(order.as_slice(), row, sequence), value.clone(), 1);
            }
            Function::Sample(_) if value.is_null() => {}
            Function::Sample(size) => {
                return state.choose(Rank::new(&[], row, shuffle(&row.key, sequence)), value.clone(), *size);
            }
        }
        0
    }

    fn extend(&self, state: &mut State, number: f64) {
        let choose = if matches!(self.function, Function::Min) { f64::min } else { f64::max };
        state.extreme = Some(state.extreme.map_or(number, |extreme| choose(extreme, number)));
    }

    /// Returns the bytes by which the state has grown.
    pub fn merge(&self, state: &mut State, other: State) -> usize {
        state.count = state.count.saturating_add(other.count);
        state.sum.merge(&other.sum);
        if let Some(number) = other.extreme {
            self.extend(state, number);
        }
        let capacity = if let Function::Sample(size) = self.function { size } else { 1 };
        let counted: usize = other.values.into_iter().map(|(value, count)| state.count_value(value, count)).sum();
        counted + other.chosen.into_iter().map(|(rank, value)| state.choose(rank, value, capacity)).sum::<usize>()
    }

    /// Moves a piece of the state's values into the summary. Returns the result once none is left.
    pub fn finish(&self, state: &mut State, summary: &mut Summary, work: &mut usize) -> Option<Value> {
        for (value, count) in std::iter::from_fn(|| state.values.pop_first()).take(PIECE_VALUES) {
            *work += 200;
            summary.distinct += 1;
            summary.count += count as f64;
            match self.function {
                Function::ToList => summary.kept.push(value),
                Function::Quantile(share) if summary.kept.is_empty() && summary.count >= share * state.count as f64 => {
                    summary.kept.push(value);
                }
                Function::StandardDeviation => {
                    let number = value.to_number().unwrap_or(f64::NAN);
                    let difference = (number - summary.mean) * count as f64;
                    summary.mean += difference / summary.count;
                    summary.squares += difference * (number - summary.mean);
                }
                _ => {}
            }
        }
        state.values.is_empty().then(|| self.result(state, std::mem::take(summary)))
    }

    fn result(&self, state: &State, mut summary: Summary) -> Value {
        Value::number(match self.function {
            Function::Count => state.count as f64,
            Function::Sum if state.count == 0 => f64::NAN,
            Function::Sum => state.sum.value(),
            Function::Average => state.sum.value() / state.count as f64,
            Function::Min => state.extreme.unwrap_or(f64::INFINITY),
            Function::Max => state.extreme.unwrap_or(f64::NEG_INFINITY),
            Function::CountDistinct => summary.distinct as f64,
            Function::StandardDeviation if summary.count > 1.0 => (summary.squares / (summary.count - 1.0)).sqrt(),
            Function::StandardDeviation => 0.0,
            Function::Quantile(_) => return summary.kept.pop().unwrap_or(Value::number(f64::NAN)),
            Function::ToList => return Value::List(summary.kept),
            Function::FirstValue(_) => return state.chosen.values().next().cloned().unwrap_or_default(),
            Function::Sample(size) => {
                return Value::List(state.chosen.values().flat_map(Value::items).take(size).cloned().collect());
            }
        })
    }
}

/// A hash that orders rows as if at random, but alike on every node.
fn shuffle(key: &[u8], sequence: u64) -> u64 {
    let mix = |hash: u64, byte: &u8| (hash ^ u64::from(*byte)).wrapping_mul(0x9e37_79b9_7f4a_7c15).rotate_left(29);
    key.iter().chain(&sequence.to_le_bytes()).fold(1, mix)
}
