//! Decides which values programs can get hold of, and which they have to build themselves.
//!
//! Signatures name types of crates that are not re-exported. A program that cannot get such a value cannot use its methods,
//! and none of them has to stay. And a field may be added to a struct unless programs build it by naming all of them.

use std::collections::{HashMap, HashSet};

use crate::documents::Key;
use crate::signature::Role;

/// A way to get values: a program that has all of `needs` can have `gives`.
#[derive(Clone, Debug)]
struct Way {
    needs: Vec<Key>,
    gives: Vec<Key>,
    /// `true` if the program writes down the fields, in Rust or in JSON.
    builds: bool,
}

/// The ways to every type, collected while the list is written.
#[derive(Debug, Default)]
pub(crate) struct Reach {
    ways: Vec<Way>,
    /// Types that programs hand to functions.
    taken: HashSet<Key>,
    /// Types that can be serialized.
    serialized: HashSet<Key>,
    /// The documented types in a type's public fields.
    fields: HashMap<Key, Vec<Key>>,
}

/// Ways in which programs build a struct or a variant with named fields.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Form {
    /// Programs do not build it: no function takes it, or they cannot have values for its fields.
    Never,
    /// On top of another value, `Options { slots: 4, ..Options::new() }`.
    OnBase,
    /// Programs name every field.
    EachField,
}

impl Reach {
    /// Adds a way: a program that has all of `needs` can have `gives`.
    pub(crate) fn way(&mut self, needs: impl IntoIterator<Item = Key>, gives: impl IntoIterator<Item = Key>) {
        let gives: Vec<Key> = gives.into_iter().collect();
        if !gives.is_empty() {
            self.ways.push(Way { needs: needs.into_iter().collect(), gives, builds: false });
        }
    }

    /// Adds that a program can build `key` from values for its fields.
    pub(crate) fn build(&mut self, needs: impl IntoIterator<Item = Key>, key: Key) {
        self.ways.push(Way { needs: needs.into_iter().collect(), gives: vec![key], builds: true });
    }

    /// Adds a type that can be serialized.
    pub(crate) fn serialized(&mut self, key: Key) {
        self.serialized.insert(key);
    }

    /// Adds a function whose signature mentions these types; `needs` is the type that it is a method of.
    pub(crate) fn call(&mut self, needs: Option<Key>, mentions: &[(Key, Role)]) {
        let with = |role| mentions.iter().filter(move |(_, is)| *is == role).map(|(key, _)| *key);
        self.taken.extend(with(Role::Taken).chain(with(Role::Optional)));
        self.way(needs.into_iter().chain(with(Role::Taken)), with(Role::Given));
    }

    /// Adds a method of the trait `of`, which can be called on every value with that trait.
    pub(crate) fn way_of_method(&mut self, of: Key, mentions: &[(Key, Role)]) {
        let with = |role| mentions.iter().filter(move |(_, is)| *is == role).map(|(key, _)| *key);
        self.way(with(Role::Taken).chain([of]), with(Role::Given));
    }

    /// Adds a method that programs write: they build what it returns, and are given its arguments.
    pub(crate) fn written(&mut self, mentions: &[(Key, Role)]) {
        let (given, taken): (Vec<_>, Vec<_>) =
            mentions.iter().copied().partition(|(_, role)| *role == Role::Given);
        self.taken.extend(given.into_iter().map(|(key, _)| key));
        self.way([], taken.into_iter().map(|(key, _)| key));
    }

    /// Adds public fields of `owner`, which mention these types.
    pub(crate) fn fields(&mut self, owner: Key, types: &[(Key, Role)]) {
        let types = types.iter().map(|(key, _)| *key);
        self.fields.entry(owner).or_default().extend(types.clone());
        self.way([owner], types);
    }

    /// Follows every way to its end. Programs never build what `is_wire`.
    pub(crate) fn follow(mut self, is_wire: impl Fn(Key) -> bool) -> Reached {
        self.taken.retain(|key| !is_wire(*key));
        let taken = close(self.taken, &self.fields, |key| !is_wire(key));
        let had = had(&self.ways, None);
        let wire = had.iter().copied().filter(|key| is_wire(*key)).collect();
        Reached { had, taken, wire, serialized: self.serialized, ways: self.ways }
    }
}

/// Finds the types that a program can have without building a value of `without`.
fn had(ways: &[Way], without: Option<Key>) -> HashSet<Key> {
    let mut had = HashSet::new();
    let mut ways: Vec<&Way> =
        ways.iter().filter(|way| !way.builds || way.gives.first().copied() != without).collect();
    loop {
        let before = ways.len();
        ways.retain(|way| {
            let open = way.needs.iter().all(|key| had.contains(key));
            if open {
                had.extend(&way.gives);
            }
            !open
        });
        if ways.len() == before {
            return had;
        }
    }
}

/// Adds the types of their fields, and of the fields of those, and so on.
fn close(
    mut types: HashSet<Key>,
    fields: &HashMap<Key, Vec<Key>>,
    follow: impl Fn(Key) -> bool,
) -> HashSet<Key> {
    let mut next: Vec<Key> = types.iter().copied().collect();
    while let Some(key) = next.pop() {
        let fields = fields.get(&key).into_iter().flatten().copied();
        next.extend(fields.filter(|field| follow(*field) && types.insert(*field)));
    }
    types
}

/// The types at the ends of all ways.
#[derive(Debug)]
pub(crate) struct Reached {
    ways: Vec<Way>,
    had: HashSet<Key>,
    taken: HashSet<Key>,
    /// Messages, which no program builds although it could.
    wire: HashSet<Key>,
    serialized: HashSet<Key>,
}

impl Reached {
    /// Returns whether a program can have a value of the type.
    pub(crate) fn has(&self, key: Key) -> bool {
        self.had.contains(&key)
    }

    /// Returns how programs build a struct whose fields are all public, or a variant, for which there is no `..base`.
    pub(crate) fn form(&self, key: Key, is_variant: bool) -> Form {
        // Functions that take whatever can be serialized take payloads too.
        let (taken, serialized) = (self.taken.contains(&key), self.serialized.contains(&key));
        if !self.has(key) || self.wire.contains(&key) || !taken && !serialized {
            return Form::Never;
        }
        let given = had(&self.ways, Some(key)).contains(&key);
        match (given, is_variant) {
            (false, _) => Form::EachField,
            (true, true) if taken => Form::EachField,
            (true, true) => Form::Never,
            (true, false) => Form::OnBase,
        }
    }
}
