//! Debian's package records as JSON: real values that resemble each other. tests/cluster uses this file too.

use std::path::Path;
use std::process::Command;

use serde_json::Value;

/// The records of an uncompressed `Packages` file, or else those that apt knows, if any.
pub fn records(file: Option<&Path>) -> Result<Vec<String>, String> {
    let bytes = match file {
        Some(path) => std::fs::read(path).map_err(|error| format!("{}: {error}", path.display()))?,
        None => Command::new("apt-cache").arg("dumpavail").output().map(|output| output.stdout).unwrap_or_default(),
    };
    let records = parse(&String::from_utf8_lossy(&bytes));
    match file {
        Some(path) if records.is_empty() => Err(format!("{} is no uncompressed Packages file", path.display())),
        _ => Ok(records),
    }
}

fn parse(text: &str) -> Vec<String> {
    let unfolded = text.replace("\r\n", "\n").replace("\n ", " ");
    let to_json = |paragraph: &str| {
        let fields = paragraph.lines().filter_map(|line| line.split_once(": "));
        let members: Vec<String> =
            fields.map(|(name, value)| format!("{}:{}", Value::from(name), Value::from(value))).collect();
        format!("{{{}}}", members.join(","))
    };
    unfolded.split("\n\n").filter(|paragraph| paragraph.contains("Package: ")).map(to_json).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn each_paragraph_becomes_an_object() {
        let records = super::parse("Package: a\nTag: x,\n \"y\"\n\nPackage: b\n\n");
        assert_eq!(records, [r#"{"Package":"a","Tag":"x, \"y\""}"#, r#"{"Package":"b"}"#]);
    }
}
