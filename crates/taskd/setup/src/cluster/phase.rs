//! The phases of a command: it observes the machine, computes a plan without I/O, and applies it.

use self::machine::Setup;
use super::action::Results;
use super::facts::Observation;
use super::host::{Host, Options, Wait};
use super::plan::{Plan, Progress, Stage, Step};
use super::{Outcome, init, invite, join, update};
use crate::Error;

/// A command with its parsed arguments.
pub(super) enum Command {
    Init(init::Request),
    Join(Box<join::Request>),
    Invite(invite::Request),
    Update(update::Request),
}

impl Command {
    /// Locks the machine, and repeats the phases until the plan is complete.
    pub(super) async fn run(self, options: Options) -> Result<Outcome, Error> {
        let mut setup = Setup::new(self, Host::lock(options).await?);
        loop {
            let planned = setup.observe().await?.plan()?;
            if options.is_dry_run {
                return Ok(planned.describe().into_outcome());
            }
            if planned.is_final() {
                return Ok(planned.finish().await?.into_outcome());
            }
            setup = planned.apply().await?;
        }
    }

    async fn observe(&self, host: &Host, progress: &Progress) -> Result<Box<dyn Observation>, Error> {
        Ok(match self {
            Self::Init(request) => Box::new(request.observe(host, progress).await?),
            Self::Join(request) => Box::new(request.observe(host, progress).await?),
            Self::Invite(request) => Box::new(request.observe().await?),
            Self::Update(request) => Box::new(request.observe().await?),
        })
    }
}

/// The state that a command retains from one plan to the next.
struct Run {
    host: Host,
    progress: Progress,
    /// The step that was reported last, with the wait for its condition.
    current: Option<(Stage, Wait)>,
    results: Results,
}

impl Run {
    /// Applies the valid steps of `plan`. If the first step is blocked, pauses instead.
    async fn apply(&mut self, plan: Plan) -> Result<(), Error> {
        let count = plan.valid_steps().max(1);
        for Step { stage, title, blocker, actions } in plan.steps.into_iter().take(count) {
            let previous = self.current.take().filter(|(current, _)| *current == stage);
            if previous.is_none() && !title.is_empty() {
                self.host.step(&title);
            }
            let (_, wait) = self.current.insert(previous.unwrap_or_else(|| (stage, self.host.begin_wait())));
            if let Some(blocker) = blocker {
                return wait.pause(blocker.reason, blocker.limit).await;
            }
            for action in actions {
                action.apply(&self.host, &mut self.results).await?;
            }
            self.progress.0.push(stage);
        }
        Ok(())
    }
}

#[typestate_derive::typestate]
mod machine {
    use super::{Command, Error, Host, Observation, Outcome, Plan, Progress, Results, Run};

    /// A running command. The type parameter is its phase.
    #[machine(initial = Locked, terminal = [Finished])]
    pub(super) struct Setup<P> {
        command: Command,
        run: Run,
        phase: P,
    }

    /// The phase in which the command has no current knowledge of the machine.
    #[phase]
    pub(super) struct Locked;

    /// The phase in which the command knows the state of the machine and of its cluster.
    #[phase]
    pub(super) struct Observed {
        observation: Box<dyn Observation>,
    }

    /// The phase in which all checks have passed, and the remaining steps are known.
    #[phase]
    pub(super) struct Planned {
        plan: Plan,
    }

    /// The final phase.
    #[phase]
    pub(super) struct Finished;

    impl Setup<Locked> {
        pub(super) fn new(command: Command, host: Host) -> Self {
            let run = Run { host, progress: Progress::default(), current: None, results: Results::default() };
            Self { command, run, phase: Locked }
        }

        /// Reads the machine's files and queries the cluster, without changing either.
        #[edge(to = Observed, fails = Error)]
        pub(super) async fn observe(self) -> Result<Setup<Observed>, Error> {
            let observation = Box::pin(self.command.observe(&self.run.host, &self.run.progress)).await?;
            Ok(Setup { command: self.command, run: self.run, phase: Observed { observation } })
        }
    }

    impl Setup<Observed> {
        /// Checks the observation, and computes the remaining steps.
        #[edge(to = Planned, fails = Error)]
        pub(super) fn plan(self) -> Result<Setup<Planned>, Error> {
            let plan = self.phase.observation.plan(&self.run.progress)?.remaining(&self.run.progress);
            Ok(Setup { command: self.command, run: self.run, phase: Planned { plan } })
        }
    }

    impl Setup<Planned> {
        /// Returns true if no step needs another observation.
        pub(super) fn is_final(&self) -> bool {
            self.phase.plan.valid_steps() == self.phase.plan.steps.len()
        }

        /// Applies the steps up to the point at which the plan becomes stale, and discards the rest.
        #[edge(to = Locked, fails = Error)]
        pub(super) async fn apply(self) -> Result<Setup<Locked>, Error> {
            let Self { command, mut run, phase } = self;
            Box::pin(run.apply(phase.plan)).await?;
            Ok(Setup { command, run, phase: Locked })
        }

        /// Applies a plan that [is final](Self::is_final).
        #[edge(to = Finished, fails = Error)]
        pub(super) async fn finish(self) -> Result<Setup<Finished>, Error> {
            let Self { command, mut run, phase } = self;
            run.results.outcome.summary.clone_from(&phase.plan.summary);
            Box::pin(run.apply(phase.plan)).await?;
            Ok(Setup { command, run, phase: Finished })
        }

        /// Reports the plan instead of applying it.
        #[edge(to = Finished)]
        pub(super) fn describe(self) -> Setup<Finished> {
            let Self { command, mut run, phase } = self;
            run.results.outcome = Outcome {
                summary: "nothing was changed; without --dry-run, the command would take these steps"
                    .to_owned(),
                plan: phase.plan.describe(),
                ..Outcome::default()
            };
            Setup { command, run, phase: Finished }
        }
    }

    impl Setup<Finished> {
        pub(super) fn into_outcome(self) -> Outcome {
            self.run.results.outcome
        }
    }
}
