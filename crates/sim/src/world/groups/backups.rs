//! Takes a backup now and then while the groups change, and checks it.
//!
//! A backup has no intent and no key in two ranges. It has each untouched key with its value, and accounts whose total is zero. A backup
//! is not judged if database 0 has lost data meanwhile, or if the keys were in doubt when it began.
//!
//! Each backup then follows the shards' logs for a few cuts, which are checked in the same way once their intents are resolved.

use std::time::Duration;

use keyval_dispatch::view::PortKind;
use keyval_engine::keyspace::{Collection, Keyspace, Ledger};
use keyval_messages::client::Reply;
use keyval_messages::ownership::Order;
use keyval_resp as resp;
use keyval_types::{Database, RangeId};
use rand::Rng;

use super::census::Census;
use crate::client::backup::{Action, Backup, PAUSE_MS};
use crate::client::backup_log::{BackupLog, RoundOutcome};
use crate::client::teller::Keys;
use crate::clock::Time;
use crate::network::{Host, between};
use crate::world::requests::Payload;
use crate::world::{Event, RequestOutcome, Requester, World};

/// The bounds of the pause between two backups.
const PAUSE: (Duration, Duration) = (Duration::from_secs(15), Duration::from_secs(45));

/// The bounds of the pause between two cuts of the log, and of a delay within one.
const CUT_PAUSE: (Duration, Duration) = (Duration::from_millis(20), Duration::from_millis(800));

const TIMEOUT: Duration = Duration::from_secs(4);

/// The backups of a run.
#[derive(Debug, Default)]
pub(super) struct Backups {
    /// When the next backup starts. None if there are no backups.
    due: Option<Time>,
    running: Option<Running>,
}

#[derive(Debug)]
struct Running {
    backup: Backup,
    /// Present once the backup has finished, with the number of requests in its last round.
    log: Option<(BackupLog, usize)>,
    at: Host,
    /// The id of the request in flight, and the outcome of each of its commands.
    request: Option<(u64, Vec<Option<RequestOutcome>>)>,
    is_judged: bool,
    /// Whether the untouched keys were safe when the backup began. Only a loss of data ends that.
    has_untouched_keys: bool,
    /// The round whose accounts were in use at the last cut.
    round: Option<u64>,
}

impl Backups {
    pub fn starting_at(due: Time) -> Self {
        Self { due: Some(due), running: None }
    }

    pub fn on_loss(&mut self) {
        if let Some(running) = &mut self.running {
            running.is_judged = false;
        }
    }
}

impl World {
    /// Starts a backup if one is due.
    pub(super) fn step_backups(&mut self) {
        let (now, backups) = (self.now(), &self.groups.backups);
        if backups.running.is_some() || backups.due.is_none_or(|due| due > now) || !self.is_served() {
            return;
        }
        let Some(at) = self.any_running_host() else { return };
        self.log(at, || "is asked for a backup".into());
        self.groups.backups.running = Some(Running {
            backup: Backup::new(self.settings.ranges.into(), now),
            log: None,
            at,
            request: None,
            is_judged: !self.groups.is_in_doubt,
            has_untouched_keys: self.groups.untouched.is_safe(),
            round: None,
        });
        self.on_backup();
    }

    /// Performs the next action of the running backup.
    pub(in crate::world) fn on_backup(&mut self) {
        let Some(mut running) = self.groups.backups.running.take() else { return };
        if running.log.is_some() {
            return self.continue_log(running);
        }
        let at = running.at;
        let known = self.places[at.0].node.as_ref().and_then(|node| node.known());
        let knows_pause = known.is_some_and(|known| known.dictionary.paused.is_some());
        let (payload, commands) = match running.backup.next_action(self.now(), knows_pause) {
            Action::Send(commands) => {
                let count = commands.len();
                (Payload::Commands(commands, PortKind::Plain), count)
            }
            Action::Pause => {
                (Payload::Order(Order::Pause { since_ms: self.clock(at).wall_ms, for_ms: Some(PAUSE_MS) }.into()), 1)
            }
            Action::Resume => {
                running.round = self.intact_round();
                (Payload::Order(Order::GoOn.into()), 1)
            }
            Action::Wait(pause) => {
                self.groups.backups.running = Some(running);
                return self.later(pause, Event::Backup);
            }
            Action::Finish if running.is_judged => {
                if let Err(what) = self.check_backup(&running) {
                    self.checkers.violate(self.queue.now(), "backups", what);
                }
                self.groups.count("group_backups_checked");
                running.log = Some((running.backup.to_log(), 0));
                return self.continue_log(running);
            }
            Action::Finish => return self.end_backup("group_backups_with_data_loss"),
            Action::GiveUp => return self.end_backup("group_backups_given_up"),
        };
        running.request = Some((self.submit(at, payload, Requester::Nobody, TIMEOUT), vec![None; commands]));
        self.groups.backups.running = Some(running);
    }

    /// Records the outcome of these commands of the request `id`, if the backup has sent it.
    pub(in crate::world) fn on_backup_outcome(&mut self, id: u64, positions: &[usize], outcome: &RequestOutcome) {
        let Some(running) = &mut self.groups.backups.running else { return };
        let Some((_, outcomes)) = running.request.as_mut().filter(|(request, _)| *request == id) else { return };
        positions.iter().for_each(|position| outcomes[*position] = Some(outcome.clone()));
        if outcomes.iter().any(Option::is_none) {
            return;
        }
        let outcomes: Vec<RequestOutcome> = outcomes.drain(..).flatten().collect();
        running.request = None;
        if running.log.is_some() {
            return self.on_log_replies(&outcomes[0]);
        }
        let mut pause = running.backup.receive(&outcomes);
        // A move is short, so few cuts would meet one by chance.
        if running.backup.is_about_to_pause()
            && self.random.gen_ratio(2, 3)
            && let Some(change) = self.draw_group_change()
        {
            self.order_group_change(&change);
            let span = self.move_span();
            pause = between(&mut self.random, (Duration::ZERO, span));
        }
        self.later(pause, Event::Backup);
    }

    fn continue_log(&mut self, mut running: Running) {
        let (log, parts) = running.log.as_mut().expect("the backup follows the logs");
        if log.is_releasing() {
            running.round = self.intact_round();
        }
        let Some(dictionary) = self.dictionary(running.at).filter(|_| running.is_judged) else {
            return self.end_backup("group_backup_logs_ended");
        };
        let requests = log.requests(dictionary);
        *parts = requests.len();
        running.request =
            Some((self.submit(running.at, Payload::Requests(requests), Requester::Nobody, TIMEOUT), vec![None]));
        self.groups.backups.running = Some(running);
    }

    fn on_log_replies(&mut self, outcome: &RequestOutcome) {
        let mut running = self.groups.backups.running.take().expect("a backup is running");
        let (log, parts) = running.log.as_mut().expect("the backup follows the logs");
        let progress = match outcome {
            RequestOutcome::Reply(Reply::Array(replies)) if replies.len() == *parts => log.receive(replies),
            RequestOutcome::Reply(reply) if *parts == 1 => log.receive(std::slice::from_ref(reply)),
            _ => RoundOutcome::Ended,
        };
        let mut pause = Duration::ZERO;
        match progress {
            RoundOutcome::Ended => return self.end_backup("group_backup_logs_ended"),
            RoundOutcome::AtCut if running.is_judged => {
                let restored = log.restored();
                if let Err(what) = self.check_copies(&running, (0..).map(RangeId).zip(&restored)) {
                    self.checkers.violate(self.queue.now(), "backups", format!("at a cut of the log, {what}"));
                }
                self.groups.count("group_backup_cuts_checked");
                pause = between(&mut self.random, CUT_PAUSE);
            }
            RoundOutcome::Continues if log.is_amid_hold() && self.random.gen_ratio(1, 2) => {
                pause = between(&mut self.random, CUT_PAUSE)
            }
            RoundOutcome::AtCut | RoundOutcome::Continues => {}
        }
        self.groups.backups.running = Some(running);
        self.later(pause, Event::Backup);
    }

    fn end_backup(&mut self, result: &'static str) {
        self.groups.count(result);
        self.groups.backups.due = Some(self.now() + between(&mut self.random, PAUSE));
    }

    fn check_backup(&self, running: &Running) -> Result<(), String> {
        let mut ranges = running.backup.keyspaces().filter(|(range, _)| self.is_of_database_zero(*range));
        match ranges.find(|(_, keyspace)| keyspace.has_ledger(Ledger::Intents)) {
            Some((range, _)) => Err(format!("range {range} has an intent")),
            None => self.check_copies(running, running.backup.keyspaces()),
        }
    }

    fn is_of_database_zero(&self, range: RangeId) -> bool {
        self.newest_dictionary().is_some_and(|dictionary| dictionary.database_of(range) == Database::ZERO)
    }

    fn check_copies<'a>(
        &self,
        running: &Running,
        copies: impl Iterator<Item = (RangeId, &'a Keyspace)>,
    ) -> Result<(), String> {
        let dictionary = self.newest_dictionary().expect("a backup needs a mesh");
        let ranges = copies.filter(|(range, _)| self.is_of_database_zero(*range));
        let census = Census::of_copies(dictionary.locator(Database::ZERO), ranges.collect());
        let damage = self.groups.untouched.find_damage(&census).filter(|_| running.has_untouched_keys);
        if let Some(what) = damage.or_else(|| census.find_misplaced()) {
            return Err(what);
        }
        // These accounts have no rounds, so a loss that tears their move changes the total for good.
        let bank = (!(self.groups.was_pinned && self.groups.was_in_doubt)).then_some(Keys::Bank);
        bank.into_iter().chain(running.round.map(Keys::Round)).try_for_each(|keys| check_total(&census, keys))
    }
}

fn check_total(census: &Census<'_>, keys: Keys) -> Result<(), String> {
    let sum = |key: &str| census.heads.iter().map(|(_, keyspace)| balance(keyspace, key)).sum::<i64>();
    let balances: Vec<(i64, String)> = keys.money().map(|key| (sum(&key), key)).collect();
    match balances.iter().map(|(balance, _)| balance).sum::<i64>() {
        0 => Ok(()),
        _ => Err(format!("the balances {balances:?} do not add up to zero")),
    }
}

/// The number in an account, or the number of coins in a purse.
fn balance(keyspace: &Keyspace, key: &str) -> i64 {
    let Some(entry) = keyspace.peek(key.as_bytes()) else { return 0 };
    match keyspace.collection(entry).map(Collection::len) {
        Some(coins) => coins as i64,
        None => resp::integer(entry.data()).expect("an account holds a number"),
    }
}

#[cfg(test)]
mod tests {
    use keyval_messages::chain::{Change, Value};

    use super::*;
    use crate::client::teller::Method;

    #[test]
    fn backups_and_listings_among_moves_and_transfers_break_no_rule() {
        let mut world = World::of_three_nodes();
        (0..4).for_each(|_| world.add_spanning_teller(Method::SPANNING));
        world.start_group_changes(false);
        world.start_pipelines();
        world.advance(Duration::from_secs(120));
        world.checkers.finish(world.now());
        assert_eq!(world.checkers.violation(), None);
        let counts = world.group_counts();
        assert!(counts["group_backups_checked"] >= 2 && counts["group_listings_checked"] >= 1, "{counts:?}");
        assert!(counts["group_backup_cuts_checked"] >= 5, "{counts:?}");
    }

    #[test]
    fn a_backup_with_a_wrong_total_is_found() {
        let mut world = World::of_three_nodes();
        world.advance(Duration::from_secs(20));
        let range = world.range_of(b"{bank}0");
        let chain = world.newest_chain(range).expect("a chain").clone();
        for replica in chain.serving() {
            let host = world.find_host(replica.node).expect("it runs");
            world.tamper(host, range, &Change::Put("{bank}0".into(), Value { data: "1".into(), expires_ms: None }));
        }
        world.groups.backups = Backups::starting_at(world.now());
        world.advance(Duration::from_secs(5));
        assert_eq!(world.checkers.violation().map(|violation| violation.checker), Some("backups"));
    }
}
