//! Prints the output of a run's tasks.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use client::{CallError, Client, JobCalls as _};
use futures::TryStreamExt as _;
use proto::api::ListFilter;
use proto::job::{RunQuery, RunView, StepTask};
use proto::task::TaskState;
use proto::workflow::is_decision;
use proto::{NodeId, TaskId};

use super::{created, fans_out, is_finished, label, pause, tasks};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::follow::{self, Followed, From, Log, Printer};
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
    /// The number of lines to print from the end of each task's existing output.
    pub(crate) tail: Option<usize>,
}

impl Selection<'_> {
    const fn is_whole_run(&self) -> bool {
        self.step.is_none() && self.item.is_none() && self.node.is_none()
    }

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
        restarts: 0,
        newest_listed: None,
        seen: BTreeSet::new(),
        queue: VecDeque::new(),
        is_complete: false,
    };
    let tasks = futures::stream::try_unfold(source, |mut source| async move {
        Ok::<_, Failure>(source.next().await?.map(|task| (task, source)))
    });
    let exit = &std::cell::Cell::new(None);
    let print = |(task, prefix): (TaskId, Prefix)| async move {
        let mut printer = Printer::new(prefix, selection.tail);
        exit.set(exit.get().or(Some(Exit::Ok)));
        match print_task(client, task, from, follow, &mut printer).await {
            // One unreachable node must not hide the output of the others.
            Err(failure) if !printer.label().is_empty() && !failure.is_broken_pipe() => {
                failure.prefixed(printer.label()).report();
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
    printer: &mut Printer,
) -> Result<(), Failure> {
    if follow {
        let Followed { task, log } = follow::follow(client, task, from, printer).await?;
        if task.spec.rules().worker {
            log.conclude(client, &task, printer).await?;
        }
        crate::task::warn_of_leftovers(&task, from.only());
        return Ok(());
    }
    let task = client.show(&task.to_string()).await?;
    if task.spec.rules().worker {
        let log = Log::print_stored(client, &task, from.only(), printer).await?;
        return log.conclude(client, &task, printer).await;
    }
    // Sleeps and received signals or messages have no attempts.
    let is_gate = task.spec.rules().step.as_ref().is_some_and(|of| of.gate.is_some());
    if is_gate && task.state == TaskState::Succeeded {
        return Ok(());
    }
    if task.attempt_count == 0 {
        let reason = task.note.as_ref().map(|note| format!(": {note}")).unwrap_or_default();
        printer.note(&format!("no output; the task did not start ({}{reason})", task.state));
        return Ok(());
    }
    follow::print_stored(client, &task, from.only(), printer).await?;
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
    /// The number of times that the workflow had restarted when it was last read.
    restarts: u32,
    /// The newest task that [`queue_restarted`](Self::queue_restarted) has found.
    newest_listed: Option<TaskId>,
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
        let (client, id, selection) = (self.client, &self.id.clone(), self.selection);
        let mut run = retrying(|| client.run(id, RunQuery::default())).await?;
        run.steps.retain(|step| selection.step.is_none_or(|name| name == step.step.name));
        let restarts = run.workflow.as_ref().map_or(0, |workflow| workflow.restarts);
        if restarts != self.restarts && selection.is_whole_run() {
            if self.previous.is_none() {
                output::eprint_line("taskd: the workflow has restarted; its purged steps are omitted");
            }
            self.restarts = restarts;
            self.counts.clear();
            self.queue_restarted(&run).await?;
        }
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

    /// Queues the retained steps that a workflow has created since the last call, oldest first. Its view lacks
    /// those before the latest restart.
    async fn queue_restarted(&mut self, run: &RunView) -> Result<(), CallError> {
        let mut filter = ListFilter { run: Some(run.task.id), ..ListFilter::default() };
        let known = self.newest_listed;
        let mut steps = Vec::new();
        loop {
            let page = retrying(|| self.client.list(filter.clone())).await?;
            let is_last = page.next.is_none() || page.tasks.iter().any(|task| Some(task.id) == known);
            // Older tasks belong to a purged run that had the same ID.
            let tasks = page.tasks.into_iter().filter(|task| task.submitted_ms >= run.task.submitted_ms);
            for task in tasks.filter(|task| !is_decision(&task.spec)) {
                steps.extend(task.spec.rules().step.as_ref().map(|of| (task.id, Prefix::new(&of.step))));
            }
            if is_last {
                break;
            }
            filter.after = page.next;
        }
        self.newest_listed = steps.first().map(|(id, _)| *id).or(known);
        for (id, prefix) in steps.into_iter().rev() {
            if self.seen.insert(id) {
                self.queue.push_back((id, prefix));
            }
        }
        Ok(())
    }
}
