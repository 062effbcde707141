//! Errors of a configuration, each with the key, the source of its value and a remedy.

use std::fmt;

/// Upper bound on a printed message, in bytes. Messages quote values of any length.
const MESSAGE_BYTES_MAX: usize = 1_000;

/// An invalid value in the configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// Full name of the setting, such as `node.listen`.
    pub key: String,
    /// Place where the value was set: file and line, environment variable or flag. Empty if the value is missing.
    pub origin: String,
    /// Description of the problem, and how to solve it.
    pub message: String,
}

impl Problem {
    /// Creates a problem with the setting `key`, whose `origin` is still empty.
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

/// Error for a configuration that cannot be used, with every problem found.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ConfigError(pub Vec<Problem>);

impl std::error::Error for ConfigError {}

impl fmt::Display for ConfigError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.0.as_slice() {
            [problem] => write!(f, "the configuration cannot be used: {problem}"),
            problems => {
                f.write_str("the configuration cannot be used:")?;
                problems.iter().try_for_each(|problem| write!(f, "\n  {problem}"))
            }
        }
    }
}
