//! `keyval ctl compatibility`: shows or changes the release whose defaults the mesh uses.

use std::io::{self, IsTerminal};

use clap::Args;
use keyval_client::{Client, ClientError};
use keyval_control::compatibility::{ChangedDefault, Compatibility};
use keyval_messages::status::OrderDone;
use keyval_os::output::say_to;
use serde::Serialize;

use super::{Session, config, confirm, to_json};

#[derive(Debug, Args)]
pub(super) struct Options {
    /// The release whose defaults the mesh is to use: 0.2, 0.3, 0.4, 0.5 or 0.6. Without it, only lists what the newest would change.
    #[arg(value_name = "RELEASE")]
    pub release: Option<Compatibility>,
    /// Do not ask for confirmation on a terminal.
    #[arg(long, short)]
    pub yes: bool,
}

/// The output with `--json`.
#[derive(Serialize)]
struct Report {
    /// The value in effect when the command ends.
    compatibility: Compatibility,
    from: Compatibility,
    to: Compatibility,
    changes: Vec<Change>,
}

/// A default that differs between two values, in the direction of the change.
#[derive(Serialize)]
struct Change {
    name: &'static str,
    from: &'static str,
    to: &'static str,
    /// The release that has the newer of the two defaults.
    release: Compatibility,
    /// What the newer default does.
    effect: &'static str,
}

impl Report {
    fn new(from: Compatibility, to: Compatibility) -> Self {
        let change = |default: &ChangedDefault| Change {
            name: default.name,
            from: if from < to { default.before } else { default.after },
            to: if from < to { default.after } else { default.before },
            release: default.release,
            effect: default.effect,
        };
        Self { compatibility: from, from, to, changes: from.differences(to).map(change).collect() }
    }

    fn render(&self) -> String {
        let Self { from, to, .. } = self;
        let mut lines = vec![format!("compatibility is {from}")];
        if !self.changes.is_empty() {
            lines.push(format!(
                "{to} has these other defaults. A setting or parameter that you have set keeps its value."
            ));
        }
        for change in &self.changes {
            lines.push(format!("  {}: {} -> {}", change.name, change.from, change.to));
            lines.push(format!("      From {} on: {}", change.release, change.effect));
        }
        lines.join("\n")
    }
}

pub(super) fn run(session: &mut Session<'_>, options: &Options) -> Result<bool, ClientError> {
    let current = fetch(session.client)?;
    let mut report = Report::new(current, options.release.unwrap_or(Compatibility::NEWEST));
    let wanted = report.to;
    let say = |session: &mut Session<'_>, text: String| {
        if !session.json {
            say_to(session.output, text);
        }
    };
    say(session, report.render());
    if wanted != current && options.release.is_none() {
        say(session, format!("to use them: keyval ctl compatibility {wanted}"));
    } else if wanted != current {
        if !options.yes && io::stdin().is_terminal() && !confirm::ask(&format!("Change compatibility to {wanted}?")) {
            return Err(ClientError::Refused("cancelled; nothing was changed".into()));
        }
        let _: OrderDone = session.client.json(&["MESH", "CONFIGURE", Compatibility::KEY, wanted.name()])?;
        report.compatibility = wanted;
        say(session, format!("compatibility is {wanted} now"));
    }
    if session.json {
        say_to(session.output, to_json(&report));
    }
    Ok(true)
}

fn fetch(client: &mut Client) -> Result<Compatibility, ClientError> {
    let unknown = "the node reports no compatibility: it is older than 0.4.0, or has not joined a mesh";
    let value = config::fetch(client, &[Compatibility::KEY])?.remove(Compatibility::KEY);
    value.ok_or_else(|| unknown.to_owned()).and_then(|value| value.parse()).map_err(ClientError::Refused)
}
