//! Runs the health checks of a proposed service once.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::join_all;
use lifecycle::spawn_blocking;
use proto::vip::ServiceName;
use tokio::time::timeout;

use super::count::State;
use super::probe::{self, CheckRunner};
use super::{Checks, NO_SCRIPTS};
use crate::config::{Check, Probe, Service};
use crate::options::Facts;

/// The time after which a check without a result counts as passed. It exceeds the default timeout of a check.
const TRIAL_TIMEOUT: Duration = Duration::from_millis(1_500);

impl Checks {
    /// Returns why this node would be unhealthy for `service`, if it would. A check that is already running contributes its current
    /// state. Without `run_scripts`, a new script only has to exist.
    pub(crate) fn try_service(
        &self,
        name: &ServiceName,
        service: &Service,
        facts: &Facts,
        run_scripts: bool,
    ) -> impl Future<Output = Option<String>> + use<> {
        let links = Arc::clone(&self.links.borrow());
        let mut places = super::places(service).into_iter();
        let unusable = places
            .find_map(|(on, address)| probe::takes_address(&links, facts.interface(&on), address).err());
        let checks = service.checks.iter().filter(|check| check.weight == 0);
        let checks: Vec<_> =
            checks.map(|check| self.try_check(name, check.clone(), facts.clone(), run_scripts)).collect();
        async move {
            match unusable {
                None => join_all(checks).await.into_iter().flatten().next(),
                unusable => unusable,
            }
        }
    }

    fn try_check(
        &self,
        name: &ServiceName,
        check: Check,
        facts: Facts,
        run_scripts: bool,
    ) -> impl Future<Output = Option<String>> + use<> {
        let running = self.running.get(name).into_iter().flatten().find(|running| running.check == check);
        let state = running.and_then(|running| self.results.state_of(name, running.id));
        let links = Arc::clone(&self.links.borrow());
        let mut runner = CheckRunner::new(name.to_string(), check.timeout)
            .with_user(self.script_user.clone())
            .withholding(self.withheld.clone());
        async move {
            let run = async {
                match (state, &check.probe) {
                    (Some(State::Fails(why)), _) => Err(why),
                    (Some(State::Passes | State::Unknown), _) => Ok(()),
                    (None, Probe::Script(_)) if !facts.scripts => Err(NO_SCRIPTS.to_owned()),
                    (None, Probe::Script(argv)) if !run_scripts => {
                        exists(argv.iter().take(1).collect()).await
                    }
                    (None, probe) => {
                        runner.run(probe, |name| probe::carrier(&links, facts.interface(name))).await
                    }
                }
            };
            let why = timeout(TRIAL_TIMEOUT, run).await.ok()?.err()?;
            Some(format!("check \"{}\": {why}", check.title()))
        }
    }
}

async fn exists(program: PathBuf) -> Result<(), String> {
    let missing = spawn_blocking(move || matches!(program.try_exists(), Ok(false)).then_some(program)).await;
    missing.ok().flatten().map_or(Ok(()), |program| Err(format!("{} not found", program.display())))
}
