//! The face of the documented crates: every item that a program can name, and every type that it can be handed.

use std::collections::BTreeMap;

use rustdoc_types::{
    Attribute, Enum, Function, GenericBound, Generics, Id, Impl, Item, ItemEnum, Struct, StructKind, Trait,
    Type, Variant, VariantKind, Visibility, WherePredicate,
};

use crate::documents::{Documents, Found, Key};
use crate::entry::{CLOSED, DYN, Detail, EACH_FIELD, Face, GROWS, Kind, ON_BASE, PUBLIC, UNIT};
use crate::paths::Paths;
use crate::reach::{Form, Reach, Reached};
use crate::services;
use crate::signature::{Scope, UNNAMED, Writer};

/// Traits that the compiler implements by itself and that stable programs can ask for.
const AUTO_TRAITS: [&str; 5] = ["Send", "Sync", "Unpin", "UnwindSafe", "RefUnwindSafe"];

/// Unstable traits that the standard derives implement as a side effect.
const DERIVE_MARKERS: [&str; 2] = ["StructuralPartialEq", "TrivialClone"];

/// Traits whose methods make a value of the type.
const MAKERS: [&str; 4] = ["Default", "From", "TryFrom", "FromStr"];

/// A struct or a variant whose named fields are all public, so that programs may build it.
#[derive(Debug)]
struct Open {
    key: Key,
    kind: Kind,
    path: String,
}

#[derive(Debug)]
struct Lister<'a> {
    documents: &'a Documents,
    writer: Writer<'a>,
    face: Face,
    reach: Reach,
    open: Vec<Open>,
}

/// Lists the face below the module `root`, which programs call `name`.
pub(crate) fn list(documents: &Documents, root: Key, name: &str) -> Face {
    let paths = Paths::walk(documents, root, name);
    let named: BTreeMap<String, Key> = paths.names.iter().map(|(key, name)| (name.clone(), *key)).collect();
    let mut lister = Lister {
        documents,
        writer: Writer::new(documents, paths.names),
        face: Face::default(),
        reach: Reach::default(),
        open: Vec::new(),
    };
    for (name, key) in named {
        lister.item(key, &name);
    }
    for (path, key) in paths.values {
        lister.value(key, &path);
    }
    for (path, key) in paths.aliases {
        let name = lister.writer.name(key);
        lister.face.add(Kind::Use, path, Detail::new(name));
    }
    for (path, target) in paths.foreign {
        lister.face.add(Kind::Use, path, Detail::new(target));
    }
    lister.impls();
    lister.finish()
}

fn takes_self(function: &Function) -> bool {
    function.sig.inputs.first().is_some_and(|(name, _)| name == "self")
}

/// Returns whether `typestate-derive` generated the method to explain a call in the wrong phase. No program that compiles calls
/// such a method, because its bound never holds.
fn is_wrong_phase(function: &Function) -> bool {
    let is_edge = |bound: &GenericBound| matches!(bound, GenericBound::TraitBound { trait_, .. } if trait_.path.starts_with("__edges::"));
    function.generics.where_predicates.iter().any(|predicate| {
        matches!(predicate, WherePredicate::BoundPredicate { bounds, .. } if bounds.iter().any(is_edge))
    })
}

impl<'a> Lister<'a> {
    fn get(&self, key: Key) -> Option<&'a Item> {
        self.documents.item(key)
    }

    /// The named items among `ids`, which belong to `key`.
    fn named(&self, key: Key, ids: &'a [Id]) -> Vec<(Key, &'a Item, &'a str)> {
        let items = ids.iter().filter_map(|id| {
            let key = Key { id: *id, ..key };
            let item = self.get(key)?;
            Some((key, item, item.name.as_deref()?))
        });
        items.collect()
    }

    /// Lists a module, a type or a trait with everything that belongs to it.
    fn item(&mut self, key: Key, path: &str) {
        let Some(item) = self.get(key) else { return };
        match &item.inner {
            ItemEnum::Module(_) => self.face.add(Kind::Module, path, Detail::default()),
            ItemEnum::Struct(one) => self.struct_(key, path, item, one),
            ItemEnum::Enum(one) => self.enum_(key, path, item, one),
            ItemEnum::Union(one) => {
                let scope = Scope::new(key.krate).with(&one.generics.params);
                let detail = self.generic(&scope, &one.generics, "");
                self.face.add(Kind::Union, path, detail);
                self.fields(key, path, &scope, &one.fields);
                self.inherent(key, path, &one.impls);
            }
            ItemEnum::Trait(one) => self.trait_(key, path, one),
            ItemEnum::TypeAlias(one) => {
                let scope = Scope::new(key.krate).with(&one.generics.params);
                let text = self.writer.type_(&scope, &one.type_);
                let detail = self.generic(&scope, &one.generics, &text);
                self.face.add(Kind::Type, path, detail);
            }
            _ => {}
        }
    }

    /// Lists a function, constant, static or macro of a module.
    fn value(&mut self, key: Key, path: &str) {
        let Some(item) = self.get(key) else { return };
        let scope = Scope::new(key.krate);
        self.writer.mentions.clear();
        let (kind, detail) = match &item.inner {
            ItemEnum::Function(one) => {
                let (text, bounds) = self.writer.function(&scope, one);
                (Kind::Function, Detail { text, bounds })
            }
            ItemEnum::Constant { type_, .. } => (Kind::Const, Detail::new(self.writer.type_(&scope, type_))),
            ItemEnum::Static(one) => (Kind::Static, Detail::new(self.writer.type_(&scope, &one.type_))),
            _ => (Kind::Macro, Detail::default()),
        };
        self.reach.call(None, &self.writer.mentions);
        self.face.add(kind, path, detail);
    }

    /// Builds the detail of an item with generic parameters, which come first.
    fn generic(&mut self, scope: &Scope, generics: &Generics, text: &str) -> Detail {
        let bounds = self.writer.generics(scope, generics);
        let params = scope.params(&generics.params);
        let gap = if params.is_empty() || text.is_empty() { "" } else { " " };
        Detail { text: format!("{params}{gap}{text}"), bounds }
    }

    fn struct_(&mut self, key: Key, path: &str, item: &Item, one: &'a Struct) {
        self.writer.mentions.clear();
        let scope = Scope::new(key.krate).with(&one.generics.params);
        let exhaustive = !item.attrs.contains(&Attribute::NonExhaustive);
        let form = match &one.kind {
            StructKind::Unit if exhaustive => {
                self.build(key, path);
                UNIT.to_owned()
            }
            StructKind::Unit => String::new(),
            StructKind::Tuple(fields) => match self.tuple(key, path, &scope, fields) {
                Some(form) if exhaustive => form,
                _ => {
                    let fields: Vec<Id> = fields.iter().flatten().copied().collect();
                    for (_, field, name) in self.named(key, &fields) {
                        self.field(key, path, &scope, field, name);
                    }
                    String::new()
                }
            },
            StructKind::Plain { fields, .. } => {
                let public = |(_, field, _): &(Key, &Item, &str)| field.visibility == Visibility::Public;
                if exhaustive && self.named(key, fields).iter().all(public) {
                    self.open.push(Open { key, kind: Kind::Struct, path: path.to_owned() });
                }
                self.fields(key, path, &scope, fields);
                String::new()
            }
        };
        let detail = self.generic(&scope, &one.generics, &form);
        self.face.add(Kind::Struct, path, detail);
        self.inherent(key, path, &one.impls);
    }

    fn enum_(&mut self, key: Key, path: &str, item: &Item, one: &'a Enum) {
        let scope = Scope::new(key.krate).with(&one.generics.params);
        let grows = item.attrs.contains(&Attribute::NonExhaustive) || services::is_wire(self.documents, key);
        let detail = self.generic(&scope, &one.generics, if grows { GROWS } else { "" });
        self.face.add(Kind::Enum, path, detail);
        for (_, variant, name) in self.named(key, &one.variants) {
            let ItemEnum::Variant(Variant { kind, .. }) = &variant.inner else { continue };
            let path = format!("{path}::{name}");
            self.writer.mentions.clear();
            let form = match kind {
                VariantKind::Plain => {
                    self.build(key, &path);
                    String::new()
                }
                VariantKind::Tuple(fields) => self.tuple(key, &path, &scope, fields).unwrap_or_default(),
                VariantKind::Struct { fields, .. } => {
                    if !variant.attrs.contains(&Attribute::NonExhaustive) {
                        self.open.push(Open { key, kind: Kind::Variant, path: path.clone() });
                    }
                    self.fields(key, &path, &scope, fields);
                    String::new()
                }
            };
            self.face.add(Kind::Variant, path, Detail::new(form));
        }
        self.inherent(key, path, &one.impls);
    }

    /// Writes `(A, B)` if every field is public: programs build and match it in that form.
    fn tuple(&mut self, key: Key, path: &str, scope: &Scope, fields: &[Option<Id>]) -> Option<String> {
        let mut types = Vec::new();
        for id in fields {
            let field = self.get(Key { id: (*id)?, ..key })?;
            // That of a variant's field is the default.
            if !matches!(field.visibility, Visibility::Public | Visibility::Default) {
                return None;
            }
            let ItemEnum::StructField(type_) = &field.inner else { return None };
            types.push(type_);
        }
        self.writer.mentions.clear();
        let types: Vec<String> = types.into_iter().map(|type_| self.writer.type_(scope, type_)).collect();
        self.reach.fields(key, &self.writer.mentions);
        self.build(key, path);
        Some(format!("({})", types.join(", ")))
    }

    /// Notes that programs that can name the type can build it from the types that the writer has mentioned.
    fn build(&mut self, key: Key, path: &str) {
        let needs = self.writer.mentions.drain(..).map(|(key, _)| key);
        if !path.starts_with(UNNAMED) {
            self.reach.build(needs, key);
        }
    }

    /// Lists the public fields of a struct, or those of a variant.
    fn fields(&mut self, owner: Key, path: &str, scope: &Scope, fields: &'a [Id]) {
        let mut all = Vec::new();
        for (_, field, name) in self.named(owner, fields) {
            self.field(owner, path, scope, field, name);
            all.append(&mut self.writer.mentions);
        }
        if self.open.last().is_some_and(|open| open.path == path) {
            self.writer.mentions = all;
            self.build(owner, path);
        }
    }

    fn field(&mut self, owner: Key, path: &str, scope: &Scope, field: &Item, name: &str) {
        self.writer.mentions.clear();
        if let (ItemEnum::StructField(type_), Visibility::Public | Visibility::Default) =
            (&field.inner, &field.visibility)
        {
            let text = self.writer.type_(scope, type_);
            self.reach.fields(owner, &self.writer.mentions);
            self.face.add(Kind::Field, format!("{path}::{name}"), Detail::new(text));
        }
    }

    /// Lists methods, associated functions and constants of the type itself.
    fn inherent(&mut self, key: Key, path: &str, impls: &[Id]) {
        for id in impls {
            let Some(ItemEnum::Impl(one @ Impl { trait_: None, .. })) =
                self.get(Key { id: *id, ..key }).map(|item| &item.inner)
            else {
                continue;
            };
            let mut scope = Scope::new(key.krate).with(&one.generics.params);
            let this = self.writer.type_(&scope.head(), &one.for_);
            let bounds = self.writer.generics(&scope, &one.generics);
            // `impl<T> Queue<T>` is about every queue, `impl Queue<Open>` about some.
            let general = format!("{path}{}", scope.head().params(&one.generics.params));
            let owner = if this == general { path.to_owned() } else { this.clone() };
            scope.this = Some((key, this));
            for (_, item, name) in self.named(key, &one.items) {
                // Without a name for the type there is no `Type::new()`.
                let has_self = matches!(&item.inner, ItemEnum::Function(one) if takes_self(one));
                if item.visibility != Visibility::Public || path.starts_with(UNNAMED) && !has_self {
                    continue;
                }
                let path = format!("{owner}::{name}");
                self.writer.mentions.clear();
                match &item.inner {
                    ItemEnum::Function(function) if !is_wrong_phase(function) => {
                        let (text, own) = self.writer.function(&scope, function);
                        self.reach.call(has_self.then_some(key), &self.writer.mentions);
                        let bounds = bounds.union(&own).cloned().collect();
                        self.face.add(Kind::Function, path, Detail { text, bounds });
                    }
                    ItemEnum::AssocConst { type_, .. } => {
                        let text = self.writer.type_(&scope, type_);
                        self.face.add(Kind::Const, path, Detail { text, bounds: bounds.clone() });
                    }
                    _ => {}
                }
            }
        }
    }

    fn trait_(&mut self, key: Key, path: &str, one: &'a Trait) {
        let scope = Scope::new(key.krate).with(&one.generics.params);
        let supertraits = self.writer.bounds(&scope, &one.bounds);
        let (sealed, supertraits): (Vec<_>, Vec<_>) =
            supertraits.into_iter().partition(|name| name.starts_with(UNNAMED));
        // Nobody else can implement it, or has a reason to.
        let closed =
            path.starts_with(UNNAMED) || !sealed.is_empty() || services::is_service(self.documents, key);
        let words = [
            if closed { CLOSED.to_owned() } else { String::new() },
            if one.is_dyn_compatible { DYN.to_owned() } else { String::new() },
            if supertraits.is_empty() { String::new() } else { format!(": {}", supertraits.join(" + ")) },
        ];
        let words: Vec<String> = words.into_iter().filter(|word| !word.is_empty()).collect();
        let detail = self.generic(&scope, &one.generics, &words.join(" "));
        self.face.add(Kind::Trait, path, detail);
        if !closed {
            self.reach.way([], [key]);
        }
        for (_, item, name) in self.named(key, &one.items) {
            self.writer.mentions.clear();
            let (detail, provided) = match &item.inner {
                ItemEnum::Function(function) => {
                    let (text, bounds) = self.writer.function(&scope, function);
                    self.reach.way_of_method(key, &self.writer.mentions);
                    if !closed {
                        self.reach.written(&self.writer.mentions);
                    }
                    (Detail { text, bounds }, function.has_body)
                }
                ItemEnum::AssocConst { type_, value } => {
                    let text = format!("const {}", self.writer.type_(&scope, type_));
                    (Detail::new(text), value.is_some())
                }
                ItemEnum::AssocType { generics, bounds, type_ } => {
                    let scope = scope.with(&generics.params);
                    let bounds = self.writer.bounds(&scope, bounds);
                    let colon = if bounds.is_empty() { "" } else { ": " };
                    let text = format!("type{colon}{}", bounds.join(" + "));
                    (self.generic(&scope, generics, &text), type_.is_some())
                }
                _ => continue,
            };
            let kind = if provided { Kind::Provided } else { Kind::Required };
            self.face.add(kind, format!("{path}::{name}"), detail);
        }
    }

    /// Lists the traits of every type that is listed, and the types that only they lead to.
    fn impls(&mut self) {
        let mut waiting: Vec<(Key, &Impl)> = self
            .documents
            .items()
            .filter_map(|(key, item)| match &item.inner {
                ItemEnum::Impl(one) if one.blanket_impl.is_none() && !one.is_negative => Some((key, one)),
                _ => None,
            })
            .collect();
        waiting.sort_by_key(|(key, _)| *key);
        loop {
            while let Some(key) = self.writer.met.pop_front() {
                let name = self.writer.name(key);
                self.item(key, &name);
            }
            let before = waiting.len();
            waiting.retain(|(key, one)| !self.impl_(*key, one));
            if waiting.len() == before && self.writer.met.is_empty() {
                return;
            }
        }
    }

    /// Lists one implementation, unless it is about types that are not listed. Says whether it is done.
    fn impl_(&mut self, key: Key, one: &'a Impl) -> bool {
        let Some(trait_) = &one.trait_ else { return true };
        // Most are about types that never are, and this is the quick way to see it.
        if let Type::ResolvedPath(path) = &one.for_
            && let Some(Found::Ours(this)) = self.documents.find(key.krate, path.id)
            && !self.writer.names.contains_key(&this)
            && !matches!(self.get(this).map(|item| &item.inner), Some(ItemEnum::TypeAlias(_)))
        {
            return false;
        }
        let mut scope = Scope::new(key.krate).with(&one.generics.params);
        let met = self.writer.met.len();
        self.writer.mentions.clear();
        let this = self.writer.type_(&scope.head(), &one.for_);
        let this_key = self.writer.mentions.first().map(|(key, _)| *key);
        self.writer.mentions.clear();
        let name = self.writer.path(&scope.head(), trait_);
        let needs: Vec<Key> = self.writer.mentions.drain(..).map(|(key, _)| key).collect();
        let bounds = self.writer.generics(&scope, &one.generics);
        if self.writer.met.len() > met {
            self.writer.forget(met);
            return false;
        }
        let last = name.split('<').next().and_then(|path| path.rsplit("::").next()).unwrap_or_default();
        // What a macro hides in bounds is nothing that a program could mean.
        let hidden = bounds.iter().any(|bound| bound.contains("::__"));
        if hidden || one.is_synthetic && !AUTO_TRAITS.contains(&last) || DERIVE_MARKERS.contains(&last) {
            return true;
        }
        if let Some(key) = this_key {
            // `Default::default()` would do where a function takes one, but why would a program do that?
            if !this.starts_with(UNNAMED) || !MAKERS.contains(&last) {
                self.reached_by(last, key, needs);
            }
        }
        scope.this = this_key.map(|key| (key, this.clone()));
        let mut types = Vec::new();
        for (_, item, name) in self.named(key, &one.items) {
            if let ItemEnum::AssocType { type_: Some(type_), .. } = &item.inner {
                types.push(format!("{name} = {}", self.writer.type_(&scope, type_)));
            }
        }
        self.reach.way(this_key, self.writer.mentions.drain(..).map(|(key, _)| key));
        self.face.add(Kind::Impl, format!("{this} as {name}"), Detail { text: types.join(", "), bounds });
        true
    }

    /// Notes what the trait `name` lets programs do with a type; `needs` are the types in the trait's arguments.
    fn reached_by(&mut self, name: &str, key: Key, needs: Vec<Key>) {
        match name {
            _ if MAKERS.contains(&name) => self.reach.way(needs, [key]),
            "Deserialize" => self.reach.build([], key),
            "Serialize" => self.reach.serialized(key),
            // Who has a value has what a function wants that takes any value with the trait.
            _ => self.reach.way([key], needs),
        }
    }

    /// Writes down how programs build what they hand in, and leaves out the insides of what they never have.
    fn finish(mut self) -> Face {
        let documents = self.documents;
        let is_wire = |key| services::is_wire(documents, key) || services::is_between_nodes(documents, key);
        let reached: Reached = self.reach.follow(is_wire);
        for open in &self.open {
            let form = match reached.form(open.key, open.kind == Kind::Variant) {
                Form::Never => PUBLIC,
                Form::OnBase => ON_BASE,
                Form::EachField => EACH_FIELD,
            };
            if let Some(detail) = self.face.entries.get_mut(&(open.path.clone(), open.kind)) {
                let gap = if detail.text.is_empty() { "" } else { " " };
                detail.text = format!("{}{gap}{form}", detail.text);
            }
        }
        let out_of_reach: Vec<&String> = self
            .writer
            .names
            .iter()
            .filter(|(key, name)| name.starts_with(UNNAMED) && !reached.has(**key))
            .map(|(_, name)| name)
            .collect();
        self.face.entries.retain(|(path, _), _| {
            !out_of_reach.iter().any(|name| {
                path.strip_prefix(name.as_str())
                    .is_some_and(|rest| !rest.starts_with(|c: char| c.is_alphanumeric() || c == '_'))
            })
        });
        self.face
    }
}
