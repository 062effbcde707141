//! The paths that programs use: a walk from the root through public modules, `pub use` and globs, across crates.

use std::collections::{BTreeMap, HashMap, HashSet};

use rustdoc_types::{Id, Item, ItemEnum, Visibility};

use crate::documents::{Documents, Found, Key};

/// The result of the walk.
#[derive(Debug, Default)]
pub(crate) struct Paths {
    /// Modules, types, traits and variants, each with the shortest path below the root (of equals, the first).
    pub(crate) names: HashMap<Key, String>,
    /// Functions, constants, statics and macros by every path.
    pub(crate) values: Vec<(String, Key)>,
    /// Further paths of what has a name.
    pub(crate) aliases: Vec<(String, Key)>,
    /// Re-exports from crates that are not documented, with the path of the definition.
    pub(crate) foreign: Vec<(String, String)>,
}

/// Namespaces: the same name can stand in each of them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
enum Space {
    Types,
    Values,
    Macros,
}

/// An exported name.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Export {
    Ours(Key),
    Foreign(String),
}

type Exports = BTreeMap<(Space, String), Export>;

impl Paths {
    /// Finds everything that is public below `root`, whose path is `name`.
    pub(crate) fn walk(documents: &Documents, root: Key, name: &str) -> Self {
        let mut paths = Self::default();
        paths.names.insert(root, name.to_owned());
        let mut level = vec![(name.to_owned(), root)];
        // Level by level, so that what is met first has the shortest path.
        while !level.is_empty() {
            let mut found: Vec<(String, Space, Export)> = Vec::new();
            for (path, module) in &level {
                let exports = exports(documents, *module, &mut HashSet::new());
                found.extend(
                    exports
                        .into_iter()
                        .map(|((space, name), export)| (format!("{path}::{name}"), space, export)),
                );
            }
            found.sort_by(|(a, left, _), (b, right, _)| (a, left).cmp(&(b, right)));
            level.clear();
            for (path, space, export) in found {
                match export {
                    Export::Foreign(target) => paths.foreign.push((path, target)),
                    Export::Ours(key) if space != Space::Types => paths.values.push((path, key)),
                    Export::Ours(key) if paths.names.contains_key(&key) => paths.aliases.push((path, key)),
                    Export::Ours(key) => {
                        match documents.item(key).map(|item| &item.inner) {
                            Some(ItemEnum::Module(_)) => level.push((path.clone(), key)),
                            Some(ItemEnum::Enum(one)) => {
                                for (name, variant) in named(documents, key.krate, &one.variants) {
                                    paths.names.insert(variant, format!("{path}::{name}"));
                                }
                            }
                            _ => {}
                        }
                        paths.names.insert(key, path);
                    }
                }
            }
        }
        paths
    }
}

/// Collects what a module exports. `globs` are the modules whose globs are being followed, since two may import each other.
fn exports(documents: &Documents, module: Key, globs: &mut HashSet<Key>) -> Exports {
    let mut exports = Exports::new();
    let mut from_globs = Exports::new();
    let Some(ItemEnum::Module(content)) = documents.item(module).map(|item| &item.inner) else {
        return exports;
    };
    let items = content.items.iter().filter_map(|id| {
        let key = Key { id: *id, ..module };
        documents.item(key).map(|item| (key, item))
    });
    for (key, item) in items.filter(|(_, item)| item.visibility == Visibility::Public) {
        match &item.inner {
            ItemEnum::Use(import) => {
                let target = import.id.and_then(|id| documents.find(module.krate, id));
                match (target, import.is_glob) {
                    (Some(Found::Ours(target)), true) => {
                        if globs.insert(target) {
                            from_globs.extend(glob(documents, target, globs));
                            globs.remove(&target);
                        }
                    }
                    (Some(Found::Ours(target)), false) => {
                        let space = documents.item(target).map_or(Space::Types, space);
                        exports.insert((space, import.name.clone()), Export::Ours(target));
                    }
                    (Some(Found::Foreign(path)), is_glob) => {
                        let (name, target) = (&import.name, path.join("::"));
                        let name = if is_glob { format!("* of {target}") } else { name.clone() };
                        exports.insert((Space::Types, name), Export::Foreign(target));
                    }
                    (None, _) => {
                        let target = Export::Foreign(import.source.clone());
                        exports.insert((Space::Types, import.name.clone()), target);
                    }
                }
            }
            ItemEnum::ExternCrate { name, rename } => {
                let target = documents.root(name).map_or_else(|| Export::Foreign(name.clone()), Export::Ours);
                exports.insert((Space::Types, rename.as_ref().unwrap_or(name).clone()), target);
            }
            _ => {
                if let Some(name) = &item.name {
                    exports.insert((space(item), name.clone()), Export::Ours(key));
                }
            }
        }
    }
    // A name of the module's own hides one that a glob brings.
    from_globs.append(&mut exports);
    from_globs
}

/// Collects what `use target::*` brings: a module's exports, or an enum's variants.
fn glob(documents: &Documents, target: Key, globs: &mut HashSet<Key>) -> Exports {
    match documents.item(target).map(|item| &item.inner) {
        Some(ItemEnum::Enum(one)) => named(documents, target.krate, &one.variants)
            .map(|(name, variant)| ((Space::Types, name.to_owned()), Export::Ours(variant)))
            .collect(),
        _ => exports(documents, target, globs),
    }
}

fn named<'a>(
    documents: &'a Documents,
    krate: usize,
    ids: &'a [Id],
) -> impl Iterator<Item = (&'a str, Key)> + 'a {
    ids.iter().filter_map(move |id| {
        let key = Key { krate, id: *id };
        Some((documents.item(key)?.name.as_deref()?, key))
    })
}

fn space(item: &Item) -> Space {
    match &item.inner {
        ItemEnum::Function(_) | ItemEnum::Constant { .. } | ItemEnum::Static(_) => Space::Values,
        ItemEnum::Macro(_) | ItemEnum::ProcMacro(_) => Space::Macros,
        _ => Space::Types,
    }
}
