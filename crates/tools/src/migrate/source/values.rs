//! Reads keys from the source for a comparison, following the redirections of a cluster.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_types::Slot;

use super::Source;
use super::dumps::{MAX_REDIRECTIONS, redirection};
use crate::migrate::{Error, Result};
use crate::transfer::verify::reading::{Reading, exchange};

/// The address that a key's commands go to, and whether they need `ASKING`.
type Route = (String, bool);

impl Source {
    /// Completes the readings.
    pub fn read_values(&mut self, database: u64, readings: &mut [Reading]) -> Result<()> {
        let mut redirections: BTreeMap<Bytes, Vec<Route>> = BTreeMap::new();
        while !readings.iter().all(Reading::is_done) {
            let mut batches: BTreeMap<Route, Vec<&mut Reading>> = BTreeMap::new();
            for reading in readings.iter_mut().filter(|reading| !reading.is_done()) {
                let redirected = redirections.get(reading.key()).and_then(|routes| routes.last().cloned());
                let route = redirected.map_or_else(|| self.route_of(reading.key()), Ok)?;
                batches.entry(route).or_default().push(reading);
            }
            for ((address, is_asking), batch) in batches {
                let refusals = self.with_client(&address, Some(database), |client| {
                    exchange(client, batch, is_asking).map_err(Error::source)
                })?;
                for (key, why) in refusals {
                    let route = redirection(&why).ok_or_else(|| Error::refusal(&why))?;
                    let routes = redirections.entry(key).or_default();
                    routes.push(route);
                    if routes.len() > MAX_REDIRECTIONS {
                        return Err(Error::Unavailable("its nodes keep redirecting to each other".into()));
                    }
                }
            }
        }
        Ok(())
    }

    fn route_of(&self, key: &[u8]) -> Result<Route> {
        let slot = Slot::of_key(key);
        let owner = self.owner(slot).ok_or_else(|| Error::Unavailable(format!("no node serves slot {}", slot.0)))?;
        Ok((owner.to_owned(), false))
    }
}
