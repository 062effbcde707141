//! The list of a library face as text: an item on each line, so that a change of it reads well in a review.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::{self, Display, Formatter};

use anyhow::{Context, Result, bail};

/// The kinds of entries, in the order in which those of one path are listed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    /// A crate outside the workspace whose types the face names; the detail is the part of its version that must not change.
    Extern,
    Module,
    Struct,
    Union,
    Enum,
    Trait,
    /// A type alias, with what it stands for.
    Type,
    /// Another path (`pub use`), with the one that the list uses.
    Use,
    Variant,
    Field,
    /// An item of a trait that every implementation has to write.
    Required,
    /// An item of a trait that has a default.
    Provided,
    Function,
    Const,
    Static,
    Macro,
    /// `TYPE as TRAIT`, with the associated types.
    Impl,
}

impl Kind {
    /// Kinds that share a namespace with types.
    pub(crate) const TYPES: [Self; 7] =
        [Self::Module, Self::Struct, Self::Union, Self::Enum, Self::Trait, Self::Type, Self::Use];

    pub(crate) fn is_type(self) -> bool {
        Self::TYPES.contains(&self)
    }
}

const WORDS: [(Kind, &str); 17] = [
    (Kind::Extern, "extern"),
    (Kind::Module, "mod"),
    (Kind::Struct, "struct"),
    (Kind::Union, "union"),
    (Kind::Enum, "enum"),
    (Kind::Trait, "trait"),
    (Kind::Type, "type"),
    (Kind::Use, "use"),
    (Kind::Variant, "variant"),
    (Kind::Field, "field"),
    (Kind::Required, "required"),
    (Kind::Provided, "provided"),
    (Kind::Function, "fn"),
    (Kind::Const, "const"),
    (Kind::Static, "static"),
    (Kind::Macro, "macro"),
    (Kind::Impl, "impl"),
];

/// Marks a struct or a variant that programs build by naming every field.
pub(crate) const EACH_FIELD: &str = "{}";
/// Marks a struct that programs build on top of another value: `Options { slots: 4, ..Options::new() }`.
pub(crate) const ON_BASE: &str = "{..}";
/// Marks a struct or a variant whose fields are all public, and that programs do not build.
pub(crate) const PUBLIC: &str = "public";
/// Marks a struct without fields, whose name is its value.
pub(crate) const UNIT: &str = "unit";
/// Marks an enum whose matches have to expect further variants.
pub(crate) const GROWS: &str = "grows";
/// Marks a trait that no program implements.
pub(crate) const CLOSED: &str = "closed";
/// Marks a trait that can be used as `dyn Trait`.
pub(crate) const DYN: &str = "dyn";

impl Display for Kind {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let word = WORDS.iter().find(|(kind, _)| kind == self).map_or("", |(_, word)| word);
        f.write_str(word)
    }
}

/// The part of an entry behind its path.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Detail {
    /// The signature, the type or the form.
    pub(crate) text: String,
    /// Bounds on generic parameters, each by itself.
    pub(crate) bounds: BTreeSet<String>,
}

impl Detail {
    pub(crate) fn new(text: impl Into<String>) -> Self {
        Self { text: text.into(), bounds: BTreeSet::new() }
    }
}

impl Display for Detail {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)?;
        if !self.bounds.is_empty() {
            let bounds: Vec<&str> = self.bounds.iter().map(String::as_str).collect();
            write!(f, "{WHERE}{}", bounds.join("; "))?;
        }
        Ok(())
    }
}

/// Every item that a program can name or be handed, by path and kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Face {
    pub(crate) entries: BTreeMap<(String, Kind), Detail>,
}

const WHERE: &str = "  where ";
const AS: &str = " as ";

impl Face {
    pub(crate) fn add(&mut self, kind: Kind, path: impl Into<String>, detail: Detail) {
        self.entries.insert((path.into(), kind), detail);
    }

    /// Reads what [`Display`] wrote. Lines that begin with `#` are comments.
    pub(crate) fn parse(text: &str) -> Result<Self> {
        let mut face = Self::default();
        for (number, line) in text.lines().enumerate() {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            face.parse_line(line).with_context(|| format!("line {}: {line}", number + 1))?;
        }
        Ok(face)
    }

    fn parse_line(&mut self, line: &str) -> Result<()> {
        let (word, rest) = line.split_once(' ').context("a kind and a path are separated by a space")?;
        let Some((kind, _)) = WORDS.iter().find(|(_, known)| *known == word) else {
            bail!("\"{word}\" is no kind of item");
        };
        let (path, detail) = rest.split_once("  ").unwrap_or((rest, ""));
        if *kind == Kind::Impl && !path.contains(AS) {
            for name in detail.split("; ") {
                self.add(Kind::Impl, format!("{path}{AS}{name}"), Detail::default());
            }
            return Ok(());
        }
        // The first space of `  where ` was taken for the separator when there is nothing else.
        let (text, bounds) = match detail.strip_prefix("where ") {
            Some(bounds) => ("", bounds),
            None => detail.split_once(WHERE).unwrap_or((detail, "")),
        };
        let bounds = bounds.split("; ").filter(|bound| !bound.is_empty()).map(str::to_owned).collect();
        self.add(*kind, path, Detail { text: text.to_owned(), bounds });
        Ok(())
    }
}

impl Display for Face {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        // The traits of a type that have nothing more to say share a line.
        let mut plain: BTreeMap<&str, Vec<&str>> = BTreeMap::new();
        for ((path, kind), detail) in &self.entries {
            if let (Kind::Impl, true, Some((this, name))) =
                (kind, *detail == Detail::default(), path.split_once(AS))
            {
                plain.entry(this).or_default().push(name);
            }
        }
        for ((path, kind), detail) in &self.entries {
            if *kind == Kind::Impl && *detail == Detail::default() {
                if let Some((this, names)) =
                    path.split_once(AS).and_then(|(this, _)| plain.remove_entry(this))
                {
                    writeln!(f, "{kind} {this}  {}", names.join("; "))?;
                }
                continue;
            }
            let detail = detail.to_string();
            let gap = if detail.is_empty() || detail.starts_with("  ") { "" } else { "  " };
            writeln!(f, "{kind} {path}{gap}{detail}")?;
        }
        Ok(())
    }
}

/// Finds the paths in a text, such as `taskd::client::Client` in `&taskd::client::Client`.
pub(crate) fn paths(text: &str) -> impl Iterator<Item = &str> {
    text.split(|c: char| !c.is_alphanumeric() && c != '_' && c != ':')
        // That of a bound, `T: Clone`.
        .map(|token| token.trim_end_matches(':'))
        .filter(|token| token.contains("::"))
}

/// Replaces every path in a text.
pub(crate) fn replace_paths(text: &str, mut replace: impl FnMut(&str) -> String) -> String {
    let mut replaced = String::new();
    let mut rest = text;
    for path in paths(text) {
        if let Some((before, after)) = rest.split_once(path) {
            replaced.push_str(before);
            replaced.push_str(&replace(path));
            rest = after;
        }
    }
    replaced + rest
}

/// Splits generic parameters from the rest: `<T0>` and `dyn` of `<T0> dyn`.
pub(crate) fn split_params(text: &str) -> (&str, &str) {
    if !text.starts_with('<') {
        return ("", text);
    }
    let (params, rest) = text.split_at(text.find('>').map_or(text.len(), |at| at + 1));
    (params, rest.trim_start())
}
