//! `[job.NAME]`: the parameters and the steps of a job. `jobs::check` validates the result.

mod branches;
mod gates;
mod param;
mod step;

use std::collections::{BTreeMap, BTreeSet};
use std::ops::Range;

use ordered::OrderByKey as _;
use proto::job::{JOBS_MAX, Job, JobName, PARAMS_MAX, STEPS_MAX, UnavailableNodes};
use proto::task::Rules;
use sections::{Field, Problems, Section};

pub(crate) use self::param::TYPES;
pub(crate) use self::step::{CAPTURES, CONDITIONS};
use crate::keys::Keys;

const WANTED: &str = "a table such as [job.backup]";

/// The maximum size of the copies of `defaults` in all steps of a file, in bytes. The size of the file bounds everything else.
const INHERITED_BYTES_MAX: usize = 1024 * 1024;

/// The maximum size of a workspace for which the job specifies none, in bytes.
const WORKSPACE_BYTES_DEFAULT: u64 = 1 << 30;

pub(crate) const UNAVAILABLE: [(&str, UnavailableNodes); 2] =
    [("fail", UnavailableNodes::Fail), ("skip", UnavailableNodes::Skip)];

/// The position of a job, a parameter or a step in the text, and the positions of its keys.
struct Place<'a, 'i> {
    key: String,
    span: Range<usize>,
    fields: Vec<(&'a str, Field<'a, 'i>)>,
    /// True if errors were found while reading. An error about the whole section would then be redundant.
    has_errors: bool,
}

impl<'a, 'i> Place<'a, 'i> {
    fn of(section: &Section<'a, 'i>, has_errors: bool) -> Self {
        let fields = section.entries().into_iter().map(|(name, _, field)| (name, field)).collect();
        Self { key: section.key.clone(), span: section.span.clone(), fields, has_errors }
    }

    /// Returns the key and the position of a problem, or `None` if it should not be reported.
    fn locate(&self, problem: &jobs::Problem) -> Option<(String, Range<usize>)> {
        let Some((_, field)) = self.fields.iter().find(|(name, _)| *name == problem.key) else {
            return (!self.has_errors || !problem.key.is_empty())
                .then(|| (self.key.clone(), self.span.clone()));
        };
        // An invalid item was left out, so the indices no longer match.
        let index = problem.index.filter(|_| !self.has_errors);
        let item = index.and_then(|index| Some((index, field.value.get_ref().as_array()?.get(index)?)));
        Some(match item {
            Some((index, item)) => (format!("{}[{index}]", field.key), item.span()),
            None => (field.key.clone(), field.span()),
        })
    }
}

/// Reads all jobs. A job with errors is `None`, so that other sections can still refer to its name.
pub(crate) fn take(
    root: &mut Section<'_, '_>,
    problems: &mut Problems<'_>,
) -> BTreeMap<JobName, Option<Job>> {
    let (mut jobs, mut inherited_bytes) = (BTreeMap::new(), 0);
    for (name, span, field) in entries(root.take("job"), JOBS_MAX, WANTED, problems) {
        let name = name.parse::<JobName>();
        if let Err(error) = &name {
            problems.add(&span, field.key.clone(), error.to_string());
        }
        let before = problems.count();
        let job = field.table(problems, WANTED).map(|mut section| {
            section.span = span;
            let job = job(&mut Keys { section: &mut section, problems }, &mut inherited_bytes);
            section.end(problems);
            job
        });
        if let Ok(name) = name {
            jobs.insert(name, job.filter(|_| problems.count() == before));
        }
    }
    jobs
}

/// Returns the error message for an unknown job name.
pub(crate) fn unknown(name: &str, jobs: &BTreeMap<JobName, Option<Job>>) -> String {
    match text::nearest(name, jobs.keys().map(JobName::as_str)) {
        Some(near) => format!("unknown job {name:?}: did you mean {near}?"),
        None => format!("unknown job {name:?}: the file has no section [job.{name}]"),
    }
}

/// Reads one job, and adds the size of the defaults that its steps inherit to `inherited_bytes`.
fn job(keys: &mut Keys<'_, '_, '_, '_>, inherited_bytes: &mut usize) -> Job {
    let before = keys.problems.count();
    let mut job = Job {
        description: description(keys),
        timeout_ms: keys.ms("timeout"),
        warn_after_ms: keys.ms("warn_after"),
        concurrency: keys.number("concurrency", 1, u32::MAX),
        locks: keys.take("lock").map(|field| locks(&field, keys.problems)).unwrap_or_default(),
        workspace_bytes: keys.take("workspace").and_then(|field| workspace(&field, keys.problems)),
        node_by_node: keys.section.flag(keys.problems, "node_by_node", false),
        unavailable_nodes: keys.word("unavailable_nodes", &UNAVAILABLE),
        parallel: keys.number("parallel", 1, jobs::NODES_MAX),
        max_failures: keys.number("max_failures", 0, jobs::NODES_MAX),
        ..Job::default()
    };
    let (mut params, mut steps) = (Vec::new(), Vec::new());
    let wanted = "a table such as { volume = \"v1\" }";
    for (name, span, field) in entries(keys.take("params"), PARAMS_MAX, wanted, keys.problems) {
        let (param, place) = param::read(name, span, &field, keys.problems);
        job.params.push(param);
        params.push(place);
    }
    let defaults = step::defaults(keys);
    let wanted = "tables such as [job.backup.step.copy]";
    let sections = entries(keys.take("step"), STEPS_MAX, wanted, keys.problems);
    let values = defaults.iter().flat_map(|setting| &setting.values);
    let bytes = sections.len() * values.map(|(key, value)| key.len() + value.len() + 1).sum::<usize>();
    if *inherited_bytes + bytes > INHERITED_BYTES_MAX {
        keys.reject(format!(
            "the defaults are too large: their copies in all steps of the file must not exceed \
             {INHERITED_BYTES_MAX} bytes"
        ));
        return job;
    }
    *inherited_bytes += bytes;
    for (name, span, field) in sections {
        let (step, place) = step::read(name, span, &field, &defaults, keys.problems);
        job.steps.push(step);
        steps.push(place);
    }
    let whole = Place::of(keys.section, keys.problems.count() > before);
    jobs::add_implied_dependencies(&mut job);
    let mut reported = BTreeSet::new();
    for problem in jobs::check(&job) {
        let place = problem.step.and_then(|at| steps.get(at)).or(problem.param.and_then(|at| params.get(at)));
        // An error in the defaults is found once for each step.
        if let Some((key, span)) = place.unwrap_or(&whole).locate(&problem)
            && reported.insert((span.start, problem.message.clone()))
        {
            keys.problems.add(&span, key, problem.message);
        }
    }
    job
}

/// Reads one key, or an array of them.
fn locks(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Vec<String> {
    let fields = branches::one_or_more(field, Rules::LIMITS_MAX, problems);
    fields.iter().filter_map(|field| Some(field.text(problems, "the key of a lock")?.to_owned())).collect()
}

/// Reads a boolean, or the maximum size of the workspace.
fn workspace(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> Option<u64> {
    match field.value.get_ref().as_bool() {
        Some(is_enabled) => is_enabled.then_some(WORKSPACE_BYTES_DEFAULT),
        None => field.parsed(problems, "true, or a size such as \"10GiB\"", text::parse_bytes),
    }
}

fn description(keys: &mut Keys<'_, '_, '_, '_>) -> String {
    let text = keys.take("description").and_then(|field| field.any_text(keys.problems, "a string"));
    text.unwrap_or_default().to_owned()
}

/// Returns up to `max` entries of a table in the order of the text, each with its name and the position of the name.
fn entries<'a, 'i>(
    field: Option<Field<'a, 'i>>,
    max: usize,
    wanted: &str,
    problems: &mut Problems<'_>,
) -> Vec<(&'a str, Range<usize>, Field<'a, 'i>)> {
    let Some(field) = field else { return Vec::new() };
    let mut entries = field.table(problems, wanted).map(|table| table.entries()).unwrap_or_default();
    entries.order_by_key(|(_, span, _)| span.start);
    if entries.len() > max {
        field.reject(problems, format!("too many entries ({}); the limit is {max}", entries.len()));
        entries.truncate(max);
    }
    entries
}
