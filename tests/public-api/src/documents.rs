//! The documented crates joined: an id read in one crate leads to the item in another.

use std::collections::HashMap;

use rustdoc_types::{Crate, Id, Item, ItemKind};

/// An item of one of the documented crates.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub(crate) struct Key {
    /// The crate's number in [`Documents`].
    pub(crate) krate: usize,
    pub(crate) id: Id,
}

/// Item that an id leads to.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Found<'a> {
    /// To an item of a documented crate.
    Ours(Key),
    /// To an item of another crate, with the path of its definition. Its modules may be private.
    Foreign(&'a [String]),
}

/// Every documented crate.
#[derive(Debug, Default)]
pub(crate) struct Documents {
    crates: Vec<Documented>,
}

#[derive(Debug)]
struct Documented {
    name: String,
    content: Crate,
    /// The items by the path of their definition, by which other crates' documentation names them.
    by_path: HashMap<(Vec<String>, ItemKind), Id>,
}

impl Documented {
    /// Finds an item by the path of its definition, or else by its name if that is unique. Other crates may have been compiled
    /// with a test feature that defines the item in another module, as `failpoints/enabled` does.
    fn lookup(&self, path: &[String], kind: ItemKind) -> Option<Id> {
        self.by_path.get(&(path.to_vec(), kind)).copied().or_else(|| {
            let mut found =
                self.by_path.iter().filter(|(key, _)| key.1 == kind && key.0.last() == path.last());
            found.next().filter(|_| found.next().is_none()).map(|(_, id)| *id)
        })
    }
}

impl Documents {
    /// Adds crates, given by name, whose documentation includes private and hidden items.
    pub(crate) fn add(&mut self, crates: Vec<(String, Crate)>) {
        let crates = crates.into_iter().map(|(name, content)| {
            let own = content.paths.iter().filter(|(_, summary)| summary.crate_id == 0);
            let by_path = own.map(|(id, summary)| ((summary.path.clone(), summary.kind), *id)).collect();
            Documented { name, content, by_path }
        });
        self.crates.extend(crates);
    }

    /// The root module of a crate.
    pub(crate) fn root(&self, name: &str) -> Option<Key> {
        let krate = self.crates.iter().position(|one| one.name == name)?;
        Some(Key { krate, id: self.crates[krate].content.root })
    }

    /// Returns the item for `key`.
    pub(crate) fn item(&self, key: Key) -> Option<&Item> {
        self.crates.get(key.krate)?.content.index.get(&key.id)
    }

    /// Follows `id`, as read in the documentation of `krate`.
    pub(crate) fn find(&self, krate: usize, id: Id) -> Option<Found<'_>> {
        let content = &self.crates.get(krate)?.content;
        if content.index.get(&id).is_some_and(|item| item.crate_id == 0) {
            return Some(Found::Ours(Key { krate, id }));
        }
        let summary = content.paths.get(&id)?;
        let name = match summary.crate_id {
            0 => &self.crates[krate].name,
            other => &content.external_crates.get(&other)?.name,
        };
        let ours = self.crates.iter().enumerate().find(|(_, one)| one.name == *name);
        let found = ours.and_then(|(krate, one)| {
            let id = one.lookup(&summary.path, summary.kind)?;
            one.content.index.contains_key(&id).then_some(Found::Ours(Key { krate, id }))
        });
        Some(found.unwrap_or(Found::Foreign(&summary.path)))
    }

    /// The item beside `key`, in the module of its definition.
    pub(crate) fn sibling(&self, key: Key, name: &str, kind: ItemKind) -> Option<Key> {
        let one = self.crates.get(key.krate)?;
        let mut path = one.content.paths.get(&key.id)?.path.clone();
        *path.last_mut()? = name.to_owned();
        Some(Key { krate: key.krate, id: *one.by_path.get(&(path, kind))? })
    }

    /// Every item of every crate, in no order.
    pub(crate) fn items(&self) -> impl Iterator<Item = (Key, &Item)> {
        self.crates.iter().enumerate().flat_map(|(krate, one)| {
            one.content.index.iter().map(move |(id, item)| (Key { krate, id: *id }, item))
        })
    }
}
