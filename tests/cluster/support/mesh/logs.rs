//! What the nodes of a mesh have said, for whoever has to find out what went wrong.

use std::fs;
use std::path::{Path, PathBuf};

use super::Mesh;

impl Mesh {
    /// The newest warnings and changes of command in all logs, for whoever has to find out why something took so long.
    pub fn tell_warnings(&self) {
        let matters = |line: &&str| line.contains(" WARN ") || line.contains(" is the commander in term ");
        self.tell_logs(12, matters);
    }

    /// The ends of all logs, for whoever has to find out why a test failed.
    pub(super) fn tell_last_words(&self) {
        eprint!("{}", self.complaint.lock().expect("nobody panics with it"));
        self.tell_logs(25, |_| true);
    }

    fn tell_logs(&self, lines: usize, matters: impl Fn(&&str) -> bool) {
        let folders = [self.folder.path().to_owned(), self.folder.path().join("mesh")];
        let files = folders.iter().filter_map(|folder| fs::read_dir(folder).ok()).flatten().flatten();
        let mut logs: Vec<PathBuf> = files.map(|file| file.path()).filter(|path| is_log(path)).collect();
        logs.sort();
        for log in logs {
            let text = fs::read_to_string(&log).unwrap_or_default();
            let tail: Vec<&str> = text.lines().rev().filter(&matters).take(lines).collect();
            eprintln!("--- {} ---", log.display());
            tail.iter().rev().for_each(|line| eprintln!("{line}"));
        }
    }
}

fn is_log(path: &Path) -> bool {
    path.extension().is_some_and(|extension| extension == "log" || extension == "out")
}
