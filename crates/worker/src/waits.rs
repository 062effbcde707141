//! The long polls of a client: for results, and for the events of streams.

use std::collections::HashMap;
use std::time::Duration;

use client::output::OutputCalls;
use proto::TaskId;
use proto::output::{StreamPage, StreamPosition, StreamResponse};
use proto::worker::TaskResult;

use crate::error::{Error, ErrorKind};
use crate::polls::Polls;

/// The duration of one long poll.
const POLL: Duration = Duration::from_secs(5);

#[derive(Debug)]
pub(crate) struct Waits {
    /// A response has the finished tasks, and `None` for each unknown one.
    results: Polls<TaskId, HashMap<TaskId, Option<TaskResult>>>,
    streams: Polls<StreamPosition, StreamResponse>,
}

impl Waits {
    pub(crate) fn new(rpc: &client::Client) -> Self {
        let calls = OutputCalls::new(rpc);
        let streams = Polls::new(move |readers| {
            let calls = calls.clone();
            Box::pin(async move { calls.read(readers, POLL).await })
        });
        let rpc = rpc.clone();
        let results = Polls::new(move |ids| {
            let rpc = rpc.clone();
            Box::pin(async move {
                let response = client::workers::wait(&rpc, ids, POLL).await?;
                let finished = response.tasks.into_iter().map(|task| (task.id, Some(task)));
                Ok(finished.chain(response.unknown.into_iter().map(|id| (id, None))).collect())
            })
        });
        Self { results, streams }
    }

    /// Waits until a task has finished. Cancel safe.
    pub(crate) async fn finished(&self, id: TaskId) -> Result<TaskResult, Error> {
        let unknown =
            || Error::new(ErrorKind::NotFound, format!("task {id} does not exist, or is no longer stored"));
        self.results.wait(&id, |tasks, _| Some(tasks.get(&id)?.clone().ok_or_else(unknown))).await
    }

    /// Waits until a reader can advance from `position`. Cancel safe.
    pub(crate) async fn next_page(&self, position: &StreamPosition) -> Result<StreamPage, Error> {
        let select = |response: &StreamResponse, index| {
            let page = response.pages.iter().find(|page| page.reader as usize == index)?;
            Some(page.error.clone().map_or_else(|| Ok(page.clone()), |error| Err(Error::of_response(error))))
        };
        self.streams.wait(position, select).await
    }
}
