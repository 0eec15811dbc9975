//! The option `FORMAT` of `JSON.GET` and `JSON.ARRPOP`, which turns values into the types of RESP3.

use keyval_messages::client::Reply;
use keyval_meter as meter;

use super::scalars::number_reply;
use crate::commands::CommandError;
use crate::values::json::{Document, JsonNode, Style, Type, Writer};

/// The deepest nesting in an expanded value, so that the reply fits the nesting limit of the peer
/// protocol, in which a map takes three levels.
const MAX_DEPTH: usize = 11;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Format {
    /// JSON text, as without the option.
    Text,
    /// `EXPAND1`: nulls, booleans and numbers have their own types, and the rest is JSON text.
    Scalars,
    /// `EXPAND`: arrays and objects become arrays and maps, and strings lose their quotes.
    Nested,
}

impl Format {
    /// `text_name` is what the command calls [`Format::Text`].
    pub(super) fn named(name: &[u8], text_name: &[u8]) -> Result<Self, CommandError> {
        match name {
            b"EXPAND" => Ok(Self::Nested),
            b"EXPAND1" => Ok(Self::Scalars),
            _ if name == text_name => Ok(Self::Text),
            _ => Err(CommandError::other("ERR wrong reply format")),
        }
    }
}

/// Converts the values of one reply.
pub(super) struct Expander<'s> {
    format: Format,
    style: Style<'s>,
}

impl<'s> Expander<'s> {
    pub(super) fn new(format: Format, style: Style<'s>) -> Self {
        Self { format, style }
    }

    pub(super) fn reply(&mut self, document: &Document<'_>, node: JsonNode<'_>) -> Result<Reply, CommandError> {
        self.expand(document, node, 0)
    }

    fn expand(&mut self, document: &Document<'_>, node: JsonNode<'_>, depth: usize) -> Result<Reply, CommandError> {
        meter::check()?;
        match (self.format, node.kind()) {
            (Format::Text, _) | (Format::Scalars, Type::String | Type::Array | Type::Object) => {
                let mut writer = Writer::new(self.style);
                writer.node(document, node);
                Ok(Reply::bulk(writer.finish()?))
            }
            (_, Type::Null) => Ok(Reply::Null),
            (_, Type::Boolean) => Ok(Reply::Boolean(node.is_true())),
            (_, Type::Integer | Type::Float) => Ok(number_reply(node.number())),
            (_, Type::String) => Ok(Reply::bulk(document.text(node).into_owned())),
            _ if depth == MAX_DEPTH => {
                Err(CommandError::other("ERR the value is nested too deeply for FORMAT EXPAND; use EXPAND1"))
            }
            (_, Type::Array) => {
                let items = document.items(node, 0).map(|item| self.expand(document, item, depth + 1));
                items.collect::<Result<_, _>>().map(Reply::Array)
            }
            (_, Type::Object) => {
                let members = document
                    .members(node)
                    .map(|(name, value)| Ok((Reply::bulk(name.to_vec()), self.expand(document, value, depth + 1)?)));
                members.collect::<Result<_, _>>().map(Reply::Map)
            }
        }
    }
}
