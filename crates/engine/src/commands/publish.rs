//! `PUBLISH` and `SPUBLISH` inside a transaction or script. Elsewhere the session hands them to its node's broker.

use keyval_messages::pubsub::{Addressee, Publication, WritePosition};

use super::{Args, CommandError, DataCommand, DataWork, Flags, ReplyWriter, Txn};

/// Knows the subscribers of the mesh.
pub trait Audience: std::fmt::Debug + Send + Sync {
    /// The nodes for which the replicas must keep the messages of a write.
    fn addressees(&self, write: WritePosition, messages: &[Publication]) -> Vec<Addressee>;

    /// How many subscribers a message to a channel would reach.
    fn receivers(&self, is_sharded: bool, channel: &[u8]) -> usize;
}

/// PUBLISH channel message
fn publish<const IS_SHARDED: bool>(
    txn: &mut Txn<'_>,
    args: Args<'_>,
    reply: &mut ReplyWriter<'_>,
) -> Result<(), CommandError> {
    reply.count(txn.publish(IS_SHARDED, args[1], args[2]));
    Ok(())
}

const PUBLISH: DataCommand = DataCommand {
    name: "publish",
    arity: 3,
    flags: Flags::MAY_WRITE.and(Flags::PUBSUB).and(Flags::FAST),
    work: DataWork::typed(publish::<false>).signalling(),
    ..DataCommand::DEFAULTS
};

static COMMANDS: [DataCommand; 2] =
    [PUBLISH, DataCommand { name: "spublish", work: DataWork { handler: publish::<true>, ..PUBLISH.work }, ..PUBLISH }];

/// The one of these commands that the arguments name.
pub(super) fn lookup(args: Args<'_>) -> Option<&'static DataCommand> {
    COMMANDS.iter().find(|command| args.is(0, command.name))
}

#[cfg(test)]
mod tests {
    use keyval_messages::client::Reply;

    use super::*;
    use crate::commands::ChangeLog;
    use crate::keyspace::Keyspace;

    #[derive(Debug)]
    struct OneForEachByte;

    impl Audience for OneForEachByte {
        fn addressees(&self, _: WritePosition, _: &[Publication]) -> Vec<Addressee> {
            Vec::new()
        }

        fn receivers(&self, _: bool, channel: &[u8]) -> usize {
            channel.len()
        }
    }

    #[test]
    fn messages_are_rolled_back_with_savepoints_and_with_the_transaction() {
        let (mut keyspace, mut log) = (Keyspace::new(), ChangeLog::default());
        let context = crate::commands::CallContext { audience: Some(&OneForEachByte), ..Default::default() };
        let mut txn = Txn::begin(&mut keyspace, &mut log, context);
        assert_eq!(txn.call(Args(&[b"PUBLISH", b"abc", b"kept"])), Reply::Integer(3));
        let savepoint = txn.savepoint();
        txn.call(Args(&[b"SPUBLISH", b"abc", b"undone"]));
        assert!(txn.changed_bytes_since(savepoint) > 0);
        txn.roll_back_to(savepoint);
        let messages: Vec<_> = log.clone().outbox.take().into_iter().map(|it| it.message).collect();
        assert!(messages == ["kept"] && log.outbox.publishes() && log.is_empty());
        log.roll_back(&mut keyspace);
        assert!(log.outbox.is_empty() && !log.outbox.publishes());
    }
}
