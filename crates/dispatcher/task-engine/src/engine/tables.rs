//! The usage of the engine's bounded tables, for the metrics.

use instruments::Table;
use proto::job::JOBS_MAX;
use proto::operate::SETTINGS_MAX;
use proto::schedule::SCHEDULES_MAX;

use super::Engine;

impl Engine {
    /// Returns the usage of the bounded tables. The cost does not depend on the number of tasks.
    pub fn tables(&self) -> Vec<Table> {
        let db = &self.db;
        let retention = &self.log_space.retention().unwrap_or(self.settings.retention);
        let table = |name, entries, limit| Table { name, entries, limit };
        vec![
            table("unfinished_tasks", db.open_len(), self.settings.queue_tasks_max),
            table("dependencies", db.inputs_len(), task_store::Database::INPUTS_LIMIT),
            table("rate_keys", self.start_conditions.rate_keys_len(), placement::KEYS_MAX),
            table("worker_sessions", self.workers.iter().count(), attempts::SESSIONS_MAX),
            table("schedules", db.schedules_len(), SCHEDULES_MAX),
            table("jobs", self.jobs.iter().len(), JOBS_MAX),
            table("quotas", db.settings().quotas().len(), SETTINGS_MAX),
            table("drains", db.settings().drains().len(), SETTINGS_MAX),
            table("retained_tasks", db.retained_tasks_len(), retention.count),
            table("retained_failures", db.retained_failures_len(), retention.failed_count),
            table("retained_keys", db.retained_keys_len(), retention.idempotency_count),
            table("retained_states", db.retained_states_len(), retention.state_count),
            table("retained_aliases", db.aliases_len(), db.aliases_max(retention)),
        ]
    }
}
