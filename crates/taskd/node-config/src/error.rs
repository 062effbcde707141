//! Configuration errors, each with the key, the source of its value and a hint.

use std::fmt;

/// Upper bound on a printed message, in bytes. Messages quote values of any length.
const MESSAGE_BYTES_MAX: usize = 1_000;

/// An invalid value in the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Full name of the setting, such as `node.listen`.
    pub key: String,
    /// Where the value was set: a file and line, an environment variable or a flag. Empty if the value is missing.
    pub origin: String,
    /// Description of the problem and how to fix it.
    pub message: String,
}

impl Problem {
    /// Creates a problem for the setting `key`, with an empty `origin`.
    pub fn at(key: &str, message: impl Into<String>) -> Self {
        Self { key: key.to_owned(), origin: String::new(), message: message.into() }
    }
}

impl fmt::Display for Problem {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}", self.key)?;
        if !self.origin.is_empty() {
            write!(f, " ({})", self.origin)?;
        }
        write!(f, ": {}", text::excerpt(&self.message, MESSAGE_BYTES_MAX))
    }
}

/// An invalid configuration, with every problem found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError(pub Vec<Problem>);

impl std::error::Error for ConfigError {}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_slice() {
            [problem] => write!(f, "invalid configuration: {problem}"),
            problems => {
                f.write_str("invalid configuration:")?;
                problems.iter().try_for_each(|problem| write!(f, "\n  {problem}"))
            }
        }
    }
}
