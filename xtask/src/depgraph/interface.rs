//! Compares the engine's methods that the controllers call with the list of those that they may call.
//!
//! The check reads the source text without tests. It recognizes a call by its receiver, so it also requires every parameter and
//! field of the type `Engine` or `Control` to be named `engine`.

use std::collections::BTreeSet;
use std::fs;

use anyhow::{Context, Result};

use super::modules::product_tokens;
use crate::workspace::Package;

pub(super) const ENGINE: &str = "task-engine";

/// The list in the engine's directory. Each line is a method, a comment or empty.
const LIST: &str = "controller-interface.txt";

/// Describes the calls that are not listed, and the listed methods that no controller calls.
pub(super) fn violations(packages: &[Package]) -> Result<Vec<String>> {
    let engine =
        packages.iter().find(|package| package.name == ENGINE).context("the task engine is missing")?;
    let path = engine.folder.join(LIST);
    let list = fs::read_to_string(&path).with_context(|| format!("failed to read {}", path.display()))?;
    let mut controllers = Vec::new();
    for package in packages.iter().filter(|package| super::CONTROLLERS.contains(&package.name.as_str())) {
        controllers.push((package.name.as_str(), product_tokens(package)?));
    }
    Ok(compare(&list, &controllers))
}

/// Compares the list with the tokens of each controller.
fn compare(list: &str, controllers: &[(&str, Vec<String>)]) -> Vec<String> {
    let listed: BTreeSet<&str> =
        list.lines().filter(|line| !line.is_empty() && !line.starts_with('#')).collect();
    let mut unused = listed.clone();
    let mut found = Vec::new();
    for (name, tokens) in controllers {
        let tokens: Vec<&str> = tokens.iter().map(String::as_str).collect();
        let mut called = BTreeSet::new();
        for start in 0..tokens.len() {
            match tokens[start..] {
                ["engine", ".", method, "(" | "::", ..] | ["Engine" | "Control", "::", method, ..] => {
                    called.insert(method);
                }
                [binding, ":", ref rest @ ..] if binding != "engine" && is_engine_type(rest) => {
                    found.push(format!(
                        "{name}: rename `{binding}` to `engine`, so that its calls are checked"
                    ));
                }
                _ => {}
            }
        }
        let unlisted = called.difference(&listed);
        found.extend(unlisted.map(|method| format!("{name}: `{method}` is not listed in {ENGINE}/{LIST}")));
        unused.retain(|method| !called.contains(method));
    }
    let stale = |method| format!("no controller calls `{method}`; remove it from {ENGINE}/{LIST}");
    found.extend(unused.into_iter().map(stale));
    found
}

/// Returns true if `tokens` begin with `Engine`, with `Control`, or with a reference to one of them.
fn is_engine_type(tokens: &[&str]) -> bool {
    match tokens {
        ["&" | "mut", rest @ ..] | ["'", _, rest @ ..] | ["task_engine", "::", rest @ ..] => {
            is_engine_type(rest)
        }
        _ => matches!(tokens, ["Engine" | "Control", ..]),
    }
}

#[cfg(test)]
mod tests {
    use super::super::tokens::tokens;
    use super::*;

    #[test]
    fn the_calls_and_the_list_must_agree() {
        let rows = [
            ("fn f(engine: &mut Control<'_>) { engine.db().get(id); other.fleet(); }", None),
            ("engine.db(); self.engine\n.fleet()", Some("runs: `fleet` is not listed")),
            ("engine.db(); it.map(Engine::fleet)", Some("runs: `fleet` is not listed")),
            ("other.db(); // engine.db()", Some("no controller calls `db`")),
            ("engine.db(); fn f(state: &'a Engine) {}", Some("runs: rename `state`")),
            ("engine.db(); fn f(state: &mut Control<'_>) {}", Some("runs: rename `state`")),
        ];
        for (code, expected) in rows {
            let code_tokens = tokens(code).into_iter().map(str::to_owned).collect();
            let found = compare("# Queries\n\ndb\n", &[("runs", code_tokens)]);
            assert_eq!(found.len(), usize::from(expected.is_some()), "{code}: {found:?}");
            assert!(expected.is_none_or(|start| found[0].starts_with(start)), "{code}: {found:?}");
        }
    }
}
