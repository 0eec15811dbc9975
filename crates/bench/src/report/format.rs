//! Formats numbers and Markdown tables.

use crate::results::{Results, Spread};
use crate::setups::WAITING;

/// Three significant digits, or two below one.
pub(super) fn short(figure: f64) -> String {
    match figure.abs() {
        size if size >= 100.0 => format!("{figure:.0}"),
        size if size >= 10.0 => format!("{figure:.1}"),
        _ => format!("{figure:.2}"),
    }
}

/// A median with its range.
pub(super) fn spread(spread: &Spread) -> String {
    format!("{} ({} to {})", short(spread.median), short(spread.least), short(spread.most))
}

/// Text from a server or a results file, made harmless in a table cell.
pub(super) fn plain(text: &str) -> String {
    text.replace(|letter: char| letter.is_control() || "|`<>[]".contains(letter), " ")
}

/// A server's name for a heading, such as "Valkey 9.1".
pub(super) fn label(server: &str, results: &Results) -> String {
    let name = match server {
        "valkey" => "Valkey",
        "redis" => "Redis",
        WAITING => return format!("{} with WAIT 1", label("valkey", results)),
        other => return plain(other),
    };
    let Some(version) = results.versions.get(server) else { return name.to_owned() };
    format!("{name} {}", plain(&version.split('.').take(2).collect::<Vec<_>>().join(".")))
}

/// A table whose first column is text and whose others are aligned right.
pub(super) fn table(head: &[impl AsRef<str>], rows: impl IntoIterator<Item = Vec<String>>) -> String {
    let line = |cells: &[String]| format!("| {} |\n", cells.join(" | "));
    let head: Vec<String> = head.iter().map(|cell| cell.as_ref().to_owned()).collect();
    let rows: String = rows.into_iter().map(|row| line(&row)).collect();
    format!("{}|---|{}\n{rows}\n", line(&head), "--:|".repeat(head.len() - 1))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn figures_have_three_digits() {
        assert_eq!([0.123, 1.5, 42.25, 1234.5].map(short), ["0.12", "1.50", "42.2", "1234"]);
    }

    #[test]
    fn text_cannot_leave_its_cell() {
        assert_eq!(plain("a|b\n<i>`"), "a b  i  ");
    }
}
