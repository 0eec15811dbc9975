//! The manifest of a multi-part append-only file. Each line is like `file appendonly.aof.1.base.rdb seq 1 type b`.

use std::ffi::OsStr;
use std::fs;
use std::os::unix::ffi::OsStrExt;
use std::path::{Path, PathBuf};

use bytes::BytesMut;
use keyval_resp::{Limits, Parser};

/// The files to load, in order. `path` is a manifest, or the directory that has one.
pub fn files(path: &Path) -> Result<Vec<PathBuf>, String> {
    let manifest = if path.is_dir() { find(path)? } else { path.to_owned() };
    let text = fs::read(&manifest).map_err(|error| error.to_string())?;
    Ok(parse(&text)?.into_iter().map(|name| manifest.with_file_name(name)).collect())
}

fn find(directory: &Path) -> Result<PathBuf, String> {
    let mut found = Vec::new();
    for entry in fs::read_dir(directory).map_err(|error| error.to_string())? {
        let name = entry.map_err(|error| error.to_string())?.file_name();
        let bytes = name.as_bytes();
        // A server writes its next manifest as `temp-*`, and archivers on macOS add `._*` files.
        if bytes.ends_with(b".manifest") && !bytes.starts_with(b"temp-") && !bytes.starts_with(b"._") {
            found.push(directory.join(name));
        }
    }
    match found.len() {
        0 => Err("this directory has no .manifest file; name a server's appendonlydir, or a file. For a backup of keyval, use \
                  `keyval restore`"
            .into()),
        1 => Ok(found.remove(0)),
        _ => Err("this directory has several .manifest files; name the one to import".into()),
    }
}

/// The name of the base file, if there is one, and then those of the incremental files.
fn parse(text: &[u8]) -> Result<Vec<PathBuf>, String> {
    let (mut names, mut has_base) = (Vec::new(), false);
    let text = keyval_os::text::read(text, u64::MAX).map_err(|error| error.to_string())?;
    let lines = text.split(|byte| *byte == b'\n');
    for (line, number) in lines.map(<[u8]>::trim_ascii).zip(1_u64..) {
        if line.is_empty() || line.starts_with(b"#") {
            continue;
        }
        match parse_line(line) {
            Some((name, b'b')) if !has_base => {
                has_base = true;
                names.insert(0, name);
            }
            Some((name, b'i')) => names.push(name),
            // A history file has been replaced by the base.
            Some((_, b'h')) => {}
            _ => {
                return Err(format!("line {number} of the manifest is invalid; expected `file NAME seq N type b|i|h`"));
            }
        }
    }
    if names.is_empty() { Err("the manifest lists no file".into()) } else { Ok(names) }
}

/// A file's name and type. A line is quoted like an inline command.
fn parse_line(line: &[u8]) -> Option<(PathBuf, u8)> {
    let mut input = BytesMut::from(line);
    input.extend_from_slice(b"\n");
    let words = Parser::new(Limits::CLIENT).next(&mut input).ok()??;
    let field = |name: &str| {
        words.chunks_exact(2).find(|pair| pair[0].eq_ignore_ascii_case(name.as_bytes())).map(|pair| pair[1].clone())
    };
    let name = field("file").filter(|name| !name.contains(&b'/'))?;
    let kind = *field("type")?.first()?;
    Some((PathBuf::from(OsStr::from_bytes(&name)), kind))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_base_comes_first_and_history_is_left_out() {
        let text =
            b"# note\r\nfile old seq 1 type h\nfile \"a b\" seq 2 type i startoffset 7\r\n\nfile base seq 2 type b";
        assert_eq!(parse(text).unwrap(), [PathBuf::from("base"), PathBuf::from("a b")]);
    }

    #[test]
    fn a_manifest_cannot_name_a_file_outside_its_directory() {
        assert!(parse(b"file ../other seq 1 type i\n").unwrap_err().contains("line 1"));
    }
}
