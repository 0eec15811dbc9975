//! Reads a redis.conf together with the files that it includes.

use std::fs::{self, File};
use std::io::{self, BufRead, BufReader};
use std::path::{Path, PathBuf};

use keyval_types::glob;

use super::syntax::{Directive, Place};

const MAX_TOTAL_BYTES: usize = 4 << 20;
const MAX_INCLUDE_DEPTH: usize = 16;
const MAX_FILES: usize = 1_000;

/// The directives of a file, in order, with those of included files in their place. `-` is standard input.
///
/// An `include` stays in the list only if its pattern matches nothing.
pub(super) fn read(path: &Path) -> Result<Vec<Directive>, String> {
    let mut reader = Reader::default();
    let (name, text) = match path == Path::new("-") {
        true => ("standard input".into(), reader.load(io::stdin().lock())),
        false => (path.display().to_string(), File::open(path).and_then(|file| reader.load(BufReader::new(file)))),
    };
    let text = text.map_err(|error| format!("{name}: {error}"))?;
    reader.add_file(path, &name, &text)?;
    // Refuse an empty input: it more likely comes from a failed command in a pipe than from a wish for Redis's unprotected
    // defaults.
    if reader.directives.is_empty() { Err(format!("{name}: has no directives")) } else { Ok(reader.directives) }
}

#[derive(Default)]
struct Reader {
    directives: Vec<Directive>,
    /// The files that are being read, outermost first.
    open_files: Vec<PathBuf>,
    /// Where relative `include` paths start. Redis changes its working directory as soon as it reads `dir`.
    working_directory: PathBuf,
    files: usize,
    bytes: usize,
}

impl Reader {
    fn load(&mut self, input: impl BufRead) -> io::Result<Vec<u8>> {
        let text = keyval_os::text::read(input, (MAX_TOTAL_BYTES - self.bytes) as u64 + 1)?;
        (self.files, self.bytes) = (self.files + 1, self.bytes + text.len());
        if self.bytes > MAX_TOTAL_BYTES || self.files > MAX_FILES {
            let mebibytes = MAX_TOTAL_BYTES >> 20;
            return Err(io::Error::other(format!(
                "a configuration is limited to {mebibytes} MiB in {MAX_FILES} files"
            )));
        }
        Ok(text)
    }

    fn add_file(&mut self, path: &Path, name: &str, text: &[u8]) -> Result<(), String> {
        self.open_files.push(identity(path));
        let line_end = if text.contains(&b'\n') { b'\n' } else { b'\r' };
        for (line, number) in text.split(|byte| *byte == line_end).zip(1..) {
            let Some(directive) = Directive::parse(line, Place { file: name.into(), line: number })? else { continue };
            if directive.name == "dir" {
                self.working_directory.push(directive.text()?);
            }
            match directive.name == "include" {
                true => self.include(directive, path)?,
                false => self.directives.push(directive),
            }
        }
        self.open_files.pop();
        Ok(())
    }

    fn include(&mut self, directive: Directive, including: &Path) -> Result<(), String> {
        let pattern = directive.text()?;
        let find = |base: &Path| expand(base, pattern).map_err(|error| directive.error(format!("{pattern}: {error}")));
        // The directory in which Redis was started is unknown, so if nothing matches, try the directory of the including file.
        let mut paths = find(&self.working_directory)?;
        if paths.is_empty() {
            paths = find(including.parent().unwrap_or(Path::new("")))?;
        }
        match paths.is_empty() {
            true if has_wildcard(pattern) => self.directives.push(directive),
            true => return Err(directive.error(format!("{pattern}: no such file"))),
            false => paths.iter().try_for_each(|path| self.include_file(&directive, path))?,
        }
        Ok(())
    }

    fn include_file(&mut self, directive: &Directive, path: &Path) -> Result<(), String> {
        let name = path.display().to_string();
        if self.open_files.contains(&identity(path)) {
            return Err(directive.error(format!("{name} includes itself")));
        }
        if self.open_files.len() > MAX_INCLUDE_DEPTH {
            return Err(directive.error(format!("includes are nested more than {MAX_INCLUDE_DEPTH} deep")));
        }
        let text = File::open(path).and_then(|file| self.load(BufReader::new(file)));
        self.add_file(path, &name, &text.map_err(|error| directive.error(format!("{name}: {error}")))?)
    }
}

fn identity(path: &Path) -> PathBuf {
    path.canonicalize().unwrap_or_else(|_| path.into())
}

fn has_wildcard(pattern: &str) -> bool {
    pattern.contains(['*', '?', '['])
}

/// The existing paths that match a shell pattern, in order.
fn expand(base: &Path, pattern: &str) -> io::Result<Vec<PathBuf>> {
    let mut paths = vec![if pattern.starts_with('/') { "/".into() } else { base.to_owned() }];
    for part in pattern.split('/').filter(|part| !part.is_empty()) {
        let mut next = Vec::new();
        for path in paths {
            match has_wildcard(part) {
                true => next.extend(matching_entries(&path, part)?),
                false => next.push(path.join(part)),
            }
            if next.len() > MAX_FILES {
                return Err(io::Error::other(format!("matches more than {MAX_FILES} files")));
            }
        }
        paths = next;
    }
    // A path that cannot be examined stays, so that opening it reports why.
    paths.retain(|path| !path.metadata().is_err_and(|error| is_absent(&error)));
    paths.sort();
    Ok(paths)
}

fn matching_entries(directory: &Path, pattern: &str) -> io::Result<Vec<PathBuf>> {
    let entries = match fs::read_dir(Path::new(".").join(directory)) {
        Err(error) if is_absent(&error) => return Ok(Vec::new()),
        entries => entries?,
    };
    let (pattern, mut found) = (pattern.replace("[!", "[^"), Vec::new());
    for entry in entries {
        let name = entry?.file_name();
        let is_hidden = name.as_encoded_bytes().starts_with(b".") && !pattern.starts_with('.');
        if !is_hidden && glob::matches(pattern.as_bytes(), name.as_encoded_bytes()) {
            found.push(directory.join(name));
        }
    }
    Ok(found)
}

fn is_absent(error: &io::Error) -> bool {
    matches!(error.kind(), io::ErrorKind::NotFound | io::ErrorKind::NotADirectory)
}
