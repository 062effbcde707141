//! The `myid` file, which contains a server's ID in its ensemble.

/// Error for a `myid` without a number from 1 to 255.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid server ID {0:?}: expected a number from 1 to 255")]
pub struct InvalidId(pub String);

/// Parses the contents of a `myid` file.
///
/// # Errors
/// The text is not a number from 1 to 255, as is the case for the placeholder file that the package installs.
pub fn parse_id(text: &str) -> Result<u8, InvalidId> {
    let id = text.trim_start_matches('\u{feff}').trim();
    id.parse().ok().filter(|id| *id > 0).ok_or_else(|| InvalidId(id.chars().take(80).collect()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_and_nothing_else() {
        assert_eq!(["3", " 3\r\n", "\u{feff}255\n"].map(parse_id), [Ok(3), Ok(3), Ok(255)]);
        for text in ["", "0", "256", "replace this text", "1 2"] {
            assert_eq!(parse_id(text), Err(InvalidId(text.to_owned())), "{text}");
        }
    }
}
