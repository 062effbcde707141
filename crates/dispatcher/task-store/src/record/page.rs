//! Size estimates for tasks in records and responses.

use proto::FRAME_BYTES_MAX;
use proto::placement::Placing;
use proto::task::{AttemptEnd, QueueKeys, TaskSpec};

use super::Task;
use super::final_states::PURGED_NOTE;

/// The space that remains for further tasks in one response.
#[derive(Debug)]
pub(crate) struct Page {
    bytes_left: usize,
}

impl Default for Page {
    /// Returns the space in an empty response: half of the largest message, because the sizes of tasks are only estimates.
    fn default() -> Self {
        Self { bytes_left: FRAME_BYTES_MAX / 2 }
    }
}

impl Page {
    /// Reserves space for the task without its payload. Returns false if it does not fit into the response.
    pub(crate) fn fits(&mut self, task: &Task) -> bool {
        const ATTEMPT: usize = 200;
        let spec = &task.spec;
        let texts = [spec.name.as_deref(), spec.idempotency_key.as_deref(), Some(spec.kind.as_str())];
        let mut bytes = VIEW + texts.into_iter().flatten().map(str::len).sum::<usize>();
        bytes += spec.labels.iter().map(|(key, value)| 8 + key.len() + value.len()).sum::<usize>();
        bytes += spec.origin.as_ref().map_or(0, |origin| ORIGIN + origin.schedule.as_str().len());
        bytes += NOMINAL * usize::from(spec.nominal.is_some());
        bytes += proto::job::BRIEF_PARAMS_BYTES_MAX * usize::from(spec.rules().job.is_some());
        bytes += PROGRESS * usize::from(task.progress.is_some());
        bytes += ACKNOWLEDGMENT * usize::from(task.acknowledged.is_some());
        bytes +=
            rules_bytes(spec) + task.waits_for.len() * DEPENDENCY + task.note.as_deref().map_or(0, str::len);
        bytes += task.output_line().map_or(0, |line| "output_line".len() + 4 + line.len());
        for attempt in &task.attempts {
            bytes += ATTEMPT + attempt.node.as_str().len();
            bytes += LEFTOVERS * usize::from(attempt.leftovers.is_some());
            bytes += USAGE * usize::from(attempt.usage.is_some());
            bytes += OUTPUT * usize::from(attempt.output.is_some());
            if let Some(
                AttemptEnd::Lost { reason: text }
                | AttemptEnd::Failed { message: text }
                | AttemptEnd::Refused { message: text },
            ) = &attempt.end
            {
                bytes += text.len();
            }
        }
        self.reserve(bytes)
    }

    /// Reserves space for a task of which only the final state is known. Returns false if it does not fit into the response.
    pub(crate) fn fits_purged(&mut self) -> bool {
        self.reserve(VIEW + PURGED_NOTE.len())
    }

    fn reserve(&mut self, bytes: usize) -> bool {
        let left = self.bytes_left.checked_sub(bytes);
        self.bytes_left = left.unwrap_or(0);
        left.is_some()
    }
}

/// Bytes that the view of a task needs besides its strings, for field names, numbers and IDs.
const VIEW: usize = 400;

/// Bytes that a task's record needs besides its strings, for field names, IDs and future attempts.
const RECORD_OVERHEAD: u64 = 1_024;

/// Bytes that an [`Origin`](proto::schedule::Origin) needs besides the name of its schedule.
const ORIGIN: usize = 82;

/// Bytes that a [`NominalTime`](proto::schedule::NominalTime) needs, with the longest name of a zone.
const NOMINAL: usize = 80;

/// Bytes that the options of a run or the position of a step need.
const RUN: usize = 300;

/// Bytes that an acknowledgment needs.
const ACKNOWLEDGMENT: usize = 2 * proto::operate::REASON_BYTES_MAX + 50;

/// Bytes that the progress of a task needs.
const PROGRESS: usize = 300;

/// Bytes that the description of an attempt's leftover processes needs.
const LEFTOVERS: usize = 120;
/// Bytes that an attempt's resource usage needs.
const USAGE: usize = 80;
/// Bytes that the sizes of an attempt's live output need.
const OUTPUT: usize = 50;

/// Bytes that the options and the state of a polling task need, without its exit codes.
const POLL: usize = 130;

/// Bytes that one dependency on another task needs in a record.
const DEPENDENCY: usize = 80;

/// Estimates how many bytes the rules of a task need, such as its dependencies, limits and requirements.
pub fn rules_bytes(spec: &TaskSpec) -> usize {
    let Some(rules) = spec.rules.as_deref() else { return 0 };
    let limits = rules.limits.iter().map(|limit| 32 + limit.key.len()).sum::<usize>();
    let placement = rules.placing.as_deref().map_or(0, placement_bytes);
    let on_failure = rules.on_failure.as_deref().map_or(0, str::len)
        + rules.on_failure_kind.as_deref().map_or(0, str::len);
    160 + on_failure
        + limits
        + rules.after.len() * DEPENDENCY
        + rules.permanent_exit_codes.len() * 12
        + rules.poll.as_ref().map_or(0, |poll| POLL + poll.exit_codes.len() * 4)
        + placement
        + rules.keys.as_deref().map_or(0, keys_bytes)
        + RUN * usize::from(rules.job.is_some() || rules.step.is_some() || rules.fan_out.is_some())
}

/// Returns an upper bound on the bytes that a task's record needs besides the payload.
pub fn record_bytes(spec: &TaskSpec) -> u64 {
    let texts = [&spec.name, &spec.idempotency_key].into_iter().flatten().map(String::len).sum::<usize>()
        + spec.labels.iter().map(|(key, value)| key.len() + value.len()).sum::<usize>();
    // Dependencies are recorded twice: in the spec and in `waits_for`.
    RECORD_OVERHEAD + (texts + 2 * rules_bytes(spec)) as u64
}

fn keys_bytes(keys: &QueueKeys) -> usize {
    128 + [&keys.rate_key, &keys.fair, &keys.unique].into_iter().flatten().map(String::len).sum::<usize>()
}

fn placement_bytes(placement: &Placing) -> usize {
    let terms = placement.require.iter().chain(&placement.prefer);
    let terms = terms.map(|term| 8 + term.to_string().len()).sum::<usize>();
    let texts = [&placement.spread, &placement.user].into_iter().flatten().chain(&placement.abilities);
    64 + terms + texts.map(String::len).sum::<usize>()
}
