//! Terminal output: lines, error messages and aligned tables.
//!
//! Keys, names and other servers' replies can hold terminal escape sequences, so everything printed here is escaped.

use std::borrow::Cow;
use std::fmt::Display;
use std::io::{self, Write};

/// Prints a line and flushes it. Write errors are ignored, because the reader may have exited (a pipe into `head`).
pub fn say(line: impl Display) {
    say_to(&mut io::stdout().lock(), line);
}

/// Like [`say`], to any writer.
pub fn say_to(output: &mut dyn Write, line: impl Display) {
    let _ = writeln!(output, "{}", escape_controls(&line.to_string())).and_then(|()| output.flush());
}

/// Prints an error message on standard error, prefixed with the program's name.
pub fn complain(what: impl Display) {
    let _ = writeln!(io::stderr().lock(), "keyval: {}", escape_controls(&what.to_string()));
}

/// Replaces control characters other than line feeds and tabs with escapes like `\u001b`. Compact JSON keeps its meaning.
pub fn escape_controls(text: &str) -> Cow<'_, str> {
    escape(text, |character| is_control(character) && !matches!(character, '\n' | '\t'))
}

/// Like [`escape_controls`], for a key or name that must stay on its line.
pub fn escape_field(text: &str) -> Cow<'_, str> {
    escape(text, is_control)
}

/// Includes the characters that reorder the text around them.
fn is_control(character: char) -> bool {
    character.is_control() || matches!(character, '\u{202a}'..='\u{202e}' | '\u{2066}'..='\u{2069}')
}

fn escape(text: &str, is_unsafe: impl Fn(char) -> bool) -> Cow<'_, str> {
    if !text.contains(&is_unsafe) {
        return text.into();
    }
    let mut escaped = String::with_capacity(text.len());
    for character in text.chars() {
        match is_unsafe(character) {
            true => escaped += &format!("\\u{:04x}", u32::from(character)),
            false => escaped.push(character),
        }
    }
    escaped.into()
}

/// Formats rows of equal length as aligned columns.
pub fn table(rows: &[Vec<String>]) -> String {
    let columns = rows.first().map_or(0, Vec::len);
    let wide =
        |column: usize| rows.iter().map(|row| escape_field(&row[column]).chars().count()).max().unwrap_or_default();
    let widths: Vec<usize> = (0..columns).map(wide).collect();
    let line = |row: &Vec<String>| {
        let cells: Vec<String> =
            row.iter().zip(&widths).map(|(cell, width)| format!("{:width$}", escape_field(cell))).collect();
        cells.join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

/// Prints output that is meant to be saved, so that a full disk is an error. A reader that has exited is none.
pub fn print_file(contents: &[u8]) -> Result<(), String> {
    match io::stdout().write_all(contents).and_then(|()| io::stdout().flush()) {
        Err(error) if error.kind() != io::ErrorKind::BrokenPipe => Err(format!("cannot write the output: {error}")),
        _ => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn control_characters_are_printed_as_escapes() {
        let mut printed = Vec::new();
        say_to(&mut printed, "ü\u{1b}[2J\r\u{9b}\u{202e}\nnext");
        assert_eq!(String::from_utf8(printed).unwrap(), "ü\\u001b[2J\\u000d\\u009b\\u202e\nnext\n");
        let rows = [["a\nb", "1"], ["c", "2"]].map(|row| row.map(str::to_owned).to_vec());
        assert_eq!(table(&rows), "a\\u000ab  1\nc         2");
    }

    #[test]
    fn columns_are_aligned() {
        let row = |cells: [&str; 3]| cells.map(str::to_owned).to_vec();
        let text = table(&[row(["a", "bb", "c"]), row(["long", "é", ""]), row(["", "", "x"])]);
        assert_eq!(text, "a     bb  c\nlong  é\n          x");
    }
}
