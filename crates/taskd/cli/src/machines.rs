//! `taskd cluster init`, `join`, `invite` and `update`.

use setup::cluster::{self, Event, Options};

use super::args::{MachineCommand, RunOptions};
use super::failure::Failure;
use super::output::{self, Output, Tone, clean, json};
use crate::exit::Exit;

pub(super) async fn run(output: Output, command: &MachineCommand) -> Result<Exit, Failure> {
    let options = |run: &RunOptions| Options {
        timeout: run.timeout,
        is_dry_run: run.dry_run,
        now_ms: output::now_ms(),
        report,
    };
    let outcome = match command {
        MachineCommand::Init { machines, https, storage, run } => {
            Box::pin(cluster::init(machines.clone(), storage.storage(), *https, options(run))).await?
        }
        MachineCommand::Join { file, run } => Box::pin(cluster::join(file, options(run))).await?,
        MachineCommand::Invite { machine, replaces, run } => {
            Box::pin(cluster::invite(machine.clone(), replaces.clone(), options(run))).await?
        }
        MachineCommand::Update { machines, https, run } => {
            Box::pin(cluster::update(machines.clone(), *https, options(run))).await?
        }
    };
    let text = || {
        let mut lines = vec![Tone::Good.paint(&outcome.summary)];
        lines.extend(outcome.plan.iter().map(|step| format!("  {}", clean(step))));
        lines.extend(outcome.next.iter().map(|step| format!("next: {step}")));
        lines.join("\n")
    };
    output.finish(|| json(&outcome), text)
}

fn report(event: Event<'_>) {
    match event {
        Event::Step(text) => output::eprint_line(&format!("==> {text}")),
        Event::Detail(text) => output::eprint_line(&format!("    {}", clean(text))),
    }
}
