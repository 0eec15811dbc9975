//! The requests of the commit in a mesh below feature level 10, in the terms of the current one.
//!
//! There, the primary range does not prepare. Once all others have, it gets `Commit`, which applies its changes and stores the decision.

use bytes::Bytes;
use keyval_engine::commands::cross_range::batch::{Action, Verdict};
use keyval_engine::commands::cross_range::{ParticipantReply, ParticipantRequest};
use keyval_messages::cross_range::AttemptId;

use super::commit::CommitStep;
use super::links::Recipient;

pub(super) fn request(action: Action, id: AttemptId) -> ParticipantRequest {
    match action {
        Action::Apply => ParticipantRequest::Apply(id),
        Action::Abort => ParticipantRequest::Abort(id),
        Action::Forget => ParticipantRequest::Forget(vec![id]),
        Action::Renew => ParticipantRequest::Renew(id),
        Action::Status | Action::Probe => ParticipantRequest::Status { id, is_final: false },
        Action::Cancel => ParticipantRequest::Status { id, is_final: true },
    }
}

pub(super) fn verdict(reply: ParticipantReply, recipient: Recipient) -> Verdict {
    let step = if let Recipient::Commit { step, .. } = recipient { Some(step) } else { None };
    match (reply, step) {
        (ParticipantReply::Done, Some(CommitStep::Prepare(_))) => Verdict::Prepared(Bytes::new()),
        (ParticipantReply::Done, _) => Verdict::Committed,
        (ParticipantReply::Lost, Some(CommitStep::Prepare(_) | CommitStep::Decide)) => Verdict::Declined,
        (ParticipantReply::Lost, _) => Verdict::Aborted,
        (ParticipantReply::Pending, _) => Verdict::Pending,
        (ParticipantReply::Paused, _) => Verdict::Paused,
        (ParticipantReply::Ran { .. } | ParticipantReply::Refused(_) | ParticipantReply::Stale, _) => Verdict::Declined,
    }
}
