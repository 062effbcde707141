//! Patterns for names.

/// Returns true if `pattern` is `name`, or a prefix of it followed by `*`.
pub fn matches_pattern(pattern: &str, name: &str) -> bool {
    pattern.strip_suffix('*').map_or(name == pattern, |prefix| name.starts_with(prefix))
}
