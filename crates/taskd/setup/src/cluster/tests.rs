//! Tables of observations and their plans. The cluster has the machines `a=x b=y c=z`.

mod init;
mod invite;
mod join;
mod update;

use ensemble::{Conf, MemberResponse, Silence, Srvr};
use node_config::Config;

use super::action::Action;
use super::facts::{Facts, Observation};
use super::host::Service;
use super::plan::{Progress, Stage};
use super::server::{self, Disk};
use super::servers::Servers;
use super::settings::Settings;
use super::survey::Survey;
use crate::Error;

const LIST: &str = "a=x b=y c=z";
const NOW_MS: u64 = 1_800_000_000_000;

fn servers() -> Servers {
    LIST.parse().unwrap()
}

fn failure<T>(message: &str) -> Result<T, Error> {
    Err(Error::Failed(message.to_owned()))
}

/// Returns a survey. Each state is `off`, `looking`, or the hosts of a serving server as one letter each.
pub(super) fn survey(list: &str, states: [&str; 3]) -> Survey {
    let response = |(id, state): (u8, &str)| {
        let peers: String =
            (1..).zip(state.chars()).map(|(id, host)| format!("server.{id}={host}:1:2\n")).collect();
        match state {
            "off" => MemberResponse { srvr: Err(Silence::Late), conf: None },
            "looking" => MemberResponse { srvr: Ok(Srvr::NoQuorum), conf: None },
            _ => MemberResponse {
                srvr: Ok(Srvr::parse("Zookeeper version: 3.9.6\nZxid: 0x1\nMode: follower\n")),
                conf: Conf::parse(&format!("serverId={id}\ntickTime=1000\n{peers}")),
            },
        }
    };
    Survey { servers: list.parse().unwrap(), responses: (1..).zip(states).map(response).collect() }
}

/// Returns a machine on which the packages have just been installed.
fn empty(name: &str) -> Facts {
    Facts {
        config: Config::embedded(name.parse().unwrap()),
        settings: Settings::parse(include_str!("../../../../../etc/debian/taskd.toml")).unwrap(),
        servers: None,
        bundle: None,
        has_keeper_data: false,
        is_node_blocked: false,
        node: Service::Stopped,
        server: server::State::default(),
    }
}

/// Returns the running machine at `index`.
fn member(index: usize) -> Facts {
    let servers = servers();
    let machine = &servers.machines()[index];
    let mut facts = empty(machine.name.as_str());
    facts.config.coordination.embedded = false;
    facts.config.tls.cert = Some(crate::node_file::BUNDLE.into());
    facts.settings.set_identity(machine).unwrap();
    facts.settings.set_ensemble(&servers).unwrap();
    for action in facts.server.configure(&servers, index, &facts.settings).unwrap().actions {
        let Action::Write { path, text } = action else { continue };
        match path.file_name().unwrap().to_str().unwrap() {
            "myid" => facts.server.myid = Some(text),
            "environment" => facts.server.environment = Some(text),
            "zoo.cfg" => facts.server.zoo_cfg = Some(text),
            other => panic!("unexpected file {other}"),
        }
    }
    facts.server.disk = Disk::Used;
    facts.server.service = Service::Current;
    Facts { servers: Some(servers), bundle: Some(String::new()), node: Service::Current, ..facts }
}

/// A change of an observation, the completed steps, and the patterns that the plan must match in order. A
/// pattern that begins with `!` must not occur at all.
type Row<'a, T> = (fn(&mut T), &'a [Stage], &'a [&'a str]);

/// Renders the plan with one line per action, and with `observe` wherever it becomes stale.
fn render(observation: &impl Observation, completed: &[Stage]) -> String {
    let progress = Progress(completed.to_vec());
    let mut plan = match observation.plan(&progress) {
        Ok(plan) => plan.remaining(&progress),
        Err(error) => return format!("{error:?}"),
    };
    let mut rounds = Vec::new();
    while !plan.steps.is_empty() {
        let rest = plan.steps.split_off(plan.valid_steps().max(1));
        rounds.push(plan.describe().join("\n"));
        plan.steps = rest;
    }
    format!("begin\n{}\nend", rounds.join("\nobserve\n"))
}

fn check<T: Observation>(base: impl Fn() -> T, rows: &[Row<'_, T>]) {
    for (number, (change, completed, patterns)) in rows.iter().enumerate() {
        let mut observation = base();
        change(&mut observation);
        let text = render(&observation, completed);
        let mut rest = text.as_str();
        for pattern in patterns.iter().chain(&["!PRIVATE KEY", "!secret"]) {
            match pattern.strip_prefix('!') {
                Some(absent) => assert!(!text.contains(absent), "row {number} has {absent:?}:\n{text}"),
                None => match rest.split_once(pattern) {
                    Some((_, after)) => rest = after,
                    None => panic!("row {number} lacks {pattern:?} in its place:\n{text}"),
                },
            }
        }
    }
}
