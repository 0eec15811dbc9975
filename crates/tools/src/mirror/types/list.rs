//! Lists: the target knows elements by index, so each run of changed elements replaces the old ones at its rank.
//!
//! Runs at the ends are trims and pushes. No command inserts or removes by index, so in the middle an element is first overwritten with
//! a unique marker, by which `LINSERT` or `LREM` finds it. No reader sees a marker, because the commands run in one transaction.

use keyval_engine::keyspace::updates::{Patch, Run};

use super::{Header, Translator, present};
use crate::mirror::edit::{Commands, Expect};

pub struct List;

impl Translator for List {
    fn translate(&mut self, patch: &Patch, _: &Header, commands: &mut Commands) {
        let unchanged = patch.len.saturating_sub(present(patch).count());
        let mut middle = Middle { unique: rand::random(), removed: 0 };
        let mut written = 0;
        for run in &patch.runs {
            let old = run.elements.iter().filter(|element| element.was_deleted).count();
            let mut new: Vec<&[u8]> = run.elements.iter().filter_map(|it| Some(&it.value.as_ref()?.data[..])).collect();
            let unchanged_before = run.rank.saturating_sub(written);
            written += new.len();
            if unchanged_before == unchanged {
                if old > 0 {
                    commands.push_text("LTRIM", &[], &format!("0 -{}", old + 1));
                }
                commands.push_batches("RPUSH", &[], &new);
            } else if unchanged_before == 0 {
                if old > 0 {
                    commands.push_text("LTRIM", &[], &format!("{old} -1"));
                }
                new.reverse();
                commands.push_batches("LPUSH", &[], &new);
            } else {
                middle.replace(run, old, &new, commands);
            }
        }
        if middle.removed > 0 {
            commands.push_text("LREM", &[], &format!("{} {}", middle.removed, middle.marker("removed")));
        }
        commands.push("LLEN", &[]).expect = Expect::Integer(patch.len);
    }
}

struct Middle {
    unique: u128,
    /// How many elements are marked. One `LREM` at the end removes them all in a single pass.
    removed: usize,
}

impl Middle {
    fn marker(&self, purpose: &str) -> String {
        format!("{:032x}:{purpose}", self.unique)
    }

    /// Replaces the `old` elements of a run with `new` ones.
    fn replace(&mut self, run: &Run, old: usize, new: &[&[u8]], commands: &mut Commands) {
        let (start, removed) = (run.rank + self.removed, self.marker("removed"));
        for offset in 0..old {
            set(commands, start + offset, new.get(offset).copied().unwrap_or(removed.as_bytes()));
        }
        self.removed += old.saturating_sub(new.len());
        if new.len() <= old {
            return;
        }
        let previous = run.previous.as_ref().map_or(&[][..], |(_, value)| &value[..]);
        let (index, value, pivot) =
            (start + old - 1, new[..old].last().copied().unwrap_or(previous), self.marker("pivot"));
        set(commands, index, pivot.as_bytes());
        for &inserted in new[old..].iter().rev() {
            commands.push("LINSERT", &[b"AFTER", pivot.as_bytes(), inserted]);
        }
        set(commands, index, value);
    }
}

fn set(commands: &mut Commands, index: usize, value: &[u8]) {
    commands.push("LSET", &[index.to_string().as_bytes(), value]);
}
