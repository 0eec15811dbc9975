//! Runs the continuous backup on the node that takes the scheduled ones, and reports its progress to the commander.

use std::path::PathBuf;
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use actix::Addr;
use actix_rt::time::{sleep, timeout};
use keyval_control::backups::storable_error;
use keyval_dictionary::operations::REPORT_INTERVAL_MS;
use keyval_messages::node::MeshOrder;
use keyval_messages::node::report::{Follower, FollowerProgress, Report};
use keyval_settings::{BackupSettings, Skipped};
use keyval_types::RangeId;
use tokio::sync::watch::Receiver;

use super::shutdown::order;
use crate::actors::client::gateway::{self, Gateway};
use crate::actors::state::node::Node;
use crate::backup_job::Cancellation;
use crate::backup_job::log::{self, Request};

/// The pause after a failure. It doubles while they follow each other.
const RETRY_PAUSE: Duration = Duration::from_millis(500);
const MAX_RETRY_PAUSE: Duration = Duration::from_secs(30);

/// How long a backup that is no longer wanted may take to store its last segment.
const FINISH_TIMEOUT: Duration = Duration::from_secs(5);

const REPORT_INTERVAL: Duration = Duration::from_millis(REPORT_INTERVAL_MS);

/// The first report follows sooner, so that an operator sees the backup start.
const FIRST_REPORT_DELAY: Duration = Duration::from_secs(3);

/// `wanted` has the settings while this node is the one that takes backups.
pub async fn run(node: Arc<Node>, gateways: Vec<Addr<Gateway>>, mut wanted: Receiver<Option<BackupSettings>>) {
    let as_of_ms = Arc::new(AtomicU64::new(0));
    let mut pause = RETRY_PAUSE;
    let mut last_failure: Option<String> = None;
    loop {
        if wanted.has_changed().is_err() {
            return;
        }
        let settings = wanted.borrow_and_update().clone();
        let Some(request) = settings.as_ref().and_then(|settings| request(&node, &gateways, settings, &as_of_ms))
        else {
            let is_turned_off = settings.is_some_and(|settings| !settings.continuous);
            if is_turned_off && node.published().is_some_and(|it| it.dictionary.operations().has_backup_log()) {
                report(&node, None, None).await;
            }
            last_failure = None;
            // The feature level may rise without a change of the settings.
            if matches!(timeout(REPORT_INTERVAL, wanted.changed()).await, Ok(Err(_))) {
                return;
            }
            continue;
        };
        let skip = settings.map(|settings| settings.skip);
        let stored_before = as_of_ms.load(Ordering::Relaxed);
        let finish = request.finish.clone();
        let (cancellation, mut ending) = log::start(request);
        let is_unwanted = |now: &Option<BackupSettings>| {
            !now.as_ref().is_some_and(|it| it.continuous && Some(&it.skip) == skip.as_ref())
        };
        let failure = tokio::select! {
            ending = &mut ending => ending.ok(),
            () = report_regularly(&node, &as_of_ms, last_failure.take()) => None,
            () = async { drop(wanted.wait_for(is_unwanted).await) } => {
                finish.cancel();
                if timeout(FINISH_TIMEOUT, &mut ending).await.is_err() {
                    cancellation.cancel();
                    // There is at most one thread, so a target that hangs does not make them pile up.
                    let _ = ending.await;
                }
                continue;
            }
        };
        let why = failure.as_ref().map_or("it cannot start", |it| &it.why);
        tracing::warn!("the continuous backup has failed: {why}");
        let stored = as_of_ms.load(Ordering::Relaxed);
        // A node that is stopping has ended its backup itself.
        last_failure = (!node.is_stopping()).then(|| storable_error(&format!("{}: {why}", node.me.name)));
        report(&node, Some(stored), last_failure.as_deref()).await;
        if failure.is_some_and(|failure| failure.has_panicked) {
            return;
        }
        pause = if stored == stored_before { MAX_RETRY_PAUSE.min(2 * pause) } else { RETRY_PAUSE };
        sleep(pause).await; // deliberate delay: before a retry
    }
}

fn request(
    node: &Arc<Node>,
    gateways: &[Addr<Gateway>],
    settings: &BackupSettings,
    as_of_ms: &Arc<AtomicU64>,
) -> Option<Request> {
    let published = node.published()?;
    let target: PathBuf = settings.target.clone().filter(|_| settings.continuous && !node.is_closing())?;
    let (connecting, gateways) = (node.clone(), gateways.to_vec());
    let (skipping, skip) = (node.clone(), settings.skip.clone());
    let stopping = node.clone();
    let observing = node.clone();
    Some(Request {
        target,
        mesh: published.dictionary.mesh,
        connect: Arc::new(move || gateway::connect_internal(&connecting, &gateways)),
        skipped: Arc::new(move || skipped_ranges(&skipping, &skip)),
        is_stopping: Box::new(move || stopping.is_stopping()),
        finish: Cancellation::default(),
        as_of_ms: as_of_ms.clone(),
        on_gap: Box::new(move |from_ms, to_ms| observing.health.backup_log_gap.set(Some((from_ms, to_ms)))),
    })
}

fn skipped_ranges(node: &Node, skip: &Skipped) -> Vec<RangeId> {
    let Some(published) = node.published().filter(|_| *skip != Skipped::default()) else { return Vec::new() };
    let dictionary = &published.dictionary;
    let is_skipped = |range: &RangeId| {
        skip.databases.contains(&dictionary.pinned_database(*range).unwrap_or_default())
            || dictionary.groups().of_range(*range).is_some_and(|group| skip.groups.contains(&group.name))
    };
    dictionary.ranges().map(|(range, _)| range).filter(is_skipped).collect()
}

/// The `failure` of the previous attempt is reported until this one has stored a cut.
async fn report_regularly(node: &Node, as_of_ms: &AtomicU64, mut failure: Option<String>) {
    let start_ms = as_of_ms.load(Ordering::Relaxed);
    sleep(FIRST_REPORT_DELAY).await; // deliberate delay: until there is progress
    loop {
        let stored_ms = as_of_ms.load(Ordering::Relaxed);
        failure.take_if(|_| stored_ms != start_ms);
        report(node, Some(stored_ms), failure.as_deref()).await;
        sleep(if failure.is_some() { FIRST_REPORT_DELAY } else { REPORT_INTERVAL }).await; // polling interval
    }
}

/// Without `as_of_ms`, the report says that there is no continuous backup any more.
async fn report(node: &Node, as_of_ms: Option<u64>, failure: Option<&str>) {
    let failure = failure.map(str::to_owned);
    let now_ms = node.now().wall_ms;
    // A node that has just taken over has stored nothing yet, but its predecessor has.
    let followers = node.published().map(|it| it.dictionary.operations().followers(now_ms)).unwrap_or_default();
    let earlier_ms = followers.iter().find(|follower| follower.mirror.is_none()).map_or(0, |log| log.as_of_ms);
    // A time in the future is from before a clock was set back.
    let latest = |own_ms: u64| if own_ms > 0 && earlier_ms > now_ms { own_ms } else { own_ms.max(earlier_ms) };
    let progress = as_of_ms.map(|own_ms| FollowerProgress { as_of_ms: latest(own_ms), reported_ms: now_ms, failure });
    let report = Box::new(Report::Progress(Follower::BackupLog, progress));
    let _ = timeout(REPORT_INTERVAL, order(node, MeshOrder::Report(report))).await;
}
