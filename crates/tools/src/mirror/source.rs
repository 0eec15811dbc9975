//! The mesh that is mirrored. It is only ever sent commands that read, and the mirror's lag.

use keyval_client::{ClientError, command};
use keyval_engine::keyspace::updates::{self, Request, Response};
use keyval_messages::client::Reply;
use keyval_messages::follow::{HeadPosition, range_name};
use keyval_messages::shard_log::{KeysAtCut, KeysRequest};
use keyval_messages::status::{Map, Status};
use keyval_types::{RangeId, Stamp};
use keyval_wire::codec;
use serde::de::DeserializeOwned;

use super::checkpoint;
use super::server::{Server, Side, is_temporary, items};
use super::{Error, Result};
use crate::backup::ranges;

/// How many ranges are asked in one pipeline.
const RANGES_PER_REQUEST: usize = 256;

pub struct Source {
    pub server: Server,
    pub mesh: String,
    /// The number of ranges that share the slots.
    pub sharded: usize,
}

impl Source {
    pub fn new(mut server: Server) -> Result<Self> {
        let Some(mesh) = server.mesh.clone() else {
            return Err(Error::Input("--at: not a keyval node; `keyval migrate` copies Redis and Valkey".into()));
        };
        let status: Status = server.attempt(0, |client| client.json(&["MESH", "STATUS"]))?;
        ranges::check_level(&status).map_err(Error::Input)?;
        let map: Map = server.attempt(0, |client| client.json(&["MESH", "MAP"]))?;
        Ok(Self { server, mesh, sharded: map.ranges })
    }

    /// The last write of every range.
    pub fn heads(&mut self) -> Result<Vec<Stamp>> {
        let heads = items(self.server.call(0, &["MESH", "STAMPS"])?);
        heads.into_iter().map(|head| decode::<HeadPosition>(head).map(|head| head.applied)).collect()
    }

    /// Sends each range its request. A range that cannot reply now has an error.
    pub fn read(&mut self, requests: &[(RangeId, Request)]) -> Result<Vec<Result<Response>>> {
        let mut responses = Vec::with_capacity(requests.len());
        for requests in requests.chunks(RANGES_PER_REQUEST) {
            let replies = self.ask(requests)?;
            responses.extend(replies.into_iter().map(decode::<Response>));
        }
        Ok(responses)
    }

    /// Reads the changes of all ranges at one instant. Each request must have a position.
    pub fn read_at_cut(&mut self, requests: &[Request]) -> Result<KeysAtCut> {
        let encode = |request: &Request| {
            let applied = request.position.as_ref().expect("the range is copied").applied;
            KeysRequest { applied, request: codec::encode(request).into() }
        };
        let requests: Vec<KeysRequest> = requests.iter().map(encode).collect();
        decode(self.server.call(0, &[&b"MESH"[..], b"LOG", b"KEYS", &codec::encode(&requests)])?)
    }

    fn ask(&mut self, requests: &[(RangeId, Request)]) -> Result<Vec<Reply>> {
        let commands = requests.iter().flat_map(|(range, request)| encode(*range, request));
        let commands: Vec<u8> = commands.collect();
        self.server.attempt(0, |client| {
            client.send(&commands)?;
            requests.iter().map(|_| client.receive()).collect::<Result<Vec<Reply>, ClientError>>()
        })
    }
}

/// Another node may have named a range that this one has not learned of yet.
fn is_passing(why: &str) -> bool {
    is_temporary(why) || why.contains("no such range")
}

/// The id of the mesh of which this one is a mirror, if any.
pub fn upstream(server: &mut Server) -> Result<Option<String>> {
    let reply = server.call(0, &["HGET", checkpoint::KEY, checkpoint::SOURCE])?;
    Ok(if let Reply::Bulk(id) = reply { Some(String::from_utf8_lossy(&id).into_owned()) } else { None })
}

fn encode(range: RangeId, request: &Request) -> Vec<u8> {
    command(&[&b"MESH"[..], b"FOLLOW", &range_name(range), updates::OPTION, &codec::encode(request)])
}

pub fn decode<T: DeserializeOwned>(reply: Reply) -> Result<T> {
    match reply {
        Reply::Bulk(bytes) => codec::decode(&bytes).map_err(|error| Error::Refused(Side::Source, error.to_string())),
        Reply::Error(why) if is_passing(&why) => Err(Error::Unavailable(Side::Source, why.into_owned())),
        Reply::Error(why) => Err(Error::Refused(Side::Source, why.into_owned())),
        other => Err(Error::Refused(Side::Source, format!("unexpected reply {other:?}"))),
    }
}
