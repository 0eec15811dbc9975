//! The snippets of docs/clients.md are the code that the tests run.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use super::process::sources;

#[test]
fn the_manual_shows_the_marked_lines_of_each_program() {
    let page =
        fs::read_to_string(Path::new(env!("CARGO_MANIFEST_DIR")).join("docs/clients.md")).expect("a readable page");
    let files = ["python", "javascript", "ruby"].map(|folder| fs::read_dir(sources().join(folder)).expect("a folder"));
    let texts = files.into_iter().flatten().filter_map(|file| fs::read_to_string(file.ok()?.path()).ok());
    let marked: BTreeMap<String, String> = texts.filter_map(|text| marked_lines(&text)).collect();
    assert_eq!(marked.len(), 13);
    for (name, code) in marked {
        assert_eq!(code_below(&page, &name), Some(code.as_str()), "the snippet for {name}");
    }
}

/// The name after `snippet:`, and the lines up to `end of snippet` without their common indentation.
fn marked_lines(text: &str) -> Option<(String, String)> {
    let mut lines = text.lines().skip_while(|line| !line.contains(" snippet: "));
    let marker = lines.next()?;
    let indent = marker.len() - marker.trim_start().len();
    let code = lines.take_while(|line| !line.ends_with(" end of snippet")).map(|line| line.get(indent..).unwrap_or(""));
    Some((marker.split_once(": ")?.1.to_owned(), code.collect::<Vec<_>>().join("\n").trim_end().to_owned()))
}

/// The first code block below the heading that starts with `name`.
fn code_below<'a>(page: &'a str, name: &str) -> Option<&'a str> {
    let (_, section) = page.split_once(&format!("\n### {name} "))?;
    let (_language, block) = section.split_once("```")?.1.split_once('\n')?;
    Some(block.split_once("\n```")?.0)
}
