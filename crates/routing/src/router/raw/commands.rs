//! The raw commands that a session hands to its router, and gets back with their replies.

use std::ops::Range;
use std::sync::Arc;

use bytes::{Bytes, BytesMut};
use keyval_dictionary::Dictionary;
use keyval_engine::commands::{ArgList, Call, DataCommand};
use keyval_messages::client::Reply;
use keyval_messages::request::RangeRequest;
use keyval_messages::response::Response;
use keyval_resp::borrow_arguments;
use keyval_types::{Address, Instant, RangeId, ShardId};

use keyval_replication::exactly_once::WriteId;
use keyval_resp::Protocol;
use keyval_types::Database;

/// The state of a connection that its data commands depend on.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientOptions {
    /// The RESP version in which to encode the replies.
    pub protocol: Protocol,
    /// The database that the client has selected.
    pub database: Database,
    /// On the client port, a command may use all ranges of a shard together.
    pub is_on_client_port: bool,
    /// Whether the client accepts a read from a replica that is not the head.
    pub replica_reads: bool,
}

/// One connection's commands for one shard, or for the coordinator, as the client sent them. They run in this order.
#[derive(Clone, Debug)]
pub struct RawCommands {
    /// Identifies the connection, as in [`Input::Submit`](crate::router::Input::Submit).
    pub session: u64,
    /// The state of the connection.
    pub client: ClientOptions,
    /// The dictionary that has located the commands.
    pub dictionary: Arc<Dictionary>,
    /// The shard of all commands in that dictionary.
    pub shard: ShardId,
    /// Whether the commands are for several shards instead, so that the coordinator runs them.
    pub is_series: bool,
    /// When the commands were submitted, or ran directly.
    pub since: Instant,
    /// Whether these are writes that have run on the session's own worker, with an unknown outcome.
    pub were_direct: bool,
    /// Present if some commands are in doubt: the id of their first send, except for its number.
    pub first_id: Option<WriteId>,
    /// The commands, in the client's order.
    pub commands: Vec<RawCommand>,
    /// Whether the commands in doubt are being recalled.
    pub(super) is_recalling: bool,
    pub(super) bytes: BytesMut,
    pub(super) writes: bool,
    /// Keeps the replicas from forgetting the commands in doubt that the router has numbered.
    pub(super) hold: Option<u64>,
}

/// One of the [`RawCommands`].
#[derive(Clone, Debug)]
pub struct RawCommand {
    /// The entry in the command table.
    pub command: &'static DataCommand,
    /// The number of arguments, counting the name.
    pub arguments: u16,
    /// The range of the first key.
    pub range: RangeId,
    /// The position among the connection's unanswered commands.
    pub place: u32,
    /// Whether the command may change a key.
    pub writes: bool,
    /// Whether it is a blocking command, which starts over in its session if it takes nothing.
    is_pop: bool,
    /// Present if the command was sent under this number, and may have run.
    pub number: Option<u64>,
    /// Present once the command is answered.
    pub reply: Option<RawReply>,
    /// The execution time in nanoseconds. Zero if it was not measured.
    pub nanos: u64,
    /// Whether the command was sent again as a request.
    pub is_retried: bool,
    /// Where the command is in `RawCommands::bytes`.
    span: Range<usize>,
}

/// The reply to a [`RawCommand`].
#[derive(Clone, Debug, PartialEq)]
pub enum RawReply {
    /// The bytes for the client. They are never an error.
    Encoded(Bytes),
    /// An error, a long reply, or the reply to a request.
    Value(Response),
    /// The command has run directly, and its session has the reply.
    Kept,
}

impl RawCommands {
    /// An empty list for a shard of this dictionary.
    pub fn new(dictionary: Arc<Dictionary>, shard: ShardId, client: ClientOptions, since: Instant) -> Self {
        Self {
            session: 0,
            client,
            dictionary,
            shard,
            is_series: false,
            since,
            were_direct: false,
            first_id: None,
            commands: Vec::new(),
            is_recalling: false,
            bytes: BytesMut::new(),
            writes: false,
            hold: None,
        }
    }

    /// Empties the list, so that its buffers can be used for other commands.
    #[inline]
    pub fn clear(&mut self) {
        self.is_series = false;
        self.were_direct = false;
        self.first_id = None;
        self.commands.clear();
        self.bytes.clear();
        self.writes = false;
    }

    /// The memory of the buffers, in bytes.
    #[inline]
    pub fn capacity(&self) -> usize {
        self.bytes.capacity() + self.commands.capacity() * size_of::<RawCommand>()
    }

    /// The size of the commands in RESP.
    #[inline]
    pub fn length(&self) -> usize {
        self.bytes.len()
    }

    /// Whether any command may change a key.
    #[inline]
    pub fn writes(&self) -> bool {
        self.writes
    }

    /// Adds a command, which `encode` appends to a buffer in RESP.
    #[inline]
    pub fn push(
        &mut self,
        call: Call<'_>,
        range: RangeId,
        writes: bool,
        place: u32,
        number: Option<u64>,
        encode: impl FnOnce(&mut BytesMut),
    ) {
        let start = self.bytes.len();
        encode(&mut self.bytes);
        self.writes |= writes;
        self.commands.push(RawCommand {
            command: call.command,
            arguments: call.args.len() as u16,
            range,
            place,
            writes,
            is_pop: call.may_block(),
            number,
            reply: None,
            nanos: 0,
            is_retried: false,
            span: start..self.bytes.len(),
        });
    }

    /// Adds the commands of another list.
    pub fn append(&mut self, other: &Self) {
        let offset = self.bytes.len();
        let shifted = |it: &RawCommand| RawCommand { span: it.span.start + offset..it.span.end + offset, ..it.clone() };
        self.commands.extend(other.commands.iter().map(shifted));
        self.bytes.extend_from_slice(&other.bytes);
        self.writes |= other.writes;
    }

    /// The commands as requests for the coordinator. Their arguments share one buffer.
    pub(crate) fn to_series(&self) -> Vec<RangeRequest> {
        let bytes = Bytes::copy_from_slice(&self.bytes);
        let mut arguments = ArgList::new();
        let request = |command: &RawCommand| {
            arguments.clear();
            borrow_arguments(&bytes[command.span.clone()], usize::MAX, &mut arguments).expect("it was parsed before");
            let words = arguments.iter().map(|argument| bytes.slice_ref(argument)).collect();
            RangeRequest::command(Address::Coordinator(self.client.database), words, command.writes)
        };
        self.commands.iter().map(request).collect()
    }

    /// Removes the last command if its position is beyond `place`.
    pub fn pop_after(&mut self, place: u32) -> Option<RawCommand> {
        let last = self.commands.pop_if(|last| last.place > place)?;
        self.bytes.truncate(last.span.start);
        Some(last)
    }

    /// The arguments of one of the commands.
    pub fn arguments(&self, command: &RawCommand) -> ArgList<'_> {
        let mut arguments = ArgList::new();
        borrow_arguments(&self.bytes[command.span.clone()], usize::MAX, &mut arguments).expect("it was parsed before");
        arguments
    }

    /// Answers the pops that have certainly not run. As requests they could overtake waiting clients.
    pub(super) fn withdraw_pops(&mut self) {
        let has_not_run = |command: &&mut RawCommand| command.is_pop && command.number.is_none();
        self.unanswered().filter(has_not_run).for_each(|command| command.answer(Reply::Null));
    }

    pub(super) fn unanswered(&mut self) -> impl Iterator<Item = &mut RawCommand> {
        self.commands.iter_mut().filter(|command| command.reply.is_none())
    }
}

/// Effects are compared in tests, for which a list is identified by its contents.
impl PartialEq for RawCommands {
    fn eq(&self, other: &Self) -> bool {
        let replies = self.commands.iter().map(|command| &command.reply);
        self.session == other.session
            && self.bytes == other.bytes
            && replies.eq(other.commands.iter().map(|command| &command.reply))
    }
}

impl RawCommand {
    /// The command's length in RESP.
    #[inline]
    pub fn length(&self) -> usize {
        self.span.len()
    }

    /// Whether the command has failed for lack of a head.
    #[inline]
    pub fn has_failed(&self) -> bool {
        matches!(&self.reply, Some(RawReply::Value(response)) if response.is_for_waiting())
    }

    pub(super) fn is_pop(&self) -> bool {
        self.is_pop
    }

    /// Whether this is a blocking command that has taken nothing.
    #[inline]
    pub fn is_unserved_pop(&self) -> bool {
        self.is_pop
            && match &self.reply {
                Some(RawReply::Value(response)) => matches!(response, Response::Reply(Reply::Null | Reply::NullArray)),
                Some(RawReply::Encoded(bytes)) => matches!(&bytes[..], b"_\r\n" | b"$-1\r\n" | b"*-1\r\n"),
                Some(RawReply::Kept) | None => false,
            }
    }

    pub(crate) fn answer(&mut self, response: impl Into<Response>) {
        self.reply = Some(RawReply::Value(response.into()));
    }
}
