//! `[schedule.NAME]`: the timing of a schedule. The `task` module reads the keys that describe its tasks.

use std::collections::BTreeMap;

use cron::{Invalid, Ticks};
use proto::config::PlannedSchedule;
use proto::job::{self, Job, JobName};
use proto::schedule::{InvalidSchedule, Misfire, Overlap, ScheduleName, ScheduleSpec};
use proto::task::{TaskSpec, check_run_options};
use sections::{Problems, Section};

use crate::keys::Keys;
use crate::task::{self, Setting};

const WANTED: &str = "a table such as [schedule.nightly]";
const CRON: &str = "a cron expression, such as \"30 3 * * *\"";
const ZONE: &str = "a time zone, such as \"Europe/Vilnius\"";

/// The error message for a schedule that combines `@reboot` with a job.
pub const REBOOT_WITH_JOB: &str =
    "@reboot runs a task on the node that has booted, so it cannot run a job: use a command";

pub(crate) const MISFIRES: [(&str, Misfire); 3] =
    [("skip", Misfire::Skip), ("once", Misfire::Once), ("all", Misfire::All)];
pub(crate) const OVERLAPS: [(&str, Overlap); 3] =
    [("allow", Overlap::Allow), ("forbid", Overlap::Forbid), ("replace", Overlap::Replace)];

pub(crate) fn take(
    root: &mut Section<'_, '_>,
    now_ms: u64,
    jobs: &BTreeMap<JobName, Option<Job>>,
    has_new_spellings: &mut bool,
    problems: &mut Problems<'_>,
) -> BTreeMap<ScheduleName, PlannedSchedule> {
    let all = root.take("schedule").and_then(|field| field.table(problems, WANTED));
    let mut schedules = BTreeMap::new();
    for (name, span, field) in all.iter().flat_map(Section::entries) {
        let name = name.parse::<ScheduleName>();
        if let Err(error) = &name {
            problems.add(&span, field.key.clone(), error.to_string());
        }
        let Some(mut section) = field.table(problems, WANTED) else { continue };
        // Use the name's span, because a table's own span covers its header in only one of TOML's notations.
        section.span = span;
        let planned =
            schedule(&mut Keys { section: &mut section, problems }, now_ms, jobs, has_new_spellings);
        section.end(problems);
        if let Ok(name) = name {
            schedules.insert(name, planned);
        }
    }
    schedules
}

fn schedule(
    keys: &mut Keys<'_, '_, '_, '_>,
    now_ms: u64,
    jobs: &BTreeMap<JobName, Option<Job>>,
    has_new_spellings: &mut bool,
) -> PlannedSchedule {
    let before = keys.problems.count();
    let defaults = ScheduleSpec::new("", TaskSpec::new("noop", Vec::new()));
    let (cron, zone) = (keys.take("cron"), keys.take("tz"));
    let expression = cron.as_ref().and_then(|field| field.text(keys.problems, CRON));
    let named = zone.as_ref().and_then(|field| field.text(keys.problems, ZONE));
    if cron.is_none() {
        keys.reject(format!("missing key cron: expected {CRON}"));
    }
    let tz = if zone.is_some() { named } else { Some(&*defaults.zone) };
    if let (Some(expression), Some(tz), Some(cron)) = (expression, tz, &cron) {
        match Ticks::parse(expression, tz, now_ms) {
            Ok(ticks) if ticks.is_reboot() && keys.has("job") => cron.reject(keys.problems, REBOOT_WITH_JOB),
            Ok(_) => {}
            Err(error @ (Invalid::Zone(_) | Invalid::ZoneCase { .. })) => {
                zone.as_ref().unwrap_or(cron).reject(keys.problems, error.to_string());
            }
            Err(error) => cron.reject(keys.problems, error.to_string()),
        }
    }
    let misfire = keys.word("misfire", &MISFIRES).unwrap_or_default();
    let misfire_grace_ms = keys.ms("misfire_grace").unwrap_or(defaults.misfire_grace_ms);
    let overlap = keys.word("overlap", &OVERLAPS).unwrap_or_default();
    let settings = task::settings(keys, |_| true);
    let spec = ScheduleSpec {
        cron: expression.unwrap_or_default().to_owned(),
        zone: tz.unwrap_or_default().to_owned(),
        misfire,
        misfire_grace_ms,
        overlap,
        task: task::build(keys, &settings),
    };
    *has_new_spellings |= settings.iter().any(Setting::is_new);
    let paused = keys.has("paused").then(|| keys.section.flag(keys.problems, "paused", false));
    // Check constraints across keys only if each key is valid, to avoid duplicate errors.
    if keys.problems.count() == before
        && let Err(error) = check(&spec)
    {
        keys.reject(error);
    }
    check_job(&spec.task, &settings, jobs, keys.problems);
    PlannedSchedule { spec, paused }
}

/// Checks a task that runs a job against the job's definition.
fn check_job(
    task: &TaskSpec,
    settings: &[Setting<'_, '_>],
    jobs: &BTreeMap<JobName, Option<Job>>,
    problems: &mut Problems<'_>,
) {
    let field =
        |name| settings.iter().find(|setting| setting.option.name == name).map(|setting| &setting.field);
    let (Some(name), Some(named)) = (&task.rules().job, field("job")) else { return };
    let job = match jobs.get(name) {
        None => return named.reject(problems, crate::job::unknown(name.as_str(), jobs)),
        Some(None) => return,
        Some(Some(job)) => job,
    };
    // A payload that is not a set of parameters has been reported already.
    let params = job::params(&task.payload).ok().map(|given| jobs::params::resolve(job, &given, None));
    let params = params.transpose().unwrap_or_else(|error| {
        field("param").unwrap_or(named).reject(problems, error.to_string());
        None
    });
    if let Err(error) = jobs::check_locks(job, &params.unwrap_or_default(), &task.rules().limits) {
        field("lock").or(field("limit")).unwrap_or(named).reject(problems, error.to_string());
    }
}

fn check(spec: &ScheduleSpec) -> Result<(), String> {
    spec.check().map_err(|error: InvalidSchedule| error.to_string())?;
    check_run_options(&spec.task, false).map_err(|error| error.to_string())?;
    let (bytes, max) = (spec.task.payload.len(), ScheduleSpec::PAYLOAD_BYTES_MAX);
    if bytes > max {
        return Err(format!(
            "the command or payload is {bytes} bytes long, but the limit for a schedule is {max}: put \
             the data on shared storage and pass its path"
        ));
    }
    Ok(())
}
