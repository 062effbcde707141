//! Grammar of `taskd token`.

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
  taskd token new helpdesk --run backup --run 'db-*'
  taskd token new shop --rotate --expires 2028-03-01
  curl -H 'Authorization: Bearer taskd_…' http://127.0.0.1:10680/v1/status

The token is shown only once and is not stored. On every node, add the printed
entry to access.toml, assign the token a role (submitter = [\"token:ci\"]), and
reload the file with `systemctl reload taskd-node` or SIGHUP. A token with
a grant such as --run needs no role, and cannot submit commands without one.")]
    New(NewTokenArgs),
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
}

/// Checks the name of a token, which is a bare key of a TOML file.
fn parse_name(text: &str) -> Result<String, String> {
    let fits = |c: char| c.is_ascii_alphanumeric() || "-_".contains(c);
    if !text.is_empty() && text.len() <= 63 && text.chars().all(fits) {
        return Ok(text.to_owned());
    }
    Err("a token name must consist of 1 to 63 letters, digits, '-' or '_'".to_owned())
}
