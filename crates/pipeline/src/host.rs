//! What a pipeline needs to know of its connection, and what it reports for the statistics.

use keyval_dictionary::Dictionary;
use keyval_dispatch::statistics::{ReplyKind, reply_bytes};
use keyval_engine::commands::Call;
use keyval_engine::commands::groups::Locator;
use keyval_messages::client::Reply;
use keyval_store::direct::{DirectCall, DirectTransaction};
use keyval_types::RangeId;

/// What the statistics need to know of a reply.
#[derive(Clone, Copy, Debug)]
pub struct Summary {
    /// Whether it is an error, and of which kind.
    pub kind: ReplyKind,
    /// Its approximate size.
    pub bytes: usize,
}

impl Summary {
    /// The summary of a reply that was encoded straight into a buffer. It counts as a success, because errors never take that path.
    #[inline]
    pub fn encoded(bytes: usize) -> Self {
        Self { kind: ReplyKind::Success, bytes }
    }

    /// The summary of a reply that is not encoded yet.
    #[inline]
    pub fn of(reply: &Reply) -> Self {
        Self { kind: ReplyKind::of(reply), bytes: reply_bytes(reply) }
    }
}

/// A direct command that has run: what [`Host::before`] returned, the call, and its length in the input.
pub type Observed<'a, T> = (T, DirectCall<'a>, usize);

/// The owner of a pipeline. It says which commands may run from their raw bytes, and observes those that run directly.
pub trait Host {
    /// The state for timing consecutive direct commands together.
    type Group<'a>;
    /// What the host remembers while a command runs.
    type Command;

    /// Whether a command may run without being parsed and dispatched by the driver.
    fn allows(&self, call: Call<'_>) -> bool;

    /// The same for a whole transaction, from `MULTI` to `EXEC`.
    fn allows_transactions(&self) -> bool;

    /// Whether a cluster port or a replica port takes a command for the slots of this range, or for a pinned database.
    fn answers_for(&self, range: RangeId, writes: bool, dictionary: &Dictionary) -> bool;

    /// Whether a script or `EXEC` for a range publishes no message that could overtake an earlier one of the connection.
    fn keeps_message_order(&self, call: Call<'_>, range: RangeId, dictionary: &Dictionary) -> bool;

    /// Whether a script may be sent together with later commands: the dictionary has it, and the node
    /// expects it to stay within its range or a packed mesh.
    fn knows_script(&self, call: Call<'_>, locator: Locator<'_>, dictionary: &Dictionary) -> bool;

    /// Some direct commands are about to run.
    fn begin_group<'a>(&mut self) -> Self::Group<'a>;

    /// A command is about to run. The store may still decline it.
    fn before(&mut self, call: Call<'_>, group: &mut Self::Group<'_>) -> Self::Command;

    /// A command has replied at once.
    fn replied<'a>(&mut self, command: Observed<'a, Self::Command>, reply: Summary, group: &mut Self::Group<'a>);

    /// A write has run, and its reply will arrive for this position of the batch.
    fn waits(&mut self, command: Observed<'_, Self::Command>, place: u32, group: &mut Self::Group<'_>);

    /// The commands of a group have run.
    fn end_group(&mut self, group: &mut Self::Group<'_>);

    /// A transaction has run in a group of its own, which this ends. Without a reply, that will arrive for `place`.
    fn transaction(
        &mut self,
        ran: DirectTransaction<'_>,
        place: u32,
        reply: Option<&Reply>,
        group: &mut Self::Group<'_>,
    );

    /// An error reply has been written to the output.
    fn on_error(&self, text: &str);
}
