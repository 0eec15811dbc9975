//! Marks the store's input as an actix message. Rust's orphan rule requires this to be in the crate that defines it.

impl actix::Message for crate::store::Input {
    type Result = ();
}
