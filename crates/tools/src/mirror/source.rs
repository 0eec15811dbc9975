//! The mesh that is mirrored. It is only ever sent commands that read, and the mirror's lag.

use keyval_client::{ClientError, command};
use keyval_engine::keyspace::readers;
use keyval_engine::keyspace::updates::{self, Request, Response};
use keyval_messages::client::Reply;
use keyval_messages::follow::HeadPosition;
use keyval_messages::status::{Map, Status};
use keyval_types::{FeatureLevel, RangeId, Stamp};
use keyval_wire::codec;
use serde::de::DeserializeOwned;

use super::checkpoint;
use super::server::{Server, Side, is_temporary, items};
use super::{Error, Result};

/// How many ranges are asked in one pipeline.
const RANGES_PER_REQUEST: usize = 256;

pub struct Source {
    pub server: Server,
    pub mesh: String,
    /// The number of ranges that share the slots.
    pub sharded: usize,
    /// False once a node has refused the feature level in `MESH FOLLOW`, as those up to release 0.4.0 do.
    takes_level: bool,
}

impl Source {
    pub fn new(mut server: Server) -> Result<Self> {
        let Some(mesh) = server.mesh.clone() else {
            return Err(Error::Input("--at: not a keyval node; `keyval migrate` copies Redis and Valkey".into()));
        };
        let status: Status = server.attempt(0, |client| client.json(&["MESH", "STATUS"]))?;
        if status.feature_level.is_none_or(|level| FeatureLevel(level.committed) < FeatureLevel::KEY_GROUPS) {
            return Err(Error::Input("a mirror needs feature level 9 in the source; upgrade all its nodes".into()));
        }
        let map: Map = server.attempt(0, |client| client.json(&["MESH", "MAP"]))?;
        Ok(Self { server, mesh, sharded: map.ranges, takes_level: true })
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
            let mut replies = self.ask(requests)?;
            if self.takes_level && replies.iter().any(may_refuse_level) {
                self.takes_level = false;
                replies = self.ask(requests)?;
            }
            responses.extend(replies.into_iter().map(decode::<Response>));
        }
        Ok(responses)
    }

    fn ask(&mut self, requests: &[(RangeId, Request)]) -> Result<Vec<Reply>> {
        let commands = requests.iter().flat_map(|(range, request)| encode(*range, request, self.takes_level));
        let commands: Vec<u8> = commands.collect();
        self.server.attempt(0, |client| {
            client.send(&commands)?;
            requests.iter().map(|_| client.receive()).collect::<Result<Vec<Reply>, ClientError>>()
        })
    }
}

fn may_refuse_level(reply: &Reply) -> bool {
    matches!(reply, Reply::Error(why) if why.starts_with("ERR ") && !is_passing(why))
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

fn encode(range: RangeId, request: &Request, with_level: bool) -> Vec<u8> {
    let name = readers::range_name(range);
    let name = if with_level { name } else { readers::without_level(&name) };
    command(&[&b"MESH"[..], b"FOLLOW", &name, updates::OPTION, &codec::encode(request)])
}

fn decode<T: DeserializeOwned>(reply: Reply) -> Result<T> {
    match reply {
        Reply::Bulk(bytes) => codec::decode(&bytes).map_err(|error| Error::Refused(Side::Source, error.to_string())),
        Reply::Error(why) if is_passing(&why) => Err(Error::Unavailable(Side::Source, why.into_owned())),
        Reply::Error(why) => Err(Error::Refused(Side::Source, why.into_owned())),
        other => Err(Error::Refused(Side::Source, format!("unexpected reply {other:?}"))),
    }
}
