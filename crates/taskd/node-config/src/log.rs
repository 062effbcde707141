//! `[log]`: the format of the daemon's log, and the filter that `log.level` describes.

use serde::{Deserialize, Serialize};
use tracing_subscriber::EnvFilter;

/// Logging settings.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub struct Log {
    /// Format of log lines.
    pub format: LogFormat,
    /// Log level: `error`, `warn`, `info`, `debug` or `trace`, or per-crate directives such as `info,quorum=debug`.
    pub level: String,
}

/// Format of log lines.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LogFormat {
    /// Human-readable text.
    Human,
    /// One JSON object per line.
    Json,
}

/// Default log levels of libraries. Their errors are hidden because taskd reports the same errors itself.
const QUIET: &str = "tarpc=off,zookeeper_client=error";

/// Parses `level` into a filter.
///
/// # Errors
/// Returns a message that describes the problem and suggests a valid value.
pub fn directives(level: &str) -> Result<EnvFilter, String> {
    // `EnvFilter` treats an unknown level as a module name, and would log nothing.
    const ELSEWHERE: [(&str, &str); 9] = [
        ("warning", "warn"),
        ("err", "error"),
        ("critical", "error"),
        ("fatal", "error"),
        ("notice", "info"),
        ("information", "info"),
        ("verbose", "debug"),
        ("all", "trace"),
        ("none", "off"),
    ];
    let levels = || level.split(',').map(|word| word.trim().to_ascii_lowercase());
    if let Some((word, here)) = ELSEWHERE.iter().find(|(word, _)| levels().any(|given| given == *word)) {
        return Err(format!("invalid log level {word:?}: use {here}"));
    }
    EnvFilter::try_new(format!("{QUIET},{}", expand_crate_names(level))).map_err(|error| {
        format!(
            "invalid log level {level:?} ({error}): use error, warn, info, debug, trace, or \
             directives such as info,quorum=debug"
        )
    })
}

/// Extends log directives that name a crate of the first release to the crates into which it was split later. For example,
/// `taskd::supervisor=debug` also sets `node::supervisor`.
fn expand_crate_names(level: &str) -> String {
    const PARTS: [(&str, &[&str]); 2] =
        [("taskd", &["node", "client", "cli", "audit"]), ("vip", &["addresses"])];
    let mut directives: Vec<String> = level.split(',').map(str::to_owned).collect();
    for directive in level.split(',').map(str::trim) {
        let end = directive.find(['=', ':', '[']).unwrap_or(directive.len());
        let (target, rest) = directive.split_at(end);
        let parts = PARTS.iter().find(|(whole, _)| *whole == target).map_or(&[][..], |(_, parts)| parts);
        directives.extend(parts.iter().map(|part| format!("{part}{rest}")));
    }
    directives.join(",")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn directives_of_the_first_release_reach_the_crates_of_today() {
        for (written, meant) in [
            ("info", "info"),
            ("warn,quorum=debug", "warn,quorum=debug"),
            ("taskd=debug", "taskd=debug,node=debug,client=debug,cli=debug,audit=debug"),
            ("info,vip::net=trace", "info,vip::net=trace,addresses::net=trace"),
            ("vip[hold{of=a}]=debug", "vip[hold{of=a}]=debug,addresses[hold{of=a}]=debug"),
        ] {
            assert_eq!(expand_crate_names(written), meant);
            assert!(directives(written).is_ok());
        }
    }
}
