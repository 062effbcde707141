//! `taskd coordination setup`: prints the result of configuring or checking an ensemble.

use ensemble::{MemberResponse, Silence, Srvr};
use serde_json::json;
use setup::debian::{self, File, Options, Report};

use super::args::SetupArgs;
use super::failure::Failure;
use super::output::{Output, Tone, table};
use crate::exit::Exit;

pub(super) async fn setup(output: Output, args: &SetupArgs) -> Result<Exit, Failure> {
    let options = options(args);
    let report = if args.check { debian::check(&options).await? } else { debian::setup(&options).await? };
    if args.dry_run {
        return dry_run(output, &report);
    }
    print(output, &report)?;
    Ok(if report.needs_attention { Exit::Unhealthy } else { Exit::Ok })
}

fn options(args: &SetupArgs) -> Options {
    Options {
        members: args.members.clone(),
        me: args.me.clone(),
        dry_run: args.dry_run,
        replace: args.replace,
        restart: args.restart,
        node: args.node,
        insecure_node: args.insecure_node,
        log_budget: args.log_budget,
        ports: args.ports,
        dir: args.dir.clone(),
        timeout: args.timeout,
    }
}

/// Prints the files as they would be written.
fn dry_run(output: Output, report: &Report) -> Result<Exit, Failure> {
    let Report { members, me, files: planned, .. } = report;
    let state = |file: &File| if file.changes { "would be written" } else { "unchanged" };
    let json = || {
        let files: Vec<_> = planned
            .iter()
            .map(|file| json!({ "path": file.path, "state": state(file), "text": file.text }))
            .collect();
        json!({ "me": me, "files": files })
    };
    let text = || {
        let files: Vec<_> = planned
            .iter()
            .map(|file| format!("==> {} ({})\n{}", file.path.display(), state(file), file.text))
            .collect();
        let text = files.join("\n").trim_end().to_owned();
        text + &members.odd_note().map_or_else(String::new, |note| format!("\n\nnote: {note}"))
    };
    output.finish(json, text)
}

fn print(output: Output, report: &Report) -> Result<(), Failure> {
    let Report { members, me, responses, standing, .. } = report;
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
        let file = |file: &File| json!({ "path": file.path, "state": if file.changes { "written" } else { "unchanged" } });
        let files: Vec<_> = report.files.iter().map(file).collect();
        json!({
            "quorum": leader.is_some(), "leader": leader, "problems": standing.messages(), "members": rows, "me": me,
            "files": files, "done": report.done, "next": report.next,
        })
    };
    let text = || {
        let mut lines: Vec<String> = Vec::new();
        lines.extend(report.done.iter().cloned());
        let rows: Vec<_> = (1..)
            .zip(hosts.iter().zip(responses))
            .map(|(id, (host, response))| {
                let (state, version) = state(response);
                let here = if me.as_ref() == Some(host) { "this machine" } else { "" };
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
            let members = ensemble::Members::parse(&args.members.join(",")).unwrap();
            let suggested = debian::line(&options(&args), &members);
            assert_eq!(suggested.strip_prefix("sudo taskd coordination setup "), Some(expected));
            assert_eq!(parse(expected).log_budget, args.log_budget);
        }
    }
}
