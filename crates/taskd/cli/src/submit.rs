//! `taskd task submit`.

use std::io::Read;
use std::path::{Component, Path};
use std::time::Duration;

use client::{Client, draw_id};
use proto::api::{Submission, Submitted};
use proto::job::is_run;
use proto::task::{AttemptEnd, Condition, Dependency, TaskSpec, TaskState, TaskView};
use proto::{PAYLOAD_BYTES_MAX, TaskId};
use task_spec::{Document, Invalid, Shape, TaskOption};

use super::args::{SubmitArgs, Value, WorkArgs};
use super::failure::Failure;
use super::follow::{Followed, From, Printer, follow};
use super::output::{self, Output};
use super::value::input::Recipient;
use crate::exit::Exit;

/// The timeout for checking whether an interrupted submission was accepted.
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(2);

pub(super) async fn run(client: &Client, output: Output, args: &SubmitArgs) -> Result<Exit, Failure> {
    let usage = |message: String| Failure::new(Exit::Usage, message);
    if let Some(path) = &args.batch {
        let outcome = super::batch::run(client, output, path, args.submit_timeout, args.wait).await;
        return if args.wait { outcome.map_err(|failure| failure.ending(Exit::Own)) } else { outcome };
    }
    if args.wait && output.is_json() {
        return Err(usage("--wait prints the task's output and cannot be combined with -o json".into()));
    }
    let (mut spec, after) = work(&args.work).map_err(usage)?;
    wait_for(client, &mut spec, &after).await?;
    if let Some(past) = past(&spec) {
        output::eprint_line(&format!(
            "taskd: --at is in the past ({past}); the task will start as soon as possible"
        ));
    } else if let (Some(at), true) = (spec.rules().start_at_ms, output::progress_is_seen()) {
        // Shown, because a time without an offset means UTC.
        let left = output::span(at.saturating_sub(output::now_ms()));
        output::eprint_line(&format!("the task is scheduled for {} (in {left})", output::date(at)));
    }
    let outcome = submit(client, output, args, spec).await;
    if args.wait { outcome.map_err(|failure| failure.ending(Exit::Own)) } else { outcome }
}

async fn submit(client: &Client, output: Output, args: &SubmitArgs, spec: TaskSpec) -> Result<Exit, Failure> {
    let Some(accepted) = send(client, spec, args.submit_timeout).await? else {
        return Ok(Exit::Interrupted);
    };
    let id = accepted.id;
    if args.wait {
        return accepted.wait(Box::pin(wait(client, id))).await;
    }
    accepted.print(output)?;
    if output::progress_is_seen() {
        output::eprint_line(&format!("to follow the output: taskd task logs -f {}", &id.to_string()[..8]));
    }
    Ok(Exit::Ok)
}

/// Prints a task's output until it has finished, and returns its exit code.
async fn wait(client: &Client, id: TaskId) -> Result<Exit, Failure> {
    let Followed { task, log } =
        follow(client, id, From::FirstAttempt, &mut Printer::with_logs_on_stderr()).await?;
    if is_run(&task.spec) {
        return super::run::wait::as_task(client, &task).await;
    }
    if task.spec.rules().worker {
        log.print_outcome(client, &client.show(&id.to_string()).await?, "").await?;
    }
    super::task::warn_of_leftovers(&task, None);
    if task.state != TaskState::Succeeded {
        // The exit code of a check does not explain the end of the polling.
        let cause = task.spec.rules().poll.as_ref().and_then(|_| proto::cause::of_task(&task));
        let end = cause.or_else(|| task.note.clone()).or_else(|| task.last_end().map(ToString::to_string));
        let end = end.map(|end| format!(" ({})", output::clean(&end)));
        output::eprint_line(&format!("taskd: task {id} {}{}", task.state, end.unwrap_or_default()));
    }
    Ok(status(&task))
}

/// A task that the cluster has accepted, now or earlier.
pub(super) struct Accepted {
    pub(super) id: TaskId,
    is_existing: bool,
    differs: Option<bool>,
    /// Whether the user pressed Ctrl-C after the task was accepted.
    is_interrupted: bool,
}

impl Accepted {
    /// Prints the ID, or the result of the submission as JSON.
    pub(super) fn print(&self, output: Output) -> std::io::Result<()> {
        let json = || serde_json::json!({ "id": self.id.to_string(), "existing": self.is_existing });
        output.either(|| with_differs(json(), self.differs), || self.id.to_string())
    }

    /// Runs `wait` until the user presses Ctrl-C.
    pub(super) async fn wait(
        &self,
        wait: impl Future<Output = Result<Exit, Failure>>,
    ) -> Result<Exit, Failure> {
        let interrupt = async {
            if !self.is_interrupted {
                drop(tokio::signal::ctrl_c().await);
            }
        };
        wait_until(interrupt, self.id, wait).await
    }
}

/// Runs `wait`, which waits for the task `id`. If `interrupt` completes first, reports that the task is still active.
pub(super) async fn wait_until(
    interrupt: impl Future,
    id: TaskId,
    wait: impl Future<Output = Result<Exit, Failure>>,
) -> Result<Exit, Failure> {
    unless_interrupted(interrupt, wait).await.unwrap_or_else(|| {
        output::eprint_line(&format!(
            "\ntaskd: stopped waiting; task {id} is still active\nhint: to cancel it, run taskd task cancel {id}"
        ));
        Ok(Exit::Interrupted)
    })
}

/// Submits one task, and warns if its key was already used. Returns `None` if the user interrupts the submission.
pub(super) async fn send(
    client: &Client,
    spec: TaskSpec,
    within: Duration,
) -> Result<Option<Accepted>, Failure> {
    let drawn = draw_id();
    let is_unique = spec.rules().keys.as_ref().is_some_and(|keys| keys.unique.is_some());
    let submission = Submission { id: drawn, spec };
    let response = tokio::select! {
        biased;
        _ = tokio::signal::ctrl_c() => {
            interrupted(client, drawn).await;
            return Ok(None);
        }
        responses = client.submit_all(vec![submission.clone()], within) => responses?.into_iter().next(),
    };
    let results = response.as_slice();
    let comparison = client::compare::differences(client, vec![submission], results);
    let compared = unless_interrupted(tokio::signal::ctrl_c(), comparison).await;
    let is_interrupted = compared.is_none();
    let differs = compared.and_then(|mut differs| differs.pop()).flatten();
    let (id, existing) = match response {
        Some(Submitted::Accepted { id }) => (id, None),
        // The task was accepted by an earlier request whose response was lost.
        Some(Submitted::Existing { id, .. }) if id == drawn => (id, None),
        Some(Submitted::Existing { id, state }) => (id, Some(state)),
        Some(Submitted::Refused(error)) => return Err(error.into()),
        None => return Err(Failure::new(Exit::Unknown, "the node returned no result for the task")),
    };
    if let Some(state) = existing {
        let key = if is_unique { "unique" } else { "idempotency" };
        output::eprint_line(&format!("taskd: the {key} key was already used for task {id} ({state})"));
    }
    if differs == Some(true) {
        output::eprint_line(&format!(
            "taskd: warning: this task differs from task {id}, which has the same idempotency key, and was not queued; use a new key to run it"
        ));
    }
    Ok(Some(Accepted { id, is_existing: existing.is_some(), differs, is_interrupted }))
}

/// Returns the result of `work`, or `None` if `interrupt` completes first.
pub(super) async fn unless_interrupted<T>(
    interrupt: impl Future,
    work: impl Future<Output = T>,
) -> Option<T> {
    tokio::select! {
        biased;
        _ = interrupt => None,
        result = work => Some(result),
    }
}

/// Adds the field `differs` to the JSON result of a submission, if the task was compared with an existing one.
pub(super) fn with_differs(mut result: serde_json::Value, differs: Option<bool>) -> serde_json::Value {
    if let Some(differs) = differs.filter(|_| result["existing"] == true) {
        result["differs"] = differs.into();
    }
    result
}

/// Reports whether a submission was accepted after the user interrupted it.
async fn interrupted(client: &Client, id: TaskId) {
    let seen = tokio::time::timeout(LOOKUP_TIMEOUT, client.show(&id.to_string())).await;
    output::eprint_line(&match seen {
        Ok(Ok(task)) => {
            format!(
                "\ntaskd: task {id} was submitted ({})\nhint: to cancel it, run taskd task cancel {id}",
                task.state
            )
        }
        _ => format!(
            "\ntaskd: interrupted; the task may have been submitted\nhint: check with taskd task show {id}"
        ),
    });
}

/// Returns the exit code for a finished task: 0 if it succeeded, the exit code of its command if that failed, and otherwise the
/// code for errors of taskd itself.
pub(super) fn status(task: &TaskView) -> Exit {
    match task.state {
        TaskState::Succeeded => Exit::Ok,
        TaskState::Failed | TaskState::Dead => {
            // A code that does not fit into an exit status would be misread, so it is reported as a failure of taskd.
            let code =
                task.last_end().and_then(AttemptEnd::exit_code).and_then(|code| u8::try_from(code).ok());
            code.filter(|code| *code != 0).map_or(Exit::Own, Exit::Task)
        }
        _ => Exit::Own,
    }
}

/// Adds the tasks in `after` to the dependencies of `spec`. The tasks must already exist, because their IDs may be abbreviated.
async fn wait_for(
    client: &Client,
    spec: &mut TaskSpec,
    after: &[(String, Condition)],
) -> Result<(), Failure> {
    for (id, on) in after {
        let task = super::wait::find(client, id).await?.id;
        spec.rules.get_or_insert_default().after.push(Dependency { task, on: *on });
    }
    // The payload has been checked, and may exceed the limit until it is uploaded.
    let payload = std::mem::take(&mut spec.payload);
    let checked = spec.check();
    spec.payload = payload;
    checked.map_err(|error| Failure::new(Exit::Usage, error.to_string()))
}

/// Formats how long ago a task's start time was. Returns `None` if that time is in the future or not set.
pub(super) fn past(spec: &TaskSpec) -> Option<String> {
    let at = spec.rules.as_ref()?.start_at_ms?;
    (at < output::now_ms()).then(|| format!("{} ago", output::ago(at)))
}

/// Builds and checks the task that the flags describe. Returns its dependencies separately, because their IDs may be abbreviated.
pub(super) fn work<const SCHEDULE: bool>(
    args: &WorkArgs<SCHEDULE>,
) -> Result<(TaskSpec, Vec<(String, Condition)>), String> {
    let explain = |problem: Invalid| match problem {
        Invalid::NoCommand => "no command given; put it after --, for example: -- uname -a".to_owned(),
        Invalid::PayloadForExec => format!("{problem}; specify the command after --"),
        Invalid::WorkerCommand => "--worker requires --kind, and cannot be used with a command".to_owned(),
        _ => problem.to_string(),
    };
    let mut document = Document::default();
    // Values from files come last, so that a mistake in the flags is reported without waiting for stdin.
    let mut files = Vec::new();
    for (option, value) in &args.values {
        if document.spelling(option).is_none() {
            document.give(option, &flag(option)).map_err(explain)?;
        }
        match value {
            Value::Text(key, text) if option.name == "cwd" => {
                document.set(option, key, &directory(text)?).map_err(|error| error.to_string())?
            }
            Value::Text(key, text) if option.shape != Shape::Payload => {
                document.set(option, key, text).map_err(|error| error.to_string())?
            }
            _ => files.push((option, value)),
        }
    }
    if let Some(problem) = document.problems().into_iter().next() {
        return Err(explain(problem));
    }
    let recipient = Recipient { is_worker: document.is_for_workers(), is_schedule: SCHEDULE };
    for (option, value) in files {
        match value {
            Value::Text(_, given) => document.set_payload(payload(given, recipient)?),
            Value::File(path) => {
                document.set(option, "", &content(&flag(option), path)?).map_err(|error| error.to_string())?
            }
        }
    }
    let after = document.take_after();
    let spec = if recipient.may_upload() { document.validate_for_upload() } else { document.validate() };
    Ok((spec.map_err(explain)?, after))
}

/// Resolves a `--cwd` whose first component is `.` or `..` against the current directory.
///
/// Nodes resolve every relative path against `/`. Scripts may rely on that for a path such as `srv/app`, so it only causes a warning.
fn directory(given: &str) -> Result<String, String> {
    match Path::new(given).components().next() {
        Some(Component::CurDir | Component::ParentDir) => {
            let mut path = std::env::current_dir()
                .map_err(|error| format!("cannot resolve --cwd {given:?}: {error}; use an absolute path"))?;
            let mut parts =
                Path::new(given).components().filter(|part| *part != Component::CurDir).peekable();
            // The task must not depend on the directories that `..` leaves. A later `..` can follow a symbolic link, so it stays.
            while parts.next_if_eq(&Component::ParentDir).is_some() {
                path.pop();
            }
            path.extend(parts);
            let not_text = |path| format!("cannot use --cwd {given:?}: {path:?} is not valid UTF-8");
            return path.into_os_string().into_string().map_err(not_text);
        }
        Some(Component::Normal(_)) => output::eprint_line(&format!(
            "taskd: warning: --cwd {given:?} means {:?} on the node; for a path below the current directory, use {:?}",
            format!("/{given}"),
            format!("./{given}")
        )),
        _ => {}
    }
    Ok(given.to_owned())
}

/// Returns an option as it is written on the command line.
fn flag(option: &TaskOption) -> String {
    match option.shape {
        Shape::Arguments => format!("-- {}", option.placeholder),
        _ => format!("--{}", option.name.replace('_', "-")),
    }
}

/// Returns the payload that the argument of `--payload` contains or names.
fn payload(given: &str, recipient: Recipient) -> Result<Vec<u8>, String> {
    let wrong = |error: String| format!("cannot read the payload: {error}");
    if given == "-" {
        return recipient
            .read_stream(std::io::stdin().lock())
            .map_err(|error| wrong(format!("stdin: {error}")));
    }
    let Some(path) = given.strip_prefix('@') else { return Ok(given.as_bytes().to_vec()) };
    let whole = text::from_home(Path::new(path), std::env::home_dir().as_deref());
    let whole = whole.map_err(|error| wrong(error.to_string()))?;
    let shown = whole.display().to_string();
    let file = std::fs::File::open(whole).map_err(|error| wrong(format!("{shown}: {error}")))?;
    recipient.read_file(file).map_err(|error| wrong(format!("{shown}: {error}")))
}

/// Reads the text for `flag` from the file at `path`, or from this process's standard input if `path` is `-`.
fn content(flag: &str, path: &Path) -> Result<String, String> {
    let name = if path == Path::new("-") { "stdin".into() } else { path.to_string_lossy() };
    let bytes = if path == Path::new("-") {
        read(&name, std::io::stdin().lock())
    } else {
        let file = std::fs::File::open(path).map_err(|error| format!("{flag} {name}: {error}"))?;
        read(&name, file)
    }?;
    if bytes.len() > PAYLOAD_BYTES_MAX {
        return Err(format!(
            "{flag} {name} exceeds the limit of {PAYLOAD_BYTES_MAX} bytes; put it on shared storage \
             and pass its path"
        ));
    }
    String::from_utf8(bytes)
        .map_err(|_| format!("{flag} {name} is not valid UTF-8; put it on shared storage and pass its path"))
}

/// Reads a payload, up to one byte more than the size limit. The additional byte shows the caller that the payload is too large.
fn read(name: &str, from: impl Read) -> Result<Vec<u8>, String> {
    let mut payload = Vec::new();
    let limit = u64::try_from(PAYLOAD_BYTES_MAX).unwrap_or(u64::MAX).saturating_add(1);
    from.take(limit)
        .read_to_end(&mut payload)
        .map_err(|error| format!("cannot read the payload: {name}: {error}"))?;
    Ok(payload)
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use super::unless_interrupted;

    #[tokio::test]
    async fn an_interrupt_skips_pending_work() {
        assert_eq!(unless_interrupted(ready(()), pending::<u8>()).await, None);
        assert_eq!(unless_interrupted(pending::<()>(), ready(1)).await, Some(1));
    }
}
