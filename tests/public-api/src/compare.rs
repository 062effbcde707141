//! The rules: every item that programs written for a release can use is still there and means the same.
//!
//! | change | |
//! |---|---|
//! | an item is gone, or its signature, type or kind differs | breaks |
//! | an item moved, and its old path still leads to it (`pub use`; for structs with named fields a type alias too) | fine |
//! | a new item | fine here; `additions` checks it |
//! | a new variant | breaks programs that match on the enum, unless it is `non_exhaustive` or unnamed |
//! | a new public field | breaks programs that can build the struct only by naming every field; others write `..base` |
//! | a new private field | breaks `..base` as well |
//! | a new required item of a trait | breaks programs that implement it; none implements a sealed trait or a `tarpc` service |
//! | fewer bounds on a parameter | fine, but for methods that programs write |
//!
//! Not guarded, as everywhere in Rust: a pattern that names every field of a struct without `..`, names that a glob import brings
//! twice, and types that are inferred from the only candidate there was.

use std::collections::{BTreeSet, HashMap};

use crate::entry::{
    CLOSED, DYN, Detail, EACH_FIELD, Face, GROWS, Kind, ON_BASE, PUBLIC, UNIT, paths, split_params,
};
use crate::names::Names;
use crate::signature::UNNAMED;

/// A reason why programs no longer compile.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Break {
    /// The item, by the path in old programs.
    pub(crate) path: String,
    /// The change, and the remedy.
    pub(crate) what: String,
}

/// The result of comparing the current API with a release.
#[derive(Debug)]
pub(crate) struct Compared {
    pub(crate) breaks: Vec<Break>,
    /// The current entries that correspond to an entry of the release.
    pub(crate) matched: BTreeSet<(String, Kind)>,
    /// The current paths of the types that had a public path in the release.
    pub(crate) named: BTreeSet<String>,
}

type Entry<'a> = (&'a str, Kind, &'a Detail);

/// Finds everything in `new` that breaks programs written for `old`.
pub(crate) fn compare(old: &Face, new: &Face) -> Compared {
    let mut comparison = Comparison {
        new,
        names: Names::new(old, new),
        gone: BTreeSet::new(),
        owners: HashMap::new(),
        met: BTreeSet::new(),
        breaks: BTreeSet::new(),
    };
    let entries = || old.entries.iter().map(|((path, kind), detail)| (path.as_str(), *kind, detail));
    // Types first: what only follows from one that is gone is not reported again.
    entries().filter(|(_, kind, _)| kind.is_type()).for_each(|entry| comparison.type_(entry));
    entries().filter(|(_, kind, _)| !kind.is_type()).for_each(|entry| comparison.item(entry));
    comparison.additions();
    let named = entries().filter(|(path, kind, _)| kind.is_type() && !path.starts_with(UNNAMED));
    Compared {
        named: named.map(|(path, ..)| comparison.names.resolve(path)).collect(),
        breaks: comparison.breaks.into_iter().collect(),
        matched: comparison.met,
    }
}

#[derive(Debug)]
struct Comparison<'a> {
    new: &'a Face,
    names: Names,
    /// Modules and types that are gone, by their old paths.
    gone: BTreeSet<&'a str>,
    /// The old entries of types and variants by their new paths.
    owners: HashMap<String, Entry<'a>>,
    /// New entries that stand for an old one.
    met: BTreeSet<(String, Kind)>,
    breaks: BTreeSet<Break>,
}

impl<'a> Comparison<'a> {
    fn report(&mut self, path: &str, what: impl Into<String>) {
        self.breaks.insert(Break { path: path.to_owned(), what: what.into() });
    }

    /// Finds the new entry at a path, of one of these kinds.
    fn find(&mut self, path: &str, kinds: &[Kind]) -> Option<(Kind, &'a Detail)> {
        let new = self.new;
        let (kind, detail) =
            kinds.iter().find_map(|kind| Some((*kind, new.entries.get(&(path.to_owned(), *kind))?)))?;
        self.met.insert((path.to_owned(), kind));
        Some((kind, detail))
    }

    /// Returns whether a path leads into a type or module that is gone, and has been reported.
    fn is_gone(&self, path: &str) -> bool {
        let ends = path.match_indices("::").map(|(at, _)| at).chain([path.len()]);
        ends.into_iter().any(|end| self.gone.contains(&path[..end]))
    }

    fn type_(&mut self, (path, kind, old): Entry<'a>) {
        let target = self.names.resolve(path);
        let types: Vec<Kind> = Kind::TYPES.into_iter().filter(|kind| *kind != Kind::Use).collect();
        let found = self.find(&target, &types);
        if kind == Kind::Use && !old.text.starts_with("taskd::") {
            let same = self.new.entries.get(&(path.to_owned(), Kind::Use)).is_some_and(|new| new == old);
            if !same {
                self.report(path, format!("no longer is `{}`; export that again", old.text));
            }
            return;
        }
        let Some((new_kind, new)) = found.or_else(|| self.find(&target, &[Kind::Variant])) else {
            if !self.is_gone(path) {
                self.report(path, "is gone; keep the old name as an alias, with `pub use`");
            }
            self.gone.insert(path);
            return;
        };
        match kind {
            Kind::Use => {
                if self.names.resolve(&old.text) != target && !self.is_gone(&old.text) {
                    self.report(path, format!("is no longer the same as `{}`", old.text));
                }
            }
            Kind::Type => {
                let (params, text) = split_params(&old.text);
                let text = self.names.text(text);
                let same = match new_kind {
                    Kind::Type => (params, text.as_str()) == split_params(&new.text),
                    _ => text == format!("{target}{params}"),
                };
                if !same {
                    self.report(path, format!("stood for `{}` and no longer does", old.text));
                }
            }
            _ if kind != new_kind => {
                self.report(path, format!("was {} and is {}; keep it as it was", a(kind), a(new_kind)));
            }
            _ => {
                let (_, form) = split_params(&old.text);
                // Neither constructors nor variants can be imported through it.
                let needs_use = kind == Kind::Enum || form == UNIT || form.starts_with('(');
                if needs_use && self.names.is_type_alias(path) {
                    let what = "is a type alias now, which leads to no variant and no constructor; write `pub use … as …`";
                    self.report(path, what);
                }
                self.form(path, kind, &old.text, &new.text);
                self.bounds(path, old, new);
                self.owners.insert(target, (path, kind, old));
            }
        }
    }

    /// Compares what programs can do with a type, apart from its members.
    fn form(&mut self, path: &str, kind: Kind, old: &str, new: &str) {
        let ((old_params, old), (new_params, new)) = (split_params(old), split_params(new));
        if old_params != new_params {
            self.report(path, format!("had the parameters `{old_params}` and has `{new_params}`"));
        }
        let open = [EACH_FIELD, ON_BASE, PUBLIC];
        match kind {
            Kind::Struct | Kind::Variant => {
                let old = self.names.text(old);
                let is_tuple = old.starts_with('(');
                if (is_tuple || old == UNIT || kind == Kind::Variant && old.is_empty()) && old != new {
                    let was = if old.is_empty() { UNIT } else { &old };
                    self.report(path, format!("was `{was}`, and programs write and match it so; keep that"));
                } else if [EACH_FIELD, ON_BASE].contains(&old.as_str()) && !open.contains(&new) {
                    let why = "can no longer be built by naming its fields: one is private, or it is `non_exhaustive`";
                    self.report(path, format!("{why}; make all of them public"));
                }
            }
            Kind::Enum if old != GROWS && new == GROWS => {
                self.report(path, "is `non_exhaustive` now, and programs match all variants; take that back");
            }
            Kind::Trait => {
                let old = self.names.text(old);
                let (old, new) = (Traits::read(&old), Traits::read(new));
                if old.dyn_ && !new.dyn_ {
                    self.report(
                        path,
                        "can no longer be used as `dyn`; give the new items `where Self: Sized`",
                    );
                }
                if !old.closed && new.closed {
                    self.report(path, "can no longer be implemented by programs; open it again");
                }
                for lost in old.above.difference(&new.above) {
                    self.report(path, format!("no longer brings `{lost}`"));
                }
                for asked in new.above.difference(&old.above).filter(|_| !old.closed) {
                    self.report(path, format!("asks who implements it for `{asked}`; take that back"));
                }
            }
            _ => {}
        }
    }

    fn bounds(&mut self, path: &str, old: &Detail, new: &Detail) {
        let old: BTreeSet<String> = old.bounds.iter().map(|bound| self.names.text(bound)).collect();
        let loose = |bound: &&String| bound.contains(": ?");
        // `#[serde(default)]` adds this bound. For a type without parameters, it compiles only if it always holds.
        let is_proven = |bound: &str| {
            bound.strip_suffix(": Default").is_some_and(|it| {
                it.contains("::") && !it.contains('<') && path.starts_with(&format!("{it} as "))
            })
        };
        let asked = new.bounds.difference(&old).filter(|bound| !loose(bound) && !is_proven(bound));
        for bound in asked.chain(old.difference(&new.bounds).filter(loose)) {
            let bound = bound.replace(": ?", ": ");
            self.report(path, format!("asks for `{bound}` now; take that back, or put it on a new item"));
        }
    }

    fn item(&mut self, (path, kind, old): Entry<'a>) {
        let mut mentioned =
            paths(path).chain(paths(&old.text)).chain(old.bounds.iter().flat_map(|one| paths(one)));
        if mentioned.any(|path| self.is_gone(path)) {
            return;
        }
        let target = self.names.text(path);
        let kinds: &[Kind] = match kind {
            Kind::Required | Kind::Provided => &[Kind::Required, Kind::Provided],
            _ => &[kind],
        };
        let Some((new_kind, new)) = self.find(&target, kinds) else {
            match (kind, path.split_once(" as ")) {
                // What the face no longer names is missing elsewhere, if at all.
                (Kind::Extern, _) => {}
                (Kind::Impl, Some((this, name))) => {
                    self.report(this, format!("no longer implements `{name}`; implement it again"));
                }
                (Kind::Variant | Kind::Field, _) => self.report(path, "is gone; put it back"),
                _ => self.report(path, "is gone; keep the old name as an alias"),
            }
            return;
        };
        let text = self.names.text(&old.text);
        match kind {
            Kind::Extern => {
                if old != new {
                    let what =
                        "and programs bring their own, whose types have to fit; stay with the old version";
                    self.report(path, format!("was version {} and is {}, {what}", old.text, new.text));
                }
                return;
            }
            Kind::Variant => {
                self.form(path, kind, &old.text, &new.text);
                self.owners.insert(target, (path, kind, old));
                return;
            }
            _ => {}
        }
        // What can be called in a constant can be called elsewhere too.
        if text != new.text && text != new.text.replacen("const fn", "fn", 1) {
            self.report(
                path,
                format!("was `{}` and is `{}`; keep it, and add a new item", old.text, new.text),
            );
            return;
        }
        let open =
            target.rsplit_once("::").and_then(|(owner, _)| self.owners.get(owner)).is_some_and(is_open);
        if kind == Kind::Provided && new_kind == Kind::Required && open {
            self.report(path, "has no default any more; give it one");
        }
        self.bounds(path, old, new);
        let written = matches!(kind, Kind::Required | Kind::Provided) && open;
        let old_bounds: BTreeSet<String> = old.bounds.iter().map(|bound| self.names.text(bound)).collect();
        if written && !old_bounds.is_subset(&new.bounds) {
            self.report(path, "promises who implements it less about its parameters; put the bounds back");
        }
    }

    /// Reports new parts of old types that programs have to know of.
    fn additions(&mut self) {
        for (path, kind) in self.new.entries.keys() {
            let Some((owner, name)) = path.rsplit_once("::") else { continue };
            let Some((old_path, _, old)) = self.owners.get(owner) else { continue };
            if self.met.contains(&(path.clone(), *kind)) {
                continue;
            }
            let (_, form) = split_params(&old.text);
            let what = match kind {
                Kind::Variant if form != GROWS && !old_path.starts_with(UNNAMED) => {
                    "is new, and programs match all variants; say it in a new field or a new type"
                }
                Kind::Field if form == EACH_FIELD => {
                    "is new, and programs build this by naming every field; put it where they need not"
                }
                Kind::Required if !Traits::read(form).closed => {
                    "is new, and programs implement this trait; give it a default"
                }
                _ => continue,
            };
            let path = format!("{old_path}::{name}");
            self.report(&path, what);
        }
    }
}

fn is_open((_, kind, detail): &Entry<'_>) -> bool {
    *kind == Kind::Trait && !Traits::read(split_params(&detail.text).1).closed
}

/// The detail of a trait's entry.
#[derive(Debug)]
struct Traits<'a> {
    closed: bool,
    dyn_: bool,
    above: BTreeSet<&'a str>,
}

impl<'a> Traits<'a> {
    fn read(text: &'a str) -> Self {
        let (words, above) = text.split_once(": ").unwrap_or((text, ""));
        Self {
            closed: words.split(' ').any(|word| word == CLOSED),
            dyn_: words.split(' ').any(|word| word == DYN),
            above: above.split(" + ").filter(|name| !name.is_empty()).collect(),
        }
    }
}

fn a(kind: Kind) -> String {
    match kind {
        Kind::Module => "a module".to_owned(),
        Kind::Type => "a type alias for another kind of type".to_owned(),
        Kind::Enum => "an enum".to_owned(),
        kind => format!("a {kind}"),
    }
}
