//! Limits on how much code can change one type. The more functions can, the more a person must read to change it safely.

use std::collections::BTreeMap;
use std::fs;
use std::path::Path;

use syn::{Attribute, FnArg, ImplItem, Item, Signature, Type, Visibility};

use super::tidy::{root, sources};

/// A type that more functions can change must be in [`CEILINGS`].
const USUAL_LIMIT: usize = 60;

/// Crate, type, and the most functions that may take it as `&mut`. Lower a figure when it falls. Instead of raising one, move
/// state into a part with private fields.
const CEILINGS: &[(&str, &str, usize)] = &[
    ("control", "Election", 67),
    ("engine", "Decoder", 71),
    ("engine", "Keyspace", 65),
    ("engine", "ReplyWriter", 277),
    ("engine", "Txn", 361),
    ("keyval", "Core", 64),
    ("keyval", "Session", 80),
    ("replication", "Replication", 90),
    ("routing", "Links", 92),
    ("routing", "Router", 74),
    ("search", "Budget", 92),
    ("sim", "Nemesis", 101),
    ("sim", "World", 388),
    ("store", "Context", 158),
    ("store", "Executor", 87),
    ("store", "Store", 109),
    ("tools", "Connection", 72),
    ("tools", "Follower", 62),
];

#[derive(Default)]
struct Counts {
    fields: usize,
    public_fields: usize,
    methods: usize,
    /// The functions that take it as `&mut self` or as a `&mut` parameter.
    mutators: usize,
}

/// The counts of one crate's types, by name. Types that share a name within a crate are counted together.
#[derive(Default)]
struct Census {
    defined: Vec<String>,
    counts: BTreeMap<String, Counts>,
}

fn type_name(of: &Type) -> Option<String> {
    let Type::Path(path) = of else { return None };
    Some(path.path.segments.last()?.ident.to_string())
}

fn is_for_tests(attributes: &[Attribute]) -> bool {
    let conditions = attributes.iter().filter(|attribute| attribute.path().is_ident("cfg"));
    conditions.filter_map(|attribute| attribute.meta.require_list().ok()).any(|list| list.tokens.to_string() == "test")
}

impl Census {
    fn of(folder: &str) -> Self {
        let is_test =
            |path: &Path| path.strip_prefix(root()).is_ok_and(|path| path.to_string_lossy().contains("tests"));
        let is_other_crate = |path: &Path| folder == "src" && path.starts_with(root().join("src/messages"));
        let mut census = Self::default();
        for path in sources(folder).iter().filter(|path| !is_test(path) && !is_other_crate(path)) {
            let file = syn::parse_file(&fs::read_to_string(path).expect("a readable file")).expect("valid Rust");
            census.add_items(&file.items);
        }
        census.counts.retain(|name, _| census.defined.contains(name));
        census
    }

    fn add_items(&mut self, items: &[Item]) {
        for item in items {
            match item {
                Item::Mod(module) if !is_for_tests(&module.attrs) => {
                    module.content.iter().for_each(|(_, items)| self.add_items(items));
                }
                Item::Struct(definition) => {
                    self.defined.push(definition.ident.to_string());
                    let counts = self.counts.entry(definition.ident.to_string()).or_default();
                    counts.fields = counts.fields.max(definition.fields.len());
                    counts.public_fields +=
                        definition.fields.iter().filter(|field| !matches!(field.vis, Visibility::Inherited)).count();
                }
                Item::Enum(definition) => self.defined.push(definition.ident.to_string()),
                Item::Fn(function) if !is_for_tests(&function.attrs) => self.add_function(&function.sig, None),
                Item::Impl(block) if !is_for_tests(&block.attrs) => {
                    let Some(owner) = type_name(&block.self_ty) else { continue };
                    for item in &block.items {
                        if let ImplItem::Fn(method) = item
                            && !is_for_tests(&method.attrs)
                        {
                            self.counts.entry(owner.clone()).or_default().methods += 1;
                            self.add_function(&method.sig, Some(&owner));
                        }
                    }
                }
                _ => {}
            }
        }
    }

    fn add_function(&mut self, signature: &Signature, owner: Option<&str>) {
        let parameter_types = signature.inputs.iter().map(|input| match input {
            FnArg::Receiver(receiver) => &*receiver.ty,
            FnArg::Typed(parameter) => &*parameter.ty,
        });
        let mut changed: Vec<String> = parameter_types
            .filter_map(|parameter| match parameter {
                Type::Reference(reference) if reference.mutability.is_some() => type_name(&reference.elem),
                _ => None,
            })
            .filter_map(|name| if name == "Self" { owner.map(str::to_owned) } else { Some(name) })
            .collect();
        changed.sort();
        changed.dedup();
        changed.into_iter().for_each(|name| self.counts.entry(name).or_default().mutators += 1);
    }
}

#[test]
fn no_type_gains_functions_that_can_change_it() {
    let crates = fs::read_dir(root().join("crates")).expect("a readable folder");
    let names = crates.map(|entry| entry.expect("an entry").file_name().into_string().expect("a UTF-8 name"));
    let mut folders: Vec<(String, String)> = names.map(|name| (name.clone(), format!("crates/{name}/src"))).collect();
    folders.extend([("keyval".into(), "src".into()), ("messages".into(), "src/messages".into())]);
    folders.sort();
    let mut found = Vec::new();
    for (name, folder) in folders {
        let wide = Census::of(&folder).counts.into_iter().filter(|(_, counts)| counts.mutators > USUAL_LIMIT);
        found.extend(wide.map(|(of, counts)| (name.clone(), of, counts.mutators)));
    }
    let ceiling =
        |name: &str, of: &str| CEILINGS.iter().find(|entry| (entry.0, entry.1) == (name, of)).map(|entry| entry.2);
    let over: Vec<_> = found.iter().filter(|(name, of, count)| Some(*count) > ceiling(name, of)).collect();
    assert!(over.is_empty(), "too many functions can change these types: {over:?}");
    assert_eq!(found.len(), CEILINGS.len(), "a listed type is gone, or is now within the usual limit: {found:?}");
}

#[test]
fn replication_consists_of_small_parts_with_private_state() {
    let counts = Census::of("crates/replication/src").counts;
    let Counts { fields, methods, mutators, .. } = counts["Replication"];
    eprintln!("Replication has {fields} fields and {methods} methods, and {mutators} functions can change it");
    assert!(
        fields <= 12 && methods <= 140 && mutators <= 105,
        "{fields} fields, {methods} methods, {mutators} mutators"
    );
    for (name, counts) in counts.iter().filter(|(_, counts)| counts.mutators > 0) {
        assert!(counts.fields <= 16, "{name} has {} fields", counts.fields);
    }
    for name in ["Membership", "Log", "Authority", "CopyState", "Downstream", "Upstream", "Successor", "Predecessor"] {
        assert_eq!(counts[name].public_fields, 0, "{name} has public fields");
    }
}
