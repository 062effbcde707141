//! Validation of the dependencies between steps.

use std::collections::{BTreeMap, BTreeSet};

use proto::job::Job;

use super::Report;

/// Reports unknown and repeated dependencies, and cycles.
pub(super) fn check(job: &Job, report: &mut Report) {
    let by_name: BTreeMap<_, _> = job.steps.iter().enumerate().map(|(at, step)| (&*step.name, at)).collect();
    let mut edges = vec![Vec::new(); job.steps.len()];
    for (at, step) in job.steps.iter().enumerate() {
        report.step = Some(at);
        let mut seen = BTreeSet::new();
        for (index, dependency) in step.after.iter().enumerate() {
            let name = &*dependency.step;
            match by_name.get(name) {
                None => report.add_item("after", Some(index), unknown(job, name)),
                Some(_) if !seen.insert(name) => {
                    report.add_item("after", Some(index), format!("step {name} is listed twice"));
                }
                Some(&other) => edges[at].push(other),
            }
        }
    }
    for cycle in cycles(&edges) {
        report.step = cycle.first().copied();
        let names: Vec<_> = cycle.iter().chain(cycle.first()).map(|&at| &*job.steps[at].name).collect();
        match cycle.len() {
            1 => report.add("after", "the step depends on itself"),
            _ => report.add("after", format!("dependency cycle: {}", names.join(" after "))),
        }
    }
}

/// Describes a name that is not one of the job's steps.
pub(super) fn unknown(job: &Job, name: &str) -> String {
    let near = text::nearest(name, job.steps.iter().map(|step| step.name.as_str()));
    let hint = near.map(|near| format!(": did you mean {near}?")).unwrap_or_default();
    format!("unknown step {name:?}{hint}")
}

/// Returns disjoint cycles, at least one if there is any. `edges` has the dependencies of each step.
fn cycles(edges: &[Vec<usize>]) -> Vec<Vec<usize>> {
    let mut dependents = vec![Vec::new(); edges.len()];
    for (step, dependencies) in edges.iter().enumerate() {
        dependencies.iter().for_each(|&other| dependents[other].push(step));
    }
    let mut waiting: Vec<_> = edges.iter().map(Vec::len).collect();
    let mut ready: Vec<_> = (0..edges.len()).filter(|&step| waiting[step] == 0).collect();
    while let Some(step) = ready.pop() {
        for &next in &dependents[step] {
            waiting[next] -= 1;
            ready.extend((waiting[next] == 0).then_some(next));
        }
    }
    // Every step that still waits has a dependency that still waits, so following these leads into a cycle.
    let (mut visited, mut cycles) = (vec![false; edges.len()], Vec::new());
    for mut step in (0..edges.len()).filter(|&step| waiting[step] > 0) {
        let mut path = Vec::new();
        while !std::mem::replace(&mut visited[step], true) {
            path.push(step);
            step = edges[step].iter().copied().find(|&other| waiting[other] > 0).unwrap_or(step);
        }
        cycles.extend(path.iter().position(|&other| other == step).map(|start| path.split_off(start)));
    }
    cycles
}
