//! The commands that rebuild a stream in an absent key.

use std::borrow::Borrow;
use std::collections::BTreeSet;
use std::iter::once;

use bytes::Bytes;

use super::StreamId;
use super::items::{Entry, Group, Pending, Produced, Released, State, StreamItem};
use crate::values::content::MAX_BATCH_ITEMS;
use crate::values::rebuild::{Command, Commands, command, with, with_text};

/// The commands that build a stream. `entries` is called twice, and each result is read to its end before the next call. `rest`
/// holds the stream's state, groups, consumers, pending entries and producers.
///
/// XCLAIM and XNACK make only an existing entry pending. So a pending entry that was deleted is added as a placeholder, and deleted again.
pub(super) fn build_stream<'a, I: Iterator<Item: Borrow<Entry>> + 'a>(
    key: Bytes,
    entries: impl Fn() -> I,
    state: State,
    rest: &'a [StreamItem],
) -> Commands<'a> {
    let survey = Survey::of(entries().map(|entry| entry.borrow().id), rest);
    let start = if survey.entries == 0 && survey.placeholders.is_empty() { create_empty(&key) } else { Vec::new() };
    let end = remove_placeholders(&key, &survey, state);
    let (entries, for_groups) = (add_entries(key.clone(), entries(), survey.placeholders), key.clone());
    // Each group's `ENTRIESREAD` is set last, because it is limited by the stream's `ENTRIESADDED`.
    let positions = rest.iter().filter_map(move |item| match item {
        StreamItem::Group(group) => set_entries_read(&key, group),
        _ => None,
    });
    let groups = create_groups_and_producers(for_groups, rest);
    Box::new(start.into_iter().chain(entries).chain(groups).chain(end).chain(positions))
}

fn create_empty(key: &[u8]) -> Vec<Command> {
    vec![with_text(&[b"XGROUP", b"CREATE", key], "empty 0 MKSTREAM"), with_text(&[b"XGROUP", b"DESTROY", key], "empty")]
}

/// What must be known of a stream's entries before the first is added.
struct Survey {
    entries: usize,
    first: Option<StreamId>,
    /// The ids that are pending in a group but were deleted from the stream. Each gets a temporary entry, so that XCLAIM accepts
    /// it.
    placeholders: BTreeSet<StreamId>,
}

impl Survey {
    fn of(ids: impl Iterator<Item = StreamId>, rest: &[StreamItem]) -> Self {
        let pending = rest.iter().filter_map(|item| match item {
            StreamItem::Pending(Pending { id, .. }) | StreamItem::Released(Released { id, .. }) => Some(*id),
            _ => None,
        });
        let mut survey = Self { entries: 0, first: None, placeholders: pending.collect() };
        for id in ids {
            survey.entries += 1;
            survey.first.get_or_insert(id);
            survey.placeholders.remove(&id);
        }
        survey
    }
}

/// One XADD for each entry and each placeholder (a temporary entry for a pending id that was deleted), in the order of their ids.
fn add_entries(
    key: Bytes,
    entries: impl Iterator<Item: Borrow<Entry>>,
    placeholders: BTreeSet<StreamId>,
) -> impl Iterator<Item = Command> {
    let (mut entries, mut placeholders) = (entries.peekable(), placeholders.into_iter().peekable());
    std::iter::from_fn(move || {
        let next = entries.peek().map(|entry| Borrow::<Entry>::borrow(entry).id);
        match placeholders.next_if(|id| next.is_none_or(|next| *id < next)) {
            Some(id) => Some(with_text(&[b"XADD", &key], &format!("{id} placeholder 1"))),
            None => entries.next().map(|entry| add_entry(&key, entry.borrow())),
        }
    })
}

fn add_entry(key: &[u8], entry: &Entry) -> Command {
    with(&[b"XADD", key, entry.id.to_string().as_bytes()], &entry.fields)
}

fn create_groups_and_producers(key: Bytes, items: &[StreamItem]) -> impl Iterator<Item = Command> {
    let (mut group, mut consumer): (&[u8], &[u8]) = (b"", b"");
    items.iter().filter_map(move |item| match item {
        StreamItem::Entry(_) | StreamItem::State(_) => None,
        StreamItem::Group(Group { name, last_delivered_id, .. }) => {
            group = name;
            Some(with_text(&[b"XGROUP", b"CREATE", &key, group], &last_delivered_id.to_string()))
        }
        StreamItem::Consumer(one) => {
            consumer = &one.name;
            Some(command(&[b"XGROUP", &b"CREATECONSUMER"[..], &key, group, consumer]))
        }
        StreamItem::Pending(Pending { id, delivered_ms, deliveries }) => {
            let options = format!("0 {id} TIME {delivered_ms} RETRYCOUNT {deliveries} FORCE JUSTID");
            Some(with_text(&[b"XCLAIM", &key, group, consumer], &options))
        }
        StreamItem::Released(Released { id, deliveries }) => {
            Some(with_text(&[b"XNACK", &key, group], &format!("FAIL IDS 1 {id} RETRYCOUNT {deliveries} FORCE")))
        }
        StreamItem::Idempotency(idempotency) => {
            let (seconds, size) = idempotency.settings()?;
            Some(with_text(&[b"XCFGSET", &key], &format!("IDMP-DURATION {seconds} IDMP-MAXSIZE {size}")))
        }
        StreamItem::Produced(Produced { producer, iid, id }) => {
            Some(with_text(&[b"XIDMPRECORD", &key, &producer[..], &iid[..]], &id.to_string()))
        }
    })
}

/// Removes the temporary entries that XCLAIM needed, then restores the stream's state with XSETID. Those before the first real
/// entry are trimmed, because XDEL raises `max_deleted_id` and XSETID cannot reset it to 0-0.
fn remove_placeholders(key: &[u8], survey: &Survey, state: State) -> Vec<Command> {
    let (leading, later): (Vec<StreamId>, Vec<StreamId>) =
        survey.placeholders.iter().partition(|id| survey.first.is_none_or(|first| **id < first));
    let kept = survey.entries + later.len();
    let lengths = (kept..kept + leading.len()).step_by(MAX_BATCH_ITEMS).rev();
    let trims = lengths.map(|length| with_text(&[b"XTRIM", key], &format!("MAXLEN {length}")));

    let names = |ids: &[StreamId]| ids.iter().map(StreamId::to_string).collect::<Vec<_>>().join(" ");
    let deletions = later.chunks(MAX_BATCH_ITEMS).map(|ids| with_text(&[b"XDEL", key], &names(ids)));

    // XSETID refuses a last id below the current `max_deleted_id`, which XDEL may have raised. An extra XSETID then lowers that
    // first.
    let State { last_id, entries_added, max_deleted_id } = state;
    let ids = later.last().copied().filter(|id| *id > last_id).into_iter().chain(once(last_id));
    let set_id = |id| format!("{id} ENTRIESADDED {entries_added} MAXDELETEDID {max_deleted_id}");
    trims.chain(deletions).chain(ids.map(|id| with_text(&[b"XSETID", key], &set_id(id)))).collect()
}

fn set_entries_read(key: &[u8], group: &Group) -> Option<Command> {
    let position = format!("{} ENTRIESREAD {}", group.last_delivered_id, group.entries_read?);
    Some(with_text(&[b"XGROUP", b"SETID", key, &group.name], &position))
}
