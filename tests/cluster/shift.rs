//! Threads that work beside a story end with it, also where it fails. Else it would wait for them for ever, or they would go on and write to
//! the next mesh that has the same ports.

use std::sync::{Arc, Weak};

/// Goes on until it is dropped. The story has it; in a scope of threads it is dropped within the scope.
pub struct Shift(#[expect(dead_code, reason = "held, and never looked at")] Arc<()>);

/// Tells those who work that their shift is over.
#[derive(Clone)]
pub struct Bell(Weak<()>);

impl Shift {
    pub fn begin() -> (Self, Bell) {
        let shift = Arc::new(());
        let bell = Bell(Arc::downgrade(&shift));
        (Self(shift), bell)
    }
}

impl Bell {
    pub fn has_rung(&self) -> bool {
        self.0.strong_count() == 0
    }
}
