//! `keyval-lab sim trace`: draws the messages between nodes as a Mermaid sequence diagram.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::path::Path;
use std::process::ExitCode;
use std::time::Duration;

use clap::{Args, ValueEnum};
use keyval_messages::chain::ChainMessage;
use keyval_messages::election::MessageKind;
use keyval_messages::node::{ControlMessage, LivenessMessage, NodeMessage};
use keyval_os::output;
use keyval_sim::script::InteractiveScenario;
use keyval_sim::trace::{TraceEntry, TraceEvent, TraceLevel, variant_name};
use keyval_types::time_text;

use super::{MeshArgs, report_file_error};

/// A diagram with more arrows is unreadable, and few renderers accept it.
const MAX_ARROWS: usize = 400;

/// Arguments of `keyval-lab sim trace`.
#[derive(Debug, Args)]
pub struct TraceArgs {
    /// A seed or a scenario file
    what: String,
    /// Start at this simulated time, as in 2s or 350ms
    #[arg(long, value_parser = time_text::parse_duration, default_value = "0s")]
    from: Duration,
    /// Stop at this simulated time
    #[arg(long, value_parser = time_text::parse_duration)]
    to: Option<Duration>,
    /// Draw only the messages between these nodes, comma-separated, as in n1,n2
    #[arg(long, value_delimiter = ',')]
    between: Vec<String>,
    /// Include periodic messages: heartbeats, leases and the commander's rounds
    #[arg(long)]
    all: bool,
    /// Output format
    #[arg(long, value_enum, default_value_t = Language::Mermaid)]
    language: Language,
    /// The same as `--language mermaid`
    #[arg(long, conflicts_with = "language")]
    mermaid: bool,
    #[command(flatten)]
    mesh: MeshArgs,
}

/// The output format of a diagram.
#[derive(Clone, Copy, Debug, ValueEnum)]
enum Language {
    /// A Mermaid `sequenceDiagram`, which many Markdown viewers render.
    Mermaid,
    /// One line per event.
    Lines,
}

pub(super) fn draw(args: &TraceArgs) -> ExitCode {
    let happenings = match args.what.parse::<u64>() {
        Ok(seed) => args.mesh.options(TraceLevel::All).run(seed).happenings,
        Err(_) => {
            let path = Path::new(&args.what);
            let result = std::fs::read_to_string(path).and_then(|text| {
                InteractiveScenario::new(TraceLevel::All).run_script(&text).map_err(std::io::Error::other)
            });
            match result {
                Ok(happenings) => happenings,
                Err(error) => return report_file_error(path, &error),
            }
        }
    };
    let is_selected = |happening: &&TraceEntry| {
        let at = Duration::from_nanos(happening.at.0);
        at >= args.from && args.to.is_none_or(|to| at <= to) && is_between(happening, &args.between)
    };
    let chosen: Vec<&TraceEntry> = happenings.iter().filter(is_selected).collect();
    match args.language {
        Language::Lines if !args.mermaid => chosen.iter().for_each(output::say),
        _ => output::say(mermaid(&chosen, args.all).trim_end()),
    }
    ExitCode::SUCCESS
}

fn is_between(happening: &TraceEntry, nodes: &[String]) -> bool {
    let is_named = |name: &String| nodes.is_empty() || nodes.contains(name);
    match &happening.what {
        TraceEvent::Heard { from, to, .. } => is_named(from) && is_named(to),
        TraceEvent::Told { place: Some(place), .. } => is_named(place),
        TraceEvent::Told { place: None, .. } => true,
        TraceEvent::Detail(_) => nodes.is_empty(),
    }
}

fn mermaid(happenings: &[&TraceEntry], all: bool) -> String {
    let mut lines = Vec::new();
    let mut names = BTreeSet::new();
    let mut left_out = 0;
    for happening in happenings {
        let at = happening.at;
        let line = match &happening.what {
            TraceEvent::Heard { from, to, message } => {
                let Some(label) = label(message, all) else { continue };
                names.extend([from, to]);
                format!("{from}->>{to}: {at} {label}")
            }
            TraceEvent::Told { place: Some(place), text } => {
                names.insert(place);
                format!("Note over {place}: {at} {}", escape(text))
            }
            TraceEvent::Told { .. } | TraceEvent::Detail(_) => continue,
        };
        if lines.len() < MAX_ARROWS { lines.push(line) } else { left_out += 1 }
    }
    let mut diagram = String::from("sequenceDiagram\n");
    if left_out > 0 {
        let _ = writeln!(
            diagram,
            "    %% {left_out} later events omitted: narrow the diagram with --from, --to or --between"
        );
    }
    for name in names {
        let _ = writeln!(diagram, "    participant {name}");
    }
    for line in lines {
        let _ = writeln!(diagram, "    {line}");
    }
    diagram
}

/// A short label for a message. `None` for periodic messages, unless `all` is set.
fn label(message: &NodeMessage, all: bool) -> Option<String> {
    let routine = match message {
        NodeMessage::Control(ControlMessage::Heartbeat(message)) => {
            matches!(message, LivenessMessage::Beacon(_) | LivenessMessage::Grant(_))
        }
        NodeMessage::Control(ControlMessage::Election(message)) => {
            matches!(message.kind, MessageKind::Heartbeat | MessageKind::HeartbeatResponse)
        }
        NodeMessage::Chain(frame) => {
            matches!(&frame.message, ChainMessage::Forward { writes, .. } if writes.is_empty())
        }
        _ => false,
    };
    if routine && !all {
        return None;
    }
    Some(match message {
        NodeMessage::Control(ControlMessage::Election(message)) => {
            let more = match message.entries.len() {
                0 if message.reject => ", no".into(),
                0 => String::new(),
                some => format!(", {some} records"),
            };
            format!("{:?} (term {}{more})", message.kind, message.term)
        }
        NodeMessage::Control(ControlMessage::Heartbeat(message)) => variant_name(message),
        NodeMessage::Control(ControlMessage::Ownership(message)) => variant_name(message),
        NodeMessage::Chain(frame) => {
            let more = match &frame.message {
                ChainMessage::Hello { applied, .. } => format!(" with {applied}"),
                ChainMessage::Forward { previous, writes } => {
                    writes.iter_after(*previous).last().map_or(String::new(), |(stamp, _)| format!(" of {stamp}"))
                }
                ChainMessage::Ack { sequence, .. } => format!(" of {sequence}"),
                _ => String::new(),
            };
            format!("{}{more} (range {}, epoch {})", variant_name(&frame.message), frame.range, frame.epoch)
        }
        NodeMessage::Control(message) => variant_name(message),
        NodeMessage::Relay(message) => variant_name(message),
        NodeMessage::Batch(message) => variant_name(message),
        NodeMessage::Broker(message) => variant_name(message),
        other => variant_name(other),
    })
}

/// Replaces the characters that would end a Mermaid line.
fn escape(text: &str) -> String {
    text.replace([';', '#'], ",").replace('\n', " ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_write_is_drawn_on_its_way_along_the_chain() {
        let text = "mesh nodes=3 copies=3\nn1: set color blue\n---\n";
        let happenings = InteractiveScenario::new(TraceLevel::All).run_script(text).expect("the scenario runs");
        let diagram = mermaid(&happenings.iter().rev().take(60).rev().collect::<Vec<_>>(), false);
        assert!(diagram.starts_with("sequenceDiagram\n    participant n1\n"), "{diagram}");
        let forward = diagram.lines().position(|line| line.contains("Forward of"));
        let ack = diagram.lines().position(|line| line.contains("Ack of"));
        assert!(forward.is_some() && forward < ack, "{diagram}");
        assert!(!diagram.contains("Beacon"), "{diagram}");
    }
}
