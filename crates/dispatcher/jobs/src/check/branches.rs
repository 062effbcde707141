//! Validation of `when` and `allow_failure`.

use proto::job::{Comparison, Job, JobStep, Operand, ParamType, Test};
use proto::task::Condition;

use super::{EXEC, Report, dependencies};
use crate::{Placeholder, Source, outline, params};

/// Reports the comparisons and the allowed exit codes of a step that cannot have their intended effect.
pub(super) fn check(job: &Job, step: &JobStep, report: &mut Report) {
    let has_codes = step.allow_failure.as_ref().is_some_and(|it| !it.exit_codes.is_empty());
    let message = "only a command or a signal has exit codes: use allow_failure = true";
    report.add_all([(has_codes && !has_exit_code(step), "allow_failure", message)]);
    for (index, Comparison { operand, test }) in step.when.iter().enumerate() {
        let checked = match operand {
            Operand::Value(text) => check_value(job, text, test),
            Operand::ExitCode(name) => check_exit_code(job, step, name, test),
        };
        if let Err(message) = checked {
            report.add_item("when", Some(index), message);
        }
    }
}

fn has_exit_code(step: &JobStep) -> bool {
    step.task.kind == EXEC || step.gate.as_ref().is_some_and(|gate| gate.signal.is_some())
}

/// Returns the texts with which a test compares.
fn texts(test: &Test) -> &[String] {
    match test {
        Test::Equals(texts) | Test::NotEquals(texts) => texts,
        Test::GreaterThan(_) | Test::LessThan(_) => &[],
    }
}

fn check_value(job: &Job, text: &str, test: &Test) -> Result<(), String> {
    let name = match Placeholder::parse(text).map(|it| it.source) {
        Some(Source::Param(name)) => name,
        Some(Source::Step(name)) if job.steps.iter().any(|step| step.name == name) => return Ok(()),
        Some(Source::Step(name)) => return Err(dependencies::unknown(job, name)),
        Some(Source::Item) => return Err(format!("cannot compare {text}: when applies to the whole step")),
        None => {
            return Err("the value must be a placeholder, such as \"{mode}\" or \"{steps.check}\"".to_owned());
        }
    };
    let param = job.params.iter().find(|it| it.name == name).ok_or_else(|| params::unknown(job, name))?;
    match (param.value_type, test) {
        (ParamType::List, _) => return Err(format!("cannot compare parameter {name}, which is a list")),
        (ParamType::Boolean, Test::GreaterThan(_) | Test::LessThan(_)) => {
            return Err(format!("parameter {name} is not a number: use equals"));
        }
        _ => {}
    }
    texts(test).iter().try_for_each(|value| match params::normalize(param, value) {
        Ok(normal) if normal == *value => Ok(()),
        Ok(normal) => Err(format!("parameter {name} is never {value:?}: write {normal}")),
        Err(reason) => Err(format!("parameter {name} is never {value:?}: {reason}")),
    })
}

fn check_exit_code(job: &Job, step: &JobStep, name: &str, test: &Test) -> Result<(), String> {
    let other =
        job.steps.iter().find(|it| it.name == name).ok_or_else(|| dependencies::unknown(job, name))?;
    let shape = outline(other);
    if !has_exit_code(other) || shape.for_each || shape.all_nodes {
        return Err(format!(
            "step {name} has no exit code: it must be a command that runs once, or wait for a signal"
        ));
    }
    let codes = texts(test).iter().map(|text| {
        let code = text.parse::<u8>().ok().filter(|code| code.to_string() == *text);
        code.map(i32::from).ok_or_else(|| format!("invalid exit code {text:?}: expected 0 to 255"))
    });
    let codes = codes.collect::<Result<Vec<_>, _>>()?;
    if !step.after.iter().any(|it| it.step == name && it.on == Condition::Success) {
        return Ok(());
    }
    let allowed = other.allow_failure.as_ref().map(|it| &it.exit_codes);
    let is_fatal = |code: &i32| *code != 0 && allowed.is_none_or(|it| !it.is_empty() && !it.contains(code));
    match test {
        Test::Equals(_) if let Some(code) = codes.into_iter().find(is_fatal) => {
            Err(format!("exit code {code} of step {name} fails the run: add it to that step's allow_failure"))
        }
        Test::Equals(_) => Ok(()),
        _ if allowed.is_none() => Err(format!(
            "every exit code of step {name} except 0 fails the run: set allow_failure in that step"
        )),
        _ => Ok(()),
    }
}
