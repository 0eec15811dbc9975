//! Marks the state machines' inputs as actix messages. Rust's orphan rule requires this to be in the crate that defines them.

impl actix::Message for crate::router::Input {
    type Result = ();
}

impl actix::Message for crate::store::Input {
    type Result = ();
}
