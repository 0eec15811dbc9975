//! Former names that releases 0.1.0 and 0.2.0 exported. Each forwards to the current name, and keyval itself uses none of them.
//!
//! Each submodule is named after the module that exported its items.

#![allow(deprecated, missing_docs)]

mod client {
    use crate::client::Event;

    impl Event {
        #[deprecated(note = "use `describe`")]
        pub fn told(&self) -> (String, String) {
            self.describe()
        }
    }
}

pub mod fault {
    use crate::fault::NodeFault;

    #[deprecated(note = "use `NodeFault`")]
    pub use crate::fault::NodeFault as Harm;

    impl NodeFault {
        #[deprecated(note = "use `description`")]
        pub fn told(self) -> &'static str {
            self.description()
        }
    }
}

mod history {
    use crate::client::Event;
    use crate::history::{Gap, History};

    impl History {
        #[deprecated(note = "use `add_events`")]
        pub fn enter(&mut self, events: Vec<Event>) {
            self.add_events(events)
        }

        #[deprecated(note = "use `describe_gap`")]
        pub fn tell(&self, gap: &Gap) -> String {
            self.describe_gap(gap)
        }
    }
}

mod proxy {
    use keyval_types::NodeId;

    use crate::proxy::Proxy;

    impl Proxy {
        #[deprecated(note = "use `register_node`")]
        pub fn name(&self, index: usize, node: NodeId) {
            self.register_node(index, node)
        }
    }
}

mod verdict {
    use crate::verdict::Rule;

    impl Rule {
        #[deprecated(note = "use `label`")]
        pub fn named(self) -> &'static str {
            self.label()
        }
    }
}

pub mod workload {
    use std::time::Duration;

    use keyval_client::SlotMap;

    use crate::history::History;
    use crate::workload::{CLIENTS_PER_COUNTER, Load, Workload};

    #[deprecated(note = "use `CLIENTS_PER_COUNTER`")]
    pub const COUNTING: usize = CLIENTS_PER_COUNTER;

    impl Workload {
        #[deprecated(note = "use `start`")]
        pub fn lay(slot_map: SlotMap, load: &Load) -> Self {
            Self::start(slot_map, load)
        }

        #[deprecated(note = "use `take_longest_gap`")]
        pub fn longest_since(&self) -> Option<(Duration, &str)> {
            self.take_longest_gap()
        }

        #[deprecated(note = "use `finish`")]
        pub fn lift(self) -> History {
            self.finish()
        }
    }
}
