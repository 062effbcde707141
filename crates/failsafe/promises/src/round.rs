//! The evaluation of the responses to one request for promises.

use std::time::Duration;

use clock::Instant;
use proto::failsafe::{Denial, PromiseResponse};

use crate::Promises;

/// Returns the expiry of the promise for each of `subjects` subjects. `responses` has one entry for every node on the roster,
/// including this one, and none of the requests was sent before `sent`. `required` is the length of `responses`, unless a test
/// injects a bug.
pub fn conclude(
    sent: Instant,
    subjects: usize,
    responses: &[Result<PromiseResponse, Denial>],
    required: usize,
) -> Promises {
    (0..subjects).map(|subject| promised_for(subject, responses, required).map(|span| sent + span)).collect()
}

fn promised_for(
    subject: usize,
    responses: &[Result<PromiseResponse, Denial>],
    required: usize,
) -> Result<Duration, Denial> {
    let results = responses.iter().filter_map(|response| match response {
        Ok(response) => response.answers.get(subject).map(Result::as_ref),
        Err(denial) => Some(Err(denial)),
    });
    let promised = results.clone().flatten();
    match promised.clone().min() {
        Some(ms) if promised.count() >= required => Ok(Duration::from_millis(*ms)),
        _ => Err(results
            .filter_map(Result::err)
            .min_by_key(|denial| !denial.is_superseded)
            .cloned()
            .unwrap_or_else(|| Denial {
                reason: "a response was incomplete".to_owned(),
                is_superseded: false,
            })),
    }
}
