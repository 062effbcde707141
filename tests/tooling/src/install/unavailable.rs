//! Distinguishes a tool that this machine cannot install from an installation that failed.

use std::fmt;

use anyhow::Result;

/// A tool is missing, and no installation was attempted because it needs root or a missing package manager.
#[derive(Debug)]
pub struct Unavailable(pub(crate) String);

impl fmt::Display for Unavailable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl std::error::Error for Unavailable {}

/// Moves [`Unavailable`], which is a reason to skip tests, into the inner result.
///
/// # Errors
/// The installation failed.
pub fn if_available<T>(installed: Result<T>) -> Result<Result<T, Unavailable>> {
    match installed {
        Ok(tool) => Ok(Ok(tool)),
        Err(error) => error.downcast().map(Err),
    }
}

#[cfg(test)]
mod tests {
    use anyhow::{Context as _, anyhow};

    use super::*;

    #[test]
    fn a_failed_installation_remains_an_error() {
        let missing = Err::<(), _>(Unavailable("no npm".into())).context("failed to install");
        assert_eq!(if_available(missing).unwrap().unwrap_err().to_string(), "no npm");
        assert!(if_available::<()>(Err(anyhow!("npm failed"))).is_err());
    }
}
