//! What a running mesh knows of its own backups. A target may lack the newest, as when each host has
//! its own directory and another node has taken over.

use std::thread;
use std::time::{Duration, Instant};

use keyval_control::backups::{BackupStatus, FullStatus};
use keyval_dictionary::operations::FollowerStatus;
use keyval_os::clock::wall_ms;
use keyval_types::MeshId;

use crate::backup::cancellation::Cancellation;
use crate::backup::catalog::{Backup, Damage};
use crate::backup::connection::Connection;
use crate::backup::log::{MAX_CUT_INTERVAL_MS, Store};
use crate::backup::{Failure, Target, json, time};

/// A log that is being written gets a cut within this time, even in a slow object store.
const GROWTH_TIMEOUT: Duration = Duration::from_secs(12);
const GROWTH_POLL: Duration = Duration::from_millis(200);

/// A log that has grown this often has the writes from before the wait, whatever the clocks say.
const ENOUGH_GROWTHS: usize = 3;

pub struct LiveMesh {
    id: String,
    asked_ms: u64,
    backups: BackupStatus,
    /// None unless the mesh has a continuous backup.
    log: Option<FollowerStatus>,
}

impl LiveMesh {
    /// None if the mesh takes no backups, or does not tell.
    pub fn fetch(connection: &mut Connection) -> Option<Self> {
        let FullStatus { status, backup, followers, .. } = json(connection, "STATUS").ok()?;
        let log = followers.into_iter().find(|follower| follower.mirror.is_none());
        Some(Self { id: status.mesh?, asked_ms: wall_ms(), backups: backup?, log })
    }

    pub fn is(&self, mesh: MeshId) -> bool {
        u128::from_str_radix(&self.id, 16) == Ok(mesh.0)
    }

    pub fn has_log(&self) -> bool {
        self.log.is_some()
    }

    /// The mesh's last backup, if it is not among these.
    pub fn missing_backup(&self, backups: &[Backup<'_>]) -> Option<Damage> {
        let last = self.backups.last.as_ref()?;
        let message = format!(
            "the mesh's backup of {} is not here, but at {} on {}",
            time(last.cut_ms),
            last.location,
            last.node
        );
        let is_missing = backups.iter().all(|backup| backup.manifest.cut_ms != last.cut_ms);
        is_missing.then_some(Damage { message, from_ms: last.cut_ms, to_ms: last.cut_ms })
    }

    /// The rest of the mesh's log, if that under the target ends before the limit and does not grow.
    /// One that grows has reached the limit, or the present, when this returns.
    pub fn missing_log(&self, target: &Target, mesh: MeshId, limit_ms: u64) -> Result<Option<Damage>, Failure> {
        let Some(log) = &self.log else { return Ok(None) };
        let read_end = || -> Result<u64, Failure> {
            let tip = Store::open(target, mesh, &Cancellation::default())?.tip()?;
            Ok(tip.and_then(|tip| tip.spans.last().map(|span| span.to_ms)).unwrap_or(0))
        };
        let needed_ms = limit_ms.min(if log.stopped { log.as_of_ms } else { self.asked_ms });
        let deadline = Instant::now() + GROWTH_TIMEOUT;
        let mut end_ms = read_end()?;
        let mut growths = 0;
        loop {
            let has_reached = end_ms >= needed_ms && (log.stopped || end_ms <= wall_ms() + MAX_CUT_INTERVAL_MS);
            if has_reached || growths == ENOUGH_GROWTHS {
                return Ok(None);
            }
            // The mesh reports only what is stored.
            let is_elsewhere = log.as_of_ms > end_ms && log.as_of_ms <= self.asked_ms && growths == 0;
            if is_elsewhere || log.stopped || Instant::now() >= deadline {
                break;
            }
            thread::sleep(GROWTH_POLL); // polling interval
            let earlier_ms = std::mem::replace(&mut end_ms, read_end()?);
            growths += usize::from(end_ms != earlier_ms);
        }
        let here =
            if end_ms == 0 { "there is no log here".into() } else { format!("the log here ends at {}", time(end_ms)) };
        let runner = self.backups.runner.as_deref().unwrap_or("another node");
        let message = format!("{here}, but the mesh has gone on with it; look in {} on {runner}", self.backups.target);
        Ok((growths == 0).then_some(Damage { message, from_ms: 0, to_ms: u64::MAX }))
    }
}
