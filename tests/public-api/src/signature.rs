//! Types and signatures in one normal form: every type by the path that programs use, aliases expanded, parameters by
//! their position. What compiles the same reads the same, whatever the crates below look like.

use std::collections::{BTreeSet, HashMap, VecDeque};

use rustdoc_types::{
    AssocItemConstraintKind, Constant, Function, FunctionSignature, GenericArg, GenericArgs, GenericBound,
    GenericParamDef, GenericParamDefKind, Generics, ItemEnum, Path, Term, TraitBoundModifier, Type,
    TypeAlias, WherePredicate,
};

use crate::documents::{Documents, Found, Key};

/// Stands for the path of a type that signatures name and programs cannot.
pub(crate) const UNNAMED: &str = "unnamed";

/// Containers that can be handed in without the type that they are for.
const MAY_BE_EMPTY: [&str; 7] = ["Option", "Vec", "VecDeque", "BTreeMap", "BTreeSet", "HashMap", "HashSet"];

/// Types and traits of the standard library whose last name says which they are.
const WELL_KNOWN: [&str; 35] = [
    "Arc",
    "BTreeMap",
    "BTreeSet",
    "Box",
    "Clone",
    "Copy",
    "Debug",
    "Default",
    "Display",
    "Duration",
    "Eq",
    "Fn",
    "FnMut",
    "FnOnce",
    "From",
    "Future",
    "Hash",
    "HashMap",
    "HashSet",
    "Into",
    "IntoIterator",
    "Iterator",
    "Option",
    "Ord",
    "PartialEq",
    "PartialOrd",
    "PathBuf",
    "RefUnwindSafe",
    "Send",
    "Sized",
    "String",
    "Sync",
    "Unpin",
    "UnwindSafe",
    "Vec",
];

/// Writes types, and remembers which it wrote.
#[derive(Debug)]
pub(crate) struct Writer<'a> {
    pub(crate) documents: &'a Documents,
    pub(crate) names: HashMap<Key, String>,
    /// Types without a public path that were met and are still to be listed.
    pub(crate) met: VecDeque<Key>,
    /// Documented types that were written since this was last emptied.
    pub(crate) mentions: Vec<(Key, Role)>,
    /// Role of the text that is being written.
    role: Role,
}

/// The way that a value goes, as the program sees it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Role {
    /// The program gets it.
    #[default]
    Given,
    /// The program has to have it.
    Taken,
    /// The program may hand it in, or an empty list or `None`.
    Optional,
}

impl Role {
    /// Turns the role around, for a callback's arguments.
    const fn turned(self) -> Self {
        match self {
            Self::Given => Self::Taken,
            Self::Taken | Self::Optional => Self::Given,
        }
    }
}

/// The generic parameters at one place, and `Self`.
#[derive(Clone, Debug, Default)]
pub(crate) struct Scope {
    pub(crate) krate: usize,
    /// The type that `Self` is, outside traits.
    pub(crate) this: Option<(Key, String)>,
    names: HashMap<String, String>,
    types: usize,
    lifetimes: usize,
}

impl Scope {
    pub(crate) fn new(krate: usize) -> Self {
        Self { krate, ..Self::default() }
    }

    /// The scope with further parameters, named by their position.
    pub(crate) fn with(&self, params: &[GenericParamDef]) -> Self {
        let mut scope = self.clone();
        for param in params {
            let name = match param.kind {
                GenericParamDefKind::Lifetime { .. } => {
                    scope.lifetimes += 1;
                    format!("'{}", scope.lifetimes - 1)
                }
                // `impl Trait` as an argument is written where it stands.
                GenericParamDefKind::Type { is_synthetic: true, .. } => continue,
                GenericParamDefKind::Type { .. } | GenericParamDefKind::Const { .. } => {
                    scope.types += 1;
                    format!("T{}", scope.types - 1)
                }
            };
            scope.names.insert(param.name.clone(), name);
        }
        scope
    }

    /// The scope for the head of an `impl`, where `impl<'a> Page<'a>` and `impl Page<'_>` are the same.
    pub(crate) fn head(&self) -> Self {
        let mut scope = self.clone();
        scope.names.values_mut().filter(|name| name.starts_with('\'')).for_each(String::clear);
        scope
    }

    /// The parameters as arguments: `<'0, T0>`, or nothing.
    pub(crate) fn params(&self, params: &[GenericParamDef]) -> String {
        let names = params.iter().filter_map(|param| self.names.get(&param.name)).map(String::as_str);
        let names: Vec<&str> = names.filter(|name| !name.is_empty()).collect();
        if names.is_empty() { String::new() } else { format!("<{}>", names.join(", ")) }
    }

    fn lifetime(&self, name: &str) -> Option<String> {
        let name = self.names.get(name).map_or(name, String::as_str);
        (!name.is_empty() && name != "'_").then(|| name.to_owned())
    }
}

impl<'a> Writer<'a> {
    pub(crate) fn new(documents: &'a Documents, names: HashMap<Key, String>) -> Self {
        Self { documents, names, met: VecDeque::new(), mentions: Vec::new(), role: Role::default() }
    }

    /// The path that programs use, or a made-up one for a type that they can only be handed.
    pub(crate) fn name(&mut self, key: Key) -> String {
        if let Some(name) = self.names.get(&key) {
            return name.clone();
        }
        let last = self.documents.item(key).and_then(|item| item.name.as_deref()).unwrap_or("_");
        let taken = |name: &String| self.names.values().any(|other| other == name);
        let mut name = format!("{UNNAMED}::{last}");
        let mut number = 1;
        while taken(&name) {
            number += 1;
            name = format!("{UNNAMED}::{last}{number}");
        }
        self.names.insert(key, name.clone());
        self.met.push_back(key);
        name
    }

    /// Takes back the names of the types that were met last, but for the first `keep`.
    pub(crate) fn forget(&mut self, keep: usize) {
        for key in self.met.drain(keep..) {
            self.names.remove(&key);
        }
    }

    /// Writes a type as programs would.
    pub(crate) fn type_(&mut self, scope: &Scope, type_: &Type) -> String {
        match type_ {
            Type::ResolvedPath(path) => self.path(scope, path),
            Type::DynTrait(object) => {
                let mut parts: Vec<String> = object
                    .traits
                    .iter()
                    .map(|one| self.path(&scope.with(&one.generic_params), &one.trait_))
                    .collect();
                parts.extend(object.lifetime.as_deref().and_then(|name| scope.lifetime(name)));
                parts.sort();
                format!("dyn {}", parts.join(" + "))
            }
            Type::Generic(name) => match (&scope.this, name.as_str()) {
                (Some((key, this)), "Self") => {
                    self.mentions.push((*key, self.role));
                    this.clone()
                }
                _ => scope.names.get(name).unwrap_or(name).clone(),
            },
            Type::Primitive(name) if name == "never" => "!".to_owned(),
            Type::Primitive(name) => name.clone(),
            Type::FunctionPointer(pointer) => {
                let scope = scope.with(&pointer.generic_params);
                format!("fn{}", self.callable(&scope, &pointer.sig))
            }
            Type::Tuple(types) => format!("({})", self.types(scope, types)),
            Type::Slice(type_) => format!("[{}]", self.optional(|writer| writer.type_(scope, type_))),
            Type::Array { type_, len } => format!("[{}; {len}]", self.type_(scope, type_)),
            Type::Pat { type_, .. } => self.type_(scope, type_),
            Type::ImplTrait(bounds) => format!("impl {}", self.bounds(scope, bounds).join(" + ")),
            Type::Infer => "_".to_owned(),
            Type::RawPointer { is_mutable, type_ } => {
                format!("*{} {}", if *is_mutable { "mut" } else { "const" }, self.type_(scope, type_))
            }
            Type::BorrowedRef { lifetime, is_mutable, type_ } => {
                let lifetime = lifetime.as_deref().and_then(|name| scope.lifetime(name));
                let lifetime = lifetime.map(|name| format!("{name} ")).unwrap_or_default();
                format!("&{lifetime}{}{}", if *is_mutable { "mut " } else { "" }, self.type_(scope, type_))
            }
            Type::QualifiedPath { name, args, self_type, trait_ } => {
                let this = self.type_(scope, self_type);
                let args = self.args(scope, args.as_deref());
                match trait_ {
                    Some(trait_) => format!("<{this} as {}>::{name}{args}", self.path(scope, trait_)),
                    None => format!("{this}::{name}{args}"),
                }
            }
        }
    }

    fn types(&mut self, scope: &Scope, types: &[Type]) -> String {
        types.iter().map(|one| self.type_(scope, one)).collect::<Vec<_>>().join(", ")
    }

    /// Writes a type or a trait with its arguments.
    pub(crate) fn path(&mut self, scope: &Scope, path: &Path) -> String {
        let documents = self.documents;
        let name = match documents.find(scope.krate, path.id) {
            Some(Found::Ours(key)) => {
                if let Some(ItemEnum::TypeAlias(alias)) = documents.item(key).map(|item| &item.inner) {
                    return self.expand(scope, path, key, alias);
                }
                self.mentions.push((key, self.role));
                self.name(key)
            }
            Some(Found::Foreign(path)) => foreign(path),
            None => path.path.clone(),
        };
        let last = name.rsplit("::").next().unwrap_or_default();
        let args = path.args.as_deref();
        let args = if MAY_BE_EMPTY.contains(&last) {
            self.optional(|writer| writer.args(scope, args))
        } else {
            self.args(scope, args)
        };
        format!("{name}{args}")
    }

    /// Writes the content of a container that may be empty when it is handed in.
    fn optional(&mut self, write: impl FnOnce(&mut Self) -> String) -> String {
        let role = self.role;
        if role == Role::Taken {
            self.role = Role::Optional;
        }
        let text = write(self);
        self.role = role;
        text
    }

    /// Writes arguments, which go the other way.
    fn turned(&mut self, write: impl FnOnce(&mut Self) -> String) -> String {
        let role = self.role;
        self.role = role.turned();
        let text = write(self);
        self.role = role;
        text
    }

    /// Writes what a type alias stands for: programs cannot tell the difference.
    fn expand(&mut self, scope: &Scope, path: &Path, key: Key, alias: &TypeAlias) -> String {
        let (mut lifetimes, mut others) = (VecDeque::new(), VecDeque::new());
        if let Some(GenericArgs::AngleBracketed { args, .. }) = path.args.as_deref() {
            for arg in args {
                match arg {
                    GenericArg::Lifetime(name) => {
                        lifetimes.push_back(scope.lifetime(name).unwrap_or_default());
                    }
                    other => others.push_back(self.arg(scope, other)),
                }
            }
        }
        let mut inner = Scope::new(key.krate);
        for param in &alias.generics.params {
            let given = match &param.kind {
                GenericParamDefKind::Lifetime { .. } => lifetimes.pop_front().unwrap_or_default(),
                GenericParamDefKind::Type { default, .. } => match (others.pop_front(), default) {
                    (Some(given), _) => given,
                    (None, Some(default)) => self.type_(&inner, default),
                    (None, None) => "_".to_owned(),
                },
                GenericParamDefKind::Const { default, .. } => {
                    others.pop_front().or_else(|| default.clone()).unwrap_or_else(|| "_".to_owned())
                }
            };
            inner.names.insert(param.name.clone(), given);
        }
        self.type_(&inner, &alias.type_)
    }

    fn args(&mut self, scope: &Scope, args: Option<&GenericArgs>) -> String {
        match args {
            None => String::new(),
            Some(GenericArgs::AngleBracketed { args, constraints }) => {
                let elided = |arg: &GenericArg| matches!(arg, GenericArg::Lifetime(name) if scope.lifetime(name).is_none());
                let mut parts: Vec<String> =
                    args.iter().filter(|arg| !elided(arg)).map(|arg| self.arg(scope, arg)).collect();
                for constraint in constraints {
                    let name = format!("{}{}", constraint.name, self.args(scope, constraint.args.as_deref()));
                    parts.push(match &constraint.binding {
                        AssocItemConstraintKind::Equality(term) => {
                            format!("{name} = {}", self.term(scope, term))
                        }
                        AssocItemConstraintKind::Constraint(bounds) => {
                            format!("{name}: {}", self.bounds(scope, bounds).join(" + "))
                        }
                    });
                }
                if parts.is_empty() { String::new() } else { format!("<{}>", parts.join(", ")) }
            }
            Some(GenericArgs::Parenthesized { inputs, output }) => {
                let inputs = self.turned(|writer| writer.types(scope, inputs));
                format!("({inputs}){}", self.output(scope, output.as_ref()))
            }
            Some(GenericArgs::ReturnTypeNotation) => "(..)".to_owned(),
        }
    }

    fn arg(&mut self, scope: &Scope, arg: &GenericArg) -> String {
        match arg {
            GenericArg::Lifetime(name) => scope.lifetime(name).unwrap_or_else(|| "'_".to_owned()),
            GenericArg::Type(type_) => self.type_(scope, type_),
            GenericArg::Const(constant) => value(constant),
            GenericArg::Infer => "_".to_owned(),
        }
    }

    fn term(&mut self, scope: &Scope, term: &Term) -> String {
        match term {
            Term::Type(type_) => self.type_(scope, type_),
            Term::Constant(constant) => value(constant),
        }
    }

    fn output(&mut self, scope: &Scope, output: Option<&Type>) -> String {
        output.map_or_else(String::new, |output| format!(" -> {}", self.type_(scope, output)))
    }

    fn callable(&mut self, scope: &Scope, signature: &FunctionSignature) -> String {
        let inputs = self.turned(|writer| {
            let inputs = signature.inputs.iter().map(|(name, type_)| writer.input(scope, name, type_));
            inputs.collect::<Vec<_>>().join(", ")
        });
        format!("({inputs}){}", self.output(scope, signature.output.as_ref()))
    }

    fn input(&mut self, scope: &Scope, name: &str, type_: &Type) -> String {
        if name != "self" {
            return self.type_(scope, type_);
        }
        // The receiver as it is written, and nobody has to build it for the call.
        let before = self.mentions.len();
        let text = self.type_(&Scope { this: None, ..scope.clone() }, type_);
        self.mentions.truncate(before);
        match text.strip_suffix("Self") {
            Some(prefix) if prefix.chars().all(|c| "&mut ".contains(c)) => format!("{prefix}self"),
            _ => format!("self: {text}"),
        }
    }

    /// Writes a function's signature, and the bounds on its parameters. The mentions are those of the signature alone.
    pub(crate) fn function(&mut self, scope: &Scope, function: &Function) -> (String, BTreeSet<String>) {
        let scope = scope.with(&function.generics.params);
        let bounds = self.generics(&scope, &function.generics);
        self.mentions.clear();
        let header = &function.header;
        let words = [(header.is_const, "const "), (header.is_async, "async "), (header.is_unsafe, "unsafe ")];
        let words: String = words.into_iter().filter(|(is, _)| *is).map(|(_, word)| word).collect();
        (format!("{words}fn{}", self.callable(&scope, &function.sig)), bounds)
    }

    /// Writes every bound on generic parameters by itself. `scope` has the parameters already.
    pub(crate) fn generics(&mut self, scope: &Scope, generics: &Generics) -> BTreeSet<String> {
        let mut found = BTreeSet::new();
        let mut add = |subject: &str, bounds: Vec<String>| {
            found.extend(bounds.into_iter().map(|bound| format!("{subject}: {bound}")));
        };
        for param in &generics.params {
            let name = scope.names.get(&param.name).unwrap_or(&param.name);
            match &param.kind {
                GenericParamDefKind::Lifetime { outlives } => {
                    add(name, outlives.iter().filter_map(|other| scope.lifetime(other)).collect());
                }
                GenericParamDefKind::Type { is_synthetic: true, .. } => {}
                GenericParamDefKind::Type { bounds, .. } => add(name, self.bounds(scope, bounds)),
                GenericParamDefKind::Const { type_, .. } => add(name, vec![self.type_(scope, type_)]),
            }
        }
        for predicate in &generics.where_predicates {
            match predicate {
                WherePredicate::BoundPredicate { type_, bounds, generic_params } => {
                    let scope = scope.with(generic_params);
                    let subject = self.type_(&scope, type_);
                    add(&subject, self.bounds(&scope, bounds));
                }
                WherePredicate::LifetimePredicate { lifetime, outlives } => {
                    let subject = scope.lifetime(lifetime).unwrap_or_default();
                    add(&subject, outlives.iter().filter_map(|other| scope.lifetime(other)).collect());
                }
                WherePredicate::EqPredicate { lhs, rhs } => {
                    let subject = self.type_(scope, lhs);
                    add(&subject, vec![format!("= {}", self.term(scope, rhs))]);
                }
            }
        }
        found
    }

    /// Writes bounds in alphabetic order, since their own means nothing.
    pub(crate) fn bounds(&mut self, scope: &Scope, bounds: &[GenericBound]) -> Vec<String> {
        let mut texts: Vec<String> = bounds
            .iter()
            .filter_map(|bound| match bound {
                GenericBound::TraitBound { trait_, generic_params, modifier } => {
                    let text = self.path(&scope.with(generic_params), trait_);
                    let maybe = matches!(modifier, TraitBoundModifier::Maybe);
                    Some(if maybe { format!("?{text}") } else { text })
                }
                GenericBound::Outlives(name) => scope.lifetime(name),
                GenericBound::Use(_) => None,
            })
            .collect();
        texts.sort();
        texts
    }
}

fn value(constant: &Constant) -> String {
    constant.value.as_ref().unwrap_or(&constant.expr).clone()
}

/// Writes a type of another crate by the path of its definition, which is all that rustdoc knows of it.
fn foreign(path: &[String]) -> String {
    let [krate, rest @ ..] = path else { return String::new() };
    if !["core", "alloc", "std"].contains(&krate.as_str()) {
        return path.join("::");
    }
    // One crate for whoever uses them, and what everybody knows by its last name goes by that.
    let rest = rest.join("::");
    let known = rest.rsplit("::").next().filter(|last| WELL_KNOWN.contains(last));
    let known = if rest == "result::Result" { Some("Result") } else { known };
    known.map_or_else(|| format!("std::{rest}"), str::to_owned)
}
