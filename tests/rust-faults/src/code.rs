//! The handler, the service and the leader service, which share their behaviors.

use std::path::Path;
use std::time::Duration;

use anyhow::{Result, bail};
use rust_faults::journal::{self, Writer};
use rust_faults::{Behavior, LEADER, PANIC_FILE, RELEASE_FILE, Work};
use taskd::service::{self, Service, TaskError};
use taskd::{Leadership, worker};
use tokio::time::sleep;

/// The interval between the records of a run.
const TICK: Duration = Duration::from_millis(50);

/// The name of this process, which is the state of all its code.
#[derive(Clone)]
pub(crate) struct Process(pub(crate) String);

impl Process {
    pub(crate) async fn handle(self, context: worker::Context, work: Work) -> Result<u32> {
        let attempt = context.attempt();
        let journal = Writer::begin(&work.lock, &context.task().to_string(), &self.0);
        Context::Handler(context).run(behavior_of(&work, attempt), journal).await?;
        Ok(attempt)
    }

    pub(crate) async fn lead(self, leadership: Leadership, behavior: Behavior) -> Result<()> {
        let journal = Writer::begin(LEADER, &leadership.token().epoch.0.to_string(), &self.0);
        let behavior = if exists(PANIC_FILE) { Behavior::Cooperates } else { behavior };
        Context::Leader(leadership).run(behavior, journal).await
    }
}

impl Service for Process {
    type Payload = Work;
    type Output = u32;

    async fn run(&self, context: service::Context, work: Work) -> Result<u32, TaskError> {
        let attempt = context.attempt();
        let journal = Writer::begin(&work.lock, &context.task().to_string(), &self.0);
        let result = Context::Service(context).run(behavior_of(&work, attempt), journal).await;
        result.map(|()| attempt).map_err(|error| TaskError::retryable(error.to_string()))
    }
}

enum Context {
    Handler(worker::Context),
    Service(service::Context),
    Leader(Leadership),
}

impl Context {
    async fn run(&self, behavior: Behavior, journal: Writer) -> Result<()> {
        match behavior {
            Behavior::Finishes => work_briefly(&journal).await,
            Behavior::Cooperates | Behavior::IgnoresCancellation => {
                while !exists(RELEASE_FILE) {
                    if behavior == Behavior::Cooperates && self.is_cancelled() {
                        work_briefly(&journal).await;
                        bail!("cancelled");
                    }
                    journal.tick();
                    sleep(TICK).await;
                }
            }
            Behavior::BlocksFuture => block(&journal),
            Behavior::BlocksThread => self.block_thread(journal).await,
            Behavior::Panics => {
                let panic = async {
                    while !exists(PANIC_FILE) {
                        sleep(TICK).await;
                    }
                    panic!("injected panic");
                };
                tokio::join!(self.block_thread(journal), panic);
            }
            Behavior::RunsSubprocess => {
                let Self::Handler(context) = self else { bail!("only a handler has subprocesses") };
                let script = format!(
                    r#"trap '' TERM
                    until [ -e {RELEASE_FILE} ]; do printf %s "$0" >>{} || exit; sleep 0.05; done &
                    wait"#,
                    journal::FILE
                );
                context.command("sh")?.args(["-c", &script, journal.record()]).status().await?;
            }
        }
        Ok(())
    }

    fn is_cancelled(&self) -> bool {
        match self {
            Self::Handler(context) => context.is_cancelled(),
            Self::Service(context) => context.is_cancelled(),
            Self::Leader(leadership) => leadership.is_cancelled(),
        }
    }

    async fn block_thread(&self, journal: Writer) {
        match self {
            Self::Handler(context) => context.blocking(move || block(&journal)).await,
            Self::Leader(leadership) => leadership.blocking(move || block(&journal)).await,
            Self::Service(context) => {
                let work = move || {
                    block(&journal);
                    Ok(())
                };
                context.blocking(work).await.expect("the thread does not fail");
            }
        }
    }
}

fn behavior_of(work: &Work, attempt: u32) -> Behavior {
    if attempt == 1 { work.behavior } else { Behavior::Finishes }
}

async fn work_briefly(journal: &Writer) {
    for _ in 0..4 {
        sleep(TICK).await;
        journal.tick();
    }
}

fn block(journal: &Writer) {
    while !exists(RELEASE_FILE) {
        journal.tick();
        std::thread::sleep(TICK);
    }
}

fn exists(file: &str) -> bool {
    Path::new(file).exists()
}
