//! What the reports of `keyval ctl` share: nodes without a report, sizes and tables.

use keyval_messages::activity::NodeReport;
use keyval_os::output::{escape_field, table};
use serde::Serialize;

/// A node that has no figures to show.
#[derive(Clone, Debug, PartialEq, Serialize)]
pub(super) struct Missing {
    pub name: String,
    pub error: String,
}

impl Missing {
    pub fn of<T>(node: &NodeReport<T>) -> Option<Self> {
        Some(Self { name: node.name.clone(), error: node.error.clone()? })
    }

    pub fn line(&self) -> String {
        format!("no figures from {}: {}", escape_field(&self.name), escape_field(&self.error))
    }
}

/// A size such as `512B` or `1.5MiB`.
pub(super) fn size(bytes: f64) -> String {
    let units = [(40, "TiB"), (30, "GiB"), (20, "MiB"), (10, "KiB")].map(|(power, name)| (2f64.powi(power), name));
    match units.into_iter().find(|(unit, _)| bytes >= *unit) {
        Some((unit, name)) => format!("{:.1}{name}", bytes / unit),
        None => format!("{bytes:.0}B"),
    }
}

pub(super) fn header(titles: &str) -> Vec<String> {
    titles.split(' ').map(str::to_owned).collect()
}

pub(super) fn section(title: &str, columns: &str, mut rows: Vec<Vec<String>>) -> String {
    if rows.is_empty() {
        return format!("{title}: none");
    }
    rows.insert(0, header(columns));
    format!("{title}\n{}", table(&rows))
}
