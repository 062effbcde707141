//! Expansion of `~` at the beginning of a path that no shell has expanded: in a file, in the environment, or after `--flag=`.

use std::path::{Path, PathBuf};

use thiserror::Error;

/// Error for a `~` that cannot be expanded.
#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("cannot expand ~ in {}: use an absolute path", .0.display())]
pub struct NoHome(PathBuf);

/// Replaces `~` at the beginning of `path` by the user's `home` directory. A path that exists already is returned unchanged,
/// because earlier releases created directories with the literal name `~`.
///
/// # Errors
/// Fails if `home` is missing, or if the path names another user's home directory (`~name/…`).
pub fn from_home(path: &Path, home: Option<&Path>) -> Result<PathBuf, NoHome> {
    let mut parts = path.components();
    let first = parts.next().and_then(|part| part.as_os_str().to_str());
    match first {
        Some("~") if !path.exists() => {
            let home = home.filter(|home| home.is_absolute());
            home.map(|home| home.join(parts.as_path())).ok_or_else(|| NoHome(path.to_owned()))
        }
        Some(other)
            if other != "~" && other.starts_with('~') && !path.exists() && path != Path::new(other) =>
        {
            Err(NoHome(path.to_owned()))
        }
        _ => Ok(path.to_owned()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_ones_own_home_is_known() {
        let home = Some(Path::new("/home/u"));
        let found = |path: &str, home| from_home(Path::new(path), home).ok();
        let rows = [
            ("~/taskd", home, Some("/home/u/taskd")),
            ("~", home, Some("/home/u/")),
            ("/~/taskd", home, Some("/~/taskd")),
            ("data/~", home, Some("data/~")),
            // Editors use such names for backup files.
            ("~tasks.jsonl", home, Some("~tasks.jsonl")),
            ("~", None, None),
            ("~/taskd", Some(Path::new("home")), None),
            ("~root/taskd", home, None),
        ];
        for (path, home, expected) in rows {
            assert_eq!(found(path, home), expected.map(PathBuf::from), "{path}");
        }
    }
}
