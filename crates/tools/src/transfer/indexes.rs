//! The definitions of search indexes, as the tools store and copy them. A target builds each index from its own keys.

use bytes::Bytes;
use keyval_messages::client::Reply;
use serde::{Deserialize, Serialize};

use crate::backup::scalars::Blob;

/// One index with its aliases.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct IndexDefinition {
    #[serde(default)]
    pub db: u64,
    /// The arguments of `FT.CREATE`, which begin with the name.
    pub arguments: Vec<Blob>,
    #[serde(default)]
    pub aliases: Vec<Blob>,
}

/// Sends a command in a database. The inner error is the server's permanent refusal.
pub type Call<'a, E> = &'a mut dyn FnMut(u64, &[Bytes]) -> Result<Result<Reply, String>, E>;

impl IndexDefinition {
    pub fn name(&self) -> Blob {
        self.arguments.first().cloned().unwrap_or_else(|| Blob(Bytes::new()))
    }

    pub fn has_name_of(&self, other: &Self) -> bool {
        self.db == other.db && self.name() == other.name()
    }

    fn decode(entry: Reply) -> Option<Self> {
        let Reply::Array(fields) = entry else { return None };
        let Ok([Reply::Integer(db), Reply::Array(arguments), Reply::Array(aliases)]) = <[Reply; 3]>::try_from(fields)
        else {
            return None;
        };
        let blobs = |items: Vec<Reply>| -> Option<Vec<Blob>> {
            items.into_iter().map(|item| if let Reply::Bulk(bytes) = item { Some(Blob(bytes)) } else { None }).collect()
        };
        Some(Self { db: db.try_into().ok()?, arguments: blobs(arguments)?, aliases: blobs(aliases)? })
    }
}

/// The indexes of a mesh, or why it does not reveal them. Its status tells whether it has any, so only then does the user need
/// `MESH INDEXES`, which an older release lacks.
pub fn fetch<E>(call: Call<'_, E>) -> Result<Result<Vec<IndexDefinition>, String>, E> {
    if let Ok(Reply::Bulk(json)) = call(0, &["MESH".into(), "STATUS".into()])?
        && serde_json::from_slice::<serde_json::Value>(&json).is_ok_and(|status| status["search_indexes"].is_null())
    {
        return Ok(Ok(Vec::new()));
    }
    let decode = |reply| {
        let entries = if let Reply::Array(entries) = reply { Some(entries) } else { None };
        let definitions = entries.and_then(|entries| entries.into_iter().map(IndexDefinition::decode).collect());
        definitions.ok_or_else(|| "a reply to MESH INDEXES is malformed".to_owned())
    };
    Ok(call(0, &["MESH".into(), "INDEXES".into()])?.and_then(decode))
}

/// Gives a server an index. `existing` is its index of that name, if that is known. No document is deleted.
pub fn create<E>(
    wanted: &IndexDefinition,
    existing: Option<&IndexDefinition>,
    call: Call<'_, E>,
) -> Result<Result<(), String>, E> {
    let name = wanted.name().0;
    let kept = existing.filter(|existing| existing.arguments == wanted.arguments);
    let mut commands: Vec<Vec<Bytes>> = Vec::new();
    if kept.is_none() {
        commands.extend(existing.map(|_| vec!["FT.DROPINDEX".into(), name.clone()]));
        let arguments = wanted.arguments.iter().map(|argument| argument.0.clone());
        commands.push(std::iter::once("FT.CREATE".into()).chain(arguments).collect());
    }
    let aliases = wanted.aliases.iter().filter(|alias| kept.is_none_or(|kept| !kept.aliases.contains(alias)));
    commands.extend(aliases.map(|alias| vec!["FT.ALIASUPDATE".into(), alias.0.clone(), name.clone()]));
    Ok(run(wanted.db, &commands, call)?
        .map_err(|why| format!("cannot create the search index {}: {why}", wanted.name())))
}

/// Makes the indexes of a server, which are `existing`, equal to those that are `wanted`.
pub fn synchronize<E>(
    wanted: &[IndexDefinition],
    existing: &[IndexDefinition],
    call: Call<'_, E>,
) -> Result<Result<(), String>, E> {
    let mut outcome = Ok(());
    for index in wanted {
        outcome = outcome.and(create(index, existing.iter().find(|other| other.has_name_of(index)), call)?);
    }
    for index in existing {
        let is_wanted =
            |alias: &&Blob| wanted.iter().any(|other| other.db == index.db && other.aliases.contains(alias));
        let aliases = index.aliases.iter().filter(|alias| !is_wanted(alias));
        let mut commands: Vec<_> = aliases.map(|alias| vec!["FT.ALIASDEL".into(), alias.0.clone()]).collect();
        if !wanted.iter().any(|other| other.has_name_of(index)) {
            commands.push(vec!["FT.DROPINDEX".into(), index.name().0]);
        }
        let removed = run(index.db, &commands, call)?;
        outcome = outcome.and(removed.map_err(|why| format!("cannot remove the search index {}: {why}", index.name())));
    }
    Ok(outcome)
}

/// A command that was sent again may find its work done.
fn run<E>(database: u64, commands: &[Vec<Bytes>], call: Call<'_, E>) -> Result<Result<(), String>, E> {
    const DONE: [&str; 3] = ["index already exists", "unknown index name", "alias does not exist"];
    for command in commands {
        if let Err(why) = call(database, command)?
            && (command[0] == "FT.ALIASUPDATE" || !DONE.iter().any(|text| why.to_lowercase().contains(text)))
        {
            return Ok(Err(why));
        }
    }
    Ok(Ok(()))
}
