//! The multi-key commands that compute a result from collections of any size, such as `SINTER`, `ZUNIONSTORE`, `ZRANGESTORE` and `SORT`.
//!
//! The coordinator copies only what the result needs, a page in each round. The first round locks the keys, and returns the type,
//! the size and the first elements of each, which is all of a small operand.
//!
//! - The operands stay locked, so their ranks do not change between two pages.
//! - A destination is written after the last read, so it may be an operand.
//! - Arguments are parsed, and scores are combined, by the code of the commands' handlers.
//!
//! `read` is what the heads run, `reader` asks them for pages, and `output` writes results. The other files have the commands.

mod output;
pub(super) mod read;
mod reader;
mod selections;
mod sets;
mod sort;
mod stop;
mod strings;

use keyval_messages::client::Reply;

use self::reader::Reader;
use self::stop::Stop;
use super::executor::{Command, Executor};
use super::failure::Failure;
use crate::commands::groups::Locator;
use crate::commands::sorted_sets::algebra::{Operation, Output};

impl Executor<'_> {
    /// Runs a command page by page if it is one of this module's, and otherwise on whole values.
    pub(super) fn compute(&self, command: Command<'_>, map: Locator<'_>) -> Result<Reply, Failure> {
        let reader = &Reader::new(self, command, map);
        let result = match command.call.command.name {
            "sinter" | "zinter" => sets::combine(reader, Operation::Intersection, Output::Reply),
            "sunion" | "zunion" => sets::combine(reader, Operation::Union, Output::Reply),
            "sdiff" | "zdiff" => sets::combine(reader, Operation::Difference, Output::Reply),
            "sinterstore" | "zinterstore" => sets::combine(reader, Operation::Intersection, Output::Store),
            "sunionstore" | "zunionstore" => sets::combine(reader, Operation::Union, Output::Store),
            "sdiffstore" | "zdiffstore" => sets::combine(reader, Operation::Difference, Output::Store),
            "sintercard" | "zintercard" => sets::combine(reader, Operation::Intersection, Output::Count),
            "zrangestore" => selections::store_range(reader),
            "geosearchstore" | "georadius" | "georadiusbymember" => selections::store_area(reader),
            "sort" | "sort_ro" => sort::sort(reader),
            "bitop" => strings::bitop(reader),
            "pfcount" | "pfmerge" => strings::unite_sketches(reader),
            _ => return self.gather(command, map),
        };
        match result {
            Ok(reply) | Err(Stop::Error(reply)) => Ok(reply),
            Err(Stop::Failed(failure)) => Err(failure),
        }
    }
}
