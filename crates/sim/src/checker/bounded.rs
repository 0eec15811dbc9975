//! Queues are bounded: nothing in a node or between two grows with the length of an outage.

use super::{Checker, Fact};
use crate::clock::Time;

/// Checks that no queue exceeds its limit.
#[derive(Debug, Default)]
pub struct Bounded;

impl Checker for Bounded {
    fn name(&self) -> &'static str {
        "bounded"
    }

    fn observe(&mut self, _: Time, fact: &Fact<'_>) -> Result<(), String> {
        let Fact::Sample(views) = fact else { return Ok(()) };
        for view in *views {
            if let Some((what, length, limit)) = view.queues.iter().find(|(_, length, limit)| length > limit) {
                return Err(format!("{:?} has {length} {what}, and may have {limit}", view.node));
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::super::View;
    use super::*;
    use keyval_types::{Incarnation, NodeId};

    #[test]
    fn a_queue_over_its_limit_is_found() {
        let view = |length| View {
            node: NodeId(1),
            life: Incarnation(1),
            published: None,
            answers: vec![],
            reads: vec![],
            queues: vec![("commands parked", length, 8)],
            copies: Default::default(),
        };
        assert!(Bounded.observe(Time(0), &Fact::Sample(&[view(8)])).is_ok());
        assert!(Bounded.observe(Time(0), &Fact::Sample(&[view(9)])).is_err());
    }
}
