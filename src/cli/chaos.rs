//! The building blocks of `keyval chaos`, re-exported from `keyval-chaos` and `keyval-client` under their released names.

/// The recorded history of a run.
pub mod account {
    pub use keyval_chaos::history::{Counts, Gap, History as Account, Key};
}

/// One operation of a client and its outcome.
pub mod hand {
    pub use keyval_chaos::client::{Event as Deed, Outcome as What};
}

/// The faults that can be injected.
pub mod harm {
    pub use keyval_chaos::deprecated::fault::*;
    pub use keyval_chaos::fault::{Fault, NodeFault};
}

/// The proxy that cuts and delays peer links.
pub mod proxy {
    pub use keyval_chaos::proxy::{LinkState as Weather, Proxy};
}

/// The slot map of a cluster-aware client.
pub mod route {
    pub use keyval_client::{ConnectOptions as Manners, SlotMap as Route, cluster_addresses as cluster_doors};
}

/// The client workload.
pub mod siege {
    pub use keyval_chaos::deprecated::workload::*;
    pub use keyval_chaos::workload::{CLIENTS_PER_COUNTER, Load, Workload as Siege};
}

/// The consistency check of a history.
pub mod verdict {
    pub use keyval_chaos::verdict::{Finding, Rule, Verdict};
}
