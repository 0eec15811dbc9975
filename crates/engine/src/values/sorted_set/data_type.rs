//! The descriptor of sorted sets.

use bytes::Bytes;
use keyval_types::KeyspaceEvents;
use serde::{Deserialize, Serialize};

use super::{Scored, scored};
use crate::commands::Txn;
use crate::rdb::compact::{self, Unpack};
use crate::rdb::{DecodeError, Decoder, Encoder, Format, Parts, Source, Version, ensure, tag};
use crate::values::content::batches;
use crate::values::rebuild::{Command, Commands, with};
use crate::values::scalars::{Blob, Score};
use crate::values::{
    Column, ColumnStyle, DataType, Descriptor, Digest, Item, Kind, Order, Pager, StoredValue, View, score,
};
use keyval_resp as resp;

/// A member of a sorted set, as plain data.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields, expecting = "an object with the fields member and score")]
pub struct Member {
    /// Its name.
    pub member: Blob,
    /// Its score.
    pub score: Score,
}

impl Item for Member {
    fn blobs(&self) -> impl Iterator<Item = &Blob> {
        [&self.member].into_iter()
    }
}

/// The data type of sorted sets, which include geo indexes.
pub struct SortedSetType;

impl DataType for SortedSetType {
    const DESCRIPTOR: Descriptor = Descriptor {
        name: "zset",
        order: Order::Score,
        keeps_empty: false,
        has_named_items: true,
        has_expiring_items: false,
        is_document: false,
        events: KeyspaceEvents::SORTED_SET,
        rdb_tags: &[tag::ZSET, tag::ZSET_2, tag::ZSET_ZIPLIST, tag::ZSET_LISTPACK],
        rdb_modules: &[],
        length_command: "ZCARD",
        extra_element_bytes: 4,
        view: View {
            nouns: ["member", "members"],
            columns: &[
                Column("Rank", ColumnStyle::Index),
                Column("Member", ColumnStyle::Text),
                Column("Score", ColumnStyle::Number),
            ],
            pager: Pager::Index { command: "ZRANGE", options: &["WITHSCORES"] },
            groups_command: None,
        },
    };

    type Content = Vec<Member>;

    fn read(stored: StoredValue<'_>) -> Self::Content {
        let members = stored.collection().iter().map(scored);
        members.map(|(member, score)| Member { member: Blob::copy_of(member), score: Score(score) }).collect()
    }

    fn store(members: &Self::Content, txn: &mut Txn<'_>, key: &[u8]) {
        let mut set = txn.replace(key, Kind::SortedSet);
        members.iter().for_each(|one| set.put_new(&one.member, &score::encode(one.score.0)));
        set.save();
    }

    fn encoding(stored: StoredValue<'_>) -> &'static str {
        if stored.collection().is_packed() { "listpack" } else { "skiplist" }
    }

    fn digest(members: &Self::Content, digest: Digest) -> Digest {
        digest.unordered(members.iter().map(|one| Digest(one.score.0.to_bits()).blobs(one)))
    }

    fn decode(decoder: &mut Decoder<impl Source>, parts: &mut Parts) -> Result<Self::Content, DecodeError> {
        match parts.tag {
            tag::ZSET => decoder.items(parts, |input| Ok(Member { member: input.blob()?, score: text_score(input)? })),
            tag::ZSET_2 => {
                decoder.items(parts, |input| Ok(Member { member: input.blob()?, score: binary_score(input)? }))
            }
            tag::ZSET_ZIPLIST => packed(decoder, compact::ziplist),
            _ => packed(decoder, compact::listpack),
        }
    }

    fn encode(members: &Self::Content, encoder: &mut Encoder, _format: Format) -> Version {
        encode(&members.iter().map(|one| (&one.member[..], one.score.0)).collect::<Vec<_>>(), encoder)
    }

    fn dump(stored: StoredValue<'_>, encoder: &mut Encoder) -> Version {
        encode(&stored.collection().iter().map(scored).collect::<Vec<_>>(), encoder)
    }

    fn rebuild(members: &Self::Content, key: Bytes) -> Commands<'_> {
        Box::new(batches(members).map(move |batch| add_scored(&key, batch)))
    }
}

fn text_score(decoder: &mut Decoder<impl Source>) -> Result<Score, DecodeError> {
    match decoder.byte()? {
        0xfd => Err(DecodeError::Corrupt),
        0xfe => Ok(Score(f64::INFINITY)),
        0xff => Ok(Score(f64::NEG_INFINITY)),
        len => parse_score(&decoder.bytes(len.into())?),
    }
}

fn binary_score(decoder: &mut Decoder<impl Source>) -> Result<Score, DecodeError> {
    let score = f64::from_le_bytes(decoder.source().array()?);
    ensure(!score.is_nan()).map(|()| Score(score))
}

fn parse_score(text: &[u8]) -> Result<Score, DecodeError> {
    let score = str::from_utf8(text).ok().and_then(|text| text.parse::<f64>().ok());
    score.filter(|score| !score.is_nan()).map(Score).ok_or(DecodeError::Corrupt)
}

fn packed(decoder: &mut Decoder<impl Source>, unpack: Unpack) -> Result<Vec<Member>, DecodeError> {
    decoder.packed_groups(unpack, |[member, score]: [Bytes; 2]| {
        Ok(Member { member: Blob(member), score: parse_score(&score)? })
    })
}

fn encode(members: &[Scored<'_>], encoder: &mut Encoder) -> Version {
    encoder.output.push(tag::ZSET);
    encoder.repeat(members, |encoder, (member, score)| {
        encoder.string(member);
        match *score {
            f64::INFINITY => encoder.output.push(0xfe),
            f64::NEG_INFINITY => encoder.output.push(0xff),
            score => {
                let text = resp::format_double(score);
                encoder.output.push(text.len() as u8);
                encoder.output.extend_from_slice(text.as_bytes());
            }
        }
    });
    Version::OLDEST
}

fn add_scored(key: &[u8], members: &[Member]) -> Command {
    let pair = |member: &Member| [Blob(format!("{:e}", member.score.0).into()), member.member.clone()];
    with(&[b"ZADD", key], &members.iter().flat_map(pair).collect::<Vec<_>>())
}
