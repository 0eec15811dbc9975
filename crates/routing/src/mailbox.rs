//! Marks the router's input as an actix message. Rust's orphan rule requires this to be in the crate that defines it.

impl actix::Message for crate::router::Input {
    type Result = ();
}
