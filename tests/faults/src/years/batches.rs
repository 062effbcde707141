//! Runs series of similar tasks in batches, and checks that each task runs exactly once.

use std::collections::HashSet;
use std::time::Instant;

use anyhow::{Result, ensure};
use harness::worker::{End, Worker};
use serde_json::json;

use super::application;
use super::site::{Site, WITHIN};

const BATCH_TASKS_MAX: usize = 1_000;
const BATCH_BYTES_MAX: usize = 2 << 20;
const WAIT_MS: u32 = 500;

/// Numbered tasks, whose IDs follow from the name of the series.
#[derive(Debug)]
pub(super) struct Series {
    name: String,
    count: u64,
}

impl Series {
    pub(super) fn new(count: u64, name: &str, site: &Site) -> Self {
        Self { name: format!("{name}-{}", site.clock.now_s()), count }
    }

    /// Returns a series with slightly more tasks than `limit`.
    pub(super) fn exceeding(limit: u64, name: &str, site: &Site) -> Self {
        Self::new(limit + limit / 20 + 2, name, site)
    }

    pub(super) fn id(&self, number: u64) -> String {
        application::id(&format!("{}-{number}", self.name))
    }

    pub(super) fn oldest(&self) -> String {
        self.id(0)
    }

    /// Returns a task that a limit must retain if the series is the only one that fills it.
    pub(super) fn recent(&self) -> String {
        self.id(self.count * 3 / 4)
    }

    pub(super) fn newest(&self) -> String {
        self.id(self.count - 1)
    }

    /// Returns the IDs in batches. The oldest and the newest task run alone, so they finish first and last.
    fn batches(&self, size: usize) -> impl Iterator<Item = Vec<String>> {
        let last = self.count - 1;
        let batch = move |first| (first..last).take(size).map(|number| self.id(number)).collect();
        [vec![self.oldest()]]
            .into_iter()
            .chain((1..last).step_by(size).map(batch))
            .chain([vec![self.newest()]])
    }

    /// Runs worker tasks. `fields` returns further JSON fields for an ID, and `end` is the handler.
    pub(super) fn run_on_worker(
        self,
        site: &Site,
        fields: impl Fn(&str) -> String,
        end: fn() -> End,
    ) -> Result<Self> {
        let mut worker = Worker::new("peak", &["shop.charge"]);
        let task =
            |id: &String| format!(r#"{{"id":"{id}","kind":"shop.charge","worker":true,{}}}"#, fields(id));
        let mut repeated = Vec::new();
        let size = BATCH_TASKS_MAX.min(BATCH_BYTES_MAX / task(&self.oldest()).len());
        // A batch finishes in any order, so the recent task must not share one with old tasks.
        for ids in self.batches(size.min(usize::try_from(self.count / 3)?)) {
            site.submit(&ids.iter().map(task).collect::<Vec<_>>())?;
            let mut pending: HashSet<_> = ids.into_iter().collect();
            let submitted = Instant::now();
            while !pending.is_empty() || !worker.is_idle() {
                ensure!(submitted.elapsed() < WITHIN, "{} is stuck with {} tasks", self.name, pending.len());
                site.retry(WITHIN, || {
                    worker.sync(site.http(), WAIT_MS, |start| {
                        if !pending.remove(&start.attempt.task) {
                            repeated.push(start.attempt.task.clone());
                        }
                        end()
                    })
                })?;
            }
        }
        if let Some(id) = repeated.first() {
            site.report(&format!("{} tasks of {} ran again, such as {id}", repeated.len(), self.name));
        }
        Ok(self)
    }

    /// Runs commands or jobs, which must finish in `state`. `fields` returns their JSON fields for an ID.
    pub(super) fn run_on_nodes(
        self,
        site: &Site,
        batch: u64,
        fields: impl Fn(&str) -> String,
        state: &str,
    ) -> Result<Self> {
        for mut ids in self.batches(usize::try_from(batch)?) {
            site.wait_for_uploads(site.limits.outputs - 3 * batch)?;
            site.submit(
                &ids.iter().map(|id| format!(r#"{{"id":"{id}",{}}}"#, fields(id))).collect::<Vec<_>>(),
            )?;
            let submitted = Instant::now();
            while let Some(last) = ids.last() {
                ensure!(submitted.elapsed() < WITHIN, "{} is stuck with {} tasks", self.name, ids.len());
                site.call("POST", "/v1/tasks/wait", &json!({"ids": [last], "wait_ms": 10_000}).to_string())?;
                let response =
                    site.call("POST", "/v1/tasks/wait", &json!({"ids": ids, "wait_ms": 0}).to_string())?;
                for task in response["tasks"].as_array().into_iter().flatten() {
                    ensure!(task["state"] == state, "a task of {} has not {state}: {task}", self.name);
                    let finished = task["id"].as_str().unwrap_or_default();
                    ids.retain(|id| id != finished);
                }
            }
        }
        Ok(self)
    }
}
