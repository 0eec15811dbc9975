//! Since when this process has been a serving replica of each range, and so has applied every
//! write to it.

use std::sync::Mutex;

use keyval_control::dictionary::Dictionary;
use keyval_messages::ownership::NodeDescriptor;

use crate::actors::runtime::sync::lock;

#[derive(Default)]
pub struct ServingSince(Mutex<Times>);

#[derive(Default)]
struct Times {
    first_dictionary_ms: Option<u64>,
    by_range: Vec<Option<u64>>,
}

impl ServingSince {
    pub fn update(&self, dictionary: &Dictionary, me: &NodeDescriptor, now_ms: u64) {
        let mut times = lock(&self.0);
        // A new range had no writes before it was created.
        let first_ms = *times.first_dictionary_ms.get_or_insert(now_ms);
        times.by_range.resize(dictionary.ranges().count(), Some(first_ms));
        for ((_, chain), since_ms) in dictionary.ranges().zip(&mut times.by_range) {
            let is_serving = chain.replica(me.id, me.incarnation).is_some_and(|replica| replica.state.serves());
            *since_ms = is_serving.then(|| since_ms.unwrap_or(now_ms));
        }
    }

    /// Unix milliseconds, by range. None for a range that this process does not serve.
    pub fn times_ms(&self) -> Vec<Option<u64>> {
        lock(&self.0).by_range.clone()
    }
}
