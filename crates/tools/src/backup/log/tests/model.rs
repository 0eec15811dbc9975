//! Seeded histories of writes, flushes, cuts, backups, gaps, retention and damage, against a model.
//!
//! A restore that succeeds has the newest data that was ever stored for the wanted time, unless
//! retention has deleted that. Without damage or a gap, it succeeds.

use std::collections::BTreeMap;
use std::path::PathBuf;

use keyval_client::ClientError;
use twox_hash::XxHash3_64;

use super::super::output::Output;
use super::*;
use crate::backup::folder::{DATA, MANIFEST};
use crate::backup::restore_point::choice::MAX_LATENESS_MS;
use crate::backup::scheduled::{self, name};

/// `KEYVAL_SEEDS` asks for more.
const SEEDS: u64 = 120;
const QUESTIONS: usize = 12;
const RANGES: usize = 3;
const START_MS: u64 = 1_600_000_000_000;

/// The keys and values of each range.
type Keys = [BTreeMap<Vec<u8>, Vec<u8>>; RANGES];

struct Random(u64);

impl Random {
    fn below(&mut self, bound: u64) -> u64 {
        self.0 = XxHash3_64::oneshot(&self.0.to_le_bytes());
        self.0 % bound
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> Option<T> {
        items.get(self.below(items.len().max(1) as u64) as usize).cloned()
    }
}

/// A backup or a complete cut.
struct Snapshot {
    time_ms: u64,
    until_ms: u64,
    keys: Keys,
    /// The directory of a backup.
    folder: Option<PathBuf>,
}

struct World {
    random: Random,
    folder: tempfile::TempDir,
    now_ms: u64,
    keys: Keys,
    /// All writes to each range. The sequence number of a write is its index plus one.
    writes: [Vec<Change>; RANGES],
    /// The follower's output, while there is one.
    output: Option<Output>,
    skipped: Vec<RangeId>,
    snapshots: Vec<Snapshot>,
    /// The first segment that was ever written.
    origin: Option<Name>,
    incomplete_cuts_ms: Vec<u64>,
    damage: Vec<String>,
}

impl World {
    fn generate(seed: u64) -> Self {
        // Each cut is synced, which takes long on a disk.
        let folder = tempfile::tempdir_in("/dev/shm").or_else(|_| tempfile::tempdir()).unwrap();
        let mut world = Self {
            random: Random(seed),
            folder,
            now_ms: START_MS,
            keys: Keys::default(),
            writes: Default::default(),
            output: None,
            skipped: if seed % 7 == 1 { vec![RangeId(2)] } else { Vec::new() },
            snapshots: Vec::new(),
            origin: None,
            incomplete_cuts_ms: Vec::new(),
            damage: Vec::new(),
        };
        let has_log = !seed.is_multiple_of(10);
        for second in 0..10 + world.random.below(60) {
            if has_log && world.output.is_none() && (second == 0 || world.random.below(6) == 0) {
                world.resume_log();
            }
            world.pass_second();
        }
        world.stop_log();
        for _ in 0..seed % 3 {
            world.inflict_damage();
        }
        world
    }

    fn target(&self) -> Target {
        Target::Folder(self.folder.path().into())
    }

    fn store(&self) -> Store {
        Store::open(&self.target(), MESH, &Cancellation::default()).unwrap()
    }

    fn pass_second(&mut self) {
        let second_ms = self.now_ms.next_multiple_of(1_000);
        self.now_ms = second_ms + if self.random.below(10) == 0 { 300 } else { 2 };
        self.cut();
        for _ in 0..self.random.below(4) {
            self.write();
        }
        self.now_ms = second_ms + 800;
        match self.random.below(40) {
            0..=4 => self.back_up(),
            5..=6 => self.prune(),
            7..=8 => self.stop_log(),
            9..=16 => self.output.iter_mut().for_each(|output| output.next_segment(self.now_ms).unwrap()),
            _ => {}
        }
    }

    fn write(&mut self) {
        let range = self.random.below(RANGES as u64) as usize;
        let key = format!("{range}:{}", self.random.below(6)).into_bytes();
        match self.random.below(25) {
            0 => {
                self.keys = Keys::default();
                self.writes.iter_mut().for_each(|writes| writes.push(Change::Clear));
            }
            1..=5 => {
                self.keys[range].remove(&key);
                self.writes[range].push(Change::Delete(key.into()));
            }
            _ => {
                let value = self.random.below(u64::MAX).to_string().into_bytes();
                self.writes[range].push(put(&key, &value));
                self.keys[range].insert(key, value);
            }
        }
    }

    fn copy_of(&self, range: usize) -> FollowReply {
        let applied = stamp(self.writes[range].len() as u64);
        let changes = self.keys[range].iter().map(|(key, value)| put(key, value)).collect();
        FollowReply {
            anew: true,
            changes,
            place: FollowPosition { applied, after: None, in_elements: false },
            behind: 0,
        }
    }

    fn resume_log(&mut self) {
        let mut output = Output::resume(self.store(), RANGES, Arc::default(), self.now_ms).unwrap();
        output.state.places.resize(RANGES, None);
        if output.state.skipped != self.skipped {
            output.state.skipped.clone_from(&self.skipped);
            output.next_segment(self.now_ms).unwrap();
        }
        self.output = Some(output);
    }

    /// The follower either finishes or crashes.
    fn stop_log(&mut self) {
        if let Some(mut output) = self.output.take()
            && self.random.below(2) == 0
        {
            output.finish().unwrap();
        }
        self.note_origin();
    }

    fn note_origin(&mut self) {
        self.origin = self.origin.or(self.store().names().unwrap().first().copied());
    }

    /// Brings each range up to date, unless it is overrun or its copy takes longer.
    fn cut(&mut self) {
        let Some(mut output) = self.output.take() else { return };
        for index in 0..RANGES {
            let range = RangeId(index as u16);
            let is_skipped = self.skipped.contains(&range);
            let last = self.writes[index].len() as u64;
            match output.state.places[index] {
                Some(_) if self.random.below(60) == 0 => output.state.set_place(range, None),
                Some(from) if from.sequence.0 < last => {
                    let mut bytes = Vec::new();
                    for sequence in from.sequence.0 + 1..=last {
                        let start = LoggedWrites::begin(&mut bytes, Sequence(sequence));
                        let change = &self.writes[index][sequence as usize - 1];
                        if !is_skipped || *change == Change::Clear {
                            put_change(&mut bytes, change.into());
                        }
                        LoggedWrites::end(&mut bytes, start);
                    }
                    let writes = RangeWrites { range, from, to: stamp(last), writes: bytes.into() };
                    output.append(&Record::Writes(vec![writes])).unwrap();
                }
                None if self.random.below(3) > 0 => {
                    let mut page = self.copy_of(index);
                    page.changes.retain(|_| !is_skipped);
                    output.append(&Record::Page(range, page)).unwrap();
                }
                Some(_) | None => {}
            }
        }
        let is_complete = output.state.places.iter().all(Option::is_some);
        let duration_ms = if self.random.below(10) == 0 { 400 } else { 3 };
        output.append(&Record::Cut { wall_ms: self.now_ms, is_complete, duration_ms }).unwrap();
        output.store_cut(self.now_ms).unwrap();
        if is_complete {
            let until_ms = self.now_ms + duration_ms;
            self.snapshots.push(Snapshot { time_ms: self.now_ms, until_ms, keys: self.keys.clone(), folder: None });
        } else {
            self.incomplete_cuts_ms.push(self.now_ms);
        }
        self.output = Some(output);
    }

    fn back_up(&mut self) {
        let folder = self.folder.path().join(name::of(MESH, self.now_ms));
        let mut data = Data::begin(&folder, MESH, RANGES).unwrap();
        (0..RANGES).for_each(|range| data.add(RangeId(range as u16), &self.copy_of(range)).unwrap());
        data.finish(&folder, self.now_ms, Libraries::default(), None).unwrap();
        let keys = self.keys.clone();
        self.snapshots.push(Snapshot { time_ms: self.now_ms, until_ms: self.now_ms, keys, folder: Some(folder) });
    }

    fn prune(&mut self) {
        // Stopping waits for the writing thread, so that a seed always deletes the same segments.
        let was_running = self.output.is_some();
        self.stop_log();
        let job = scheduled::Job {
            target: self.target(),
            mesh: MESH,
            staging: PathBuf::new(),
            connect: Arc::new(|| Err(ClientError::Refused("no mesh".into()))),
            cancellation: Cancellation::default(),
        };
        scheduled::prune(&job, 1 + self.random.below(2) as usize).unwrap();
        self.snapshots.retain(|snapshot| snapshot.folder.as_ref().is_none_or(|folder| folder.exists()));
        if was_running {
            self.resume_log();
        }
    }

    fn inflict_damage(&mut self) {
        let log = self.folder.path().join(format!("{LOG_PREFIX}{MESH}"));
        let mut files: Vec<PathBuf> = Vec::new();
        if self.random.below(3) > 0 {
            files.extend(self.store().names().unwrap().iter().map(|name| log.join(name.to_string())));
        } else {
            let file = self.random.pick(&[DATA, MANIFEST]).unwrap();
            files.extend(self.snapshots.iter().filter_map(|snapshot| Some(snapshot.folder.as_ref()?.join(file))));
        }
        let path = if self.random.below(2) == 0 { files.pop() } else { self.random.pick(&files) };
        let Some(path) = path.filter(|path| path.is_file()) else { return };
        let mut bytes = fs::read(&path).unwrap();
        let offset = self.random.below(bytes.len().max(1) as u64) as usize;
        let kind = self.random.pick(&["flipped", "flipped", "truncated", "zeroed", "missing", "unreadable"]).unwrap();
        match kind {
            "flipped" if !bytes.is_empty() => bytes[offset] ^= 1 << self.random.below(8),
            "truncated" => bytes.truncate(offset),
            "zeroed" => bytes[offset..].fill(0),
            _ => {}
        }
        fs::write(&path, bytes).unwrap();
        if matches!(kind, "missing" | "unreadable") {
            fs::remove_file(&path).unwrap();
        }
        if kind == "unreadable" {
            // Unlike a file without permissions, this cannot be read by root either.
            fs::create_dir(&path).unwrap();
        }
        // Without both files, nothing shows that there was a backup.
        let is_left = |folder: &PathBuf| [DATA, MANIFEST].iter().any(|file| folder.join(file).exists());
        self.snapshots.retain(|snapshot| snapshot.folder.as_ref().is_none_or(is_left));
        self.damage.push(format!("{} is {kind} at byte {offset}", path.display()));
    }

    /// The time before which cuts count as deleted by retention. If the oldest segments are missing
    /// and a later backup exists, that looks the same.
    fn horizon_ms(&self) -> u64 {
        let oldest = self.store().names().unwrap().first().copied();
        let Some(oldest) = oldest.filter(|oldest| Some(*oldest) != self.origin) else { return 0 };
        let entries = catalog::list(&self.target()).unwrap();
        let times = catalog::complete(&entries, |_| true).into_iter().map(|backup| backup.manifest.cut_ms);
        times.filter(|cut_ms| *cut_ms >= oldest.start_ms).min().unwrap_or(0)
    }

    fn question(&mut self) -> Wanted {
        let mut time_ms = START_MS - 2_000 + self.random.below(self.now_ms - START_MS + 6_000);
        if self.random.below(4) > 0 {
            time_ms -= time_ms % 1_000;
        }
        match self.random.below(6) {
            0 => Wanted::Latest,
            1 => Wanted::Before(u64::MAX),
            2 => Wanted::Before(time_ms),
            _ => Wanted::At(time_ms),
        }
    }

    /// The time and the keys of a restore, and whether it says that ranges are of different ages.
    fn restore(&self, wanted: Wanted, accepts_gaps: bool) -> Result<(u64, Keys, bool), Failure> {
        let mut source = choice::open(&self.target(), None, wanted, accepts_gaps, None)?.source;
        let mut keys = Keys::default();
        for (range, keys) in keys.iter_mut().enumerate().take(source.ranges()) {
            let keyspace = source.read(0, RangeId(range as u16))?;
            keys.extend(keyspace.keys().map(|entry| (entry.key().to_vec(), entry.data().to_vec())));
        }
        let (warnings, _) = source.take_findings(&Default::default());
        let is_mixed = warnings.iter().any(|warning| warning.contains("older than the others"));
        Ok((source.time_ms(), keys, is_mixed))
    }

    /// Checks one restore, and returns whether it has succeeded.
    fn check(&self, seed: u64, wanted: Wanted, accepts_gaps: bool) -> bool {
        let context = format!("seed {seed}, {wanted:?}, accepts gaps: {accepts_gaps}, {:?}", self.damage);
        let (limit_ms, wanted_ms) = match wanted {
            Wanted::Latest => (u64::MAX, u64::MAX),
            Wanted::At(time_ms) => (time_ms + MAX_LATENESS_MS, time_ms),
            Wanted::Before(time_ms) => (time_ms - 1, time_ms),
        };
        let horizon_ms = self.horizon_ms();
        let is_kept = |snapshot: &&Snapshot| snapshot.folder.is_some() || snapshot.time_ms >= horizon_ms;
        let mut kept = self.snapshots.iter().filter(is_kept);
        let best_ms = kept.clone().rfind(|snapshot| snapshot.until_ms <= limit_ms).map(|snapshot| snapshot.time_ms);
        let next_cut = kept.find(|snapshot| snapshot.folder.is_none() && snapshot.until_ms > limit_ms);
        let (time_ms, keys, is_mixed) = match self.restore(wanted, accepts_gaps) {
            Ok(restored) => restored,
            Err(failure) => {
                let is_in_gap = |best_ms: u64| match wanted {
                    Wanted::Latest => self.incomplete_cuts_ms.iter().any(|ms| *ms > best_ms + MAX_CUT_INTERVAL_MS),
                    Wanted::At(time_ms) => {
                        time_ms > best_ms + 1_000
                            && next_cut.is_none_or(|it| it.time_ms > best_ms + MAX_CUT_INTERVAL_MS)
                    }
                    Wanted::Before(u64::MAX) => false,
                    Wanted::Before(time_ms) => time_ms > best_ms + MAX_CUT_INTERVAL_MS,
                };
                let has_reason = best_ms.is_none_or(|best_ms| !accepts_gaps && is_in_gap(best_ms));
                let has_backup = self.snapshots.iter().any(|it| it.until_ms <= limit_ms && it.is_intact_backup());
                let is_stopped_by_damage = !self.damage.is_empty() && (!accepts_gaps || !has_backup);
                assert!(has_reason || is_stopped_by_damage, "{context}: {failure}");
                return false;
            }
        };
        assert!(time_ms <= limit_ms, "{context}: restored {time_ms}");
        if is_mixed {
            assert!(accepts_gaps && self.incomplete_cuts_ms.contains(&time_ms), "{context}: restored {time_ms}");
            return true;
        }
        let snapshot = self.snapshots.iter().find(|snapshot| snapshot.time_ms == time_ms).expect(&context);
        assert!(snapshot.until_ms <= limit_ms, "{context}: restored {time_ms}");
        for (range, keys) in keys.iter().enumerate() {
            if snapshot.folder.is_some() || !self.skipped.contains(&RangeId(range as u16)) {
                assert_eq!(*keys, snapshot.keys[range], "{context}: range {range} as of {time_ms}");
            } else if matches!(wanted, Wanted::Before(_)) && self.damage.is_empty() {
                let backup = self.snapshots.iter().rfind(|it| it.folder.is_some() && it.time_ms <= time_ms);
                let expected = backup.map(|backup| backup.keys[range].clone()).unwrap_or_default();
                assert_eq!(*keys, expected, "{context}: skipped range as of {time_ms}");
            } else {
                assert!(keys.is_empty() || matches!(wanted, Wanted::Before(_)), "{context}: skipped range");
            }
        }
        if !accepts_gaps || self.damage.is_empty() {
            assert!(Some(time_ms) >= best_ms.min(Some(wanted_ms)), "{context}: restored {time_ms}, not {best_ms:?}");
        }
        if !accepts_gaps && snapshot.folder.is_none() && matches!(wanted, Wanted::Before(ms) if ms < u64::MAX) {
            // The next cut may have begun before the time, and ended after it.
            assert!(time_ms + MAX_CUT_INTERVAL_MS + 400 >= wanted_ms, "{context}: restored {time_ms}");
        }
        if !accepts_gaps && matches!(wanted, Wanted::At(_)) {
            assert!(time_ms + MAX_CUT_INTERVAL_MS >= wanted_ms, "{context}: restored {time_ms}");
        }
        true
    }
}

impl Snapshot {
    fn is_intact_backup(&self) -> bool {
        let Some(Ok((data, manifest))) = self.folder.as_deref().map(Data::open) else { return false };
        (0..RANGES).all(|range| data.read_cut(RangeId(range as u16), &manifest).is_ok())
    }
}

fn put(key: &[u8], value: &[u8]) -> Change {
    Change::Put(key.to_vec().into(), Value { data: value.to_vec().into(), expires_ms: None })
}

#[test]
fn a_restore_that_succeeds_has_the_wanted_data_and_only_damage_or_a_gap_stops_one() {
    // The restores from damaged targets that have failed, and those that have succeeded.
    let mut outcomes = [0; 2];
    for seed in 0..std::env::var("KEYVAL_SEEDS").map_or(SEEDS, |seeds| seeds.parse().unwrap()) {
        let mut world = World::generate(seed);
        for _ in 0..QUESTIONS {
            let wanted = world.question();
            let has_succeeded = world.check(seed, wanted, false);
            if !has_succeeded {
                world.check(seed, wanted, true);
            }
            outcomes[usize::from(has_succeeded)] += u64::from(!world.damage.is_empty());
        }
    }
    assert!(outcomes.iter().all(|count| *count > SEEDS), "{outcomes:?}");
}
