//! Uploads of large values for a [`Leader`], whose storage each test simulates as far as it needs to.

use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use proto::api::ApiError;
use proto::level;
use proto::task::TaskSpec;
use proto::value::{Reference, Sweep, Upload, UploadStep};
use task_store::Database;

use super::workers::{Leader, task};
use super::{LeaderCore, levels};
use crate::{Settings, ValueLimits, Values};

/// The length of a minute, in milliseconds.
pub const MINUTE_MS: u64 = 60_000;

/// The time for which a released value is retained.
pub const RETENTION: Duration = Duration::from_secs(3_600);

/// Gives a leader storage of this size, and the feature level to use it.
pub fn enable(settings: &mut Settings, bytes_max: u64) {
    settings.levels = levels(level::SEVENTH);
    settings.values = Some(ValueLimits { bytes_max, retention_age: RETENTION });
}

/// Returns the first step of an upload that names no kind, attempt or caller.
pub const fn begin(bytes: u64) -> UploadStep {
    UploadStep::Begin { bytes, kind: None, attempt: None, caller: None }
}

/// Returns the reference to an upload. All values have the same digest and preview.
pub fn reference(upload: Upload) -> Reference {
    Reference::new(upload.id, upload.bytes, [7; 32], br#"{"args":["report"#)
}

/// Returns a worker task whose payload is a large value.
pub fn task_with(reference: &Reference) -> TaskSpec {
    TaskSpec { payload: reference.text().into_bytes(), ..task(&[]) }
}

impl<C: LeaderCore> Leader<C> {
    /// Starts a leader with storage of this size.
    pub fn with_storage(bytes_max: u64) -> Self {
        Self::with(|settings| enable(settings, bytes_max))
    }

    /// Returns the current state of the large values.
    pub fn values(&mut self) -> (&mut Values, &Database) {
        let now = self.now();
        self.core.engine_mut().large_values(now).expect("the leader has storage")
    }

    /// Executes a step of an upload.
    pub fn upload_step(&mut self, mut step: UploadStep) -> Result<Upload, ApiError> {
        static UPLOADS: AtomicU64 = AtomicU64::new(1);
        self.core.engine_mut().verify_uploader(&mut step);
        let now = self.now();
        let (values, db) = self.values();
        values.upload(now, db, step, UPLOADS.fetch_add(1, Ordering::Relaxed).into())
    }

    /// Begins and finishes an upload.
    pub fn try_upload(&mut self, begin: UploadStep) -> Result<Reference, ApiError> {
        let reference = reference(self.upload_step(begin)?);
        self.upload_step(UploadStep::Finish(reference.clone()))?;
        Ok(reference)
    }

    /// Uploads a value for which there must be space.
    pub fn upload(&mut self, bytes: u64) -> Reference {
        self.try_upload(begin(bytes)).expect("admitted")
    }

    /// Returns the next sweep, and confirms it.
    pub fn sweep(&mut self) -> Sweep {
        let (values, _) = self.values();
        let sweep = values.next_sweep(None);
        values.swept(&sweep);
        sweep
    }

    /// Advances the time by `ms` at once, and then by two ticks.
    pub fn jump(&mut self, ms: u64) {
        self.ms += ms;
        self.pass(200);
    }
}
