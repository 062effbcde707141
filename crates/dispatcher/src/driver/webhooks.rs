//! Starts the runs of webhooks.

use proto::api::{ApiError, Submission, Submitted};
use proto::level::Feature;
use proto::webhook::{Delivery, DeliveryRequest};
use task_engine::{Annotation, Engine, Now, Rejection};
use task_store::{Database, record_bytes};

use super::Driver;

impl Driver {
    /// Submits the run of a delivery, unless the delivery repeats an earlier one.
    pub(crate) fn deliver(&mut self, now: Now, request: &DeliveryRequest) -> Result<Submitted, ApiError> {
        self.core.engine.require(Feature::Webhooks)?;
        let run = request.submission()?;
        let submitted =
            self.with_room(|core, room| submit(&mut core.engine, now, run, &request.delivery, room));
        for reason in self.core.engine.take_rejections() {
            self.parts.metrics.count_rejected(reason, 1);
        }
        submitted.ok_or_else(|| {
            self.parts.metrics.count_rejected(Rejection::Log, 1);
            self.core.engine.log_space().full_error()
        })
    }
}

/// Submits `run`, and stores its delivery. Returns `None` if the log has no room for a new delivery.
fn submit(
    engine: &mut Engine,
    now: Now,
    run: Submission,
    delivery: &Delivery,
    room: &mut u64,
) -> Option<Submitted> {
    let (db, spec) = (engine.db(), &run.spec);
    let holder = spec.idempotency_key.as_deref().and_then(|key| db.by_key(key, &engine.settings().retention));
    // A repetition stores nothing, so it succeeds in a full log.
    let is_repeated = holder.is_some_and(|(id, _)| !db.has_other_owner(id, spec));
    let bytes = Database::entry_bytes(delivery);
    if !is_repeated {
        engine.log_space().admit_bytes(db, *room, spec, bytes + record_bytes(spec))?;
    }
    let submitted = engine.submit(now, vec![(run, None)], room).pop()?;
    if let Submitted::Accepted { id } = submitted {
        *room = room.saturating_sub(bytes);
        engine.control().annotate(id, Annotation::Delivery(delivery.clone()));
    }
    Some(submitted)
}
