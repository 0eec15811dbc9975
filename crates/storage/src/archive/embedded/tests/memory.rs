//! A compaction takes no more memory for a larger range.

use super::*;

#[test]
fn a_range_of_forty_times_the_buffer_is_compacted_within_a_few_buffers() {
    const BUFFER: usize = 1 << 20;
    let directory = tempfile::tempdir().expect("a folder");
    let mut archive = Embedded::in_directory(directory.path(), BUFFER);
    archive.sizes = Sizes { tail: BUFFER as u64, step: BUFFER / 4, ..archive.sizes };
    let value = |number: u64| format!("{number:01000}");
    let mut peak_bytes = 0;
    let mut key_count = 0;
    // The first base has few keys, so that most of the tail sorts between two of them.
    for keys in [0..3, 3..40_000, 10_000..50_000] {
        let changes: Vec<Change> = keys.clone().map(|key| put(&key.to_string(), &value(key + keys.start))).collect();
        archive.append(&[record(A, copy(1, keys.end), &changes)]).expect("works");
        archive.set_live_bytes(0);
        peak_bytes = peak_bytes.max(allocation_counter::measure(|| compact_fully(&archive)).bytes_max);
        key_count = keys.end;
    }
    assert_eq!(archive.volume().unfolded, 0);
    assert!(peak_bytes < 4 * BUFFER as u64, "{peak_bytes} bytes");
    let (_, content) = read(&archive, A).expect("whole");
    assert_eq!(content.len() as u64, key_count);
    assert_eq!([string(&content, "9999"), string(&content, "10000")], [value(10_002), value(20_000)]);
}
