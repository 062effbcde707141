//! Translates the paths of an old face into those of a new one.

use std::collections::HashMap;

use crate::entry::{Face, Kind, paths, replace_paths, split_params};
use crate::signature::UNNAMED;

/// Old paths and the new ones they lead to.
#[derive(Debug, Default)]
pub(crate) struct Names {
    aliases: HashMap<String, Alias>,
    /// Types that programs cannot name, and that may have another name now. Those in the same places are taken for the same.
    unnamed: HashMap<String, String>,
}

#[derive(Debug)]
struct Alias {
    target: String,
    is_type: bool,
}

impl Names {
    pub(crate) fn new(old: &Face, new: &Face) -> Self {
        let aliases = new.entries.iter().filter_map(|((path, kind), detail)| {
            let (params, text) = split_params(&detail.text);
            let target = match kind {
                Kind::Use => text,
                // An alias for the type with the same parameters is another name for it.
                Kind::Type => text.strip_suffix(params)?,
                _ => return None,
            };
            let ours = new.entries.range((target.to_owned(), Kind::Extern)..).next();
            ours.filter(|((path, kind), _)| path == target && kind.is_type())?;
            Some((path.clone(), Alias { target: target.to_owned(), is_type: *kind == Kind::Type }))
        });
        let mut names = Self { aliases: aliases.collect(), unnamed: HashMap::new() };
        loop {
            let before = names.unnamed.len();
            for ((path, kind), detail) in &old.entries {
                let found = new.entries.get(&(names.text(path), *kind));
                if let Some(found) = found.filter(|_| detail.text.contains(UNNAMED)) {
                    names.pair(&detail.text, &found.text);
                }
            }
            if names.unnamed.len() == before {
                return names;
            }
        }
    }

    /// Pairs the paths of two texts that should mean the same, one by one.
    fn pair(&mut self, old: &str, new: &str) {
        if paths(old).count() != paths(new).count() {
            return;
        }
        for (old, new) in paths(old).zip(paths(new)) {
            if old.starts_with(UNNAMED) && !self.unnamed.contains_key(old) {
                self.unnamed.insert(old.to_owned(), new.to_owned());
            }
        }
    }

    /// The new path of an old one.
    pub(crate) fn resolve(&self, path: &str) -> String {
        let ends = |path: &str| -> Vec<usize> {
            path.match_indices("::").map(|(at, _)| at).chain([path.len()]).collect()
        };
        let unnamed = ends(path).into_iter().find_map(|end| Some((self.unnamed.get(&path[..end])?, end)));
        let mut path = unnamed.map_or_else(|| path.to_owned(), |(new, end)| format!("{new}{}", &path[end..]));
        // Modules can be aliases too, so that one may lead to another. What they lead to is never an alias itself.
        while let Some((alias, end)) =
            ends(&path).into_iter().find_map(|end| Some((self.aliases.get(&path[..end])?, end)))
        {
            path = format!("{}{}", alias.target, &path[end..]);
        }
        path
    }

    /// The text with every path as the new face has it.
    pub(crate) fn text(&self, text: &str) -> String {
        replace_paths(text, |path| self.resolve(path))
    }

    /// Returns whether the path itself leads on by a type alias, rather than by `pub use`.
    pub(crate) fn is_type_alias(&self, path: &str) -> bool {
        self.aliases.get(path).is_some_and(|alias| alias.is_type)
    }
}
