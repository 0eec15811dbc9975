//! Moves a value of any size from key to key: `RENAME`, `RENAMENX`, `COPY` and `MOVE`.
//!
//! The coordinator reads the value page by page, and stages each page at the destination in the round that reads the next. So it holds
//! at most two pages, and a slow replica or archive only slows the move down. A value of one page is written without staging.

use bytes::Bytes;
use keyval_messages::chain::Change;
use keyval_messages::client::Reply;
use keyval_messages::pubsub::Publication;
use keyval_types::{Database, KeyspaceEvents, RangeId};

use super::executor::{Command, Executor};
use super::failure::{Failure, malformed};
use super::pages::Page;
use super::protocol::{RangeStep, StepResult};
use crate::commands::generic::{CopyOptions, same_objects};
use crate::commands::groups::Locator;
use crate::commands::{CommandError, Outbox};
use crate::keyspace::Kind;

/// A key in a database.
pub(super) type Location<'a> = (Database, &'a [u8]);

/// The commands that move a value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Transfer {
    Rename,
    RenameIfNew,
    Copy { replaces: bool },
    Move,
}

/// Turns the pages of a value into the steps that write it to a key.
pub(super) struct Destination {
    range: RangeId,
    key: Bytes,
    has_staged: bool,
    ignores_limit: bool,
}

impl Destination {
    pub fn new(range: RangeId, key: Bytes) -> Self {
        Self { range, key, has_staged: false, ignores_limit: false }
    }

    /// Lets the pages be staged even if the range is at its memory limit.
    pub fn ignoring_limit(self, ignores_limit: bool) -> Self {
        Self { ignores_limit, ..self }
    }

    /// The step for a page other than the last, unless the page is empty.
    pub fn stage(&mut self, elements: Vec<Change>) -> Option<(RangeId, RangeStep)> {
        if elements.is_empty() {
            return None;
        }
        let is_first = !std::mem::replace(&mut self.has_staged, true);
        Some((
            self.range,
            RangeStep::Stage { key: self.key.clone(), is_first, elements, ignores_limit: self.ignores_limit },
        ))
    }

    /// The steps for the last page. They delete the key if the page has no value.
    pub fn finish(
        mut self,
        mut changes: Vec<Change>,
        messages: Vec<Publication>,
        needs_memory: bool,
    ) -> Vec<(RangeId, RangeStep)> {
        let record = match changes.pop() {
            Some(Change::Put(_, value)) => Change::Put(self.key.clone(), value),
            Some(Change::PutCollection(_, value)) => Change::PutCollection(self.key.clone(), value),
            _ => Change::Delete(self.key.clone()),
        };
        if !self.has_staged {
            changes.push(record);
            return vec![(self.range, RangeStep::Write { changes, messages, needs_memory })];
        }
        self.stage(changes).into_iter().chain([(self.range, RangeStep::Adopt { header: record, messages })]).collect()
    }
}

/// The step that reads the first page of a key, or only its existence and expiry.
pub(super) fn first_page(key: Bytes, with_value: bool) -> RangeStep {
    if with_value { RangeStep::ExportPage { key, from: 0 } } else { RangeStep::Export { key, with_value } }
}

/// The page in the result of an export.
pub(super) fn page_of(result: Option<StepResult>) -> Result<Page, Failure> {
    match result {
        Some(StepResult::Page(page)) => Ok(page),
        Some(StepResult::Records(records)) => Ok(Page { records, next: None }),
        _ => Err(malformed()),
    }
}

impl Executor<'_> {
    /// `RENAME`, `RENAMENX` or `COPY` within one database.
    pub(super) fn move_value(&self, command: Command<'_>, map: Locator<'_>) -> Result<Reply, Failure> {
        let args = command.call.args;
        let transfer = match command.call.command.name {
            "copy" => match CopyOptions::parse(args) {
                Ok(_) if args[1] == args[2] => return Ok(same_objects().into()),
                Ok(options) => Transfer::Copy { replaces: options.replaces },
                Err(error) => return Ok(error.into()),
            },
            // A head renames within its range in O(1).
            _ if map.range_of(args[1]) == map.range_of(args[2]) => {
                return self.reply(map.range_of(args[1]), command.step(super::parts::owned(&args)));
            }
            "rename" => Transfer::Rename,
            _ => Transfer::RenameIfNew,
        };
        self.transfer(command, transfer, (command.database, args[1]), (command.database, args[2]))
    }

    /// Moves or copies a value between two different keys.
    pub(super) fn transfer(
        &self,
        command: Command<'_>,
        transfer: Transfer,
        source: Location<'_>,
        target: Location<'_>,
    ) -> Result<Reply, Failure> {
        let place =
            |(database, key): Location<'_>| (self.layout.locator(database).range_of(key), Bytes::copy_from_slice(key));
        let ((source_range, source_key), (target_range, target_key)) = (place(source), place(target));
        let reads = vec![
            (source_range, first_page(source_key.clone(), true)),
            (target_range, first_page(target_key.clone(), self.layout.events.has(KeyspaceEvents::TYPE_CHANGED))),
        ];
        let mut results = self.round(reads)?.into_iter();
        let (mut page, existing) = (page_of(results.next())?, page_of(results.next())?);
        let kind_of = |page: &Page| page.records.first().and_then(|record| Kind::of_record(record.into()));
        let old_kind = kind_of(&existing);
        let new_kind = kind_of(&page);
        let is_missing = page.records.is_empty() && page.next.is_none();
        let replaces = matches!(transfer, Transfer::Rename | Transfer::Copy { replaces: true });
        if is_missing && matches!(transfer, Transfer::Rename | Transfer::RenameIfNew) {
            return Ok(CommandError::NoSuchKey.into());
        }
        if is_missing || !replaces && !existing.records.is_empty() {
            return Ok(Reply::Integer(0));
        }
        let mut destination = Destination::new(target_range, target_key);
        while let Some(from) = page.next {
            // The read goes first, because a head ends a request after it has staged a page.
            let mut steps = vec![(source_range, RangeStep::ExportPage { key: source_key.clone(), from })];
            steps.extend(destination.stage(page.records));
            page = page_of(self.round(steps)?.into_iter().next())?;
        }
        let (of_source, mut messages) = self.notifications(transfer, source, target);
        let mut outbox = Outbox::default();
        outbox.configure(self.layout.options(target.0));
        new_kind.into_iter().for_each(|new_kind| outbox.notify_overwritten(target.1, old_kind, new_kind));
        messages.extend(outbox.take());
        let mut steps = destination.finish(page.records, messages, command.needs_memory);
        if !matches!(transfer, Transfer::Copy { .. }) {
            let changes = vec![Change::Delete(source_key)];
            steps.push((source_range, RangeStep::Write { changes, messages: of_source, needs_memory: false }));
        }
        self.round(steps)?;
        Ok(if transfer == Transfer::Rename { Reply::ok() } else { Reply::Integer(1) })
    }

    /// The events of the source and those of the target. Each key's own range sends them, so that they keep their place among
    /// that key's other events.
    fn notifications(
        &self,
        transfer: Transfer,
        source: Location<'_>,
        target: Location<'_>,
    ) -> (Vec<Publication>, Vec<Publication>) {
        let notify = |(database, key): Location<'_>, class: KeyspaceEvents, event: &'static str| {
            let mut outbox = Outbox::default();
            outbox.configure(self.layout.options(database));
            outbox.notify(class, event, key);
            outbox.take()
        };
        let (left, arrived) = match transfer {
            Transfer::Rename | Transfer::RenameIfNew => (Some("rename_from"), "rename_to"),
            Transfer::Copy { .. } => (None, "copy_to"),
            Transfer::Move => (Some("move_from"), "move_to"),
        };
        let of_source = left.map(|event| notify(source, KeyspaceEvents::GENERIC, event)).unwrap_or_default();
        let mut of_target = notify(target, KeyspaceEvents::NEW_KEY, "new");
        of_target.extend(notify(target, KeyspaceEvents::GENERIC, arrived));
        (of_source, of_target)
    }
}
