//! `taskd config check`, `diff`, `apply`, `history` and `export`: the cluster's configuration, not a node's own file.

mod directory;

use std::collections::BTreeMap;
use std::path::Path;
use std::time::Duration;

use client::{CallError, Client};
use cluster_config::{ClusterConfig, ConfigErrors, TEXT_BYTES_MAX};
use coord::LeaseTiming;
use node::config::Coordination;
use proto::api::ApiErrorKind;
use proto::config::ConfigChange;
use proto::level::Feature;
use proto::message::ConfigSection;
use proto::operate::QuotaView;
use proto::schedule::ScheduleView;
use proto::vip::{Applied, ConfigText};
use text::and;
use vip::config as vips;

use super::args::{ApplyArgs, CheckArgs, Expect};
use super::failure::Failure;
use super::node_file;
use super::output::{self, Output, Tone, ago_cell, bytes, clean, date, json, table};
use crate::exit::Exit;

pub(super) fn check(output: Output, args: &CheckArgs) -> Result<Exit, Failure> {
    let path = &args.file.file;
    let (files, config) = if path.is_dir() {
        directory::read(path).map(|(files, config)| (Some(files), config))?
    } else {
        let text = text(path)?;
        if node_file::is_node_file(&text) {
            return node_file::check(output, path);
        }
        if node_file::is_access_file(&text) {
            return node_file::check_access(output, path);
        }
        (None, parse_file(path, &text)?)
    };
    let mut verdict = vips::check(&config.services, timing(args.session_timeout, args.tick));
    verdict.warnings.extend(workload_warnings(&config));
    for message in verdict.warnings.iter_mut().chain(&mut verdict.errors) {
        if let Some(place) = files.as_ref().and_then(|files| files.place_of(message)) {
            *message = format!("{place}: {message}");
        }
    }
    if !verdict.errors.is_empty() {
        let timeout = humantime::format_duration(args.session_timeout);
        let mut message = format!(
            "{} is invalid for a session timeout of {timeout} (use --session-timeout to check another \
             value):",
            args.file.file.display()
        );
        verdict.errors.iter().for_each(|error| message.push_str(&format!("\n  {error}")));
        return Err(Failure::new(Exit::Usage, message));
    }
    let (services, addresses) = counts(&config);
    let (schedules, quotas) = (config.workload.schedules.len(), config.workload.quotas.len());
    let (jobs, targets) = (config.workload.jobs.len(), config.targets.len());
    output.either(
        || {
            serde_json::json!({
                "services": services, "addresses": addresses, "schedules": schedules, "quotas": quotas,
                "jobs": jobs, "notification_targets": targets, "warnings": verdict.warnings,
            })
        },
        || {
            let suffix = if addresses == 1 { "" } else { "es" };
            let mut all = format!("{}, {addresses} address{suffix}", text::plural(services, "service"));
            for (count, what) in
                [(jobs, "job"), (schedules, "schedule"), (quotas, "quota"), (targets, "notification target")]
            {
                if count > 0 {
                    all.push_str(&format!(", {}", text::plural(count, what)));
                }
            }
            format!("{}: valid: {all}", args.file.file.display())
        },
    )?;
    warn(output, &verdict.warnings);
    Ok(Exit::Ok)
}

pub(super) async fn diff(client: &Client, output: Output, file: &Path) -> Result<Exit, Failure> {
    // Like diff(1): exit code 1 for differences, 2 for errors.
    compare(client, output, file).await.map_err(|failure| failure.not_ending(Exit::Failure, Exit::Usage))
}

async fn compare(client: &Client, output: Output, file: &Path) -> Result<Exit, Failure> {
    let (text, new) = read(file)?;
    let now = client.config(None).await?;
    let preview = client.config_change(ConfigChange { text, dry_run: true, ..ConfigChange::default() }).await;
    let Applied { revision, changes, mut warnings, pending } = if has_workload(&now, &new) {
        // The actual schedules and quotas may differ from the revision's text, and only the leader has them.
        preview?
    } else {
        preview.unwrap_or_else(|error| compare_texts(&now, &new, &error))
    };
    warnings.extend(workload_warnings(&new));
    warnings.extend(nominal_time_warning(client, &new).await);
    output.either(
        || {
            let mut document =
                serde_json::json!({ "revision": revision, "changes": changes, "warnings": warnings });
            if let Some(pending) = &pending {
                document["pending"] = pending.as_str().into();
            }
            document
        },
        || {
            if changes.is_empty() {
                return same(revision);
            }
            let remove = if gone(&now, &new).is_some() { " --remove" } else { "" };
            let file = file.display();
            format!(
                "{}\nto apply these changes to revision {revision}: taskd config apply {file} \
                 --expect {revision}{remove}",
                lines(&changes)
            )
        },
    )?;
    warn(output, &warnings);
    print_pending(output, pending.as_deref());
    Ok(if changes.is_empty() { Exit::Ok } else { Exit::Failure })
}

/// Compares virtual IP services with those of the current revision. Needs only its text, which nodes of every release provide.
/// `error` is the reason why the node has not compared them.
fn compare_texts(now: &ConfigText, new: &ClusterConfig, error: &CallError) -> Applied {
    // The cluster's real timing is known only when the file is applied, so the defaults are used here.
    let usual = Coordination::default();
    let verdict = vips::check(&new.services, timing(usual.session_timeout, usual.tick));
    let rejections = verdict.errors.iter().map(|error| {
        let timeout = humantime::format_duration(usual.session_timeout);
        format!("a cluster with a session timeout of {timeout} would reject this file: {error}")
    });
    let unchecked = format!("the effect on the nodes was not checked: {error}");
    let warnings = rejections.chain(verdict.warnings.iter().cloned()).chain([unchecked]).collect();
    // If this release cannot parse the current configuration, everything in the new one counts as added.
    let before = parse(&now.text).unwrap_or_default();
    let changes = vips::diff(&before.services, &new.services).iter().map(ToString::to_string).collect();
    Applied { revision: now.revision, changes, warnings, pending: None }
}

/// Returns true if the current or the new configuration has jobs, schedules, quotas or notification targets.
fn has_workload(now: &ConfigText, new: &ClusterConfig) -> bool {
    !new.workload.is_empty() || parse(&now.text).is_ok_and(|now| !now.workload.is_empty())
}

pub(super) async fn apply(client: &Client, output: Output, args: &ApplyArgs) -> Result<Exit, Failure> {
    let (text, new) = read(&args.file)?;
    let (expected, now) = match (args.expect, client.config(None).await) {
        (Some(Expect::Revision(expected)), now) => (Some(expected), Some(now?)),
        (None, now) => {
            let now = now?;
            (Some(now.revision), Some(now))
        }
        (Some(Expect::Any), Ok(now)) => (None, Some(now)),
        // The current configuration cannot be read, and `any` permits replacing it.
        (Some(Expect::Any), Err(CallError::Api(error))) if error.kind == ApiErrorKind::Conflict => {
            (None, None)
        }
        (Some(Expect::Any), Err(error)) => return Err(error.into()),
    };
    // If the revision is not the expected one, the cluster rejects the file anyway.
    let looked_at = now.as_ref().filter(|now| expected.is_none_or(|expected| expected == now.revision));
    if let (false, Some(gone)) = (args.remove, looked_at.and_then(|now| gone(now, &new))) {
        let file = args.file.display();
        let message =
            format!("{gone}; no changes were made\nhint: to confirm, run taskd config apply {file} --remove");
        return Err(Failure::new(Exit::Failure, message));
    }
    let whole = now.as_ref().map_or(!new.workload.is_empty(), |now| has_workload(now, &new));
    let applied = if whole || args.force {
        client
            .config_change(ConfigChange { text, expected, force: args.force, ..ConfigChange::default() })
            .await
    } else {
        client.config_apply(&text, expected).await
    };
    let mut applied = applied.map_err(|error| Failure::from(error).look("taskd config history"))?;
    applied.warnings.extend(workload_warnings(&new));
    applied.warnings.extend(nominal_time_warning(client, &new).await);
    output.either(
        || json(&applied),
        || match (applied.changes.as_slice(), Some(applied.revision) == expected) {
            ([], true) => same(applied.revision),
            (changes, true) => {
                format!(
                    "{}\nrevision {} reapplied; manual changes were reverted",
                    lines(changes),
                    applied.revision
                )
            }
            ([], false) => format!("revision {} applied with no changes", applied.revision),
            (changes, _) => format!("{}\nrevision {} applied", lines(changes), applied.revision),
        },
    )?;
    warn(output, &applied.warnings);
    print_pending(output, applied.pending.as_deref());
    let concerns =
        |section| applied.changes.iter().any(|change| ConfigSection::of_change(change) == Some(section));
    if !output.is_json() && !applied.changes.is_empty() && output::progress_is_seen() {
        let lists = [
            (ConfigSection::Service, "taskd vip list"),
            (ConfigSection::Job, "taskd job list"),
            (ConfigSection::Schedule, "taskd schedule list"),
            (ConfigSection::Quota, "taskd quota list"),
            (ConfigSection::Notify, "taskd notify list"),
        ];
        let lists =
            lists.iter().filter(|(section, _)| concerns(*section)).map(|(_, list)| (*list).to_owned());
        output::eprint_line(&format!("check the result with {}", and(&lists.collect::<Vec<_>>())));
    }
    Ok(Exit::Ok)
}

/// Prints the changes that have not taken effect yet.
fn print_pending(output: Output, pending: Option<&str>) {
    if let (false, Some(pending)) = (output.is_json(), pending) {
        pending.lines().for_each(|line| output::eprint_line(&format!("taskd: {}", clean(line))));
    }
}

/// Returns the warnings about jobs and schedules that follow from the file alone.
fn workload_warnings(config: &ClusterConfig) -> Vec<String> {
    [config.job_warnings(), config.command_warnings()].concat()
}

/// Warns if a command reads the nominal time while an older node can become the leader. That leader would
/// not set the variable, which could turn `/backup/$TASKD_DATE` into the parent directory.
async fn nominal_time_warning(client: &Client, config: &ClusterConfig) -> Option<String> {
    let steps = config.workload.jobs.values().flat_map(|job| &job.steps).map(|step| &step.task);
    let mut tasks = steps.chain(config.workload.schedules.values().map(|it| &it.spec.task));
    let variable = tasks.find_map(|task| {
        let payload = String::from_utf8_lossy(&task.payload);
        ["TASKD_DATE", "TASKD_LOCAL_TIME", "TASKD_TZ"].into_iter().find(|name| payload.contains(name))
    })?;
    let level = client.status().await.ok()?.level.unwrap_or(1);
    (!Feature::DateParameters.is_available_at(level)).then(|| {
        format!(
            "a command reads {variable}, which is not set while a node before 0.7 leads; upgrade all nodes, and \
             run taskd cluster finish-upgrade"
        )
    })
}

/// Prints warnings about settings that are valid but probably unintended.
fn warn(output: Output, warnings: &[String]) {
    if !output.is_json() {
        for warning in warnings {
            output::eprint_line(&format!("taskd: warning: {}", clean(warning)));
        }
    }
}

/// Returns the lease timing for this session timeout and ZooKeeper tick. A lease expires one safety margin before its session;
/// the default margin is assumed.
fn timing(session_timeout: Duration, tick: Duration) -> LeaseTiming {
    let coordination = Coordination { session_timeout, tick, ..Coordination::default() };
    LeaseTiming::new(session_timeout, coordination.margin(), tick)
}

/// Describes the sections that `new` would remove, as the start of a sentence. Returns `None` if it removes none.
fn gone(now: &ConfigText, new: &ClusterConfig) -> Option<String> {
    fn missing<K: Ord + ToString, V>(old: &BTreeMap<K, V>, new: &BTreeMap<K, V>) -> Vec<String> {
        old.keys().filter(|name| !new.contains_key(*name)).map(ToString::to_string).collect()
    }
    let revision = now.revision;
    let Ok(old) = parse(&now.text) else {
        return Some(format!(
            "revision {revision} cannot be read by this release and would be replaced entirely"
        ));
    };
    let gone = [
        ("services", missing(&old.services.services, &new.services.services)),
        ("jobs", missing(&old.workload.jobs, &new.workload.jobs)),
        ("schedules", missing(&old.workload.schedules, &new.workload.schedules)),
        ("quotas", missing(&old.workload.quotas, &new.workload.quotas)),
        ("notification targets", missing(&old.targets, &new.targets)),
    ];
    let gone: Vec<_> = gone.into_iter().filter(|(_, names)| !names.is_empty()).collect();
    let kinds: Vec<_> = gone.iter().map(|(kind, _)| (*kind).to_owned()).collect();
    let names: Vec<_> = gone.into_iter().flat_map(|(_, names)| names).collect();
    (!names.is_empty()).then(|| {
        format!(
            "revision {revision} has {} that are not in the file and would be removed: {}",
            and(&kinds),
            names.join(", ")
        )
    })
}

/// Prints the current configuration, with additional sections for manually added schedules and quotas.
pub(super) async fn export(client: &Client, output: Output) -> Result<Exit, Failure> {
    let now = client.config(None).await?;
    let known = parse(&now.text).map_err(|errors| {
        let message = format!("revision {} cannot be read by this release:\n{errors}", now.revision);
        Failure::new(Exit::Failure, message)
    })?;
    let mut sections = Vec::new();
    for view in client.schedules().await? {
        if !known.workload.schedules.contains_key(&view.name) {
            // The list omits payloads.
            let ScheduleView { name, spec, paused, .. } = client.schedule(&view.name).await?;
            if std::str::from_utf8(&spec.task.payload).is_err() {
                output::eprint_line(&format!(
                    "taskd: skipping schedule {name}: its payload is not valid UTF-8"
                ));
                continue;
            }
            sections.push(cluster_config::write_schedule(&name, &spec, paused));
        }
    }
    for QuotaView { kind, quota, .. } in client.operations().await?.quotas {
        if !known.workload.quotas.contains_key(&kind) {
            sections.push(cluster_config::write_quota(&kind, &quota));
        }
    }
    let mut text = now.text;
    for section in sections {
        if !text.is_empty() {
            text.push_str(if text.ends_with('\n') { "\n" } else { "\n\n" });
        }
        text.push_str(&section);
    }
    if output.is_json() {
        output::line(&output::pretty(&serde_json::json!({ "revision": now.revision, "text": text })))?;
    } else {
        output::raw(text.as_bytes())?;
    }
    Ok(Exit::Ok)
}

pub(super) async fn history(client: &Client, output: Output) -> Result<Exit, Failure> {
    let entries = client.config_history().await?;
    let text = || {
        if entries.is_empty() {
            return "no configuration has been applied; run taskd config apply FILE".to_owned();
        }
        let rows: Vec<_> = entries
            .iter()
            .enumerate()
            .map(|(index, entry)| {
                let cells = vec![
                    entry.revision.to_string(),
                    date(entry.applied_ms),
                    ago_cell(entry.applied_ms),
                    entry.by.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string),
                    bytes(entry.bytes),
                ];
                (if index == 0 { Tone::Good } else { Tone::Plain }, cells)
            })
            .collect();
        table(&["REVISION", "APPLIED", "AGE", "VIA NODE", "SIZE"], &rows)
    };
    output.finish(|| json(&entries), text)
}

pub(super) async fn show(client: &Client, output: Output, revision: u64) -> Result<Exit, Failure> {
    let found = client.config(Some(revision)).await?;
    if output.is_json() {
        output::line(&output::pretty(&json(&found)))?;
    } else {
        // Printed unchanged, so that it can be applied again.
        output::raw(found.text.as_bytes())?;
    }
    Ok(Exit::Ok)
}

/// Reads and parses a configuration file or directory.
fn read(path: &Path) -> Result<(String, ClusterConfig), Failure> {
    if path.is_dir() {
        return directory::read(path).map(|(files, config)| (files.text, config));
    }
    let text = text(path)?;
    parse_file(path, &text).map(|config| (text, config))
}

fn parse_file(path: &Path, text: &str) -> Result<ClusterConfig, Failure> {
    if node_file::is_node_file(text) {
        let file = path.display();
        let message = format!(
            "{file} is a node configuration file; expected a cluster configuration with \
             [service.NAME], [job.NAME], [schedule.NAME], [quota.KIND] or [notify.NAME] sections\nhint: use it with taskd serve \
             --config {file}, or validate it with taskd config check {file}"
        );
        return Err(Failure::new(Exit::Usage, message));
    }
    parse(text).map_err(|errors| {
        let lines: Vec<_> = errors.0.iter().map(|problem| format!("\n  {problem}")).collect();
        Failure::new(Exit::Usage, format!("{} is invalid:{}", path.display(), lines.concat()))
    })
}

fn parse(text: &str) -> Result<ClusterConfig, ConfigErrors> {
    cluster_config::parse(text, output::now_ms())
}

fn text(path: &Path) -> Result<String, Failure> {
    text::read_utf8(path, TEXT_BYTES_MAX)
        .map_err(|error| Failure::new(Exit::Usage, format!("cannot read {}: {error}", path.display())))
}

fn lines(changes: &[String]) -> String {
    changes.iter().map(|line| clean(line)).collect::<Vec<_>>().join("\n")
}

fn same(revision: u64) -> String {
    match revision {
        0 => "no changes: the file is empty and no configuration has been applied".to_owned(),
        revision => format!("no changes from revision {revision}"),
    }
}

fn counts(config: &ClusterConfig) -> (usize, usize) {
    let config = &config.services;
    let addresses = config.services.values().map(|service| service.vips.len()).sum();
    (config.services.len(), addresses)
}
