//! Gives the mesh the source's search indexes. A source reveals a definition only through `FT.INFO`, from which it is rebuilt.

use std::collections::BTreeMap;

use bytes::Bytes;
use keyval_client::command;
use keyval_engine::documents::is_valid_path;
use keyval_messages::client::Reply;
use keyval_types::Database;

use super::source::{Source, items};
use super::target::Target;
use super::{Error, Result};
use crate::backup::scalars::Blob;
use crate::transfer::indexes::{self, IndexDefinition};

/// The options of a field that have a value. `FT.INFO` lists the others as single words, except in Valkey's module.
const VALUED_OPTIONS: [&str; 3] = ["WEIGHT", "SEPARATOR", "PHONETIC"];
const FLAGS: [&str; 8] =
    ["SORTABLE", "UNF", "NOSTEM", "NOINDEX", "CASESENSITIVE", "WITHSUFFIXTRIE", "INDEXEMPTY", "INDEXMISSING"];

/// The arguments of each index's `FT.CREATE`, or why keyval cannot create it, by its database and name.
pub type SourceIndexes = BTreeMap<(u64, Bytes), Result<Vec<Bytes>, String>>;

/// Asks one primary for its indexes.
pub fn of_primary(source: &mut Source, primary: &str) -> Result<SourceIndexes> {
    let mut found = SourceIndexes::new();
    // Valkey's module has indexes in every database. Redis's has them only in database 0.
    let mut databases = source.databases()?;
    databases.insert(0);
    for database in databases {
        let names = match source.pipeline(primary, database, &[command(&["FT._LIST"])])?.remove(0) {
            Reply::Error(why) if why.starts_with("ERR unknown command") => break,
            Reply::Error(why) if database == 0 => return Err(Error::refusal(&why)),
            reply => items(reply),
        };
        for name in names.iter().filter_map(text) {
            let info = source.pipeline(primary, database, &[command(&[&b"FT.INFO"[..], &name])])?.remove(0);
            found.insert((database, name.clone()), rebuild(name, &info));
        }
    }
    Ok(found)
}

/// Those indexes of the source that keyval can create, in their databases of the mesh. `left_behind` reports the others.
pub fn of_source(source: &mut Source, target: &mut Target) -> Result<Vec<IndexDefinition>> {
    let mut found = SourceIndexes::new();
    for primary in source.primaries() {
        match of_primary(source, &primary) {
            Err(Error::Source(_)) => {}
            listed => found.extend(listed?),
        }
    }
    let mut definitions = Vec::new();
    for ((database, _), arguments) in found {
        let Ok(arguments) = arguments else { continue };
        let db = target.selection.databases.target(database)?.number() as u64;
        definitions.push(IndexDefinition {
            db,
            arguments: arguments.into_iter().map(Blob).collect(),
            aliases: Vec::new(),
        });
    }
    Ok(definitions)
}

pub fn of_mesh(target: &mut Target) -> Result<Vec<IndexDefinition>> {
    let list = &mut |_, command: &[Bytes]| target.call(Database::ZERO, command).map(Ok);
    indexes::fetch(list)?.map_err(Error::Input)
}

/// Creates the source's indexes, and drops those of `copied` that it no longer has.
pub fn copy(source: &mut Source, target: &mut Target, copied: &mut Vec<IndexDefinition>) -> Result<()> {
    let mut wanted = of_source(source, target)?;
    if wanted.is_empty() && copied.is_empty() {
        return Ok(());
    }
    let mut existing = of_mesh(target)?;
    existing.retain(|index| wanted.iter().chain(&*copied).any(|other| other.has_name_of(index)));
    // The source does not list its aliases, so those that an operator has added in the mesh stay.
    for index in &mut wanted {
        index.aliases.extend(
            existing
                .iter()
                .filter(|other| other.has_name_of(index))
                .flat_map(|it| it.aliases.clone())
                .collect::<Vec<_>>(),
        );
    }
    let call = &mut |database: u64, command: &[Bytes]| {
        let database = Database::new(database as i64).expect("it is a database of the mesh");
        Ok::<_, Error>(target.call(database, command).map_err(|error| error.to_string()))
    };
    indexes::synchronize(&wanted, &existing, call)?.map_err(Error::Input)?;
    *copied = wanted;
    Ok(())
}

/// The canonical arguments of `FT.CREATE` for a reply to `FT.INFO`.
fn rebuild(name: Bytes, info: &Reply) -> Result<Vec<Bytes>, String> {
    if let Reply::Error(why) = info {
        return Err(format!("FT.INFO failed: {why}"));
    }
    let definition = value_of(info, "index_definition").ok_or("FT.INFO has no definition")?;
    let mut arguments = vec![name];
    let options = [
        ("ON", "key_type"),
        ("FILTER", "filter"),
        ("LANGUAGE", "default_language"),
        ("LANGUAGE_FIELD", "language_field"),
        ("SCORE", "default_score"),
        ("SCORE_FIELD", "score_field"),
        ("PAYLOAD_FIELD", "payload_field"),
    ];
    for (option, label) in options {
        // Older versions name a payload field for every index.
        let value =
            value_of(definition, label).and_then(text).filter(|value| !value.is_empty() && value != "__payload");
        arguments.extend(value.into_iter().flat_map(|value| [option.into(), value]));
    }
    for (option, list) in
        [("PREFIX", value_of(definition, "prefixes")), ("STOPWORDS", value_of(info, "stopwords_list"))]
    {
        let Some(list) = list.map(elements).filter(|list| option == "STOPWORDS" || !list.is_empty()) else { continue };
        arguments.extend([option.into(), list.len().to_string().into()]);
        arguments.extend(list.iter().filter_map(text));
    }
    arguments.extend(value_of(info, "index_options").into_iter().flat_map(elements).filter_map(text));
    arguments.push("SCHEMA".into());
    for field in value_of(info, "attributes").into_iter().flat_map(elements) {
        arguments.extend(rebuild_field(field).ok_or("FT.INFO does not describe one of its fields")?);
    }
    keyval_search::Definition::parse(&arguments, &is_valid_path)
        .map(|definition| definition.to_arguments())
        .map_err(|error| error.to_string())
}

fn rebuild_field(field: &Reply) -> Option<Vec<Bytes>> {
    let [_, identifier, _, name, _, kind, options @ ..] = elements(field) else { return None };
    let mut arguments = vec![text(identifier)?, "AS".into(), text(name)?, text(kind)?];
    if arguments[3] == "VECTOR" {
        arguments.extend(rebuild_vector(options)?);
    }
    let mut options = options.iter().map(|option| text(option).unwrap_or_default()).peekable();
    while let Some(option) = options.next() {
        if VALUED_OPTIONS.iter().any(|known| option == known) {
            arguments.extend(
                options.next().filter(|value| !value.is_empty()).into_iter().flat_map(|value| [option.clone(), value]),
            );
        } else if FLAGS.iter().any(|known| option == known) && options.peek().is_none_or(|next| next != "0") {
            arguments.push(option);
        }
    }
    Some(arguments)
}

/// Valkey's module nests the parameters, and names some of them otherwise.
fn rebuild_vector(options: &[Reply]) -> Option<Vec<Bytes>> {
    let options = find(options, "index").map_or(options, elements);
    let algorithm = find(options, "algorithm")?;
    let tuning = if elements(algorithm).is_empty() { options } else { elements(algorithm) };
    let parameters = [
        ("TYPE", find(options, "data_type")),
        ("DIM", find(options, "dim").or_else(|| find(options, "dimensions"))),
        ("DISTANCE_METRIC", find(options, "distance_metric")),
        ("M", find(tuning, "m")),
        ("EF_CONSTRUCTION", find(tuning, "ef_construction")),
        ("EF_RUNTIME", find(tuning, "ef_runtime")),
    ];
    let parameters: Vec<Bytes> =
        parameters.into_iter().filter_map(|(name, value)| Some([name.into(), text(value?)?])).flatten().collect();
    let algorithm = text(algorithm).or_else(|| text(find(tuning, "name")?))?;
    Some([algorithm, parameters.len().to_string().into()].into_iter().chain(parameters).collect())
}

fn elements(reply: &Reply) -> &[Reply] {
    if let Reply::Array(elements) = reply { elements } else { &[] }
}

fn value_of<'a>(pairs: &'a Reply, label: &str) -> Option<&'a Reply> {
    find(elements(pairs), label)
}

/// The value of a label in a list of labels and values.
fn find<'a>(pairs: &'a [Reply], label: &str) -> Option<&'a Reply> {
    let is_label = |reply: &Reply| text(reply).is_some_and(|name| name.eq_ignore_ascii_case(label.as_bytes()));
    pairs.chunks_exact(2).find(|pair| is_label(&pair[0])).map(|pair| &pair[1])
}

/// Redis's module replies with simple strings, and Valkey's with bulk strings.
pub fn text(reply: &Reply) -> Option<Bytes> {
    match reply {
        Reply::Bulk(bytes) => Some(bytes.clone()),
        Reply::Simple(text) => Some(text.to_string().into()),
        Reply::Integer(number) => Some(number.to_string().into()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::{Value, json};

    use super::*;

    fn reply(value: &Value) -> Reply {
        match value {
            Value::Array(items) => Reply::Array(items.iter().map(reply).collect()),
            Value::String(text) => Reply::Simple(text.clone().into()),
            number => Reply::Integer(number.as_i64().unwrap()),
        }
    }

    fn rebuilt(attributes: &Value) -> Result<Vec<Bytes>, String> {
        let definition =
            json!(["key_type", "HASH", "prefixes", ["p:"], "default_score", "1", "payload_field", "__payload"]);
        rebuild(
            "i".into(),
            &reply(&json!(["index_options", [], "index_definition", definition, "attributes", attributes])),
        )
    }

    fn canonical(schema: &str) -> Result<Vec<Bytes>, String> {
        let line = format!("i PREFIX 1 p: SCHEMA {schema}");
        let arguments: Vec<Bytes> = line.split(' ').map(|word| word.to_owned().into()).collect();
        Ok(keyval_search::Definition::parse(&arguments, &is_valid_path).unwrap().to_arguments())
    }

    #[test]
    fn the_fields_of_both_modules_are_rebuilt() {
        let vector = "v VECTOR HNSW 10 TYPE FLOAT32 DIM 4 DISTANCE_METRIC L2 M 8 EF_CONSTRUCTION 50";
        let redis = json!([
            ["identifier", "t", "attribute", "title", "type", "TEXT", "WEIGHT", "2", "SORTABLE", "NOSTEM"],
            [
                "identifier",
                "v",
                "attribute",
                "v",
                "type",
                "VECTOR",
                "algorithm",
                "HNSW",
                "data_type",
                "FLOAT32",
                "dim",
                4,
                "distance_metric",
                "L2",
                "M",
                8,
                "ef_construction",
                50
            ],
        ]);
        assert_eq!(rebuilt(&redis), canonical(&format!("t AS title TEXT WEIGHT 2 NOSTEM SORTABLE {vector}")));
        let valkey = json!([
            ["identifier", "g", "attribute", "g", "type", "TAG", "SEPARATOR", "|", "CASESENSITIVE", "0", "size", "3"],
            [
                "identifier",
                "v",
                "attribute",
                "v",
                "type",
                "VECTOR",
                "index",
                [
                    "dimensions",
                    4,
                    "distance_metric",
                    "L2",
                    "data_type",
                    "FLOAT32",
                    "algorithm",
                    ["name", "HNSW", "m", 8, "ef_construction", 50]
                ]
            ],
        ]);
        assert_eq!(rebuilt(&valkey), canonical(&format!("g TAG SEPARATOR | {vector}")));
    }

    #[test]
    fn a_field_that_keyval_lacks_is_named() {
        let error = rebuilt(&json!([["identifier", "s", "attribute", "s", "type", "GEOSHAPE"]])).unwrap_err();
        assert!(error.contains("GEOSHAPE"), "{error}");
    }
}
