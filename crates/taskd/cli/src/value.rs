//! `taskd task payload` and `taskd task result`, and the presentation of large values in other commands.
//!
//! **Invariant:** text output never contains a reference, because that permits reading the value.

pub(super) mod input;
pub(super) mod missing;

use std::borrow::Cow;
use std::time::Duration;

use client::{ArchiveCalls as _, CallError, Client};
use proto::api::ApiErrorCode;
use proto::task::TaskView;
use proto::value::Reference;
use view::{Content, Field};

use super::args::ValueArgs;
use super::failure::Failure;
use super::output::{self, Output};
use crate::exit::Exit;

/// The timeout for reading a preview. A task is still worth showing without one.
const PREVIEW_WITHIN: Duration = Duration::from_secs(3);

/// The length of a preview, in characters.
const PREVIEW_CHARS_MAX: usize = 200;

/// Writes the payload or the result of a task to stdout or to a file.
pub(super) async fn write(
    client: &Client,
    output: Output,
    args: &ValueArgs,
    field: Field,
) -> Result<Exit, Failure> {
    if output.is_json() {
        let message =
            format!("this command prints the {field} unchanged and cannot be combined with -o json");
        return Err(Failure::new(Exit::Usage, message));
    }
    let task = client.show(&args.task.id).await?;
    let content = read(client, &task, field).await?;
    match &args.file {
        Some(path) => std::fs::write(path, &content).map_err(|error| {
            Failure::new(Exit::Failure, format!("cannot write {}: {error}", path.display()))
        })?,
        None => super::terminal::write(&content)?,
    }
    Ok(Exit::Ok)
}

/// Returns the payload or the result of a task, which is downloaded and verified if it is large.
pub(super) async fn read<'a>(
    client: &Client,
    task: &'a TaskView,
    field: Field,
) -> Result<Cow<'a, [u8]>, Failure> {
    match field.content(task)? {
        Content::Inline(bytes) => Ok(bytes.into()),
        Content::Large(reference) => match client::values::download(client, &reference).await {
            Ok(bytes) => Ok(bytes.into()),
            Err(CallError::Api(error)) => Err(field.explain(task, error).into()),
            Err(error) => Err(error.into()),
        },
    }
}

/// Returns the beginning and the size of a large value as one line, or `None` if the value is not large.
pub(super) async fn describe(client: &Client, task: &TaskView, field: Field) -> Option<String> {
    let reference = field.reference(task)?;
    let mut preview = reference.preview().to_owned();
    let mut hint = format!("see taskd task {field} {}", output::short(task.id));
    match tokio::time::timeout(PREVIEW_WITHIN, client.first_part(&reference)).await {
        Ok(Ok(part)) => {
            let head = &part[..part.len().min((PREVIEW_CHARS_MAX + 1) * size_of::<char>())];
            preview = output::shorten(&String::from_utf8_lossy(head), PREVIEW_CHARS_MAX);
        }
        Ok(Err(CallError::Api(error))) if error.code == Some(ApiErrorCode::LostValue) => {
            let cause = if task.archived { "expired" } else { "missing or corrupt; see taskd archive check" };
            cause.clone_into(&mut hint);
        }
        _ => hint.insert_str(0, "currently unavailable; "),
    }
    Some(format!("{preview} ({}; {hint})", output::bytes(reference.bytes)).trim_start().to_owned())
}

/// Describes a large value without reading it.
pub(super) fn summary(reference: &Reference) -> String {
    let size = output::bytes(reference.bytes);
    format!("{} (large value of {size})", reference.preview()).trim_start().to_owned()
}
