//! The layers of a configuration, and the source of each value.

use figment::providers::Env;
use figment::value::{Dict, Map, Tag, Value};
use figment::{Error, Figment, Metadata, Profile, Provider, Source};

use crate::file::File;

/// Prefix of environment variables that configure a node.
const PREFIX: &str = "TASKD_";

/// All sources of the configuration, from the lowest to the highest precedence: defaults, file, environment and flags.
pub(crate) struct Layers {
    pub(crate) figment: Figment,
    file: Option<File>,
}

impl Layers {
    /// Creates the layers with only the defaults.
    pub(crate) fn new(defaults: Value) -> Self {
        let defaults = defaults.into_dict().unwrap_or_default();
        Self { figment: Figment::from(Defaults(defaults)), file: None }
    }

    pub(crate) fn add(&mut self, layer: impl Provider) {
        self.figment = std::mem::take(&mut self.figment).merge(layer);
    }

    pub(crate) fn add_file(&mut self, file: File) {
        self.add(&file);
        self.file = Some(file);
    }

    pub(crate) fn add_environment(&mut self) {
        self.add(environment());
    }

    /// True if `key` was set in the file, the environment or a flag.
    pub(crate) fn is_given(&self, key: &str) -> bool {
        let layer =
            self.figment.find_value(key).ok().and_then(|value| self.figment.get_metadata(value.tag()));
        layer.is_none_or(|layer| layer.name != DEFAULTS)
    }

    /// Describes where `key` was set, for example `in /etc/taskd.toml, line 3`. Empty if it has no value.
    pub(crate) fn origin(&self, key: &str) -> String {
        self.figment.find_value(key).map(|value| self.origin_of(value.tag(), key)).unwrap_or_default()
    }

    /// Describes where `key` was set. `tag` identifies the figment layer that supplied the value.
    pub(crate) fn origin_of(&self, tag: Tag, key: &str) -> String {
        let Some(metadata) = self.figment.get_metadata(tag) else { return String::new() };
        if let Some(path) = metadata.source.as_ref().and_then(Source::file_path) {
            let line = self.line(key).map(|line| format!(", line {line}")).unwrap_or_default();
            return format!("in {}{line}", path.display());
        }
        match metadata.name.as_ref() {
            name if name.contains("environment") => {
                format!("from the environment variable {PREFIX}{}", key.replace('.', "__").to_uppercase())
            }
            DEFAULTS => "the default".to_owned(),
            name => format!("from {name}"),
        }
    }

    /// Returns the line of the configuration file that sets `key`, counted from 1.
    pub(crate) fn line(&self, key: &str) -> Option<usize> {
        self.file.as_ref()?.line(key)
    }

    /// Returns the exact text of the environment variable that sets `key`, because figment may have parsed it as a number. `None`
    /// if the value with this `tag` is not from the environment.
    pub(crate) fn raw(&self, tag: Tag, key: &str) -> Option<String> {
        let from_there = self.figment.get_metadata(tag)?.name.contains("environment");
        let found =
            environment().iter().find(|(name, _)| from_there && name.as_str().eq_ignore_ascii_case(key));
        found.map(|(_, value)| value.trim().to_owned())
    }
}

/// Returns the environment variables that set configuration values, named `TASKD_<SECTION>__<KEY>`. Variables without a section,
/// such as `TASKD_ADDR`, have other purposes, and so do the parameters of a job, whose names can contain `__`.
fn environment() -> Env {
    Env::prefixed(PREFIX).filter(|key| key.as_str().contains("__") && !key.starts_with("PARAM_")).split("__")
}

/// The name of the layers that contain default values.
const DEFAULTS: &str = "defaults";

struct Defaults(Dict);

impl Provider for Defaults {
    fn metadata(&self) -> Metadata {
        Metadata::named(DEFAULTS)
    }

    fn data(&self) -> Result<Map<Profile, Dict>, Error> {
        Ok(Profile::Default.collect(self.0.clone()))
    }
}

/// A configuration layer with a single value, for example that of a flag.
pub(crate) struct Given {
    origin: &'static str,
    path: Vec<String>,
    value: Value,
}

impl Given {
    /// Creates a layer that sets `key`, such as `node.id`. Error messages show `origin` as the place where it was set.
    pub(crate) fn new(origin: &'static str, key: &str, value: impl Into<Value>) -> Self {
        Self { origin, path: key.split('.').map(ToOwned::to_owned).collect(), value: value.into() }
    }

    /// Creates a layer that sets the value at `path`. Needed for keys that contain dots themselves, such as names of labels.
    pub(crate) fn at(path: &[String], value: Value) -> Self {
        Self { origin: DEFAULTS, path: path.to_owned(), value }
    }
}

impl Provider for Given {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.origin)
    }

    fn data(&self) -> Result<Map<Profile, Dict>, Error> {
        let nested = self
            .path
            .iter()
            .rev()
            .fold(self.value.clone(), |value, key| Value::from(Dict::from([(key.clone(), value)])));
        Ok(Profile::Default.collect(nested.into_dict().unwrap_or_default()))
    }
}
