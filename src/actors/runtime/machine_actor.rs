//! What all postmen have in common: a machine, the clock it is told, its one timer, and the order of its effects.
//!
//! A [`Postman`] is an actor around one machine. It tells the machine one thing at a time, carries out what comes back in the
//! order listed, and sees to it that the machine is told when its deadline has come. It decides nothing.
//!
//! The timer is set again only when the machine wants to be woken *earlier* than it is set for. A deadline that moves away,
//! as those of parked commands do with each batch, costs nothing: the timer fires once in vain and is set anew.
//!
//! Two ways to say something to another actor: [`offer`] respects the bound of its mailbox and may fail, for all that flows;
//! [`deliver`] goes over the bound, for what is bounded by itself (one a change of the dictionary, one a broken link) and
//! must not be lost.

use std::fmt::Debug;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use actix::dev::{MessageResponse, ToEnvelope};
use actix::{Actor, ActorFuture, Addr, AsyncContext, Context, Handler, Message, SpawnHandle, WrapFuture};
use tokio::task::yield_now;

use crate::machines::Machine;
use crate::types::{Instant, Now};

/// Messages that wait in the mailbox of a postman before [`offer`] fails.
pub const MAILBOX: usize = 4096;

/// After so many messages from other threads in a row, the others of this thread are to have their turn.
const IN_A_ROW: u32 = 32;

/// What a postman says to itself, behind all that waits for it: time to [`pause`](Postman::pause).
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct Pause;

/// A machine at its postman's desk.
pub struct Driver<M: Machine> {
    machine: M,
    /// Kept between steps so that a step allocates nothing for them.
    effects: Vec<M::Effect>,
    timer: Option<(Instant, SpawnHandle)>,
    /// Messages from other threads since anybody else had a turn.
    in_a_row: u32,
}

impl<M: Machine> Driver<M> {
    /// With this machine.
    pub fn new(machine: M) -> Self {
        Self { machine, effects: Vec::new(), timer: None, in_a_row: 0 }
    }

    /// To be looked at.
    pub fn machine(&self) -> &M {
        &self.machine
    }
}

/// An actor around one machine.
pub trait MachineActor: Actor<Context = Context<Self>> {
    /// What decides.
    type Machine: Machine<Input: Debug, Effect: Debug> + 'static;

    /// What time it is.
    fn now(&self) -> Now;

    /// Where it sits.
    fn driver(&mut self) -> &mut Driver<Self::Machine>;

    /// How this machine is told that its deadline has come.
    fn timer() -> <Self::Machine as Machine>::Input;

    /// Carries out one effect.
    fn perform(&mut self, effect: <Self::Machine as Machine>::Effect, context: &mut Context<Self>);

    /// Carries out all effects of what came at once, and leaves the list empty.
    fn perform_all(&mut self, effects: &mut Vec<<Self::Machine as Machine>::Effect>, context: &mut Context<Self>) {
        effects.drain(..).for_each(|effect| self.perform(effect, context));
    }

    /// What is to be done once all that waited in the mailbox has been heard, where [`Gathering`] looks after it, and after a
    /// timer.
    fn flush(&mut self, _context: &mut Context<Self>) {}

    /// Something was heard of which other threads may say more and more. An actor hears until its mailbox is empty, which then it never is. So it
    /// pauses behind those who wait now: each of them has one turn for one of each client of this thread.
    fn yield_if_busy(&mut self, context: &mut Context<Self>)
    where
        Self: Handler<Pause>,
    {
        self.driver().in_a_row += 1;
        if self.driver().in_a_row == IN_A_ROW {
            deliver(&context.address(), Pause);
        }
    }

    /// Does all as if the mailbox were empty, and lets the others of this thread have their turn.
    fn pause(&mut self, context: &mut Context<Self>) {
        self.driver().in_a_row = 0;
        self.step(Self::timer(), context);
        self.flush(context);
        context.wait(yield_now().into_actor(self));
    }

    /// Tells the machine, and carries out what follows.
    fn step(&mut self, input: <Self::Machine as Machine>::Input, context: &mut Context<Self>) {
        self.step_all([input], context);
    }

    /// Tells the machine what came at once, one after the other, and carries out what follows from all of it.
    fn step_all(
        &mut self,
        inputs: impl IntoIterator<Item = <Self::Machine as Machine>::Input>,
        context: &mut Context<Self>,
    ) {
        let now = self.now();
        let mut effects = std::mem::take(&mut self.driver().effects);
        step_all(&mut self.driver().machine, now, inputs, &mut effects);
        self.perform_all(&mut effects, context);
        self.driver().effects = effects;
        self.arm_timer(context);
    }

    /// Sets the timer to the machine's deadline, unless it already fires before.
    fn arm_timer(&mut self, context: &mut Context<Self>) {
        let driver = self.driver();
        let Some(deadline) = driver.machine.deadline() else { return };
        match driver.timer {
            Some((at, _)) if at <= deadline => return,
            Some((_, handle)) => {
                context.cancel_future(handle);
            }
            None => {}
        }
        let wait = deadline.since(self.now().instant);
        let handle = context.run_later(wait.max(Duration::from_millis(1)), Self::on_timer);
        self.driver().timer = Some((deadline, handle));
    }

    /// The timer has fired.
    fn on_timer(&mut self, context: &mut Context<Self>) {
        let now = self.now().instant;
        let driver = self.driver();
        driver.timer = None;
        match driver.machine.deadline() {
            Some(deadline) if deadline <= now => self.step(Self::timer(), context),
            // The deadline has moved since.
            _ => self.arm_timer(context),
        }
        // A timer that fires is no message: nobody else would look after what came of it before the next one.
        self.flush(context);
    }
}

/// Sees to it that what many messages came to leaves together: a future that every postman with something to gather has.
pub struct FlushOnIdle;

impl<P: MachineActor> ActorFuture<P> for FlushOnIdle {
    type Output = ();

    fn poll(
        self: Pin<&mut Self>,
        postman: &mut P,
        context: &mut Context<P>,
        _: &mut std::task::Context<'_>,
    ) -> Poll<()> {
        postman.driver().in_a_row = 0;
        postman.flush(context);
        Poll::Pending
    }
}

/// Tells a machine what came at once, one after the other. What follows is in the log, too, for who traces steps.
pub fn step_all<M: Machine<Input: Debug, Effect: Debug>>(
    machine: &mut M,
    now: Now,
    inputs: impl IntoIterator<Item = M::Input>,
    effects: &mut Vec<M::Effect>,
) {
    for input in inputs {
        tracing::trace!(target: "keyval::steps", ?input);
        let before = effects.len();
        machine.step(now, input, effects);
        effects[before..].iter().for_each(|effect| tracing::trace!(target: "keyval::steps", ?effect));
    }
}

/// Says something that may be lost, or that the caller can hold back: false when the mailbox is full or closed.
pub fn offer<A, M>(to: &Addr<A>, message: M) -> bool
where
    A: Actor + Handler<M>,
    A::Context: ToEnvelope<A, M>,
    M: Message + Send + 'static,
    M::Result: Send + MessageResponse<A, M>,
{
    to.try_send(message).is_ok()
}

/// Says something that must not be lost and of which there is never much, whatever the mailbox's bound.
pub fn deliver<A, M>(to: &Addr<A>, message: M)
where
    A: Actor + Handler<M>,
    A::Context: ToEnvelope<A, M>,
    M: Message + Send + 'static,
    M::Result: Send + MessageResponse<A, M>,
{
    to.do_send(message);
}

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use super::*;

    /// So many speak, each again when it was heard.
    const SPEAKERS: u32 = 300;

    /// Until so many are heard.
    const ENDLESS: u32 = 10_000;

    /// Counts how often it is told that it is time.
    struct Clock(Rc<Cell<u32>>);

    impl Machine for Clock {
        type Input = ();
        type Effect = ();

        fn step(&mut self, _: Now, (): (), _: &mut Vec<()>) {
            self.0.update(|count| count + 1);
        }

        fn deadline(&self) -> Option<Instant> {
            None
        }
    }

    #[derive(Message)]
    #[rtype(result = "()")]
    struct More;

    /// Its mailbox is never empty.
    struct Besieged {
        driver: Driver<Clock>,
        heard: Rc<Cell<u32>>,
    }

    impl Actor for Besieged {
        type Context = Context<Self>;
    }

    impl Handler<More> for Besieged {
        type Result = ();

        fn handle(&mut self, _: More, context: &mut Context<Self>) {
            self.heard.update(|count| count + 1);
            if self.heard.get() < ENDLESS {
                deliver(&context.address(), More);
            }
            self.yield_if_busy(context);
        }
    }

    impl Handler<Pause> for Besieged {
        type Result = ();

        fn handle(&mut self, _: Pause, context: &mut Context<Self>) {
            self.pause(context);
        }
    }

    impl MachineActor for Besieged {
        type Machine = Clock;

        fn now(&self) -> Now {
            Now::default()
        }

        fn driver(&mut self) -> &mut Driver<Clock> {
            &mut self.driver
        }

        fn timer() {}

        fn perform(&mut self, (): (), _: &mut Context<Self>) {}
    }

    #[test]
    fn a_mailbox_that_is_never_empty_keeps_neither_the_thread_nor_the_timer() {
        actix_rt::System::new().block_on(async {
            let (heard, timed) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(0)));
            let address = Besieged { driver: Driver::new(Clock(timed.clone())), heard: heard.clone() }.start();
            (0..SPEAKERS).for_each(|_| deliver(&address, More));
            while heard.get() < ENDLESS {
                let before = (heard.get(), timed.get());
                yield_now().await;
                let (more, pauses) = (heard.get() - before.0, timed.get() - before.1);
                assert!(pauses <= 2, "{pauses} pauses, in which nobody else had a turn");
                let is_each_once = (pauses * SPEAKERS..=pauses * (SPEAKERS + IN_A_ROW)).contains(&more);
                assert!(is_each_once || heard.get() >= ENDLESS && more < 3 * SPEAKERS, "{more} in {pauses} turns");
            }
        });
    }
}
