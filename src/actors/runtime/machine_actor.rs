//! The loop that every actor around a state machine shares.
//!
//! A `MachineActor` steps its state machine with one input at a time, performs the effects in the order listed, and steps
//! it again at its deadline. It makes no decisions.
//!
//! The timer is reset only when the deadline moves earlier. A deadline that moves later, as the router's does with every batch,
//! costs nothing: the timer fires early once and is armed again.

use std::fmt::Debug;
use std::pin::Pin;
use std::task::Poll;
use std::time::Duration;

use actix::{Actor, ActorFuture, AsyncContext, Context, Handler, Message, SpawnHandle, WrapFuture};
use keyval_store::Machine;
use keyval_types::{Instant, Now};
use tokio::task::yield_now;

use crate::actors::runtime::mailbox::deliver;

/// After this many messages from other threads, an actor yields to the other tasks of its thread.
const MAX_CONSECUTIVE_MESSAGES: u32 = 32;

/// A busy actor sends this to itself, so that it yields its thread (`MachineActor::pause`) after the messages already queued.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct Pause;

/// The supervisor sends this to an actor once all actors' addresses are known. Until then the actor must not contact others.
#[derive(Clone, Copy, Debug, Message)]
#[rtype(result = "()")]
pub struct Start;

/// A state machine with its timer.
pub struct Driver<M: Machine> {
    machine: M,
    /// The buffer for the state machine's effects, reused between steps to avoid allocation.
    effects: Vec<M::Effect>,
    timer: Option<(Instant, SpawnHandle)>,
    /// Messages from other threads since the actor was last idle or paused.
    consecutive_messages: u32,
}

impl<M: Machine> Driver<M> {
    pub fn new(machine: M) -> Self {
        Self { machine, effects: Vec::new(), timer: None, consecutive_messages: 0 }
    }

    pub fn machine(&self) -> &M {
        &self.machine
    }

    /// For calls that cause no effects and do not move the deadline.
    pub fn machine_mut(&mut self) -> &mut M {
        &mut self.machine
    }
}

/// An actor around one state machine.
pub trait MachineActor: Actor<Context = Context<Self>> {
    type Machine: Machine<Input: Debug, Effect: Debug> + 'static;

    fn now(&self) -> Now;

    fn driver(&mut self) -> &mut Driver<Self::Machine>;

    /// The input that tells the state machine that its deadline has come.
    fn timer() -> <Self::Machine as Machine>::Input;

    fn perform(&mut self, effect: <Self::Machine as Machine>::Effect, context: &mut Context<Self>);

    /// Performs the effects of a group of inputs and leaves the list empty.
    fn perform_all(&mut self, effects: &mut Vec<<Self::Machine as Machine>::Effect>, context: &mut Context<Self>) {
        effects.drain(..).for_each(|effect| self.perform(effect, context));
    }

    /// Sends buffered output. Called after a timer or a pause and, with [`FlushOnIdle`], when the mailbox is empty.
    fn flush(&mut self, _context: &mut Context<Self>) {}

    /// Keeps a flooded actor from starving its thread. Call it after each message of a kind that other threads can send without limit.
    ///
    /// actix runs an actor until its mailbox is empty, which under load is never. Yielding after the messages that are already queued
    /// serves each sender on another thread about as often as each client of this thread.
    fn yield_if_busy(&mut self, context: &mut Context<Self>)
    where
        Self: Handler<Pause>,
    {
        self.driver().consecutive_messages += 1;
        if self.driver().consecutive_messages == MAX_CONSECUTIVE_MESSAGES {
            deliver(&context.address(), Pause);
        }
    }

    /// Steps the state machine's timer and flushes buffered output as if the mailbox were empty, then yields the thread.
    fn pause(&mut self, context: &mut Context<Self>) {
        self.driver().consecutive_messages = 0;
        self.step(Self::timer(), context);
        self.flush(context);
        context.wait(yield_now().into_actor(self));
    }

    /// Steps the state machine with one input, and performs the effects.
    fn step(&mut self, input: <Self::Machine as Machine>::Input, context: &mut Context<Self>) {
        self.step_all([input], context);
    }

    /// Steps the state machine with several inputs at the same instant, then performs all their effects.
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

    /// Sets the timer to the state machine's deadline, unless it already fires earlier.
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

    fn on_timer(&mut self, context: &mut Context<Self>) {
        let now = self.now().instant;
        let driver = self.driver();
        driver.timer = None;
        match driver.machine.deadline() {
            Some(deadline) if deadline <= now => self.step(Self::timer(), context),
            // The deadline has moved since the timer was set.
            _ => self.arm_timer(context),
        }
        // Flush explicitly: after a timer, `FlushOnIdle` may not run until the next message arrives.
        self.flush(context);
    }
}

/// A future that never completes and calls [`MachineActor::flush`] whenever the actor has emptied its mailbox.
pub struct FlushOnIdle;

impl<P: MachineActor> ActorFuture<P> for FlushOnIdle {
    type Output = ();

    fn poll(self: Pin<&mut Self>, actor: &mut P, context: &mut Context<P>, _: &mut std::task::Context<'_>) -> Poll<()> {
        actor.driver().consecutive_messages = 0;
        actor.flush(context);
        Poll::Pending
    }
}

/// Steps a state machine with each input, and traces inputs and effects under `keyval::steps`.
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

#[cfg(test)]
mod tests {
    use std::cell::Cell;
    use std::rc::Rc;

    use super::*;

    /// The number of simulated senders. Each sends again as soon as its message was handled, so the mailbox is never empty.
    const SENDERS: u32 = 300;

    const TOTAL_MESSAGES: u32 = 10_000;

    struct TimerCounter(Rc<Cell<u32>>);

    impl Machine for TimerCounter {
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

    /// An actor whose mailbox is never empty.
    struct Flooded {
        driver: Driver<TimerCounter>,
        received: Rc<Cell<u32>>,
    }

    impl Actor for Flooded {
        type Context = Context<Self>;
    }

    impl Handler<More> for Flooded {
        type Result = ();

        fn handle(&mut self, _: More, context: &mut Context<Self>) {
            self.received.update(|count| count + 1);
            if self.received.get() < TOTAL_MESSAGES {
                deliver(&context.address(), More);
            }
            self.yield_if_busy(context);
        }
    }

    impl Handler<Pause> for Flooded {
        type Result = ();

        fn handle(&mut self, _: Pause, context: &mut Context<Self>) {
            self.pause(context);
        }
    }

    impl MachineActor for Flooded {
        type Machine = TimerCounter;

        fn now(&self) -> Now {
            Now::default()
        }

        fn driver(&mut self) -> &mut Driver<TimerCounter> {
            &mut self.driver
        }

        fn timer() {}

        fn perform(&mut self, (): (), _: &mut Context<Self>) {}
    }

    #[test]
    fn a_flooded_actor_starves_neither_its_thread_nor_its_timer() {
        actix_rt::System::new().block_on(async {
            let (received, timer_steps) = (Rc::new(Cell::new(0)), Rc::new(Cell::new(0)));
            let address =
                Flooded { driver: Driver::new(TimerCounter(timer_steps.clone())), received: received.clone() }.start();
            (0..SENDERS).for_each(|_| deliver(&address, More));
            while received.get() < TOTAL_MESSAGES {
                let before = (received.get(), timer_steps.get());
                yield_now().await;
                let (more, pauses) = (received.get() - before.0, timer_steps.get() - before.1);
                assert!(pauses <= 2, "{pauses} pauses, without a turn for other tasks");
                let is_one_round = (pauses * SENDERS..=pauses * (SENDERS + MAX_CONSECUTIVE_MESSAGES)).contains(&more);
                assert!(
                    is_one_round || received.get() >= TOTAL_MESSAGES && more < 3 * SENDERS,
                    "{more} in {pauses} turns"
                );
            }
        });
    }
}
