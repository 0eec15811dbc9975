//! Heartbeats whose health problems are texts.

use keyval_messages::heartbeat::{ARCHIVE_FAILED, HeartbeatMessage, HeartbeatPayload};
use keyval_messages::node::{HealthProblem, HeartbeatBody, LivenessMessage};

pub(super) const LINK_BROKEN: &str = "LinkBroken: no messages arrive from ";

/// The form of health problems at level 9.
pub fn encode_problems(problems: Vec<HealthProblem>) -> Vec<String> {
    problems.into_iter().map(|problem| problem.to_string()).collect()
}

/// The inverse of [`encode_problems`].
pub fn decode_problems(texts: Vec<String>) -> Vec<HealthProblem> {
    let decode = |text: String| match text.strip_prefix(LINK_BROKEN) {
        Some(peer) => HealthProblem::BrokenLink(peer.into()),
        None if text.starts_with(ARCHIVE_FAILED) => HealthProblem::ArchiveFailed,
        None => HealthProblem::Other(text),
    };
    texts.into_iter().map(decode).collect()
}

/// The form of a message at level 9.
pub fn encode_liveness(message: LivenessMessage) -> HeartbeatMessage {
    match message {
        LivenessMessage::Beacon(body) => HeartbeatMessage::Beacon(HeartbeatPayload {
            term: body.term,
            commander: body.commander,
            version: body.version,
            ask: body.ask,
            hears: body.hears,
            ailing: encode_problems(body.ailing),
            streamed: body.streamed,
            progress: body.progress,
            filled: body.filled,
            others_ailing: body
                .others_ailing
                .into_iter()
                .map(|(node, problems)| (node, encode_problems(problems)))
                .collect(),
            stores: body.stores,
            wall_ms: body.wall_ms,
            skewed_clocks: body.skewed_clocks,
        }),
        LivenessMessage::Grant(grant) => HeartbeatMessage::Grant(grant),
        LivenessMessage::Probe(id) => HeartbeatMessage::Probe(id),
        LivenessMessage::Probed(id) => HeartbeatMessage::Probed(id),
        LivenessMessage::Report { about, incarnation, why } => HeartbeatMessage::Report { about, incarnation, why },
        LivenessMessage::Transferring { for_ms } => HeartbeatMessage::Transferring { for_ms },
        LivenessMessage::WatchLink => unreachable!("no released input watches links"),
        LivenessMessage::Overloaded => unreachable!("no released input reports an overload"),
    }
}

/// The inverse of [`encode_liveness`].
pub fn decode_liveness(message: HeartbeatMessage) -> LivenessMessage {
    match message {
        HeartbeatMessage::Beacon(body) => LivenessMessage::Beacon(HeartbeatBody {
            term: body.term,
            commander: body.commander,
            version: body.version,
            ask: body.ask,
            hears: body.hears,
            ailing: decode_problems(body.ailing),
            streamed: body.streamed,
            progress: body.progress,
            filled: body.filled,
            others_ailing: body
                .others_ailing
                .into_iter()
                .map(|(node, problems)| (node, decode_problems(problems)))
                .collect(),
            stores: body.stores,
            wall_ms: body.wall_ms,
            skewed_clocks: body.skewed_clocks,
            forecast: None,
            indexed: None,
            all_indexed: None,
            doubts: Vec::new(),
        }),
        HeartbeatMessage::Grant(grant) => LivenessMessage::Grant(grant),
        HeartbeatMessage::Probe(id) => LivenessMessage::Probe(id),
        HeartbeatMessage::Probed(id) => LivenessMessage::Probed(id),
        HeartbeatMessage::Report { about, incarnation, why } => LivenessMessage::Report { about, incarnation, why },
        HeartbeatMessage::Transferring { for_ms } => LivenessMessage::Transferring { for_ms },
    }
}
