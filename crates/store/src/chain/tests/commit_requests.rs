//! The requests with which a coordinator commits an attempt in range [`R`]. Its primary range is another.

use bytes::BytesMut;
use keyval_engine::commands::cross_range::Participants;
use keyval_engine::commands::cross_range::batch::{Action, Prepare, Resolve, Share, Verdict, items, put_item};
use keyval_messages::cross_range::{AttemptId, LockToken};
use keyval_messages::request::{BatchKind, RangeOperation};

use super::*;

const PRIMARY: RangeId = RangeId(1);

fn batch(kind: BatchKind, fill: impl FnOnce(&mut BytesMut)) -> RangeRequest {
    let mut payload = BytesMut::new();
    put_item(&mut payload, fill);
    RangeRequest::without_command(R, RangeOperation::Batch(kind, payload.freeze()), kind == BatchKind::Prepare)
}

pub(super) fn prepare_request(id: AttemptId, token: LockToken) -> RangeRequest {
    prepare_with(id, |item| Share::put_draft(R, token, item))
}

/// A prepare that needs no locks, because it has no commands.
pub(super) fn empty_prepare_request(id: AttemptId) -> RangeRequest {
    prepare_with(id, |item| Share::put_anchor(R, item))
}

fn prepare_with(id: AttemptId, put_share: impl FnOnce(&mut BytesMut)) -> RangeRequest {
    let ranges = [R, PRIMARY];
    let mut participants = Vec::new();
    Participants::put(PRIMARY, ranges.into_iter(), &ranges, &mut participants);
    batch(BatchKind::Prepare, |item| {
        Prepare::put_header(id, 0, &participants, item);
        put_share(item);
    })
}

pub(super) fn resolve_request(action: Action, id: AttemptId) -> RangeRequest {
    batch(BatchKind::Resolve, |item| Resolve::put(action, id, &[R], item))
}

impl TestMesh {
    /// The verdict on the only item of a batch.
    pub(super) fn verdict(&self, ticket: u64) -> Verdict {
        let Some(Outcome::Replied(Reply::Bulk(payload))) = self.outcome(ticket) else { panic!("no verdict") };
        let item = items(payload).next().expect("an item");
        Verdict::parse(item, payload).expect("a verdict")
    }
}
