//! The typed addresses of a node's stores, for the data path.

use std::ops::Index;
use std::sync::{Arc, OnceLock};

use actix::Addr;

use crate::actors::store::actor::Store;

/// The stores, indexed by worker. Each store needs this list itself, so it is filled in after they have started.
#[derive(Clone, Default)]
pub struct Stores(Arc<OnceLock<Vec<Addr<Store>>>>);

impl Stores {
    pub fn set(&self, addresses: Vec<Addr<Store>>) {
        assert!(self.0.set(addresses).is_ok(), "the stores start once");
    }
}

impl Index<usize> for Stores {
    type Output = Addr<Store>;

    fn index(&self, worker: usize) -> &Addr<Store> {
        &self.0.get().expect("actors wait for Start before they contact each other")[worker]
    }
}
