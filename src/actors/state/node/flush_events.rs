//! The events that tell operators who has sent a flush.

use keyval_messages::events::{Event, EventKind};
use keyval_messages::flushes::{FlushEvent, RECORD_LIFETIME};
use keyval_types::Database;

use super::Node;
use crate::actors::runtime::sync::lock;

/// The text of an event ends with one of these, and the second with a number.
const FLUSHALL: &str = " FLUSHALL";
const FLUSHDB: &str = " FLUSHDB for database ";

/// The history appends this, and the name of the node.
const OBSERVER: &str = " (reported by ";

impl Node {
    /// Makes an event of a `FLUSHDB` in a database, or with None of a `FLUSHALL`. `action` precedes
    /// the command in its text. `sender` describes the client without its port, and its repeated
    /// flushes make few events.
    pub fn observe_flush(&self, action: &str, sender: &str, database: Option<Database>) {
        let number = database.map(|database| database.number() as u64);
        self.flushes.add_command(FlushEvent { wall_ms: self.now().wall_ms, database: number });
        self.flush_news.add_command(self.now().wall_ms, database.map(|database| database.number() as u8), sender);
        let Some(published) = self.published() else { return };
        let command = match database {
            Some(database) => format!("{FLUSHDB}{database}"),
            None => FLUSHALL.to_owned(),
        };
        if self.activity.samples.admits_flush(self.now().instant, format!("{sender}{command}")) {
            self.observe_event(Event {
                kind: EventKind::Noticed,
                term: published.term,
                version: published.dictionary.version,
                node: None,
                ranges: Vec::new(),
                text: format!("{action}{command}"),
            });
        }
    }

    /// The recent events of [`Self::observe_flush`] on any node.
    pub fn flush_events(&self) -> Vec<FlushEvent> {
        let earliest_ms = self.now().wall_ms.saturating_sub(RECORD_LIFETIME.as_millis() as u64);
        let log = lock(&self.events);
        let mut flushes = Vec::new();
        for recorded in log.events().filter(|it| it.event.kind == EventKind::Noticed && it.wall_ms > earliest_ms) {
            let text = recorded.event.text.as_str();
            let text = text.rsplit_once(OBSERVER).map_or(text, |(observed, _)| observed);
            let database = text.rsplit_once(FLUSHDB).and_then(|(_, number)| number.parse::<u64>().ok());
            if database.is_some() || text.ends_with(FLUSHALL) {
                flushes.push(FlushEvent { wall_ms: recorded.wall_ms, database });
            }
        }
        flushes
    }
}
