//! Detects and validates node configuration and access rules files that are passed to `taskd config`.

use std::path::Path;

use access::Rules;
use node::config::{self, Config, ConfigError, Flags};

use super::failure::Failure;
use super::output::{self, Output};
use crate::exit::Exit;

/// Returns true if `text` is a node configuration rather than a cluster configuration.
pub(super) fn is_node_file(text: &str) -> bool {
    let Some(found) = table(text) else { return false };
    let id = "n1".parse().ok();
    let known = id.and_then(|id| toml::Table::try_from(Config::embedded(id)).ok()).unwrap_or_default();
    !found.contains_key("service") && found.keys().any(|section| known.contains_key(section))
}

/// Returns true if `text` is an access rules file.
pub(super) fn is_access_file(text: &str) -> bool {
    table(text).is_some_and(|found| found.contains_key("operator"))
}

fn table(text: &str) -> Option<toml::Table> {
    text::check_toml_depth(text).ok()?;
    text.parse().ok()
}

/// Validates an access rules file.
pub(super) fn check_access(output: Output, path: &Path) -> Result<Exit, Failure> {
    let file = path.display();
    let rules = Rules::load(path).map_err(|error| Failure::new(Exit::Usage, text::with_causes(&error)))?;
    let summary = format!("{file}: valid access rules; set access.file to this file on every node");
    report(output, "access_file", summary, &unusable_secrets(rules, None))
}

/// Returns a warning for each secret that a webhook cannot use. These are not errors, because the node starts
/// anyway, and because the file may be meant for another machine.
fn unusable_secrets(mut rules: Rules, task_secrets: Option<&Path>) -> Vec<String> {
    let unusable = rules.webhooks_mut().read_secrets(task_secrets);
    // Only the node's user should be able to read a secret.
    unusable.iter().filter(|it| !it.is_permission_denied()).map(ToString::to_string).collect()
}

fn report(output: Output, kind: &str, summary: String, warnings: &[String]) -> Result<Exit, Failure> {
    output.either(|| serde_json::json!({ kind: true, "warnings": warnings }), || summary)?;
    if !output.is_json() {
        warnings.iter().for_each(|line| output::eprint_line(&format!("taskd: {line}")));
    }
    Ok(Exit::Ok)
}

/// Checks a node's configuration file like `taskd serve --config`, but permits missing values that the command line can set.
pub(super) fn check(output: Output, path: &Path) -> Result<Exit, Failure> {
    let mut flags = Flags::default();
    let mut missing = Vec::new();
    if let Err(ConfigError(problems)) = config::load(Some(path), &flags) {
        for problem in problems.iter().filter(|problem| problem.origin.is_empty()) {
            match problem.key.as_str() {
                "node.id" => {
                    flags.node_id = Some("n1".to_owned());
                    missing.push("node.id is not set; taskd serve will require --node-id");
                }
                "coordination.hosts" => {
                    flags.embedded = true;
                    missing.push(
                        "coordination.hosts is not set; taskd serve will require --coordination or \
                         --embedded",
                    );
                }
                _ => {}
            }
        }
    }
    let file = path.display();
    let loaded = config::load(Some(path), &flags)
        .map_err(|error| Failure::new(Exit::Usage, format!("node configuration file {file}: {error}")))?;
    super::certificate_dates::check(&loaded)?;
    let rules = loaded.access.file.as_deref().and_then(|file| Rules::load(file).ok());
    let mut warnings: Vec<_> = missing.into_iter().map(str::to_owned).collect();
    warnings.extend(unusable_secrets(rules.unwrap_or_default(), loaded.exec.secrets.as_deref()));
    report(output, "node_file", format!("{file}: valid node configuration file"), &warnings)
}
