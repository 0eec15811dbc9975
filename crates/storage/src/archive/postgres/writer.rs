//! The connection that writes a node's copies, and the state that outlives it.

use std::time::Duration;

use keyval_types::{Epoch, RangeId};
use tokio_postgres::types::Type;

use super::append::{Append, RecordsByRange};
use super::connection::{Access, Connection, Transaction};
use super::copies::{self, Expected, Versions};
use super::endpoint::Endpoint;
use super::error::Fault;
use super::schema;

const FENCE: &str = "INSERT INTO keyval_copies AS stored (node, mesh, range, fence, generation, applied_epoch,
        applied_sequence, whole, current, written)
    VALUES ($1, $2, $3, $4, 0, 0, 0, false, true, now())
    ON CONFLICT (node, range) DO UPDATE SET fence = greatest(stored.fence, EXCLUDED.fence)";

/// The settings that each operation on the write connection needs.
pub struct Context<'a> {
    pub endpoint: &'a Endpoint,
    pub node: i64,
    pub mesh: &'a str,
    /// Whether the mesh is known to have committed feature level 3.
    pub may_migrate: bool,
    /// Whether it is known to have committed feature level 13.
    pub may_mark: bool,
    pub limit: Duration,
}

#[derive(Default)]
pub struct Writer {
    /// The open connection. `None` before the first use and after a failure.
    link: Option<Link>,
    /// The versions that this node's copies must have. Loaded on the first connection, then kept in memory to detect lost commits.
    expected: Option<Expected>,
}

struct Link {
    connection: Connection,
    /// Whether this node's copies have format 3. Kept per connection, because a promoted standby may have lost the migration.
    is_migrated: bool,
    has_newest_format: Option<bool>,
}

impl Writer {
    pub fn append(&mut self, context: &Context<'_>, batch: &RecordsByRange<'_>) -> Result<(), Fault> {
        let Context { node, mesh, limit, may_mark, .. } = *context;
        self.with_link(context, |Link { connection, is_migrated, has_newest_format }, expected| {
            connection.transaction(Access::Write, limit, |transaction| {
                Append { transaction, node, mesh, expected, is_migrated, has_newest_format, may_mark }.write(batch)
            })?;
            batch.ranges().for_each(|range| expected.commit(range));
            Ok(())
        })
    }

    pub fn fence(&mut self, context: &Context<'_>, range: RangeId, epoch: Epoch) -> Result<(), Fault> {
        let parameters = [
            (&context.node as _, Type::INT8),
            (&context.mesh as _, Type::TEXT),
            (&i32::from(range.0) as _, Type::INT4),
            (&epoch.0.cast_signed() as _, Type::INT8),
        ];
        self.transaction(context, |transaction| transaction.execute(FENCE, &parameters).map(drop))
    }

    pub fn disown(&mut self, context: &Context<'_>) -> Result<(), Fault> {
        let statement = "UPDATE keyval_copies SET current = false WHERE node = $1";
        self.transaction(context, |transaction| transaction.execute(statement, &[(&context.node, Type::INT8)]))?;
        self.expected = Some(Expected::default());
        Ok(())
    }

    pub fn versions(&mut self, context: &Context<'_>) -> Result<Versions, Fault> {
        self.transaction(context, |transaction| copies::of_node(transaction, context.node))
    }

    pub fn stale_ranges(&mut self, context: &Context<'_>) -> Result<Vec<RangeId>, Fault> {
        let found = self.versions(context)?;
        Ok(self.expected.as_mut().expect("set on the first connection").stale(&found))
    }

    pub fn transaction<T>(
        &mut self,
        context: &Context<'_>,
        work: impl FnOnce(&Transaction<'_>) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        self.with_link(context, |link, _| link.connection.transaction(Access::Write, context.limit, work))
    }

    /// Connects and migrates as needed, then runs `work`.
    fn with_link<T>(
        &mut self,
        context: &Context<'_>,
        work: impl FnOnce(&mut Link, &mut Expected) -> Result<T, Fault>,
    ) -> Result<T, Fault> {
        let Context { node, mesh, limit, .. } = *context;
        let mut link = self.link.take().map_or_else(|| self.connect(context), Ok)?;
        if context.may_migrate && !link.is_migrated {
            link.connection
                .transaction(Access::Write, limit, |transaction| schema::migrate(transaction, node, mesh))?;
            link.is_migrated = true;
        }
        let result = work(&mut link, self.expected.as_mut().expect("set on the first connection"));
        if !result.as_ref().is_err_and(Fault::breaks_connection) {
            self.link = Some(link);
        }
        result
    }

    fn connect(&mut self, context: &Context<'_>) -> Result<Link, Fault> {
        let mut connection = context.endpoint.connect()?;
        schema::create(&mut connection, context.limit)?;
        let found = connection.transaction(Access::Write, context.limit, |transaction| {
            schema::take_over(transaction, context.node)?;
            copies::of_node(transaction, context.node)
        })?;
        self.expected.get_or_insert_with(|| Expected::new(found));
        Ok(Link { connection, is_migrated: false, has_newest_format: None })
    }
}
