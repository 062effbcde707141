//! `taskd archive check`: the retained tasks whose large values the storage lacks.

use client::{ArchiveCalls as _, CallError, Client};
use proto::value::Missing;
use serde::Serialize;
use text::counted;

use crate::exit::Exit;
use crate::failure::Failure;
use crate::output::{self, Output, Tone, json, table};

/// The result of a check.
#[derive(Debug, Serialize)]
pub(crate) struct Report {
    /// The number of values that retained tasks refer to.
    checked: u64,
    pub(crate) tasks: Vec<Missing>,
}

impl Report {
    /// Reads all pages.
    pub(crate) async fn read(client: &Client) -> Result<Self, CallError> {
        let mut page = client.missing_values(None).await?;
        let mut report = Self { checked: page.checked, tasks: page.tasks };
        while let Some(after) = page.next {
            page = client.missing_values(Some(after)).await?;
            report.tasks.append(&mut page.tasks);
        }
        Ok(report)
    }

    pub(crate) fn text(&self) -> String {
        let checked = format!("checked {}", counted(self.checked, "large value"));
        if self.tasks.is_empty() {
            return format!("{checked}; none is missing");
        }
        let row = |Missing { task, kind, state }: &Missing| {
            (Tone::Bad, vec![task.to_string(), kind.clone(), state.to_string()])
        };
        format!(
            "{checked}; values are missing for {}:\n\n{}\n\nhint: restore the files from a backup of the \
             archive, or cancel the unfinished tasks and submit them again",
            output::tasks(self.tasks.len() as u64),
            table(&["TASK", "KIND", "STATE"], &Vec::from_iter(self.tasks.iter().map(row))),
        )
    }
}

pub(crate) async fn check(client: &Client, output: Output) -> Result<Exit, Failure> {
    let report = Report::read(client).await?;
    output.either(|| json(&report), || report.text())?;
    Ok(if report.tasks.is_empty() { Exit::Ok } else { Exit::Unhealthy })
}
