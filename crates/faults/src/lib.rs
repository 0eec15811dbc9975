//! Fault injection for the simulator. Both modules do nothing in a production build.

mod deprecated;
pub mod planted;
pub mod sites;
