//! Public API that no release has: every entry must be accepted deliberately, and every new type must be able to grow.

use std::collections::{BTreeSet, HashSet};

use crate::compare::{Break, Compared};
use crate::entry::{EACH_FIELD, Face, GROWS, Kind, ON_BASE, PUBLIC, UNIT, split_params};
use crate::signature::UNNAMED;

/// Returns the entries of `current` that are in none of the releases. A new path to a released item is an addition too.
pub(crate) fn find(current: &Face, releases: &[(Face, Compared)]) -> Face {
    let released_paths: HashSet<&str> = releases
        .iter()
        .flat_map(|(face, _)| face.entries.keys())
        .filter(|(_, kind)| kind.is_type())
        .map(|(path, _)| path.as_str())
        .collect();
    let mut additions = current.clone();
    additions.entries.retain(|key @ (path, kind), _| {
        if kind.is_type() && !path.starts_with(UNNAMED) {
            !released_paths.contains(path.as_str())
        } else {
            !releases.iter().any(|(_, compared)| compared.matched.contains(key))
        }
    });
    additions
}

/// Reports new types that could not gain a variant or a field without breaking programs. Types without a public path are exempt,
/// because programs can neither construct nor match them.
pub(crate) fn exhaustive(current: &Face, releases: &[(Face, Compared)]) -> Vec<Break> {
    let is_new = |path: &String| {
        !path.starts_with(UNNAMED) && !releases.iter().any(|(_, compared)| compared.named.contains(path))
    };
    let new = current.entries.iter().filter(|((path, _), _)| is_new(path));
    new.filter_map(|((path, kind), detail)| {
        let (_, form) = split_params(&detail.text);
        let what = match kind {
            Kind::Enum if form != GROWS => "is a new exhaustive enum; mark it `#[non_exhaustive]`",
            Kind::Struct if [EACH_FIELD, ON_BASE, PUBLIC, UNIT].contains(&form) || form.starts_with('(') => {
                "is a new struct without private fields; mark it `#[non_exhaustive]`"
            }
            _ => return None,
        };
        Some(Break { path: path.clone(), what: what.to_owned() })
    })
    .collect()
}

/// Returns the lines that differ between the accepted and the actual additions, prefixed with `-` and `+`.
pub(crate) fn diff(accepted: &Face, actual: &Face) -> Vec<String> {
    let lines = |face: &Face| face.to_string().lines().map(str::to_owned).collect::<BTreeSet<_>>();
    let (accepted, actual) = (lines(accepted), lines(actual));
    let removed = accepted.difference(&actual).map(|line| format!("- {line}"));
    removed.chain(actual.difference(&accepted).map(|line| format!("+ {line}"))).collect()
}
