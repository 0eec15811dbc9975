//! Lists what the `keyval` crate exports: items, their public members and their traits.

use std::collections::{BTreeMap, BTreeSet};

use quote::ToTokens;
use syn::{Attribute, Fields, FnArg, ImplItem, Item, ItemImpl, TraitItem};

use super::workspace::{ItemPath, Workspace, is_public, is_test_only, segments};

/// Exported paths such as `types::Timing::lease`, each with its signature.
pub type Signatures = BTreeSet<(String, String)>;

/// Lists the exports of one workspace.
struct Lister<'a> {
    workspace: &'a Workspace,
    /// The `impl` blocks of each type.
    blocks: BTreeMap<ItemPath, Vec<&'a ItemImpl>>,
    signatures: Signatures,
}

pub fn exports(workspace: &Workspace) -> Signatures {
    let mut lister = Lister { workspace, blocks: BTreeMap::new(), signatures: Signatures::new() };
    for (path, module) in &workspace.modules {
        for item in &module.items {
            let Item::Impl(block) = item else { continue };
            if let Some(owner) = workspace.resolve_type(path, &block.self_ty).filter(|_| !is_test_only(&block.attrs)) {
                lister.blocks.entry(owner).or_default().push(block);
            }
        }
    }
    lister.add_module("keyval", &["keyval".into()]);
    lister.signatures
}

/// The pairs of an alias and the name that it stands for.
pub fn aliases(workspace: &Workspace) -> BTreeSet<(String, String)> {
    let mut aliases = BTreeSet::new();
    for (path, module) in &workspace.modules {
        aliases.extend(module.imports.iter().filter_map(|it| Some((it.name.clone()?, it.path.last()?.clone()))));
        for item in &module.items {
            let Item::Type(alias) = item else { continue };
            let target = workspace.resolve_type(path, &alias.ty).and_then(|mut target| target.pop());
            aliases.extend(target.map(|target| (alias.ident.to_string(), target)));
        }
    }
    aliases
}

/// Tokens without what does not concern a caller: the modules in paths, and trailing commas.
fn text(tokens: impl ToTokens) -> String {
    let mut spaced = tokens.to_token_stream().to_string();
    for bracket in ["(", ")", "[", "]"] {
        spaced = spaced.replace(bracket, &format!(" {bracket} "));
    }
    let mut words: Vec<&str> = Vec::new();
    for word in spaced.split_whitespace() {
        let previous = words.last().copied().unwrap_or_default();
        let ends_module = word == "::" && previous.starts_with(|first: char| first.is_ascii_lowercase());
        if ends_module || previous == "," && [")", ">"].contains(&word) {
            words.pop();
        }
        words.extend((!ends_module).then_some(word));
    }
    words.join(" ")
}

fn function(signature: &syn::Signature) -> String {
    let input = |input: &FnArg| match input {
        FnArg::Receiver(it) if it.reference.is_none() => "self".into(),
        FnArg::Receiver(it) => text(it),
        FnArg::Typed(it) => text(&it.ty),
    };
    let inputs = signature.inputs.iter().map(input).collect::<Vec<_>>().join(" , ");
    let generics = &signature.generics;
    let parts =
        [text(signature.asyncness), "fn".into(), text(generics), format!("( {inputs} )"), text(&signature.output)];
    [&parts[..], &[text(&generics.where_clause)]].concat().join(" ").split_whitespace().collect::<Vec<_>>().join(" ")
}

impl Lister<'_> {
    fn add(&mut self, parent: &str, name: impl ToString, signature: impl Into<String>) {
        self.signatures.insert((format!("{parent}::{}", name.to_string()), signature.into()));
    }

    fn add_module(&mut self, exported: &str, module: &[String]) {
        let workspace = self.workspace;
        for (name, definition) in workspace.public_names(module) {
            let path = format!("{exported}::{name}");
            if workspace.modules.contains_key(&definition) {
                self.add_module(&path, &definition);
            }
            for item in workspace.items(&definition) {
                match item {
                    Item::Fn(it) => self.add(exported, &name, function(&it.sig)),
                    Item::Const(it) => self.add(exported, &name, text(&it.ty)),
                    Item::Static(it) => self.add(exported, &name, text(&it.ty)),
                    Item::Type(it) => match workspace.resolve_type(&definition[..definition.len() - 1], &it.ty) {
                        Some(target) => self.add_members(&path, &target),
                        None => self.add(exported, &name, text(&it.ty)),
                    },
                    _ => self.add_members(&path, &definition),
                }
            }
        }
    }

    fn add_members(&mut self, path: &str, definition: &[String]) {
        for item in self.workspace.items(definition) {
            match item {
                Item::Struct(it) => {
                    self.add_derives(path, &it.attrs);
                    self.add_fields(path, &it.fields, false);
                }
                Item::Enum(it) => {
                    self.add_derives(path, &it.attrs);
                    for variant in &it.variants {
                        self.add(path, &variant.ident, "variant");
                        self.add_fields(&format!("{path}::{}", variant.ident), &variant.fields, true);
                    }
                }
                Item::Trait(it) => it.items.iter().for_each(|member| self.add_trait_member(path, member)),
                _ => {}
            }
        }
        for block in self.blocks.get(definition).cloned().unwrap_or_default() {
            self.add_block(path, block);
        }
    }

    fn add_fields(&mut self, path: &str, fields: &Fields, are_all_public: bool) {
        for (position, field) in fields.iter().enumerate().filter(|(_, it)| are_all_public || is_public(&it.vis)) {
            self.add(path, field.ident.as_ref().map_or(position.to_string(), ToString::to_string), text(&field.ty));
        }
    }

    fn add_derives(&mut self, path: &str, attributes: &[Attribute]) {
        for attribute in attributes.iter().filter(|attribute| attribute.path().is_ident("derive")) {
            let listed = attribute.parse_nested_meta(|derived| {
                self.add(path, segments(&derived.path).pop().expect("a name"), "impl");
                Ok(())
            });
            listed.expect("a list of traits");
        }
    }

    fn add_trait_member(&mut self, path: &str, member: &TraitItem) {
        match member {
            TraitItem::Fn(it) => self.add(path, &it.sig.ident, function(&it.sig)),
            TraitItem::Const(it) => self.add(path, &it.ident, text(&it.ty)),
            TraitItem::Type(it) => self.add(path, &it.ident, "type"),
            _ => {}
        }
    }

    fn add_block(&mut self, path: &str, block: &ItemImpl) {
        if let Some((_, implemented, _)) = &block.trait_ {
            let name = implemented.segments.last().expect("a name");
            return self.add(path, &name.ident, format!("impl {}", text(&name.arguments)).trim_end());
        }
        for member in &block.items {
            match member {
                ImplItem::Fn(it) if is_public(&it.vis) && !is_test_only(&it.attrs) => {
                    self.add(path, &it.sig.ident, function(&it.sig));
                }
                ImplItem::Const(it) if is_public(&it.vis) => self.add(path, &it.ident, text(&it.ty)),
                _ => {}
            }
        }
    }
}
