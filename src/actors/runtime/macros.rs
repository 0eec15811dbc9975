//! The trait implementations that most actors share. They are macros because the orphan rule forbids blanket
//! implementations of actix's traits.

/// Implements `Actor` for an actor that the node cannot run without: its mailbox is bounded, and the process exits if
/// it stops. The type needs a `node` field. The optional closure runs when the actor starts.
macro_rules! critical_actor {
    ($actor:ty, $name:literal $(, $started:expr)?) => {
        impl actix::Actor for $actor {
            type Context = actix::Context<Self>;

            fn started(&mut self, context: &mut Self::Context) {
                context.set_mailbox_capacity(self.node.environment.mailbox_capacity());
                $(
                    let started: fn(&mut Self, &mut Self::Context) = $started;
                    started(self, context);
                )?
            }

            fn stopped(&mut self, _context: &mut Self::Context) {
                self.node.fail(concat!("the ", $name, " actor stopped"));
            }
        }
    };
}

/// Makes a `MachineActor` step its state machine with every input that it receives.
macro_rules! step_on_input {
    ($actor:ty, $input:ty) => {
        impl actix::Handler<$input> for $actor {
            type Result = ();

            fn handle(&mut self, input: $input, context: &mut Self::Context) {
                self.step(input, context);
            }
        }
    };
}

/// Makes a `MachineActor` arm its timer when it receives `Start`.
macro_rules! arm_timer_on_start {
    ($actor:ty) => {
        impl actix::Handler<$crate::actors::runtime::machine_actor::Start> for $actor {
            type Result = ();

            fn handle(&mut self, _: $crate::actors::runtime::machine_actor::Start, context: &mut Self::Context) {
                self.arm_timer(context);
            }
        }
    };
}

/// Defines the boilerplate items of a `MachineActor`: its state machine's type, its timer input, and accessors for the `node` and
/// `driver` fields.
macro_rules! machine_accessors {
    ($machine:ty, timer: $timer:expr) => {
        type Machine = $machine;

        fn now(&self) -> keyval_types::Now {
            self.node.now()
        }

        fn driver(&mut self) -> &mut $crate::actors::runtime::machine_actor::Driver<$machine> {
            &mut self.driver
        }

        fn timer() -> <$machine as keyval_store::Machine>::Input {
            $timer
        }
    };
}

pub(crate) use {arm_timer_on_start, critical_actor, machine_accessors, step_on_input};
