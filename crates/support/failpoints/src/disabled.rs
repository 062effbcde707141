//! Failpoints of a production build: no state, and no effect.

use clock::Instant;

use crate::{Bug, HISTORY_VAR, SPEC_VAR, SpecError};

/// Failpoints of a production build, which can inject nothing.
#[derive(Clone, Debug, Default)]
pub struct Failpoints;

impl Failpoints {
    /// Returns failpoints without any faults.
    pub const fn none() -> Self {
        Self
    }

    /// Accepts only an empty specification, because this build cannot inject faults.
    ///
    /// # Errors
    /// Fails if the specification is not empty.
    pub fn parse(spec: &str) -> Result<Self, SpecError> {
        if spec.trim().is_empty() { Ok(Self) } else { Err(SpecError::Unarmed) }
    }

    /// Checks that the environment requests no faults and no history, because this build supports neither. Without this check, a
    /// test could pass without the faults that it requests.
    ///
    /// # Errors
    /// Fails if the environment contains a specification or a path for the history.
    pub fn from_env() -> Result<Self, SpecError> {
        let set = |name| std::env::var_os(name).is_some_and(|value| !value.is_empty());
        if set(SPEC_VAR) || set(HISTORY_VAR) { Err(SpecError::Unarmed) } else { Ok(Self) }
    }

    /// Returns true, since no fault can be enabled in this build.
    pub const fn is_idle(&self) -> bool {
        true
    }

    /// Returns false, since no bug can be injected in this build.
    #[inline(always)]
    pub const fn injects(&self, _bug: Bug) -> bool {
        false
    }

    /// Alias of [`injects`](Self::injects), the name in the first release.
    pub const fn plants(&self, bug: Bug) -> bool {
        self.injects(bug)
    }

    /// Does nothing in this build.
    #[inline(always)]
    pub const fn pass(&self, _point: &'static str) {}

    /// Returns immediately in this build.
    #[inline(always)]
    pub async fn hold(&self, _point: &'static str) {}

    /// Does nothing in this build, and does not call `fact`.
    #[inline(always)]
    pub fn record(&self, _now: Instant, _fact: impl FnOnce() -> String) {}

    /// Returns false, since [`record`](Self::record) does nothing in this build.
    pub const fn keeps_history(&self) -> bool {
        false
    }

    /// Does nothing in this build.
    #[inline(always)]
    pub fn on_stop(&self, _request: impl Fn() + Send + Sync + 'static) {}

    /// Does nothing in this build.
    #[inline(always)]
    pub const fn polled(&self, _component: &'static str) {}

    /// Returns 0, since polls are not counted in this build.
    pub const fn polls(&self, _component: &str) -> u64 {
        0
    }

    /// Returns an empty history, since nothing is recorded in this build.
    pub const fn history(&self) -> Vec<String> {
        Vec::new()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_product_build_refuses_every_fault() {
        assert!(Failpoints::parse(" ").is_ok());
        for spec in ["plant:no-lease", "no such fault"] {
            assert_eq!(Failpoints::parse(spec).err(), Some(SpecError::Unarmed), "{spec}");
        }
    }
}
