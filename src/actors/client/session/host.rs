//! What the pipeline asks of a session while it starts commands from their raw bytes: permissions, and the statistics.

use keyval_dictionary::Dictionary;
use keyval_engine::commands::Call;
use keyval_engine::commands::groups::Locator;
use keyval_messages::client::Reply;
use keyval_pipeline::{Host, Observed, Summary};
use keyval_store::direct::DirectTransaction;
use keyval_types::{Instant, RangeId};

use super::connection::Connection;
use super::login::Login;
use super::message_order::MessageOrder;
use super::statistics::{Run, Statistics};
use crate::actors::state::node::Node;
use crate::actors::store::meter::Metered;

/// The parts of a session besides its pipeline and its output.
pub(super) struct SessionHost<'s> {
    pub node: &'s Node,
    pub connection: &'s Connection,
    pub login: &'s Login,
    pub message_order: &'s MessageOrder,
    pub statistics: &'s mut Statistics,
    pub has_watches: bool,
    /// The last reading of the clock, if no other commands have run since.
    pub since: Option<Instant>,
}

impl Host for SessionHost<'_> {
    type Group<'a> = Run<'a>;
    type Command = Metered;

    #[inline]
    fn allows(&self, call: Call<'_>) -> bool {
        self.login.allows(call, self.connection.database())
    }

    fn allows_transactions(&self) -> bool {
        !self.has_watches && self.login.is_unrestricted()
    }

    #[inline]
    fn answers_for(&self, range: RangeId, writes: bool, dictionary: &Dictionary) -> bool {
        let is_pinned = usize::from(range.0) >= dictionary.sharded_ranges();
        self.connection.has_role_for(writes)
            && (is_pinned || dictionary.primary_of(range) == Some(self.connection.primary(self.node, dictionary)))
    }

    fn knows_script(&self, call: Call<'_>, locator: Locator<'_>, dictionary: &Dictionary) -> bool {
        self.connection.knows_script(self.node, call, locator, dictionary)
    }

    fn keeps_message_order(&self, call: Call<'_>, range: RangeId, dictionary: &Dictionary) -> bool {
        self.message_order.is_kept_by(call, range, (self.node, dictionary))
    }

    #[inline]
    fn begin_group<'a>(&mut self) -> Run<'a> {
        Run::new(self.since.take().unwrap_or_else(|| self.node.environment.instant()))
    }

    #[inline(always)]
    fn before(&mut self, call: Call<'_>, run: &mut Run<'_>) -> Metered {
        self.statistics.begin_direct(call, run)
    }

    #[inline(always)]
    fn replied<'a>(&mut self, (command, call, bytes): Observed<'a, Metered>, reply: Summary, run: &mut Run<'a>) {
        self.statistics.end_direct((command, call.call, bytes), reply, run);
    }

    #[inline(always)]
    fn waits(&mut self, (command, call, bytes): Observed<'_, Metered>, place: u32, run: &mut Run<'_>) {
        self.statistics.await_direct((command, call.call, bytes), place, run);
    }

    #[inline]
    fn end_group(&mut self, run: &mut Run<'_>) {
        self.since = Some(self.statistics.end_run(run));
    }

    fn transaction(&mut self, ran: DirectTransaction<'_>, place: u32, reply: Option<&Reply>, run: &mut Run<'_>) {
        let (started, ended) = (self.statistics.end_run(run), self.node.environment.instant());
        match reply {
            Some(reply) => self.statistics.record_direct_exec(ran, reply, (started, ended)),
            None => self.statistics.await_direct_exec(ran, place, (started, ended)),
        }
        self.since = Some(ended);
    }

    fn on_error(&self, text: &str) {
        self.node.clients.record_error(text);
    }
}
