//! `taskd doctor`.

use client::Addresses;
use doctor::{Finding, Report, Settings, Severity};
use serde_json::json;

use super::args::DoctorArgs;
use super::failure::Failure;
use super::output::{self, Output, Tone, clean};
use crate::exit::Exit;

/// The scope that the summary names if no node responds.
const MACHINE: &str = "this machine";

/// The name of the check whose result is the summary line of `taskd cluster status`.
const CLUSTER: &str = "cluster";

pub(super) fn main(args: &DoctorArgs) -> Result<Exit, Failure> {
    let output = Output::from(args.common.output);
    if args.machine {
        // Installation scripts must not fail because of a finding or a closed pipe.
        if let Err(failure) = examine(args).and_then(|report| complaints(output, &report)) {
            failure.report();
        }
        return Ok(Exit::Ok);
    }
    let report = examine(args)?;
    let cluster_checked = !report.unchecked.iter().any(|unchecked| unchecked.check == CLUSTER);
    let of = if cluster_checked { "this machine and its cluster" } else { MACHINE };
    output.either(|| structured(&report, of), || describe(&report, of, args.all))?;
    Ok(if report.findings.is_empty() { Exit::Ok } else { Exit::Unhealthy })
}

fn examine(args: &DoctorArgs) -> Result<Report, Failure> {
    let settings = Settings::load(args.config.as_deref())
        .map_err(|error| Failure::new(Exit::Usage, error.to_string()))?;
    super::on_runtime(async || {
        if args.machine {
            return Ok(doctor::machine(&settings).await);
        }
        let own = || settings.address().and_then(|address| address.parse().ok());
        let addresses = match args.common.addr.clone().or_else(own) {
            Some(addresses) => addresses,
            None => Addresses::of_this_machine().await,
        };
        let client = client::certificate::client(addresses)?;
        let report = doctor::everything(&settings, &client).await;
        client.close().await;
        Ok(report)
    })
}

/// Prints only the findings, or the whole report as JSON.
fn complaints(output: Output, report: &Report) -> Result<(), Failure> {
    if output.is_json() {
        output::line(&output::pretty(&structured(report, MACHINE)))?;
    } else if !report.findings.is_empty() {
        let findings: Vec<_> = report.findings.iter().map(finding).collect();
        output::line(&findings.join("\n"))?;
    }
    Ok(())
}

fn structured(report: &Report, of: &str) -> serde_json::Value {
    json!({
        "summary": report.summary(of),
        "findings": report.findings,
        "fine": report.fine,
        "notes": report.notes,
        "unchecked": report.unchecked,
    })
}

fn describe(report: &Report, of: &str, all: bool) -> String {
    let tone = match report.findings.first().map(|finding| finding.severity) {
        Some(Severity::Error) => Tone::Bad,
        Some(Severity::Warning) => Tone::Busy,
        None => Tone::Good,
    };
    let mut text = tone.paint(&clean(&report.summary(of)));
    if let Some(cluster) = report.fine.iter().find(|fine| fine.check == CLUSTER) {
        text.push_str(&format!("\n{}", clean(&cluster.found)));
    }
    for each in &report.findings {
        text.push_str(&format!("\n\n{}", finding(each)));
    }
    let fine = report.fine.iter().filter(|fine| fine.check != CLUSTER);
    if all {
        text.push('\n');
        fine.for_each(|fine| text.push_str(&format!("\npassed: {}: {}", fine.check, clean(&fine.found))));
    } else {
        let mut names: Vec<_> = fine.map(|fine| fine.check).collect();
        names.dedup();
        if !names.is_empty() {
            text.push_str(&format!("\n\npassed: {}", names.join(", ")));
        }
    }
    for note in &report.notes {
        text.push_str(&format!("\nnote: {}", clean(&note.message)));
    }
    for unchecked in &report.unchecked {
        text.push_str(&format!("\nnot checked: {}: {}", unchecked.check, clean(&unchecked.reason)));
    }
    text
}

fn finding(finding: &Finding) -> String {
    let (word, tone) = match finding.severity {
        Severity::Error => ("error", Tone::Bad),
        Severity::Warning => ("warning", Tone::Busy),
    };
    format!(
        "{}: {}\n  impact: {}\n  what to do: {}",
        tone.paint(word),
        clean(&finding.problem),
        clean(&finding.consequence),
        clean(&finding.remedy)
    )
}
