//! Prints the output of a run's tasks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use client::{CallError, Client, JobCalls as _};
use futures::TryStreamExt as _;
use proto::job::{RunQuery, RunView, StepTask};
use proto::{NodeId, TaskId};

use super::{created, fans_out, is_finished, label, pause, tasks};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::follow::{self, From};
use crate::outage::retrying;
use crate::output;
use crate::prefix::Prefix;

/// The maximum number of tasks whose output is streamed concurrently. The output of further tasks follows when these finish.
const STREAMS_MAX: usize = 16;

/// Selects tasks of a run. The default selects all of them.
#[derive(Debug, Default)]
pub(crate) struct Selection<'a> {
    pub(crate) step: Option<&'a str>,
    pub(crate) item: Option<u32>,
    pub(crate) node: Option<&'a NodeId>,
}

impl Selection<'_> {
    fn matches(&self, task: &StepTask) -> bool {
        self.item.is_none_or(|index| index == task.index)
            && self.node.is_none_or(|node| task.node.as_ref() == Some(node))
    }
}

/// Prints the output of the selected tasks. Each line has a label unless the selection names a single task. With `follow`, also
/// streams the output of tasks that start later, until the selected steps have finished.
///
/// Returns `None` if there is no such task, and [`Exit::Failure`] if only some of the output could be read.
pub(crate) async fn print(
    client: &Client,
    run: TaskId,
    selection: &Selection<'_>,
    from: From,
    follow: bool,
) -> Result<Option<Exit>, Failure> {
    let source = Source {
        client,
        id: run.to_string(),
        selection,
        follow,
        previous: None,
        counts: BTreeMap::new(),
        seen: BTreeSet::new(),
        queue: VecDeque::new(),
        is_complete: false,
    };
    let tasks = futures::stream::try_unfold(source, |mut source| async move {
        Ok::<_, Failure>(source.next().await?.map(|task| (task, source)))
    });
    let exit = &std::cell::Cell::new(None);
    let print = |(task, mut prefix): (TaskId, Prefix)| async move {
        exit.set(exit.get().or(Some(Exit::Ok)));
        match print_task(client, task, from, follow, &mut prefix).await {
            // One unreachable node must not hide the output of the others.
            Err(failure) if !prefix.text().is_empty() && !failure.is_broken_pipe() => {
                failure.prefixed(prefix.text()).report();
                exit.set(Some(Exit::Failure));
                Ok(())
            }
            printed => printed,
        }
    };
    tasks.try_for_each_concurrent(if follow { STREAMS_MAX } else { 1 }, print).await?;
    Ok(exit.get())
}

async fn print_task(
    client: &Client,
    task: TaskId,
    from: From,
    follow: bool,
    prefix: &mut Prefix,
) -> Result<(), Failure> {
    let id = task.to_string();
    let task =
        if follow { follow::follow(client, task, from, prefix).await? } else { client.show(&id).await? };
    if task.spec.rules().worker {
        if prefix.text().is_empty() {
            output::eprint_line(follow::WORKER_LOGS);
        }
        return crate::worker::print_logs(client, &task, prefix.text()).await;
    }
    if !follow {
        if task.attempt_count == 0 {
            let reason = task.note.as_ref().map(|note| format!(": {}", output::clean(note)));
            let (prefix, reason) = (prefix.text(), reason.unwrap_or_default());
            output::eprint_line(&format!(
                "taskd: {prefix}no output; the task did not start ({}{reason})",
                task.state
            ));
            return Ok(());
        }
        let is_complete = follow::print_stored(client, &id, from.only().unwrap_or(0), prefix).await?;
        follow::warn_if_truncated(&task, from.only(), is_complete, prefix);
    }
    crate::task::warn_of_leftovers(&task, from.only());
    Ok(())
}

/// Yields each selected task of a run once.
struct Source<'a> {
    client: &'a Client,
    id: String,
    selection: &'a Selection<'a>,
    follow: bool,
    previous: Option<RunView>,
    /// The counts of each step when its tasks were last listed. They are listed again only after a change.
    counts: BTreeMap<String, (u32, u32, u32)>,
    seen: BTreeSet<TaskId>,
    queue: VecDeque<(TaskId, Prefix)>,
    is_complete: bool,
}

impl Source<'_> {
    async fn next(&mut self) -> Result<Option<(TaskId, Prefix)>, CallError> {
        while self.queue.is_empty() && !self.is_complete {
            if let Some(previous) = &self.previous {
                pause(self.client, previous).await?;
            }
            self.read().await?;
        }
        Ok(self.queue.pop_front())
    }

    async fn read(&mut self) -> Result<(), CallError> {
        let (client, id, selection) = (self.client, self.id.as_str(), self.selection);
        let mut run = retrying(|| client.run(id, RunQuery::default())).await?;
        run.steps.retain(|step| selection.step.is_none_or(|name| name == step.step.name));
        let mut is_single = false;
        for step in run.steps.iter().filter(|step| created(step) > 0) {
            let counts = (step.running, step.succeeded, step.failed);
            if self.counts.insert(step.step.name.clone(), counts) == Some(counts) {
                continue;
            }
            let names_one = !fans_out(step)
                || selection.item.is_some()
                || (selection.node.is_some() && step.step.all_nodes);
            is_single = selection.step.is_some() && names_one;
            let tasks = retrying(|| tasks(client, id, step)).await?;
            for task in tasks.iter().filter(|task| selection.matches(task) && self.seen.insert(task.id)) {
                let prefix =
                    if is_single { Prefix::default() } else { Prefix::new(&label(&run, step, task)) };
                self.queue.push_back((task.id, prefix));
            }
        }
        self.is_complete = !self.follow
            || (is_single && !self.seen.is_empty())
            || run.task.state.is_final()
            || (selection.step.is_some() && run.steps.iter().all(is_finished));
        self.previous = Some(run);
        Ok(())
    }
}
