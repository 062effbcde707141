//! `[schedule.NAME]`: when a schedule's tasks run. `task` has the keys of the tasks themselves.

use std::collections::BTreeMap;

use cron::{Invalid, Ticks};
use proto::config::PlannedSchedule;
use proto::schedule::{InvalidSchedule, Misfire, Overlap, ScheduleName, ScheduleSpec};
use proto::task::TaskSpec;
use sections::{Problems, Section};

use crate::keys::Keys;
use crate::task;

const WANTED: &str = "a table such as [schedule.nightly]";
const CRON: &str = "a cron expression, such as \"30 3 * * *\"";
const ZONE: &str = "a time zone, such as \"Europe/Vilnius\"";

pub(crate) const MISFIRES: [(&str, Misfire); 3] =
    [("skip", Misfire::Skip), ("once", Misfire::Once), ("all", Misfire::All)];
pub(crate) const OVERLAPS: [(&str, Overlap); 3] =
    [("allow", Overlap::Allow), ("forbid", Overlap::Forbid), ("replace", Overlap::Replace)];

pub(crate) fn take(
    root: &mut Section<'_, '_>,
    now_ms: u64,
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
        // A table's own span is that of its header only in one of TOML's notations.
        section.span = span;
        let planned = schedule(&mut Keys { section: &mut section, problems }, now_ms, has_new_spellings);
        section.end(problems);
        if let Ok(name) = name {
            schedules.insert(name, planned);
        }
    }
    schedules
}

fn schedule(keys: &mut Keys<'_, '_, '_, '_>, now_ms: u64, has_new_spellings: &mut bool) -> PlannedSchedule {
    let before = keys.problems.count();
    let defaults = ScheduleSpec::new("", TaskSpec::new("noop", Vec::new()));
    let (cron, zone) = (keys.take("cron"), keys.take("tz"));
    let expression = cron.as_ref().and_then(|field| field.text(keys.problems, CRON));
    let named = zone.as_ref().and_then(|field| field.text(keys.problems, ZONE));
    if cron.is_none() {
        keys.refuse(format!("missing key cron: expected {CRON}"));
    }
    let tz = if zone.is_some() { named } else { Some(&*defaults.zone) };
    if let (Some(expression), Some(tz), Some(cron)) = (expression, tz, &cron)
        && let Err(error) = Ticks::parse(expression, tz, now_ms)
    {
        let at = match &error {
            Invalid::Zone(_) | Invalid::ZoneCase { .. } => zone.as_ref().unwrap_or(cron),
            _ => cron,
        };
        at.refuse(keys.problems, error.to_string());
    }
    let spec = ScheduleSpec {
        cron: expression.unwrap_or_default().to_owned(),
        zone: tz.unwrap_or_default().to_owned(),
        misfire: keys.word("misfire", &MISFIRES).unwrap_or_default(),
        misfire_grace_ms: keys.ms("misfire_grace").unwrap_or(defaults.misfire_grace_ms),
        overlap: keys.word("overlap", &OVERLAPS).unwrap_or_default(),
        task: task::take(keys, has_new_spellings),
    };
    let paused = keys.has("paused").then(|| keys.section.flag(keys.problems, "paused", false));
    // What concerns several keys, or their limits. It would repeat what was found already.
    if keys.problems.count() == before
        && let Err(error) = check(&spec)
    {
        keys.refuse(error);
    }
    PlannedSchedule { spec, paused }
}

fn check(spec: &ScheduleSpec) -> Result<(), String> {
    spec.check().map_err(|error: InvalidSchedule| error.to_string())?;
    let (bytes, max) = (spec.task.payload.len(), ScheduleSpec::PAYLOAD_BYTES_MAX);
    if bytes > max {
        return Err(format!(
            "the command or payload is {bytes} bytes long, but the limit for a schedule is {max}: put \
             the data on shared storage and pass its path"
        ));
    }
    Ok(())
}
