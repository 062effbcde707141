//! `taskd coordination setup`: configures this machine's ZooKeeper as an ensemble member, and checks for a quorum.

mod files;
mod machine;
mod node;
mod service;
mod zookeeper;

use std::ops::Range;
use std::path::Path;
use std::time::Duration;

use ensemble::{
    MemberResponse, Members, Mode, Plan, Ports, Problem, Silence, Srvr, Standing, ZooCfg, evaluate, look,
};
use serde_json::{Value, json};
use tokio::time::Instant;

use self::files::{Planned, without_passwords};
use self::node::Trust;
use self::service::Act;
use super::args::SetupArgs;
use super::failure::Failure;
use super::output::{Output, Tone, table};
use crate::exit::Exit;

/// The timeout for one query to a member.
const QUERY_TIMEOUT: Duration = Duration::from_secs(2);

/// The time that a newly started server may take to listen.
const STARTS_WITHIN: Duration = Duration::from_secs(5);

/// The interval at which the members are polled.
const POLL_INTERVAL: Duration = Duration::from_millis(500);

/// The completed and remaining steps of a setup, each as a sentence without a final period.
#[derive(Debug, Default)]
struct Report {
    files: Vec<Value>,
    done: Vec<String>,
    next: Vec<String>,
}

pub(super) async fn setup(output: Output, args: &SetupArgs) -> Result<Exit, Failure> {
    let members = members(args)?;
    let line = line(args, &members);
    if args.check {
        let (responses, standing) =
            wait(&members, args.ports, &line, 0..members.hosts().len(), STARTS_WITHIN, args.timeout).await;
        print(output, &members, None, &responses, &standing, &Report::default())?;
        return Ok(if standing.is_whole() { Exit::Ok } else { Exit::Unhealthy });
    }
    if args.dir.is_none() && members.are_here() {
        let message = "the members are loopback addresses: use addresses that the other machines can reach. To test \
             several servers on one machine, use a separate --dir DIR for each server";
        return Err(Failure::new(Exit::Usage, message));
    }
    // Exclude other setups between reading and writing. Lock `/etc`, because ZooKeeper's directory may not exist yet.
    let _lock = match args.dry_run {
        true => None,
        false => Some(files::lock(args.dir.as_deref().unwrap_or(Path::new("/etc")))?),
    };
    let id = machine::id(&members, args.me.as_deref()).await?;
    let node_file = Path::new(node::FILE);
    let node_text = files::read(node_file)?;
    let needs = node::needs(node_text.as_deref());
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
            return Err(Failure::new(Exit::Failure, message));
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
    if let Some(trust) = trust(args) {
        planned.push(node::file(node_file, me, &hosts, args.replace, trust)?);
    }
    let mut report = Report::default();
    if args.dry_run {
        return dry_run(output, &members, me, &planned);
    }
    for file in &planned {
        file.write()?;
        let state = if file.changes() { "written" } else { "unchanged" };
        report.files.push(json!({ "path": file.path, "state": state }));
    }
    report.done.extend(written(&planned));
    if trust(args) == Some(Trust::Certificates) {
        // Report the ID, because the bundle may be intended for another machine.
        let id = planned.last().and_then(|file| node::id(&file.wanted));
        report.done.extend(id.map(|id| format!("the node ID is {id}, as named in the certificate")));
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
    let exit = if question.is_some() { Exit::Unhealthy } else { Exit::Ok };
    standing.problems.splice(..0, question.map(Problem::new));
    let previous = node_text.as_deref().and_then(node::hosts);
    report.next.extend(next(&hosts, previous.as_deref(), trust(args).is_some()));
    print(output, &members, Some(me), &responses, &standing, &report)?;
    Ok(exit)
}

/// Returns the command that hints suggest for setting up another member with the same options.
fn line(args: &SetupArgs, members: &Members) -> String {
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
    let node = files::read(Path::new(node::FILE)).ok().flatten();
    let hosts = connect_string(args, members, node.as_deref());
    match trust(args).or_else(|| node::trust(&node?, &hosts)) {
        Some(Trust::Certificates) => line + " --node",
        Some(Trust::Network) => line + " --insecure-node",
        None => line,
    }
}

/// Returns `coordination.hosts` for the node whose file currently contains `node_text`.
fn connect_string(args: &SetupArgs, members: &Members, node_text: Option<&str>) -> String {
    members.connect_string(node_text.and_then(node::secure_port).unwrap_or(args.ports.client))
}

/// Returns how the local node authenticates its peers, or `None` if the node is not to be configured.
fn trust(args: &SetupArgs) -> Option<Trust> {
    match (args.node, args.insecure_node) {
        (true, _) => Some(Trust::Certificates),
        (false, true) => Some(Trust::Network),
        (false, false) => None,
    }
}

/// Reads the members from the command line, or from this machine's configuration.
fn members(args: &SetupArgs) -> Result<Members, Failure> {
    let usage = |error: ensemble::InvalidMembers| Failure::new(Exit::Usage, error.to_string());
    if !args.members.is_empty() {
        return Members::parse(&args.members.join(",")).map_err(usage);
    }
    let path = args.dir.as_deref().unwrap_or(Path::new(zookeeper::LINK)).join("zoo.cfg");
    let text = files::read(&path)?.unwrap_or_default();
    let hosts = zookeeper::hosts(&ZooCfg::parse(&text));
    if hosts.is_empty() {
        let message = format!("{} lists no members: specify them with --members", path.display());
        return Err(Failure::new(Exit::Usage, message));
    }
    Members::parse(&hosts.join(",")).map_err(usage)
}

/// Starts or restarts Debian's server to apply the files, or adds the remaining step to `report`. Returns a message if the
/// restart requires the user's decision.
async fn apply(
    args: &SetupArgs,
    responses: &[MemberResponse],
    id: u8,
    report: &mut Report,
) -> Result<Option<String>, Failure> {
    if !service::is_installed() {
        report.next.push(
            "install and start ZooKeeper with this configuration: select a release as described in \
             docs/guides/install.md, and install the package zookeeperd"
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
    let file = node::FILE;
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

/// Prints the files as they would be written.
fn dry_run(output: Output, members: &Members, me: &str, planned: &[Planned]) -> Result<Exit, Failure> {
    let state = |file: &Planned| if file.changes() { "would be written" } else { "unchanged" };
    let json = || {
        let files: Vec<_> = planned
            .iter()
            .map(|file| json!({ "path": file.path, "state": state(file), "text": without_passwords(&file.wanted) }))
            .collect();
        json!({ "me": me, "files": files })
    };
    let text = || {
        let files: Vec<_> = planned
            .iter()
            .map(|file| {
                format!("==> {} ({})\n{}", file.path.display(), state(file), without_passwords(&file.wanted))
            })
            .collect();
        let text = files.join("\n").trim_end().to_owned();
        text + &members.odd_note().map_or_else(String::new, |note| format!("\n\nnote: {note}"))
    };
    output.finish(json, text)
}

fn print(
    output: Output,
    members: &Members,
    me: Option<&str>,
    responses: &[MemberResponse],
    standing: &Standing,
    report: &Report,
) -> Result<(), Failure> {
    let hosts = members.hosts();
    let leader = standing.leader.map(|index| hosts[index].as_str());
    let json = || {
        let rows: Vec<_> = (1..)
            .zip(hosts.iter().zip(responses))
            .map(|(id, (host, response))| {
                let (state, version) = state(response);
                json!({ "host": host, "id": id, "state": state, "version": version })
            })
            .collect();
        json!({
            "quorum": leader.is_some(), "leader": leader, "problems": standing.messages(), "members": rows, "me": me,
            "files": report.files, "done": report.done, "next": report.next,
        })
    };
    let text = || {
        let mut lines: Vec<String> = Vec::new();
        lines.extend(report.done.iter().cloned());
        let rows: Vec<_> = (1..)
            .zip(hosts.iter().zip(responses))
            .map(|(id, (host, response))| {
                let (state, version) = state(response);
                let here = if me == Some(host) { "this machine" } else { "" };
                let cells = vec![
                    id.to_string(),
                    host.clone(),
                    state,
                    version.unwrap_or("-").to_owned(),
                    here.to_owned(),
                ];
                (Tone::Plain, cells)
            })
            .collect();
        lines.push(format!("\n{}\n", table(&["ID", "MEMBER", "STATE", "VERSION", ""], &rows)));
        let (serving, count) = (standing.serving, hosts.len());
        lines.push(match leader {
            Some(leader) if standing.is_whole() => Tone::Good.paint(&format!(
                "QUORUM: {serving} of {count} members are serving, and the leader is {leader}"
            )),
            Some(leader) => Tone::Busy.paint(&format!(
                "QUORUM: {serving} of {count} members are serving, and the leader is {leader}"
            )),
            None => Tone::Bad
                .paint(&format!("NO QUORUM: at least {} of {count} members must be serving", count / 2 + 1)),
        });
        lines.extend(standing.problems.iter().map(|problem| format!("hint: {}", problem.message)));
        lines.extend(members.odd_note().map(|note| format!("note: {note}")));
        lines.extend(report.next.iter().map(|next| format!("next: {next}")));
        lines.join("\n").trim_start().to_owned()
    };
    Ok(output.either(json, text)?)
}

/// Returns a member's state, and its version if it reports one.
fn state(response: &MemberResponse) -> (String, Option<&str>) {
    match &response.srvr {
        Ok(Srvr::Serves { mode, version, .. }) => (mode.to_string(), Some(version)),
        Ok(Srvr::NoQuorum) => ("no quorum".to_owned(), None),
        Ok(Srvr::Forbidden | Srvr::Foreign) => ("unknown".to_owned(), None),
        Err(Silence::NotListening) => ("not running".to_owned(), None),
        Err(_) => ("silent".to_owned(), None),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;

    use super::*;

    #[derive(Parser)]
    struct Setup {
        #[command(flatten)]
        args: SetupArgs,
    }

    #[test]
    fn the_suggested_command_is_accepted_and_keeps_the_options() {
        let parse =
            |options: &str| Setup::try_parse_from(format!("setup {options}").split(' ')).unwrap().args;
        let rows = [
            (
                "--members a,b,c --node --me a --log-budget 1GiB",
                "--members a,b,c --log-budget 1073741824 --node",
            ),
            ("--members a,b,c --dir /srv/zk --ports 1,2,3", "--members a,b,c --ports 1,2,3 --dir /srv/zk"),
            (
                "--members ::1,127.0.0.2,127.0.0.3 --check",
                "--members ::1,127.0.0.2,127.0.0.3 --me HOST --dir DIR",
            ),
        ];
        for (given, expected) in rows {
            let args = parse(given);
            let suggested = line(&args, &members(&args).unwrap());
            assert_eq!(suggested.strip_prefix("sudo taskd coordination setup "), Some(expected));
            assert_eq!(parse(expected).log_budget, args.log_budget);
        }
    }

    #[test]
    fn a_node_whose_ensemble_changed_needs_a_restart() {
        assert!(next("a,b,d", Some("a,b,c"), true).unwrap().ends_with("restart taskd-node"));
        assert!(next("a,b,c", None, true).unwrap().ends_with("enable --now taskd-node"));
        assert_eq!(next("a,b,c", Some("a,b,c"), false), None);
    }
}
