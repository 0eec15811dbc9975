//! Terminal output: lines, error messages and aligned tables.

use std::fmt::Display;
use std::io::{self, Write};

/// Prints a line and flushes it. Write errors are ignored, because the reader may have exited (a pipe into `head`).
pub fn say(line: impl Display) {
    say_to(&mut io::stdout().lock(), line);
}

/// Like [`say`], to any writer.
pub fn say_to(output: &mut dyn Write, line: impl Display) {
    let _ = writeln!(output, "{line}").and_then(|()| output.flush());
}

/// Prints an error message on standard error, prefixed with the program's name.
pub fn complain(what: impl Display) {
    let _ = writeln!(io::stderr().lock(), "keyval: {what}");
}

/// Formats bytes as lowercase hexadecimal.
pub fn hexadecimal(bytes: &[u8]) -> String {
    bytes.iter().map(|byte| format!("{byte:02x}")).collect()
}

/// Formats rows of equal length as aligned columns.
pub fn table(rows: &[Vec<String>]) -> String {
    let columns = rows.first().map_or(0, Vec::len);
    let wide = |column: usize| rows.iter().map(|row| row[column].chars().count()).max().unwrap_or_default();
    let widths: Vec<usize> = (0..columns).map(wide).collect();
    let line = |row: &Vec<String>| {
        let cells: Vec<String> = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}")).collect();
        cells.join("  ").trim_end().to_owned()
    };
    rows.iter().map(line).collect::<Vec<_>>().join("\n")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn columns_stand_under_each_other() {
        let row = |cells: [&str; 3]| cells.map(str::to_owned).to_vec();
        let text = table(&[row(["a", "bb", "c"]), row(["long", "é", ""]), row(["", "", "x"])]);
        assert_eq!(text, "a     bb  c\nlong  é\n          x");
    }
}
