//! Grammar of `taskd token`.

use std::path::PathBuf;

use clap::{Args, Subcommand};

use super::Common;

#[derive(Debug, Args)]
#[command(subcommand_required = true, arg_required_else_help = true)]
pub(crate) struct TokenArgs {
    #[command(flatten)]
    pub(crate) common: Common,
    #[command(subcommand)]
    pub(crate) command: TokenCommand,
}

#[derive(Debug, Subcommand)]
pub(crate) enum TokenCommand {
    /// Create a bearer token and print its entry for the access rules file
    #[command(after_help = "\
Examples:
  taskd token new ci --expires 2027-03-01
  taskd token new shop --work 'shop.*' --submit 'shop.*'
  sudo taskd token new shop --work 'shop.*' --connection-file shop.json >shop.toml
  taskd token new helpdesk --run backup --run 'db-*'
  taskd token new shop --rotate --expires 2028-03-01
  curl -H 'Authorization: Bearer taskd_…' http://127.0.0.1:10680/v1/status

The token is shown only once and is not stored. On every node, add the printed
entry to access.toml, assign the token a role (submitter = [\"token:ci\"]), and
reload the file with `systemctl reload taskd-node` or SIGHUP. A token with
a grant such as --run needs no role, and cannot submit commands without one.

With --connection-file, run the command on a node. The secret goes into that
file, and the output is only the entry, which `taskd token install` accepts.")]
    New(Box<NewTokenArgs>),
    /// Add a token's entry to this node's access rules, and reload them
    #[command(after_help = "\
Examples:
  sudo taskd token install shop.toml
  ssh 10.0.0.2 sudo taskd token install <shop.toml

Run this on every node. The entry contains no secret. Repeating the command is
safe. An entry from --rotate adds its secret to the existing token.")]
    Install(InstallTokenArgs),
    /// List the secrets of all tokens with their expiry and last use
    #[command(after_long_help = "\
A secret is identified by the first 8 digits of its sha256. Each node retains
the last use until it restarts.

With -o json (stable: fields may be added, but are never renamed or removed):
  {\"secrets\": [{\"token\", \"id\", \"expires_ms\", \"used_ms\"}…],
   \"missing\": {NODE: reason why its use of the secrets is unknown}}")]
    List,
}

#[derive(Debug, Args)]
pub(crate) struct NewTokenArgs {
    /// Name of the token: letters, digits, `-` and `_`
    #[arg(value_parser = parse_name)]
    pub(crate) name: String,
    /// Last day on which the token is valid, for example 2027-03-01 [default: no expiry]
    #[arg(long, value_name = "DATE")]
    pub(crate) expires: Option<String>,
    /// Create an additional secret for an existing token, which retains its name and rights
    #[arg(long, conflicts_with_all = ["work", "submit", "run", "approve", "view"])]
    pub(crate) rotate: bool,
    /// Allow the token to run workers for these kinds, such as 'shop.*'; can be repeated
    #[arg(long, value_name = "KIND")]
    pub(crate) work: Vec<String>,
    /// Allow the token to submit worker tasks of these kinds, such as 'shop.*'; can be repeated
    #[arg(long, value_name = "KIND")]
    pub(crate) submit: Vec<String>,
    /// Allow the token to run these jobs, such as 'db-*'; can be repeated
    #[arg(long, value_name = "JOB")]
    pub(crate) run: Vec<String>,
    /// Allow the token to view and approve the runs of these jobs, such as 'release'; can be repeated
    #[arg(long, value_name = "JOB")]
    pub(crate) approve: Vec<String>,
    /// Allow the token to read all runs of these jobs and their logs, including scheduled runs; can be repeated
    #[arg(long, value_name = "JOB")]
    pub(crate) view: Vec<String>,
    /// Write the secret, the nodes' URLs and the cluster's CA to a new file for TASKD_CONNECTION_FILE
    #[arg(long, value_name = "FILE")]
    pub(crate) connection_file: Option<PathBuf>,
    /// URL to write instead of the nodes' own, such as that of a virtual IP; can be repeated
    #[arg(long, value_name = "URL", requires = "connection_file", value_parser = parse_url)]
    pub(crate) url: Vec<String>,
    /// Configuration file of the local node [default: /etc/taskd/taskd.toml]
    #[arg(long, value_name = "FILE", requires = "connection_file")]
    pub(crate) config: Option<PathBuf>,
}

#[derive(Debug, Args)]
pub(crate) struct InstallTokenArgs {
    /// File with the entry that `taskd token new` has printed [default: standard input]
    pub(crate) file: Option<PathBuf>,
    /// Replace the secrets and grants of an existing token with this name
    #[arg(long)]
    pub(crate) replace: bool,
    /// Configuration file of a node that you reload yourself [default: /etc/taskd/taskd.toml]
    #[arg(long, value_name = "FILE")]
    pub(crate) config: Option<PathBuf>,
}

/// Checks a URL to which clients would send the token.
fn parse_url(text: &str) -> Result<String, String> {
    let url = text.trim_end_matches('/');
    match url.strip_prefix("https://") {
        Some(rest) if !rest.is_empty() && !rest.contains([',', ' ', '@']) => Ok(url.to_owned()),
        _ => Err("expected one HTTPS URL, such as https://10.0.0.100:10680".to_owned()),
    }
}

/// Checks the name of a token, which is a bare key of a TOML file.
fn parse_name(text: &str) -> Result<String, String> {
    let fits = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    if !text.is_empty() && text.len() <= 63 && text.chars().all(fits) {
        return Ok(text.to_owned());
    }
    Err("a token name must consist of 1 to 63 letters, digits, '-' or '_'".to_owned())
}
