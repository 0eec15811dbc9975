//! An archive on a disk that takes no writes can still be opened and read.

use std::sync::atomic::AtomicUsize;

use super::*;

impl Files {
    fn fill(&self, full: bool) {
        [&self.store, &self.wal, &self.annex].into_iter().for_each(|file| file.fill(full));
    }

    /// Opens the archive on these simulated files as `Embedded::reopen` does on real ones.
    fn reopen(&self) -> Embedded {
        let (writable, Self { store, wal, annex }) = (self.clone(), self.clone());
        let open = move || {
            let store = Database::builder().create_with_backend(writable.store.clone())?;
            Ok(store::Files {
                store,
                wal: Some(Box::new(writable.wal.clone())),
                annex: Arc::new(writable.annex.clone()),
            })
        };
        let open_overlay = move || {
            let store = Database::builder().create_with_backend(Overlay::new(store.clone())?)?;
            let (wal, annex) = (Overlay::new(wal.clone())?, Overlay::new(annex.clone())?);
            Ok(store::Files { store, wal: Some(Box::new(wal)), annex: Arc::new(annex) })
        };
        let archive = Embedded::new("made up".into(), SMALL, Box::new(open));
        let archive = Embedded { open_overlay: Some(Box::new(open_overlay)), ..archive };
        archive.probe(|archive| archive.readable(|_| Ok(()))).expect("opens")
    }
}

#[test]
fn it_is_read_whole_and_takes_appends_once_there_is_space() {
    let files = Files::default();
    let held = with_wal_entries(&files);
    files.fill(true);
    let archive = files.reopen();
    let append = || archive.append(&[record(A, copy(1, 6), &[put("b", "later")])]);
    for _ in 0..2 {
        assert_eq!(contents(&archive).as_ref(), Ok(&held));
        assert!(matches!(append(), Err(ArchiveError::Unavailable { .. })));
    }
    files.fill(false);
    let found = archive.read(A, &mut |_| assert!(append().is_err(), "the files changed under a reader"));
    assert_eq!((found, append()), (Ok(copy(1, 5)), Ok(())));
    drop(archive);
    let (_, content) = read(&files.open().expect("opens"), A).expect("whole");
    assert_eq!((&string(&content, "a")[..], &string(&content, "b")[..]), (&b"new"[..], &b"later"[..]));
}

#[test]
fn a_load_from_a_full_disk_opens_the_overlay_once() {
    let directory = tempfile::tempdir().unwrap();
    let records = [A, B].map(|range| record(range, copy(1, 1), &[put("key", "value")]));
    Embedded::open(directory.path()).unwrap().append(&records).unwrap();

    let openings = Arc::new(AtomicUsize::new(0));
    let counter = openings.clone();
    let path = directory.path().to_owned();
    let open_overlay: Opener = Box::new(move || {
        counter.fetch_add(1, Ordering::Relaxed);
        open_overlays(&path)
    });
    let refuse: Opener = Box::new(|| Err(io::Error::from(io::ErrorKind::StorageFull).into()));
    let archive = Embedded { open_overlay: Some(open_overlay), ..Embedded::new("full".into(), DEFAULT_SIZES, refuse) };
    for range in [A, B] {
        archive.read(range, &mut |_| ()).unwrap();
        assert!(archive.volume().unfolded > 0);
    }
    assert_eq!(openings.load(Ordering::Relaxed), 1);
}
