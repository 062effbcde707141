//! Turns the layers into a [`Config`], or reports every problem in them.

use std::path::{Path, PathBuf};

use figment::error::{Actual, Kind};
use figment::value::{Dict, Value};
use figment::{Error, Figment};
use proto::NodeId;

use crate::layers::{Given, Layers};
use crate::{Config, ConfigError, Problem, VipBackend};

/// Tables of the configuration in which users choose the keys themselves.
const FREE_MAPS: [&str; 2] = ["node.labels", "vip.interfaces"];

/// Returns a configuration that contains every known key, so that other keys can be recognized as unknown.
pub(crate) fn reference() -> Result<Value, ConfigError> {
    let impossible = |error: String| ConfigError(vec![Problem::at("the built-in defaults", error)]);
    let id = "x".parse::<NodeId>().map_err(|error| impossible(error.to_string()))?;
    let mut config = Config::new(id, "x:1");
    config.vip.backend = VipBackend::Auto;
    config.node.socket = None;
    Value::serialize(config).map_err(|error| impossible(error.to_string()))
}

/// Reads the configuration from its layers (defaults, file, environment and flags). Replaces `~` in paths with `home`.
pub(crate) fn extract(layers: &Layers, home: Option<&Path>) -> Result<Config, ConfigError> {
    extract_ignoring(layers, home, |_, _| false)
}

/// Does the same as [`extract`], but accepts problems with the keys for which `is_ignored` returns true.
pub(crate) fn extract_ignoring(
    layers: &Layers,
    home: Option<&Path>,
    is_ignored: fn(&Config, &str) -> bool,
) -> Result<Config, ConfigError> {
    let found: Dict = layers.figment.extract().map_err(|error| explain(layers, error))?;
    let known = reference()?.into_dict().unwrap_or_default();
    let mut problems = Vec::new();
    unknown(layers, "", &found, &known, &mut problems);
    let mut figment = layers.figment.clone();
    let mut config = figment.extract::<Config>();
    if config.is_err() {
        figment = check_each_value(layers, &found, &known, &mut problems);
        config = figment.extract();
    }
    if let Err(error) = config {
        // Reports keys that have no value at all.
        problems.extend(explain(layers, error).0);
        config = figment.join(Given::new("", "node.id", "x")).extract();
    }
    if let Ok(config) = &mut config {
        config.coordination = config.coordination.clone().settled(layers.is_given("coordination.root"));
        let mut unusable = expand(config, home);
        // An unreadable value was replaced by its default, so skip the checks' findings for that key.
        let known: Vec<_> = problems.iter().chain(&unusable).map(|problem| problem.key.clone()).collect();
        let checked = config.check().err().unwrap_or_default();
        unusable.extend(checked.into_iter().filter(|problem| !known.contains(&problem.key)));
        problems.extend(unusable.into_iter().map(|problem| {
            let origin = layers.origin(&problem.key);
            Problem { origin, ..problem }
        }));
        problems.retain(|problem| !is_ignored(config, &problem.key));
    }
    match config {
        Ok(config) if problems.is_empty() => Ok(config),
        _ => {
            problems.sort_by_key(|problem| layers.line(&problem.key).unwrap_or(usize::MAX));
            Err(ConfigError(problems))
        }
    }
}

/// Reports unknown keys, which are mostly typing errors.
fn unknown(layers: &Layers, path: &str, found: &Dict, known: &Dict, problems: &mut Vec<Problem>) {
    for (key, value) in found {
        let full = if path.is_empty() { key.clone() } else { format!("{path}.{key}") };
        match (known.get(key), value) {
            (None, _) if path.is_empty() && key == "service" => {
                let message =
                    "this section belongs in the cluster configuration, not the node configuration \
                     file: apply it with taskd config apply FILE"
                        .to_owned();
                let origin = layers.origin_of(first_leaf(value).tag(), &full);
                problems.push(Problem { key: full, origin, message });
            }
            (None, _) => {
                let what = if path.is_empty() { "section" } else { "key" };
                let at_home = |(section, keys): (&String, &Value)| {
                    let here = path.is_empty() && !matches!(value, Value::Dict(..));
                    (here && keys.as_dict()?.contains_key(key)).then(|| section.clone())
                };
                let section = known.iter().find_map(at_home);
                let message = match text::nearest(key, known.keys().map(String::as_str)) {
                    _ if section.is_some() => {
                        format!(
                            "the key is outside any section: move it to [{}]",
                            section.unwrap_or_default()
                        )
                    }
                    Some(near) => format!("unknown {what}: did you mean {near:?}?"),
                    None => {
                        let names: Vec<_> = known.keys().map(String::as_str).collect();
                        format!("unknown {what}: expected one of {}", names.join(", "))
                    }
                };
                let origin = layers.origin_of(first_leaf(value).tag(), &full);
                problems.push(Problem { key: full, origin, message });
            }
            (Some(Value::Dict(_, known)), Value::Dict(_, found)) if !FREE_MAPS.contains(&full.as_str()) => {
                unknown(layers, &full, found, known, problems);
            }
            _ => {}
        }
    }
}

/// Returns the first leaf value in a table, or `value` itself if it is not a table. Only leaf values record where they were set.
fn first_leaf(value: &Value) -> &Value {
    match value {
        Value::Dict(_, dict) => dict.values().next().map_or(value, first_leaf),
        _ => value,
    }
}

/// Deserializes each value separately, because figment stops at the first invalid one. Adds every invalid value to `problems`,
/// and returns the layers with defaults in place of these values.
fn check_each_value(layers: &Layers, found: &Dict, known: &Dict, problems: &mut Vec<Problem>) -> Figment {
    let mut figment = layers.figment.clone();
    let mut values = Vec::new();
    leaves(&mut Vec::new(), found, known, &mut values);
    for Leaf { path, value, default } in values {
        let alone = |value: Value| {
            let all = Figment::from(Given::at(&[], known.clone().into())).merge(Given::at(&path, value));
            all.extract::<Config>().err()
        };
        let Some(error) = alone(value.clone()) else { continue };
        let key = path.join(".");
        let text = layers.raw(value.tag(), &key).map(Value::from);
        if let Some(text) = text.filter(|text| alone(text.clone()).is_none()) {
            figment = figment.merge(Given::at(&path, text));
            continue;
        }
        let message = error.into_iter().next().map(|error| describe(&error.kind)).unwrap_or_default();
        problems.push(Problem { origin: layers.origin_of(first_leaf(&value).tag(), &key), key, message });
        figment = figment.merge(Given::at(&path, default));
    }
    figment
}

/// A leaf value of the configuration, with its key path and its default.
struct Leaf {
    path: Vec<String>,
    value: Value,
    default: Value,
}

fn leaves(path: &mut Vec<String>, found: &Dict, known: &Dict, leaves_found: &mut Vec<Leaf>) {
    for (key, value) in found {
        path.push(key.clone());
        let own_keys = FREE_MAPS.contains(&path.join(".").as_str());
        match (known.get(key), value) {
            (Some(Value::Dict(_, _)), Value::Dict(_, values)) if own_keys => {
                for (name, value) in values {
                    let path = path.iter().chain([name]).cloned().collect();
                    leaves_found.push(Leaf { path, value: value.clone(), default: Value::from("") });
                }
            }
            (Some(Value::Dict(_, known)), Value::Dict(_, found)) => leaves(path, found, known, leaves_found),
            (Some(default), value) => {
                leaves_found.push(Leaf {
                    path: path.clone(),
                    value: value.clone(),
                    default: default.clone(),
                });
            }
            // `unknown` has already reported this key.
            (None, _) => {}
        }
        path.pop();
    }
}

/// Describes why a value is invalid and, for common mistakes, how to correct it.
fn describe(kind: &Kind) -> String {
    let unit = |number: &str| format!("missing unit in duration {number}: add one, such as \"{number}s\"");
    if let Kind::InvalidValue(Actual::Str(text), expected) = kind
        && expected.contains("duration")
        && text.trim().parse::<f64>().is_ok()
    {
        return unit(text.trim());
    }
    let Kind::InvalidType(actual, expected) = kind else { return kind.to_string().trim_end().to_owned() };
    let number = match actual {
        Actual::Unsigned(number) => number.to_string(),
        Actual::Signed(number) => number.to_string(),
        Actual::Float(number) => number.to_string(),
        Actual::Str(text)
            if text.trim().parse::<f64>().is_ok() || matches!(text.as_str(), "true" | "false") =>
        {
            return format!("{text:?} must not be a string: remove the quotes");
        }
        Actual::Str(text) if expected.contains("sequence") => {
            return format!("{text:?} must be an array: use [{text:?}]");
        }
        Actual::Str(text) if ["u64", "u32", "usize", "i32"].contains(&expected.as_str()) => {
            return format!(
                "{text:?} is not an integer; sizes are in bytes, for example 67108864 for 64 MiB"
            );
        }
        _ => return kind.to_string().trim_end().to_owned(),
    };
    match expected.as_str() {
        wanted if wanted.contains("duration") => unit(&number),
        wanted if wanted.contains("string") => {
            format!("{number} must be a string: enclose it in quotes")
        }
        _ => kind.to_string().trim_end().to_owned(),
    }
}

fn explain(layers: &Layers, errors: Error) -> ConfigError {
    let problems = errors.into_iter().map(|error| {
        let mut key = error.path.join(".");
        let Kind::MissingField(field) = &error.kind else {
            let origin = layers.origin(&key);
            return Problem { key, origin, message: describe(&error.kind) };
        };
        if !key.is_empty() {
            key.push('.');
        }
        key.push_str(field);
        let message = match key.as_str() {
            "node.id" => {
                "not set, and the host name is not a valid node ID: set it in the file (id = \"n1\") \
                 or with --node-id n1"
            }
            _ => "not set",
        };
        Problem::at(&key, message)
    });
    ConfigError(problems.collect())
}

/// Replaces `~` in all paths of the configuration with `home`. Returns a problem for each path where this is impossible.
fn expand(config: &mut Config, home: Option<&Path>) -> Vec<Problem> {
    let mut problems = Vec::new();
    let mut expand = |key: &str, path: &mut PathBuf| match text::from_home(path, home) {
        Ok(whole) => *path = whole,
        Err(error) => problems.push(Problem::at(key, error.to_string())),
    };
    expand("node.data_dir", &mut config.node.data_dir);
    for (key, path) in [
        ("access.file", &mut config.access.file),
        ("http.cert", &mut config.http.cert),
        ("http.key", &mut config.http.key),
        ("tls.cert", &mut config.tls.cert),
        ("tls.key", &mut config.tls.key),
        ("tls.ca", &mut config.tls.ca),
        ("node.socket", &mut config.node.socket),
        ("coordination.auth_file", &mut config.coordination.auth_file),
        ("exec.secrets", &mut config.exec.secrets),
        ("archive.credentials_file", &mut config.archive.credentials_file),
        ("archive.ca_file", &mut config.archive.ca_file),
        ("vip.on_take", &mut config.vip.on_take),
        ("vip.on_release", &mut config.vip.on_release),
    ] {
        if let Some(path) = path {
            expand(key, path);
        }
    }
    if let Some(url) = config.archive.url.as_mut().filter(|url| url.starts_with('~')) {
        let mut path = PathBuf::from(url.as_str());
        expand("archive.url", &mut path);
        *url = path.display().to_string();
    }
    problems
}
