//! The results that steps have referred to, so that a thousand references parse a result once.

use std::collections::BTreeMap;

use super::{InputError, StepId};
use crate::json::Document;

/// The memory use at which all results are discarded, in bytes.
const BYTES_MAX: usize = 64 << 20;

/// The results of finished steps, or the reasons why they are not available.
#[derive(Debug, Default)]
pub(super) struct ParsedResults {
    by_step: BTreeMap<StepId, Result<Document, InputError>>,
    bytes: usize,
}

impl ParsedResults {
    /// Returns the part of a step's result that `path` selects. Calls `read` unless the result is known.
    pub(super) fn select(
        &mut self,
        step: StepId,
        path: &str,
        read: impl FnOnce() -> Result<String, InputError>,
    ) -> Result<Option<String>, InputError> {
        if self.bytes >= BYTES_MAX {
            *self = Self::default();
        }
        let before = self.by_step.get(&step).and_then(|it| it.as_ref().ok()).map_or(0, Document::bytes);
        let document = self.by_step.entry(step).or_insert_with(|| read().map(Document::new));
        let document = document.as_mut().map_err(|error| error.clone())?;
        let value = document.select(path).map(str::to_owned);
        self.bytes += document.bytes() - before;
        Ok(value)
    }
}
