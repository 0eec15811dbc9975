//! `EVAL` and `FCALL` at the head of a range. A script is one transaction, and only its effects are replicated.
//!
//! The head gives the transaction a [`Scripting`], which holds the mesh's scripts and the limits of this attempt. An attempt that
//! cannot finish where it runs asks for a [`Retry`], and the head rolls the whole command back (docs/internals/decisions/0018-scripts.md).

mod caller;
mod eval;
mod host;
mod limits;
mod publishers;
mod reads;
mod server;
#[cfg(test)]
mod tests;

use std::cell::{Cell, RefCell};
use std::sync::Arc;
use std::sync::atomic::AtomicBool;
use std::time::Duration;

use bytes::Bytes;
use keyval_acl::Users;
pub use keyval_lua::{Clock, DEFAULT_REDIS_VERSION, Error, Limits, Sha, Slice, Vm};
use keyval_messages::client::CommandArgs;
use keyval_messages::response::Rejection;
use keyval_messages::scripts::{Script, Scripts};

pub use self::caller::{caller_argument, with_reads_request};
pub(super) use self::eval::COMMANDS;
pub use self::eval::{ScriptKind, no_script};
pub use self::limits::ScriptLimits;
pub use self::publishers::Publishers;
pub use self::reads::detach_reads;
pub use self::server::{Server, time_reply};
use keyval_resp as resp;

/// The arguments of the request that stops the long script of a range.
pub const KILL: [&[u8]; 2] = [b"SCRIPT", b"KILL"];

/// [`KILL`] as a request.
pub fn kill_request() -> CommandArgs {
    KILL.into_iter().map(Bytes::from_static).collect()
}

/// The limit on a script's reply, and on its writes within one range, whatever the settings. Each must fit into a peer frame.
const MAX_MESSAGE_BYTES: usize = 512 << 20;

/// The stack that a thread needs for [`Scripting::on_own_thread`].
pub const THREAD_STACK_BYTES: usize = 32 << 20;

/// A script that runs for longer on a worker is moved, because the worker serves nobody else meanwhile.
const WORKER_TIME: Duration = Duration::from_millis(20);

/// The limits on a worker. The steps take about twice [`WORKER_TIME`], and bound a script where there is no clock.
const WORKER_LIMITS: Limits =
    Limits { steps: 10_000_000, memory: ScriptLimits::MIN_MEMORY, depth: 64, deadline: None, kill: None, slice: None };

/// The limits on a script's own thread, to which [`Scripting::with_limits`] adds time and memory.
const THREAD_LIMITS: Limits = Limits { steps: u64::MAX, depth: 1000, ..WORKER_LIMITS };

/// How long the top level of a library may run when it is loaded.
const LOAD_TIME: Duration = Duration::from_millis(500);

/// How many cross-range transactions with scripts a worker runs at a time.
pub const MAX_RUNNING_SCRIPTS: usize = 64;

/// A thread keeps all interpreters that it can need at once, because a new one must compile its scripts again.
const MAX_IDLE_VMS: usize = MAX_RUNNING_SCRIPTS + 1;

/// The limits on a coordinator. A script pauses after each slice of steps, so that the worker serves others, and the coordinator adds
/// up its time. `steps` bounds one operation that cannot pause, such as hashing a string.
const COORDINATOR_LIMITS: Limits =
    Limits { steps: 1 << 30, slice: Some(Slice { steps: 500_000, time: Duration::MAX }), ..THREAD_LIMITS };

thread_local! {
    /// A script that waits for other ranges keeps its interpreter, so a thread may need several.
    #[allow(clippy::vec_box)]
    static IDLE_VMS: RefCell<Vec<Box<Vm>>> = const { RefCell::new(Vec::new()) };
}

/// Lends one of this thread's interpreters.
pub fn with_vm<T>(work: impl FnOnce(&mut Vm) -> T) -> T {
    let new = || Box::new(Vm::new(|number, text| text.extend_from_slice(resp::format_double(number).as_bytes())));
    let mut vm = IDLE_VMS.with_borrow_mut(Vec::pop).unwrap_or_else(new);
    let result = work(&mut vm);
    IDLE_VMS.with_borrow_mut(|idle| idle.extend((idle.len() < MAX_IDLE_VMS).then_some(vm)));
    result
}

/// The limits for checking a script or library before it is stored.
pub fn load_limits(clock: Clock) -> Limits {
    Limits { deadline: Some((clock, clock() + LOAD_TIME)), ..WORKER_LIMITS }
}

/// Runs the top level of a library, to learn its functions.
///
/// # Errors
/// When it is invalid, registers no function or is stopped.
pub fn check_library(
    source: &[u8],
    redis_version: u32,
    limits: &Limits,
) -> Result<keyval_messages::scripts::Library, Error> {
    with_vm(|vm| vm.check_library(source, redis_version, limits))
}

/// The SHA-1 or function name of a request, marked with the revision of the scripts that its session knew. A head that is behind waits
/// for that revision, so that a client never loses a script that it has loaded.
pub fn with_revision(name: &[u8], revision: u64) -> Bytes {
    [name, b"@", resp::format_integer(revision as i64, &mut [0; 20])].concat().into()
}

fn split_revision(argument: &[u8]) -> Option<(&[u8], u64)> {
    let at = argument.iter().rposition(|byte| *byte == b'@')?;
    Some((&argument[..at], resp::integer(&argument[at + 1..])?.try_into().ok()?))
}

/// What the scripts of one command run with.
#[derive(Debug)]
pub struct Scripting {
    scripts: Arc<Scripts>,
    users: Option<Arc<Users>>,
    server: Option<Arc<dyn Server>>,
    /// What `TIME` returns, once a script has called it. As in Valkey, time stands still during a script or transaction.
    pub(in crate::commands) time_us: Cell<Option<u64>>,
    limits: Limits,
    /// The time that a script was given, for its error.
    time: Option<Duration>,
    /// How many bytes a script may add to its range's replicated write.
    write_bytes: usize,
    /// The command comes straight from a client's buffer, so no session has seen its script.
    is_direct: bool,
    /// A script that exceeds the limits gets another attempt on its own thread.
    can_move: bool,
    retry: Cell<Option<Retry>>,
    was_killed: Cell<bool>,
    was_stopped: Cell<bool>,
    has_escaped: Cell<bool>,
    is_relocated: Cell<bool>,
}

/// Why a command must be rolled back and run again.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Retry {
    /// This node does not know the script yet.
    Later,
    /// A script needs more than a worker can give.
    OnOwnThread,
}

impl Scripting {
    /// For a command on a worker. Without a clock there are no threads either, and the worker's limits are final.
    pub fn on_worker(scripts: Arc<Scripts>, clock: Option<Clock>, is_direct: bool) -> Self {
        let limits = Limits { deadline: clock.map(|clock| (clock, clock() + WORKER_TIME)), ..WORKER_LIMITS };
        Self { is_direct, can_move: clock.is_some(), ..Self::new(scripts, limits) }
    }

    /// For a command on a thread with [`THREAD_STACK_BYTES`]. Setting `kill` stops its scripts.
    pub fn on_own_thread(scripts: Arc<Scripts>, clock: Clock, kill: Arc<AtomicBool>) -> Self {
        let limits = Limits { deadline: Some((clock, Duration::MAX)), kill: Some(kill), ..THREAD_LIMITS };
        Self::new(scripts, limits).with_limits(ScriptLimits::default())
    }

    /// For a cross-range transaction, on a stack of [`THREAD_STACK_BYTES`]. With `can_retry`, a single slice that exceeds the time limit
    /// asks for a retry, because the thread may only have been descheduled.
    pub fn on_coordinator(scripts: Arc<Scripts>, clock: Option<Clock>, can_retry: bool) -> Self {
        let limits = Limits { deadline: clock.map(|clock| (clock, Duration::MAX)), ..COORDINATOR_LIMITS };
        Self { can_move: can_retry && clock.is_some(), ..Self::new(scripts, limits) }
            .with_limits(ScriptLimits::default())
    }

    /// The same with an operator's limits in place of the default ones. The time counts from now. Not for a worker.
    pub fn with_limits(self, given: ScriptLimits) -> Self {
        let time = given.time.unwrap_or(Duration::MAX);
        let limits = Limits {
            memory: given.memory,
            deadline: self.limits.deadline.map(|(clock, _)| (clock, clock().saturating_add(time))),
            slice: self.limits.slice.map(|slice| Slice { time, ..slice }),
            ..self.limits
        };
        Self { limits, time: given.time, write_bytes: given.write_bytes().min(MAX_MESSAGE_BYTES), ..self }
    }

    fn new(scripts: Arc<Scripts>, limits: Limits) -> Self {
        Self {
            scripts,
            time: None,
            write_bytes: limits.memory,
            limits,
            users: None,
            server: None,
            time_us: Cell::new(None),
            is_direct: false,
            can_move: false,
            retry: Cell::new(None),
            was_killed: Cell::new(false),
            was_stopped: Cell::new(false),
            has_escaped: Cell::new(false),
            is_relocated: Cell::new(false),
        }
    }

    /// The same with the mesh's users, without which no script of a restricted user runs.
    pub fn with_users(self, users: Option<Arc<Users>>) -> Self {
        Self { users, ..self }
    }

    /// The same with the node. Without it, scripts can call only data commands, and `TIME` has millisecond resolution.
    pub fn with_server(self, server: Option<Arc<dyn Server>>) -> Self {
        Self { server, ..self }
    }

    fn read_time_us(&self) -> Option<u64> {
        self.time_us.set(self.time_us.get().or_else(|| Some(self.server.as_ref()?.time_us())));
        self.time_us.get()
    }

    fn note_use(&self, sha: Sha, script: &Script) {
        if let Some(server) = &self.server {
            server.note_use(sha, script, &self.scripts);
        }
    }

    /// Whether the command must be rolled back and run again. Its reply is meaningless then.
    pub fn retry(&self) -> Option<Retry> {
        self.retry.get()
    }

    /// Whether a limit or the kill flag has stopped a script for good.
    pub fn was_stopped(&self) -> bool {
        self.was_stopped.get() || self.was_killed()
    }

    /// Whether a script has reached beyond its range. The whole command must be rolled back.
    pub fn has_escaped(&self) -> bool {
        self.has_escaped.get()
    }

    /// Why a coordinator must run the command, if a script has escaped. It is relocated if only the key groups have made it escape.
    pub fn rejection(&self) -> Option<Rejection> {
        self.has_escaped().then(|| if self.is_relocated.get() { Rejection::Relocated } else { Rejection::Escaped })
    }

    /// Whether the kill flag has stopped a script.
    pub fn was_killed(&self) -> bool {
        self.was_killed.get()
    }
}
