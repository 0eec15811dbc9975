//! Reads a key that has yet to move where it is, in one round and without locks (guard K9 in docs/internals/protocol.md).
//!
//! The read goes to both ranges. The destination's reply comes first, because a source that has restarted from an old copy may have a
//! leftover. If neither range can serve the read, the key is missing or has just moved, and a transaction finds out which.

use std::collections::BTreeMap;

use keyval_engine::commands::{Args, Call, arg_list};
use keyval_messages::request::{RangeOperation, RangeRequest};
use keyval_messages::response::{Rejection, Response};

use super::Coordinator;
use super::links::{Links, Purpose};
use super::pipeline::Group;

pub(super) type SourceReads = BTreeMap<u64, SourceRead>;

#[derive(Debug)]
pub(super) struct SourceRead {
    /// The read itself, as a group of one request.
    read: Group,
    /// The responses of the key's destination and of its source.
    responses: [Option<Response>; 2],
}

/// The requests for the destination and for the source, if a group is a single read of one moving key.
fn requests_for(group: &Group, links: &Links) -> Option<[RangeRequest; 2]> {
    let [(_, read)] = &group[..] else { return None };
    let table = links.dictionary.as_ref().filter(|_| !read.write)?.groups();
    let args = arg_list(&read.words);
    let key = Call::new(Args(&args)).filter(|call| call.reads_one_key())?.first_key()?;
    let place = links.locator(read.to).place_of(key);
    let operation = RangeOperation::ReadMoving { groups: table.version() };
    Some([place.range, place.source?].map(|range| RangeRequest {
        is_no_touch: read.is_no_touch,
        ..RangeRequest::new(range, operation.clone(), read.words.clone(), false)
    }))
}

impl Coordinator {
    /// Starts the consecutive commands of a pipeline that a head has diverted.
    pub(super) fn start_diverted(&mut self, group: Group) {
        let Some(requests) = requests_for(&group, &self.links) else { return self.begin_all(group) };
        let number = self.links.next_number();
        self.source_reads.insert(number, SourceRead { read: group, responses: [None, None] });
        self.links.submit(Purpose::SourceRead(number), requests.into());
    }

    pub(super) fn on_source_read(&mut self, number: u64, place: u32, response: Response) {
        let responses = &mut self.source_reads.get_mut(&number).expect("a read outlives its requests").responses;
        responses[place as usize] = Some(response);
        if responses.iter().any(Option::is_none) {
            return;
        }
        let SourceRead { read, responses } = self.source_reads.remove(&number).expect("it exists");
        let served = responses.into_iter().flatten().find(|it| it.rejection() != Some(Rejection::Relocated));
        match served {
            Some(Response::Reply(reply)) => self.complete(read[0].0, reply),
            Some(Response::Rejected(_)) | None => self.begin_all(read),
        }
    }
}
