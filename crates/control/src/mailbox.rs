//! Marks the state machines' inputs as actix messages. Rust's orphan rule requires this to be in the crate that defines them.

impl actix::Message for crate::election::Input {
    type Result = ();
}

impl actix::Message for crate::heartbeat::Input {
    type Result = ();
}

impl actix::Message for crate::joining::Input {
    type Result = ();
}

impl actix::Message for crate::ownership::Input {
    type Result = ();
}
