//! Every key of a released configuration, in a file and in the environment.

use std::collections::BTreeSet;
use std::path::Path;

use toml::{Table, Value};

use super::release::Release;
use crate::support::node::taskd;

/// Keys as `section.key`, each with its value.
fn keys(config: &Table) -> Vec<(String, &Value)> {
    let sections = config.iter().map(|(section, keys)| (section, keys.as_table().unwrap()));
    let keys = sections
        .flat_map(|(section, keys)| keys.iter().map(move |(key, value)| (format!("{section}.{key}"), value)));
    keys.collect()
}

/// Formats a value for an environment variable.
fn in_environment(value: &Value) -> String {
    match value {
        Value::String(text) => text.clone(),
        value => value.to_string(),
    }
}

/// Describes each key that a node rejects or interprets differently.
fn refused(config: &Table, from: &str, command: &mut std::process::Command) -> Vec<String> {
    let done = command.output().unwrap();
    let (stdout, stderr) = (String::from_utf8(done.stdout).unwrap(), String::from_utf8_lossy(&done.stderr));
    if !done.status.success() {
        return vec![format!("a configuration with every key, from {from}, is refused: {stderr}")];
    }
    let printed: Table = stdout.parse().unwrap();
    let now = |key: &str| key.split_once('.').and_then(|(section, key)| printed.get(section)?.get(key));
    let changed = keys(config).into_iter().filter(|(key, value)| now(key) != Some(value));
    changed
        .map(|(key, value)| match now(&key) {
            None => format!(
                "the configuration key {key}, from {from}, is not heeded any more: keep it as an alias"
            ),
            Some(now) => {
                format!("the configuration key {key}, from {from}, was {value} and is taken for {now}")
            }
        })
        .collect()
}

#[test]
fn no_configuration_key_is_gone() {
    for release in Release::all() {
        let dir = tempfile::tempdir().unwrap();
        let file = release.every_key(dir.path());
        let config: Table = std::fs::read_to_string(&file).unwrap().parse().unwrap();
        let mut from_file = taskd(&["serve", "--print-config", "--config", file.to_str().unwrap()]);
        let mut missed = refused(&config, "a file", &mut from_file);
        let mut from_environment = taskd(&["serve", "--print-config"]);
        for (key, value) in keys(&config) {
            let name = format!("TASKD_{}", key.replace('.', "__").to_uppercase());
            from_environment.env(name, in_environment(value));
        }
        missed.extend(refused(&config, "the environment", &mut from_environment));
        release.keeps_working(&missed);
    }
}

/// The file must really contain every key of the release, or the other tests would be incomplete.
#[test]
fn every_key_of_the_released_template_is_tried() {
    for release in Release::all() {
        let config: Table = release.read("every-key.toml").parse().unwrap();
        let tried: BTreeSet<String> = keys(&config).into_iter().map(|(key, _)| key).collect();
        let mut section = "";
        let mut documented = BTreeSet::new();
        let template = release.read("taskd.toml");
        for line in template.lines() {
            if let Some(name) = line.strip_prefix('[') {
                section = name.trim_end_matches(']');
            }
            // A key without a default is commented out. Unlike prose, it contains no space.
            let key = line.trim_start_matches('#').split_once(" = ").map(|(key, _)| key);
            if let Some(key) = key.filter(|key| !key.contains(' ')) {
                documented.insert(format!("{section}.{key}"));
            }
        }
        assert_eq!(tried, documented, "{}", Path::new("every-key.toml").display());
    }
}
