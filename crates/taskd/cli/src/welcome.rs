//! The short message that `taskd serve` prints on a terminal instead of its startup log.

use std::io::IsTerminal as _;
use std::net::SocketAddr;
use std::path::Path;

use node::config::{Config, HTTP_PORT, Log, LogFormat};
use proto::DEFAULT_PORT;

use crate::output::clean;

/// The variable that sets the log level.
const LEVEL_VARIABLE: &str = "TASKD_LOG__LEVEL";

/// Warnings, and the responses to signals. A dry run matters only once virtual IPs are configured, and `taskd vip list` reports it.
const QUIET_LEVEL: &str = "warn,cli::serve=info,node::vips::dry_run=off,vip::driver::prepare::dry_run=off";

/// The settings that the message describes.
#[derive(Debug)]
pub(super) struct Welcome {
    node: String,
    data_dir: String,
    /// Whether a task can run immediately: the node needs no other server, and runs commands.
    runs_commands: bool,
    has_default_address: bool,
}

impl Welcome {
    /// Returns `None` unless a person reads the log and has chosen neither its level nor its format. `file` is the configuration file.
    pub(super) fn of(config: &Config, file: Option<&Path>) -> Option<Self> {
        let is_chosen = || std::env::var_os(LEVEL_VARIABLE).is_some() || file.is_some_and(sets_level);
        let is_default = config.log.format == LogFormat::Human && config.log.level == "info";
        (std::io::stderr().is_terminal() && is_default && !is_chosen()).then(|| Self {
            node: config.node.id.to_string(),
            data_dir: clean(&config.node.data_dir.to_string_lossy()),
            runs_commands: config.coordination.embedded && config.exec.allow,
            has_default_address: is_default_address(config.node.listen),
        })
    }

    /// Returns the settings of the log that accompanies the message.
    pub(super) fn log() -> Log {
        Log { format: LogFormat::Human, level: QUIET_LEVEL.to_owned() }
    }

    /// Returns the message for a node that listens at `address`.
    pub(super) fn message(&self, address: &str, web_url: Option<&str>) -> String {
        let Self { node, data_dir, .. } = self;
        let version = env!("CARGO_PKG_VERSION");
        let web = match web_url {
            Some(url) => format!("{url}/"),
            None => format!("off; enable it with --http and a free port, such as 127.0.0.1:{HTTP_PORT}"),
        };
        let variable =
            if self.has_default_address { String::new() } else { format!("TASKD_ADDR={address} ") };
        let command = if self.runs_commands { "task submit --wait -- echo hello" } else { "cluster status" };
        format!(
            "\
taskd {version} is running as node {node}. Press Ctrl-C to stop it.

  Web UI  {web}
  Data    {data_dir}
  Log     warnings only; set {LEVEL_VARIABLE}=info for more

Next, in another terminal:

  {variable}taskd {command}
"
        )
    }
}

fn is_default_address(listen: SocketAddr) -> bool {
    listen.port() == DEFAULT_PORT
        && (listen.ip().is_unspecified() || listen.ip() == std::net::Ipv4Addr::LOCALHOST)
}

fn sets_level(file: &Path) -> bool {
    // Reading a named pipe again would block.
    let text = file.is_file().then(|| std::fs::read_to_string(file).ok()).flatten();
    let table = text.and_then(|text| text.parse::<toml::Table>().ok());
    table.is_none_or(|table| table.get("log").is_some_and(|log| log.get("level").is_some()))
}
