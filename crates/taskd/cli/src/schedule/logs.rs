//! `taskd schedule logs`.

use client::{CallError, Client};
use proto::api::ListFilter;
use proto::task::TaskView;

use crate::args::{LogsArgs, ScheduleLogsArgs, TaskId};
use crate::exit::Exit;
use crate::failure::Failure;
use crate::follow;
use crate::output::{self, Output, date, short};

/// The number of runs in one request. The newest run has usually started.
const PAGE_RUNS: u32 = 100;

/// The maximum number of requests for each of the retained and the archived runs.
const PAGES_MAX: usize = 100;

pub(crate) async fn logs(client: &Client, output: Output, args: &ScheduleLogsArgs) -> Result<Exit, Failure> {
    follow::reject_json(output)?;
    let name = &args.name;
    let mut search = Search::default();
    for history in [false, true] {
        if search.found.is_none() {
            search.scan(client, args, history).await?;
        }
    }
    let Some(run) = search.found.or(search.backfill) else {
        // A removed schedule can still have runs, so its absence matters only now.
        client.schedule(name).await?;
        let hint = match search.skipped {
            Some(run) => format!("see taskd task why {}", short(run.id)),
            None => format!("to start one, run taskd schedule trigger {name}"),
        };
        let message = format!("no run of schedule {name} has started, or all were purged\nhint: {hint}");
        return Err(Failure::new(Exit::NotFound, message));
    };
    if let Some(newer) = search.skipped {
        let id = short(newer.id);
        output::eprint_line(&format!(
            "taskd: a later run has not started ({}); see taskd task why {id}",
            newer.state
        ));
    }
    let due_ms = run.spec.origin.as_ref().map_or(run.submitted_ms, |origin| origin.tick_ms);
    output::eprint_line(&format!("taskd: run {} of {} ({})", short(run.id), date(due_ms), run.state));
    let task = TaskId { id: run.id.to_string() };
    follow::logs(client, output, &LogsArgs { task, follow: args.follow, tail: args.tail, attempt: None })
        .await
}

/// The search for a schedule's newest run that has output or, with `--follow`, may yet have some.
#[derive(Debug, Default)]
struct Search {
    found: Option<TaskView>,
    /// The newest such run of a backfill or repetition. It is printed only if there is no regular one.
    backfill: Option<TaskView>,
    /// The newest regular run, if it has not started.
    skipped: Option<TaskView>,
}

impl Search {
    async fn scan(
        &mut self,
        client: &Client,
        args: &ScheduleLogsArgs,
        history: bool,
    ) -> Result<(), CallError> {
        let mut filter = ListFilter {
            schedule: Some(args.name.clone()),
            without_steps: true,
            history,
            limit: Some(PAGE_RUNS),
            ..ListFilter::default()
        };
        for _ in 0..PAGES_MAX {
            let page = client.list(filter.clone()).await?;
            for run in page.tasks {
                let has_started = run.attempt_count > 0 || run.run_started_ms.is_some();
                let has_output = has_started || args.follow && !run.state.is_final();
                // A repetition that is in progress is about to become the result.
                let is_backfill = run
                    .spec
                    .origin
                    .as_ref()
                    .is_some_and(|it| it.backfill && (!it.repetition || run.state.is_final()));
                match (has_output, is_backfill) {
                    (true, false) => {
                        self.found = Some(run);
                        return Ok(());
                    }
                    (true, true) => _ = self.backfill.get_or_insert(run),
                    (false, false) => _ = self.skipped.get_or_insert(run),
                    (false, true) => {}
                }
            }
            filter.after = page.next;
            if filter.after.is_none() {
                break;
            }
        }
        Ok(())
    }
}
