//! Validation and splitting of znode paths.

/// Returns whether a znode can have this path.
///
/// Follows ZooKeeper, which checks UTF-16 units. Control characters, private-use characters, specials and everything
/// outside the basic multilingual plane are invalid. `/` is valid, the empty path is not.
#[must_use]
pub fn is_valid(path: &str) -> bool {
    let Some(names) = path.strip_prefix('/') else { return false };
    names.is_empty() || names.split('/').all(is_name)
}

fn is_name(name: &str) -> bool {
    !matches!(name, "" | "." | "..") && name.chars().all(is_allowed)
}

/// Returns whether a name can contain `c`. Characters outside the basic multilingual plane are rejected, because ZooKeeper sees
/// them as surrogates.
const fn is_allowed(c: char) -> bool {
    !matches!(c, '\0'..='\u{1f}' | '\u{7f}'..='\u{9f}' | '\u{e000}'..='\u{f8ff}' | '\u{fff0}'..)
}

/// Returns whether the path belongs to a znode that clients cannot delete, such as `/zookeeper`.
pub(super) fn is_special(path: &str) -> bool {
    matches!(path, "/" | "/zookeeper" | "/zookeeper/quota" | "/zookeeper/config")
}

/// Returns whether the path is one of the two znodes that define a quota.
pub(super) fn is_quota(path: &str) -> bool {
    path.starts_with("/zookeeper/quota/") && matches!(name(path), "zookeeper_limits" | "zookeeper_stats")
}

/// Splits a path at its last slash, into the path of the parent and the name. `None` for paths that ZooKeeper rejects before it
/// looks up the parent.
pub(super) fn split(path: &str) -> Option<(&str, &str)> {
    if path.contains('\0') {
        return None;
    }
    path.rsplit_once('/')
}

/// Returns the name of a znode: the part of its path after the last slash.
pub(super) fn name(path: &str) -> &str {
    path.rsplit_once('/').map_or(path, |(_, name)| name)
}

/// Returns the path of the parent, as used for watches: `/` for children of the root.
pub(super) fn parent(path: &str) -> &str {
    match path.rsplit_once('/') {
        None | Some(("", _)) => "/",
        Some((parent, _)) => parent,
    }
}

/// Returns the length in UTF-16 units, in which ZooKeeper counts the size of paths.
pub(super) fn units(path: &str) -> i64 {
    let units = if path.is_ascii() { path.len() } else { path.encode_utf16().count() };
    i64::try_from(units).unwrap_or(i64::MAX)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn paths_are_validated_like_in_zookeepers_path_utils() {
        let valid = [
            "/",
            "/a",
            "/a/b",
            "/a.b",
            "/...",
            "/.a",
            "/a..",
            "/ ",
            "/é",
            "/\u{a0}",
            "/\u{d7ff}",
            "/\u{f900}",
            "/\u{ffef}",
        ];
        for path in valid {
            assert!(is_valid(path), "{path:?}");
        }
        let invalid = [
            "",
            "a",
            "a/b",
            "//",
            "/a/",
            "//a",
            "/a//b",
            "/.",
            "/..",
            "/a/./b",
            "/a/../b",
            "/a/.",
            "/a/..",
            "/\0",
            "/a\0b",
            "/\u{1}",
            "/\u{1f}",
            "/\u{7f}",
            "/\u{9f}",
            "/\u{e000}",
            "/\u{f8ff}",
            "/\u{fff0}",
            "/\u{fffd}",
            "/\u{ffff}",
            "/😀",
        ];
        for path in invalid {
            assert!(!is_valid(path), "{path:?}");
        }
    }

    #[test]
    fn a_path_is_split_at_its_last_slash() {
        assert_eq!(split("/a/b"), Some(("/a", "b")));
        assert_eq!(split("/a"), Some(("", "a")));
        assert_eq!(split("//"), Some(("/", "")));
        assert_eq!(split("a"), None);
        assert_eq!(split("/a\0/b"), None);
        assert_eq!(parent("/a"), "/");
        assert_eq!(parent("/a/b"), "/a");
    }
}
