//! `taskd cluster invite`: writes the join file of an additional machine, or of a replacement.

use std::path::Path;

use client::Client;
use proto::NodeId;

use super::action::Action;
use super::facts::{Facts, Observation};
use super::host::Options;
use super::join_file::JoinFile;
use super::node::{self, FAILOVER_TIMEOUT};
use super::phase::Command;
use super::plan::{Plan, Progress, Stage};
use super::servers::{Machine, Servers};
use super::survey::{self, Survey};
use super::{Outcome, admission, bundle, server, settings};
use crate::Error;
use crate::node_file::BUNDLE;

/// The maximum number of node addresses in a join file.
const NODES_MAX: usize = 7;

/// Writes the join file for `machine`. The node `replaces` must be powered off, and is removed from the cluster.
///
/// # Errors
/// A check or a step failed, or a wait timed out. The command can then be repeated.
pub async fn invite(machine: Machine, replaces: Option<NodeId>, options: Options) -> Result<Outcome, Error> {
    Command::Invite(Request { machine, replaces }).run(options).await
}

#[derive(Clone)]
pub(super) struct Request {
    pub(super) machine: Machine,
    pub(super) replaces: Option<NodeId>,
}

/// A running node of the cluster.
#[derive(Clone)]
pub(super) struct Member {
    pub(super) node: NodeId,
    pub(super) address: String,
}

pub(super) struct Observed {
    pub(super) request: Request,
    pub(super) facts: Facts,
    /// Whether this machine has the CA of its bundle.
    pub(super) ca: Result<(), Error>,
    /// Whether the CA has issued a certificate for the replaced node.
    pub(super) is_old_known: bool,
    /// Whether the server of the replaced machine is running.
    pub(super) is_old_server_running: bool,
    /// The members, or the reason why the cluster has no leader.
    pub(super) members: Result<Vec<Member>, Error>,
    /// The servers of the new list, if `init` created the ensemble.
    pub(super) survey: Option<Survey>,
}

impl Request {
    pub(super) async fn observe(&self) -> Result<Observed, Error> {
        let mut observed = Observed {
            request: self.clone(),
            facts: Facts::observe()?,
            ca: bundle::require_ca(),
            is_old_known: self.replaces.as_ref().is_some_and(bundle::is_issued),
            is_old_server_running: false,
            members: Ok(Vec::new()),
            survey: None,
        };
        let servers = observed.new_servers()?;
        let tls = bundle::tls(Path::new(BUNDLE))?;
        observed.members = node::call(&observed.facts.config, async |client: &Client| {
            client.operations().await?;
            let members = client.status().await?.members.into_iter();
            Ok(members.map(|member| Member { node: member.node, address: member.address }).collect())
        })
        .await;
        let mut stored = observed.facts.servers.iter().flat_map(Servers::machines);
        if let Some(old) = stored.find(|machine| Some(&machine.name) == self.replaces.as_ref()) {
            observed.is_old_server_running = survey::is_listening(&old.host).await;
        }
        if let Some(servers) = &servers {
            observed.survey = Some(Survey::take(servers, &tls).await);
        }
        Ok(observed)
    }
}

impl Observation for Observed {
    fn plan(&self, _: &Progress) -> Result<Plan, Error> {
        let Self { request: Request { machine, replaces }, facts, .. } = self;
        let servers = self.new_servers()?;
        let own = servers.as_ref().and_then(|servers| servers.position(&machine.name));
        let ready = self.check_cluster(own);
        let members = ready.clone().unwrap_or_default();
        let address = machine.node_address();
        if let Some(other) = members.iter().find(|it| (it.node == machine.name) != (it.address == address)) {
            return Err(Error::Usage(format!(
                "the cluster already has the node {} at {}",
                other.node, other.address
            )));
        }

        let mut plan = Plan::default();
        plan.step(Stage::Check, "Checking the cluster")
            .require(ready.clone(), FAILOVER_TIMEOUT)
            .then([Action::Issue(machine.name.clone())]);
        if let Some(old) = replaces {
            plan.step(Stage::Removal, &format!("Removing {old} from the cluster"))
                .then([Action::RemoveNode(old.clone())]);
        }

        let step = plan.step(Stage::JoinFiles, "Writing the join file");
        step.require(ready, FAILOVER_TIMEOUT)
            .then(replaces.clone().filter(|old| *old != machine.name).map(Action::MarkReplaced));
        let mut rename = None;
        let mut settings = facts.settings.clone();
        if let Some((servers, stored)) = servers.as_ref().zip(facts.servers.as_ref()) {
            settings.set_servers(servers)?;
            // `join` detects only a changed address.
            if servers != stored && servers.members() == stored.members() {
                step.then([servers.store()]);
                rename = Some(format!("then run on the other nodes: sudo taskd cluster update {servers}"));
            }
        }
        step.then(settings::archive_instruction(&facts.config).map(Action::Remind));
        if let Some((survey, own)) = self.survey.as_ref().zip(own) {
            step.then(server::name_instruction(survey, own).map(Action::Remind));
        } else if let Some(survey) = &self.survey {
            let machines = survey.servers.machines().iter().enumerate();
            step.then(machines.filter(|(index, _)| !survey.is_serving(*index)).map(|(index, other)| {
                Action::Remind(format!(
                    "{}; to replace that server, repeat this command with --replaces {}",
                    survey.describe(index),
                    other.name
                ))
            }));
        }
        let nodes = members.into_iter().map(|member| member.address).take(NODES_MAX).collect();
        let file = Box::new(JoinFile::draft(machine, servers.as_ref(), nodes, &settings)?);
        step.then([Action::WriteJoinFile { file, settings }]).then(rename.map(Action::Remind));
        let role = if own.is_some() { "with" } else { "without" };
        plan.summary = format!("invited {} as a node {role} a ZooKeeper server", machine.name);
        Ok(plan)
    }
}

impl Observed {
    /// Checks that a bundle from this machine's CA is all that a new node needs. Returns the new server list.
    fn new_servers(&self) -> Result<Option<Servers>, Error> {
        let Request { machine, replaces } = &self.request;
        let config = &self.facts.config;
        if config.coordination.embedded {
            let message =
                "this is a single-node cluster: grow it to three machines with `taskd cluster init`";
            return Err(Error::Failed(message.to_owned()));
        }
        let auth_file = config.coordination.auth_file.as_deref();
        if config.tls.cert.is_none() || auth_file.is_some_and(|path| path != Path::new(BUNDLE)) {
            return Err(Error::Failed(format!(
                "this command requires that tls.cert, and coordination.auth_file if it is set, are {BUNDLE}; \
                 see /usr/share/doc/taskd-node/guides/own-zookeeper.md"
            )));
        }
        self.ca.clone()?;
        if let Some(old) = replaces
            && self.facts.require_servers()?.position(old).is_none()
            && !self.is_old_known
        {
            return Err(Error::Usage(format!("the cluster has no machine named {old}; see taskd cert show")));
        }
        self.facts.servers.as_ref().map(|stored| substitute(stored, machine, replaces.as_ref())).transpose()
    }

    /// Returns the members if the replaced machine is off, and a new server at `own` could receive the data.
    fn check_cluster(&self, own: Option<usize>) -> Result<Vec<Member>, Error> {
        let members = self.members.clone()?;
        if let Some(name) = &self.request.replaces {
            let is_member = members.iter().any(|member| member.node == *name);
            if is_member || self.is_old_server_running {
                let running = if is_member { "node" } else { "ZooKeeper server" };
                return Err(Error::Failed(format!(
                    "the {running} on {name} is running. If that is the new machine, the replacement is \
                     complete; otherwise, power it off"
                )));
            }
        }
        if let Some((survey, own)) = self.survey.as_ref().zip(own) {
            admission::decide(survey, own, None)?;
        }
        Ok(members)
    }
}

/// Returns the server list after `new` has joined. It takes the position of `replaces` if that is a server.
fn substitute(servers: &Servers, new: &Machine, replaces: Option<&NodeId>) -> Result<Servers, Error> {
    let mut machines = servers.machines().to_vec();
    if let Some(index) = replaces.and_then(|old| servers.position(old)) {
        machines[index] = new.clone();
    }
    if let Some(other) = machines.iter().find(|other| (other.name == new.name) != (other.host == new.host)) {
        return Err(Error::Usage(format!(
            "the cluster already has the server {other}: choose another name and address, or use --replaces {}",
            other.name
        )));
    }
    machines.try_into()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replacement_reuses_the_server_id() {
        let servers = "a=x b=y c=z".parse().unwrap();
        for (new, replaces, expected) in [
            ("d=w", None, Some("a=x b=y c=z")),
            ("b=y", None, Some("a=x b=y c=z")),
            ("d=w", Some("e"), Some("a=x b=y c=z")),
            ("d=w", Some("a"), Some("d=w b=y c=z")),
            ("d=y", Some("b"), Some("a=x d=y c=z")),
            ("b=w", Some("b"), Some("a=x b=w c=z")),
            ("b=w", None, None),
            ("d=y", None, None),
            ("d=y", Some("c"), None),
            ("b=y", Some("c"), None),
        ] {
            let old = replaces.map(|name| name.parse().unwrap());
            let result = substitute(&servers, &new.parse().unwrap(), old.as_ref());
            assert_eq!(result.ok().map(|it| it.to_string()).as_deref(), expected, "{new} {replaces:?}");
        }
    }
}
