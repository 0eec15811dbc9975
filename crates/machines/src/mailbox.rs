//! Marks the state machines' inputs as actix messages. Rust's orphan rule requires this to be in the crate that defines them.

macro_rules! messages {
    ($($input:ty),*) => {
        $(impl actix::Message for $input {
            type Result = ();
        })*
    };
}

messages!(
    crate::router::Input,
    crate::election::Input,
    crate::heartbeat::Input,
    crate::joining::Input,
    crate::ownership::Input,
    crate::store::Input
);
