//! `taskd coordination setup`: configures this machine's ZooKeeper as an ensemble member, and checks for a quorum.

mod names;
mod service;
mod zookeeper;

use std::ops::Range;
use std::path::{Path, PathBuf};
use std::time::Duration;

use ensemble::{
    MemberResponse, Members, Mode, Plan, Ports, Problem, Silence, Srvr, Standing, ZooCfg, evaluate, look,
};
use tokio::time::Instant;

use self::service::Act;
use crate::files::{self, Planned, without_passwords};
use crate::node_file::{self, Trust};
use crate::{Error, cluster, machine};

/// The timeout for one query to a member.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The time that a newly started server may take to listen.
const STARTS_WITHIN: Duration = Duration::from_secs(5);

/// The interval at which the members are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The options of `taskd coordination setup`.
#[derive(Clone, Debug)]
#[expect(missing_docs, reason = "each field is the command's option of the same name")]
pub struct Options {
    pub members: Vec<String>,
    pub me: Option<String>,
    pub dry_run: bool,
    pub replace: bool,
    pub restart: bool,
    pub node: bool,
    pub insecure_node: bool,
    pub log_budget: Option<u64>,
    pub ports: Ports,
    pub dir: Option<PathBuf>,
    pub timeout: Duration,
}

/// The result of a setup or a check.
#[derive(Debug)]
pub struct Report {
    /// The members of the ensemble.
    pub members: Members,
    /// The local machine's entry in `members`. A check does not determine it.
    pub me: Option<String>,
    /// The last response of each member.
    pub responses: Vec<MemberResponse>,
    /// The state of the ensemble.
    pub standing: Standing,
    /// The files of the setup.
    pub files: Vec<File>,
    /// The completed steps, each as a sentence without a final period.
    pub done: Vec<String>,
    /// The remaining steps, in the same form.
    pub next: Vec<String>,
    /// Whether a check found a problem, or the server still runs without the changes.
    pub needs_attention: bool,
}

impl Report {
    fn new(members: Members) -> Self {
        Self {
            members,
            me: None,
            responses: Vec::new(),
            standing: Standing::default(),
            files: Vec::new(),
            done: Vec::new(),
            next: Vec::new(),
            needs_attention: false,
        }
    }
}

/// A file that the setup has written, or would write in a dry run.
#[derive(Debug)]
pub struct File {
    /// The file's path.
    pub path: PathBuf,
    /// Whether the contents differ from the previous ones.
    pub changes: bool,
    /// The contents, without passwords.
    pub text: String,
}

/// Queries the members without changing anything. Also supports an ensemble that `cluster init` created.
///
/// # Errors
/// The member list is invalid, or cannot be read.
pub async fn check(args: &Options) -> Result<Report, Error> {
    let (members, responses, standing) =
        if args.members.is_empty() && args.dir.is_none() && cluster::is_configured() {
            cluster::check_servers().await?
        } else {
            let members = members(args)?;
            let line = line(args, &members);
            let all = 0..members.hosts().len();
            let (responses, standing) =
                wait(&members, args.ports, &line, all, STARTS_WITHIN, args.timeout).await;
            (members, responses, standing)
        };
    Ok(Report { needs_attention: !standing.is_whole(), responses, standing, ..Report::new(members) })
}

/// Configures this machine's server, and optionally its node.
///
/// # Errors
/// A check failed, in which case nothing was changed, or a file or the service cannot be updated.
pub async fn setup(args: &Options) -> Result<Report, Error> {
    let members = members(args)?;
    let line = line(args, &members);
    if args.dir.is_none() && cluster::is_configured() {
        let message = "this machine was set up with `taskd cluster init` or `join`: change its servers with \
             `taskd cluster update`";
        return Err(Error::Failed(message.to_owned()));
    }
    if args.dir.is_none() && members.are_here() {
        let message = "the members are loopback addresses: use addresses that the other machines can reach. To test \
             several servers on one machine, use a separate --dir DIR for each server";
        return Err(Error::Usage(message.to_owned()));
    }
    // Exclude other setups between reading and writing. Lock `/etc`, because ZooKeeper's directory may not exist yet.
    let _lock = match args.dry_run {
        true => None,
        false => Some(files::lock(args.dir.as_deref().unwrap_or(Path::new("/etc")))?),
    };
    let id = machine::id(&members, args.me.as_deref()).await?;
    let node_file = Path::new(node_file::FILE);
    let node_text = files::read(node_file)?;
    let needs = node_file::needs(node_text.as_deref());
    let hosts = connect_string(args, &members, node_text.as_deref());
    let plan = Plan {
        members: members.clone(),
        id,
        ports: args.ports,
        paths: zookeeper::paths(args.dir.as_deref()),
        log_bytes_budget: args.log_budget.unwrap_or(needs.log_bytes_budget),
        tick: needs.tick,
    };
    let me = &members.hosts()[usize::from(id) - 1];
    let own = Path::new(zookeeper::OWN);
    // Run every check that can fail before making the first change.
    let replaced = match args.dir {
        Some(_) => None,
        None if !service::is_debian() => {
            let message = "update-alternatives not found, so this is not a Debian system: write the files with \
                 --dir DIR, and start ZooKeeper with them";
            return Err(Error::Failed(message.to_owned()));
        }
        None => zookeeper::foreign(Path::new(zookeeper::LINK), own, args.replace)?,
    };
    let responses = look(&members, args.ports, QUERY_TIMEOUT).await;
    zookeeper::check_data_is_retained(
        args.dir.as_deref().unwrap_or(Path::new(zookeeper::LINK)),
        &plan,
        &responses,
    )?;
    let mut planned = zookeeper::files(args.dir.as_deref().unwrap_or(own), &plan, args.replace)?;
    if args.dir.is_none() {
        planned.push(zookeeper::unit()?);
    }
    let resolves_names = names::plan(args, &members, &mut planned)?;
    if let Some(trust) = trust(args) {
        let mut file = node_file::file(node_file, me, &hosts, args.replace, trust)?;
        let is_new = node_text.as_deref().and_then(node_file::hosts).is_none();
        if is_new && has_generated_tick(&planned, &responses) {
            file.wanted = node_file::with_timing(&file.wanted)?;
        }
        planned.push(file);
    }
    let files = planned.iter().map(|file| File {
        path: file.path.clone(),
        changes: file.changes(),
        text: without_passwords(&file.wanted),
    });
    let mut report = Report { me: Some(me.clone()), files: files.collect(), ..Report::new(members.clone()) };
    if args.dry_run {
        return Ok(report);
    }
    planned.iter().try_for_each(Planned::write)?;
    report.done.extend(written(&planned));
    if trust(args) == Some(Trust::Certificates) {
        // Report the ID, because the bundle may be intended for another machine.
        let id = planned.last().and_then(|file| node_file::id(&file.wanted));
        report.done.extend(id.map(|id| format!("the node ID is {id}, as named in the certificate")));
    }
    if resolves_names {
        report.next.extend(names::apply(args).await?);
    }
    let mut question = None;
    if args.dir.is_none() {
        let is_linked = Path::new(zookeeper::LINK).canonicalize().ok() == own.canonicalize().ok();
        if !is_linked {
            service::link().await?;
            if let Some(former) = replaced {
                report.done.push(format!("{} is no longer used", former.display()));
            }
        }
        question = apply(args, &responses, id, &mut report).await?;
    }
    let own = usize::from(id) - 1;
    let is_started = args.dir.is_none() && service::is_installed();
    let starting = if is_started { own..own + 1 } else { 0..0 };
    let (responses, mut standing) =
        wait(&members, args.ports, &line, starting, args.timeout, args.timeout).await;
    let is_silent = responses[own].srvr.is_err();
    if is_silent || question.is_some() {
        // Omit the hint to run the setup on this member, because it has just run.
        standing.omit_problems_of(me);
    }
    if is_silent && is_started {
        let why = "/var/log/zookeeper/zookeeper.log";
        let message = format!("ZooKeeper is not responding on this machine: see {why}");
        standing.problems.insert(0, Problem::new(message));
    }
    report.needs_attention = question.is_some();
    standing.problems.splice(..0, question.map(Problem::new));
    let previous = node_text.as_deref().and_then(node_file::hosts);
    report.next.extend(next(&hosts, previous.as_deref(), trust(args).is_some()));
    Ok(Report { responses, standing, ..report })
}

/// Returns true if no server in use has a longer tick than the generated one. A node must not assume a shorter
/// tick than the servers have, and those of release 0.3.0 have a longer one.
fn has_generated_tick(planned: &[Planned], responses: &[MemberResponse]) -> bool {
    let own = planned.iter().find(|file| file.path.ends_with("zoo.cfg"));
    let own = own.and_then(|file| ZooCfg::parse(&file.wanted).number("tickTime")).map(Duration::from_millis);
    own == Some(node_file::TICK)
        && responses.iter().all(|response| match &response.srvr {
            // These servers are still being set up.
            Err(Silence::NotListening) | Ok(Srvr::NoQuorum | Srvr::Serves { mode: Mode::Standalone, .. }) => {
                true
            }
            _ => response.conf.as_ref().is_some_and(|conf| conf.tick <= node_file::TICK),
        })
}

/// Returns the command that hints suggest for setting up another member with the same options.
pub fn line(args: &Options, members: &Members) -> String {
    let mut line = members.setup_line(args.ports);
    if let Some(bytes) = args.log_budget {
        line += &format!(" --log-budget {bytes}");
    }
    // Servers on one machine need separate directories, and cannot be identified by their address.
    if members.are_here() {
        return line + " --me HOST --dir DIR";
    }
    if let Some(dir) = &args.dir {
        return format!("{line} --dir {}", dir.display());
    }
    // A user who cannot read the node's file gets the command without the node option.
    let node = files::read(Path::new(node_file::FILE)).ok().flatten();
    let hosts = connect_string(args, members, node.as_deref());
    match trust(args).or_else(|| node_file::trust(&node?, &hosts)) {
        Some(Trust::Certificates) => line + " --node",
        Some(Trust::Network) => line + " --insecure-node",
        None => line,
    }
}

/// Returns `coordination.hosts` for the node whose file currently contains `node_text`.
fn connect_string(args: &Options, members: &Members, node_text: Option<&str>) -> String {
    members.connect_string(node_text.and_then(node_file::secure_port).unwrap_or(args.ports.client))
}

/// Returns how the local node authenticates its peers, or `None` if the node is not to be configured.
fn trust(args: &Options) -> Option<Trust> {
    match (args.node, args.insecure_node) {
        (true, _) => Some(Trust::Certificates),
        (false, true) => Some(Trust::Network),
        (false, false) => None,
    }
}

/// Reads the members from the command line, or from this machine's configuration.
fn members(args: &Options) -> Result<Members, Error> {
    let usage = |error: ensemble::InvalidMembers| Error::Usage(error.to_string());
    if !args.members.is_empty() {
        return Members::parse(&args.members.join(",")).map_err(usage);
    }
    let path = args.dir.as_deref().unwrap_or(Path::new(zookeeper::LINK)).join("zoo.cfg");
    let text = files::read(&path)?.unwrap_or_default();
    let hosts = zookeeper::hosts(&ZooCfg::parse(&text));
    if hosts.is_empty() {
        let message = format!("{} lists no members: specify them with --members", path.display());
        return Err(Error::Usage(message));
    }
    Members::parse(&hosts.join(",")).map_err(usage)
}

/// Starts or restarts Debian's server to apply the files, or adds the remaining step to `report`. Returns a message if the
/// restart requires the user's decision.
async fn apply(
    args: &Options,
    responses: &[MemberResponse],
    id: u8,
    report: &mut Report,
) -> Result<Option<String>, Error> {
    if !service::is_installed() {
        report.next.push(
            "install and start ZooKeeper with this configuration: install the package zookeeperd, in one of the \
             releases that docs/guides/zookeeper.md recommends"
                .to_owned(),
        );
        return Ok(None);
    }
    let own = usize::from(id) - 1;
    let serves = |response: &&MemberResponse| {
        matches!(response.srvr, Ok(Srvr::Serves { mode: Mode::Leader | Mode::Follower, .. }))
    };
    let others =
        responses.iter().enumerate().filter(|(index, _)| *index != own).map(|(_, response)| response);
    let others = others.filter(serves).count();
    let majority = responses.len() / 2 + 1;
    match service::decide(
        service::runs(),
        service::is_stale(),
        &responses[own].srvr,
        (others, majority),
        args.restart,
    ) {
        Act::Leave => {}
        Act::Start => {
            service::restart().await?;
            report.done.push("started ZooKeeper".to_owned());
        }
        Act::Restart => {
            service::restart().await?;
            report.done.push("restarted ZooKeeper".to_owned());
        }
        Act::Confirm(why) => return Ok(Some(why)),
    }
    Ok(None)
}

/// Polls the members until all are serving, no change is expected, or the timeout expires. The members at the indices `starting`
/// may have just been started, and may take up to `starts_within` to listen.
async fn wait(
    members: &Members,
    ports: Ports,
    line: &str,
    starting: Range<usize>,
    starts_within: Duration,
    timeout: Duration,
) -> (Vec<MemberResponse>, Standing) {
    let begun = Instant::now();
    loop {
        let responses = look(members, ports, QUERY_TIMEOUT).await;
        let standing = evaluate(members, ports, &responses, line);
        // A starting server binds its port before it responds.
        let starts = begun.elapsed() < starts_within
            && responses[starting.clone()].iter().any(|response| {
                matches!(response.srvr, Err(Silence::NotListening | Silence::Late | Silence::Closed))
            });
        if standing.is_whole()
            || !(starts || is_moving(&responses, &standing))
            || begun.elapsed() + POLL_INTERVAL >= timeout
        {
            return (responses, standing);
        }
        tokio::time::sleep(POLL_INTERVAL).await;
    }
}

/// Returns true if an election is in progress or a member is joining, so that the state may change soon.
fn is_moving(responses: &[MemberResponse], standing: &Standing) -> bool {
    let waiting = responses.iter().filter(|response| response.srvr == Ok(Srvr::NoQuorum)).count();
    waiting > 0 && (standing.leader.is_some() || waiting + standing.serving > responses.len() / 2)
}

/// Returns a line for each file that was written.
fn written(planned: &[Planned]) -> Vec<String> {
    let changed = planned.iter().filter(|file| file.changes());
    let lines: Vec<_> = changed.map(|file| format!("wrote {}", file.path.display())).collect();
    if lines.is_empty() { vec!["the configuration is unchanged".to_owned()] } else { lines }
}

/// Returns the step that makes this machine's node use the ensemble `hosts`, if one remains. `previous` is the ensemble that its file
/// named before this run, and `configured` whether this run has configured the node.
fn next(hosts: &str, previous: Option<&str>, configured: bool) -> Option<String> {
    let file = node_file::FILE;
    Some(match (configured, previous) {
        (false, Some(previous)) if previous == hosts => return None,
        (false, Some(_)) => format!("set hosts = \"{hosts}\" under [coordination] in {file}, and restart the node"),
        (false, None) => format!("set hosts = \"{hosts}\" under [coordination] in {file}, and remove `embedded` if it is set"),
        (true, Some(previous)) if previous != hosts => {
            "when all members are serving, restart the nodes one at a time: sudo systemctl restart taskd-node".to_owned()
        }
        (true, _) => {
            "when all members are serving, start the node on each machine: sudo systemctl enable --now taskd-node".to_owned()
        }
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_new_node_assumes_the_short_tick_only_if_every_server_has_it() {
        let check = |own_ms: u64, srvr, tick_ms: Option<u64>| {
            let own = Planned { path: "zoo.cfg".into(), present: None, wanted: format!("tickTime={own_ms}") };
            let conf =
                tick_ms.map(|ms| ensemble::Conf { id: 2, tick: Duration::from_millis(ms), peers: vec![] });
            has_generated_tick(&[own], &[MemberResponse { srvr, conf }])
        };
        let follower = || Ok(Srvr::Serves { version: String::new(), mode: Mode::Follower, zxid: 1 });
        assert!(check(1_000, Err(Silence::NotListening), None) && check(1_000, follower(), Some(1_000)));
        assert!(!check(2_000, follower(), Some(1_000)) && !check(1_000, follower(), Some(2_000)));
        assert!(!check(1_000, Err(Silence::Late), None) && !check(1_000, follower(), None));
    }

    #[test]
    fn a_node_whose_ensemble_changed_needs_a_restart() {
        assert!(next("a,b,d", Some("a,b,c"), true).unwrap().ends_with("restart taskd-node"));
        assert!(next("a,b,c", None, true).unwrap().ends_with("enable --now taskd-node"));
        assert_eq!(next("a,b,c", Some("a,b,c"), false), None);
    }
}
