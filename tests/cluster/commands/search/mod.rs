//! Search on real nodes. `crates/search` tests what queries mean.

mod commands;
mod faults;
mod guests;
mod protection;
mod restarts;
mod tools;
mod vectors;

use std::time::Duration;

use crate::client::Client;
use crate::commands::cross_range;
use crate::commands::cross_range::loads::write_all;
use crate::mesh::Mesh;
use crate::placement::pinned;

const PATIENCE: Duration = Duration::from_secs(120);

const CREATE: &str = "FT.CREATE books PREFIX 1 book: SCHEMA title TEXT genre TAG number NUMERIC SORTABLE";

fn spread_mesh() -> Mesh {
    cross_range::start(cross_range::plan(3, 2))
}

fn single_node() -> Mesh {
    pinned::start(pinned::plan(1, 1))
}

/// Every third book is a novel.
fn write_books(client: &mut Client, numbers: std::ops::Range<usize>) {
    let genre = |number: usize| if number.is_multiple_of(3) { "novel" } else { "manual" };
    write_all(
        client,
        numbers.map(|it| format!("HSET book:{it} title word{} genre {} number {it}", it % 100, genre(it))),
    );
}

/// The reply with the number of books that match a query.
fn count(client: &mut Client, query: &str) -> String {
    pinned::show(client.ask(&["FT.SEARCH", "books", query, "LIMIT", "0", "0"]).expect("a reply"))
}
