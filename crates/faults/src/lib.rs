//! Fault injection for the simulator. Both modules do nothing in a production build.

pub mod planted;
pub mod sites;
