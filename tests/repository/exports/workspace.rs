//! Parses the modules of a checkout, and resolves paths in them as the compiler would.
//!
//! Macros are not expanded, and of all `cfg` attributes only `cfg(test)` is evaluated.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use syn::{Attribute, Ident, Item, UseTree, Visibility};

/// The path of a module or of an item, beginning with its crate.
pub type ItemPath = Vec<String>;

pub struct Module {
    pub items: Vec<Item>,
    /// The names of the items.
    declared: BTreeSet<String>,
    pub imports: Vec<Import>,
}

/// One leaf of a `use` declaration.
pub struct Import {
    /// None for a glob.
    pub name: Option<String>,
    pub path: Vec<String>,
    is_public: bool,
}

pub struct Workspace {
    pub modules: BTreeMap<ItemPath, Module>,
}

pub fn is_public(visibility: &Visibility) -> bool {
    matches!(visibility, Visibility::Public(_))
}

pub fn is_test_only(attributes: &[Attribute]) -> bool {
    let mut conditions = attributes.iter().filter(|attribute| attribute.path().is_ident("cfg"));
    conditions.any(|condition| condition.parse_args::<Ident>().is_ok_and(|name| name == "test"))
}

pub fn segments(path: &syn::Path) -> Vec<String> {
    path.segments.iter().map(|segment| segment.ident.to_string()).collect()
}

/// The name of an item, and whether it is public.
fn declaration(item: &Item) -> Option<(String, bool)> {
    let (name, visibility, attributes) = match item {
        Item::Const(it) => (&it.ident, &it.vis, &it.attrs),
        Item::Enum(it) => (&it.ident, &it.vis, &it.attrs),
        Item::Fn(it) => (&it.sig.ident, &it.vis, &it.attrs),
        Item::Mod(it) => (&it.ident, &it.vis, &it.attrs),
        Item::Static(it) => (&it.ident, &it.vis, &it.attrs),
        Item::Struct(it) => (&it.ident, &it.vis, &it.attrs),
        Item::Trait(it) => (&it.ident, &it.vis, &it.attrs),
        Item::Type(it) => (&it.ident, &it.vis, &it.attrs),
        _ => return None,
    };
    (!is_test_only(attributes)).then(|| (name.to_string(), is_public(visibility)))
}

fn child(parent: &[String], name: &str) -> ItemPath {
    [parent, &[name.to_owned()]].concat()
}

fn parse(file: &Path) -> Vec<Item> {
    let source = fs::read_to_string(file).unwrap_or_else(|error| panic!("{file:?}: {error}"));
    syn::parse_file(&source).unwrap_or_else(|error| panic!("{file:?}: {error}")).items
}

fn flatten(tree: &UseTree, prefix: &[String], is_public: bool, imports: &mut Vec<Import>) {
    let path_of = |name: String| if name == "self" { prefix.to_vec() } else { child(prefix, &name) };
    let (name, path) = match tree {
        UseTree::Path(it) => return flatten(&it.tree, &child(prefix, &it.ident.to_string()), is_public, imports),
        UseTree::Group(it) => return it.items.iter().for_each(|tree| flatten(tree, prefix, is_public, imports)),
        UseTree::Name(it) => (path_of(it.ident.to_string()).pop(), path_of(it.ident.to_string())),
        UseTree::Rename(it) => (Some(it.rename.to_string()), path_of(it.ident.to_string())),
        UseTree::Glob(_) => (None, prefix.to_vec()),
    };
    imports.push(Import { name, path, is_public });
}

impl Workspace {
    pub fn load(root: &Path) -> Self {
        let mut crates: Vec<(String, PathBuf)> =
            vec![("keyval".into(), root.join("src")), ("keyval_messages".into(), root.join("src/messages"))];
        for folder in fs::read_dir(root.join("crates")).expect("a folder").map(|entry| entry.expect("an entry")) {
            let name = folder.file_name().to_string_lossy().replace('-', "_");
            crates.push((format!("keyval_{name}"), folder.path().join("src")));
        }
        let mut workspace = Self { modules: BTreeMap::new() };
        for (name, folder) in crates {
            workspace.add(vec![name], parse(&folder.join("lib.rs")), &folder);
        }
        workspace
    }

    /// Adds a module and its submodules, whose files are in `folder`.
    fn add(&mut self, path: ItemPath, items: Vec<Item>, folder: &Path) {
        let mut imports = Vec::new();
        for item in &items {
            match item {
                Item::Use(it) if !is_test_only(&it.attrs) => flatten(&it.tree, &[], is_public(&it.vis), &mut imports),
                Item::Mod(it) if !is_test_only(&it.attrs) => {
                    let name = it.ident.to_string();
                    let folder = folder.join(&name);
                    let content = match &it.content {
                        Some((_, items)) => items.clone(),
                        None if folder.join("mod.rs").exists() => parse(&folder.join("mod.rs")),
                        None => parse(&folder.with_extension("rs")),
                    };
                    self.add(child(&path, &name), content, &folder);
                }
                _ => {}
            }
        }
        let declared = items.iter().filter_map(declaration).map(|(name, _)| name).collect();
        self.modules.insert(path, Module { items, declared, imports });
    }

    /// The definitions that a path means in `module`. A module and a function may share a name.
    pub fn resolve(&self, module: &[String], path: &[String]) -> Vec<ItemPath> {
        self.resolve_guarded(module, path, &mut Vec::new())
    }

    /// `open` holds the names that are being looked up, because globs may import each other.
    fn resolve_guarded(&self, module: &[String], path: &[String], open: &mut Vec<ItemPath>) -> Vec<ItemPath> {
        let mut found = vec![module.to_vec()];
        for (position, name) in path.iter().enumerate() {
            let Some(scope) = found.into_iter().find(|it| self.modules.contains_key(it)) else { return Vec::new() };
            found = match name.as_str() {
                "crate" => vec![scope[..1].to_vec()],
                "self" => vec![scope],
                "super" => vec![scope[..scope.len() - 1].to_vec()],
                _ if position == 0 && name.starts_with("keyval_") => vec![vec![name.clone()]],
                _ => self.look_up(&scope, name, open),
            };
        }
        found
    }

    fn look_up(&self, scope: &[String], name: &str, open: &mut Vec<ItemPath>) -> Vec<ItemPath> {
        let module = &self.modules[scope];
        let own = child(scope, name);
        let mut found = Vec::new();
        if module.declared.contains(name) {
            found.push(own.clone());
        }
        if open.contains(&own) {
            return found;
        }
        open.push(own);
        for import in module.imports.iter().filter(|import| import.name.as_deref() == Some(name)) {
            found.extend(self.resolve_guarded(scope, &import.path, open));
        }
        for glob in module.imports.iter().filter(|import| import.name.is_none()) {
            if found.is_empty() {
                found = self.resolve_guarded(scope, &child(&glob.path, name), open);
            }
        }
        open.pop();
        found
    }

    /// The names that a module exports, with their definitions.
    pub fn public_names(&self, path: &[String]) -> BTreeSet<(String, ItemPath)> {
        let module = &self.modules[path];
        let mut names = BTreeSet::new();
        let mut from_globs = Vec::new();
        for (name, _) in module.items.iter().filter_map(declaration).filter(|(_, is_public)| *is_public) {
            names.insert((name.clone(), child(path, &name)));
        }
        for import in module.imports.iter().filter(|import| import.is_public) {
            for target in self.resolve(path, &import.path) {
                match &import.name {
                    Some(name) => names.extend([(name.clone(), target)]),
                    None if self.modules.contains_key(&target) => from_globs.extend(self.public_names(&target)),
                    None => {}
                }
            }
        }
        from_globs.retain(|(name, _)| names.iter().all(|(own, _)| own != name));
        names.extend(from_globs);
        names
    }

    /// The items that are defined at this path.
    pub fn items<'a>(&'a self, path: &'a [String]) -> impl Iterator<Item = &'a Item> {
        let (name, module) = path.split_last().expect("a path is not empty");
        let items = self.modules.get(module).into_iter().flat_map(|module| &module.items);
        items.filter(move |item| declaration(item).is_some_and(|(declared, _)| declared == *name))
    }

    /// The definition of a type, behind any aliases.
    pub fn resolve_type(&self, module: &[String], written: &syn::Type) -> Option<ItemPath> {
        let syn::Type::Path(written) = written else { return None };
        let path = self.resolve(module, &segments(&written.path)).pop()?;
        let aliased = self.items(&path).find_map(|item| if let Item::Type(it) = item { Some(&it.ty) } else { None });
        match aliased {
            Some(aliased) => self.resolve_type(&path[..path.len() - 1], aliased),
            None => Some(path.clone()),
        }
    }
}
