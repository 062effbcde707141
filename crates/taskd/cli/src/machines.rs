//! `taskd cluster init`, `join`, `invite` and `update`.

use setup::cluster::{self, Event, Options};

use super::args::{MachineCommand, Wait};
use super::failure::Failure;
use super::output::{self, Output, Tone, clean, json};
use crate::exit::Exit;

pub(super) async fn run(output: Output, command: &MachineCommand) -> Result<Exit, Failure> {
    let options = |wait: &Wait| Options { timeout: wait.timeout, now_ms: output::now_ms(), report };
    let outcome = match command {
        MachineCommand::Init { machines, storage, wait } => {
            Box::pin(cluster::init(machines.clone(), storage.storage(), options(wait))).await?
        }
        MachineCommand::Join { file, wait } => Box::pin(cluster::join(file, options(wait))).await?,
        MachineCommand::Invite { machine, replaces, wait } => {
            Box::pin(cluster::invite(machine.clone(), replaces.clone(), options(wait))).await?
        }
        MachineCommand::Update { machines, wait } => {
            Box::pin(cluster::update(machines.clone(), options(wait))).await?
        }
    };
    let text = || {
        let mut lines = vec![Tone::Good.paint(&outcome.summary)];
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
