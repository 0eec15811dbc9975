//! A queue of bytes on disk. Its files have no names, so they go with the process.

use std::collections::VecDeque;
use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;

use bytes::BytesMut;

use crate::backup::temporary_folder;

/// The size at which the queue starts another file. A full file is deleted once all of it has been read.
const SEGMENT_BYTES: u64 = if cfg!(test) { 10 } else { 256 << 20 };

#[derive(Default)]
pub struct Spool {
    segments: VecDeque<Segment>,
}

struct Segment {
    file: File,
    written: u64,
    read: u64,
}

pub fn temporary_file() -> io::Result<File> {
    tempfile::tempfile_in(temporary_folder())
}

impl Spool {
    pub fn push(&mut self, bytes: &[u8]) -> io::Result<()> {
        if self.segments.back().is_none_or(|last| last.written >= SEGMENT_BYTES) {
            self.segments.push_back(Segment { file: temporary_file()?, written: 0, read: 0 });
        }
        let last = self.segments.back_mut().expect("just added");
        last.file.write_all_at(bytes, last.written)?;
        last.written += bytes.len() as u64;
        Ok(())
    }

    /// Moves up to `limit` bytes to the end of `output`, and returns how many.
    pub fn pop(&mut self, output: &mut BytesMut, limit: usize) -> io::Result<usize> {
        let Some(first) = self.segments.front_mut() else { return Ok(0) };
        let (start, count) = (output.len(), (first.written - first.read).min(limit as u64) as usize);
        output.resize(start + count, 0);
        first.file.read_exact_at(&mut output[start..], first.read)?;
        first.read += count as u64;
        if first.read == first.written && first.written >= SEGMENT_BYTES {
            self.segments.pop_front();
        } else if first.read == first.written {
            // Everything has been read, so write from the file's start again, which keeps it in the page cache.
            (first.read, first.written) = (0, 0);
        }
        Ok(count)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { cases: 32, rng_seed: proptest::test_runner::RngSeed::Fixed(1), ..Default::default() })]

        #[test]
        fn bytes_come_out_as_they_went_in(steps: Vec<(Vec<u8>, u8)>) {
            let (mut spool, mut output) = (Spool::default(), BytesMut::new());
            for (bytes, limit) in &steps {
                spool.push(bytes).unwrap();
                spool.pop(&mut output, usize::from(*limit)).unwrap();
            }
            while spool.pop(&mut output, 7).unwrap() > 0 {}
            prop_assert_eq!(output, steps.into_iter().flat_map(|(bytes, _)| bytes).collect::<Vec<_>>());
        }
    }
}
