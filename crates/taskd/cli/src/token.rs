//! `taskd token`. Tokens are defined only in the access rules file, so creating one needs no node.

mod connection;
mod entry;
mod install;

use std::io;
use std::path::{Path, PathBuf};

use client::Client;
use node_config::Config;
use proto::token::TokenSecret;
use rand::RngExt as _;

pub(super) use self::install::install;
use super::args::NewTokenArgs;
use super::failure::Failure;
use super::output::{self, Output, Tone, ago_cell, clean, date, table};
use super::store::NODE_FILE;
use crate::exit::Exit;

/// The maximum size of an access rules file, and therefore of an entry, in bytes.
const BYTES_MAX: usize = 1 << 20;

/// A token that no node knows yet.
struct NewToken<'a> {
    args: &'a NewTokenArgs,
    secret: String,
    sha256: String,
    /// The token's table for the access rules.
    entry: String,
    has_grants: bool,
}

impl<'a> NewToken<'a> {
    fn generate(args: &'a NewTokenArgs) -> Result<Self, Failure> {
        let (secret, sha256) = access::new_token(rand::rng().random());
        let name = &args.name;
        let expires = args.expires.as_ref().map(|day| format!("expires = {day:?}\n")).unwrap_or_default();
        let grants = [
            ("work", &args.work),
            ("submit", &args.submit),
            ("run", &args.run),
            ("approve", &args.approve),
            ("view", &args.view),
        ]
        .into_iter()
        .filter(|(_, kinds)| !kinds.is_empty());
        let grants: String = grants.map(|(key, kinds)| format!("{key} = {kinds:?}\n")).collect();
        let entry = if args.rotate {
            format!("[token.{name}]\nsha256 = [{}]", additional_secret(args, &sha256))
        } else {
            format!("[token.{name}]\nsha256 = \"{sha256}\"\n{expires}{grants}").trim_end().to_owned()
        };
        // Validate the entry now, because the nodes would reject the whole file if it were invalid.
        let rules = entry::with_operator(&entry).map_err(|error| Failure::new(Exit::Usage, error.message))?;
        if !rules.has_valid_token(name, output::now_ms()) {
            output::eprint_line("taskd: warning: the date of --expires has already passed");
        }
        Ok(Self { args, secret, sha256, entry, has_grants: !grants.is_empty() })
    }

    /// Returns the output for scripts, without the secret.
    fn json(&self) -> serde_json::Value {
        let Self { args, sha256, entry, .. } = self;
        serde_json::json!({
            "name": args.name, "sha256": sha256, "expires": args.expires,
            "work": args.work, "submit": args.submit, "run": args.run, "approve": args.approve,
            "view": args.view, "entry": entry,
        })
    }

    fn instructions(&self) -> String {
        let Self { args, secret, sha256, entry, has_grants } = self;
        if args.rotate {
            return rotation(args, secret, sha256);
        }
        let role = format!(", and assign a role to \"token:{}\"", args.name);
        format!(
            "{secret}\n\nThis token is shown only once. Add the following to access.toml on every \
             node{}:\n\n{entry}",
            if *has_grants { "" } else { &role }
        )
    }
}

pub(super) fn new(output: Output, args: &NewTokenArgs) -> Result<Exit, Failure> {
    let token = NewToken::generate(args)?;
    let json = || {
        let mut json = token.json();
        json["token"] = token.secret.as_str().into();
        json
    };
    output.finish(json, || token.instructions())
}

/// Writes the secret to the connection file `path`, and prints only the entry for `taskd token install`.
pub(super) async fn new_with_file(
    client: &Client,
    output: Output,
    args: &NewTokenArgs,
    path: &Path,
) -> Result<Exit, Failure> {
    let token = NewToken::generate(args)?;
    connection::write(client, args, path, &token.secret).await?;
    output::eprint_line(
        "taskd: pass the entry on standard output to `sudo taskd token install` on every node, and name the \
         file in the application's TASKD_CONNECTION_FILE",
    );
    output.finish(|| token.json(), || token.entry.clone())
}

/// Returns the element of `sha256` for a second secret. Without an expiry of its own, it would expire together
/// with the first one.
fn additional_secret(args: &NewTokenArgs, sha256: &str) -> String {
    format!("{{ value = \"{sha256}\", expires = {:?} }}", args.expires.as_deref().unwrap_or("never"))
}

/// Explains how to replace the secret of an existing token.
fn rotation(args: &NewTokenArgs, secret: &str, sha256: &str) -> String {
    let name = &args.name;
    let entry = additional_secret(args, sha256);
    format!(
        "{secret}\n\nThis secret is shown only once. On every node, add its hash to the sha256 key of [token.{name}] in \
         access.toml, and reload taskd:\n\nsha256 = [\"CURRENT HASH\", {entry}]\n\nThe token's expires key applies to each hash \
         without its own. Deploy the new secret, wait until taskd token list shows no recent use of the old one, and remove the old \
         hash."
    )
}

pub(super) async fn list(client: &Client, output: Output) -> Result<Exit, Failure> {
    let list = client::maintenance::tokens(client).await?;
    let row = |secret: &TokenSecret| {
        let is_expired = secret.expires_ms.is_some_and(|ms| ms <= output::now_ms());
        let expires = secret.expires_ms.map_or_else(|| "never".to_owned(), date);
        let cells = vec![
            secret.token.clone(),
            secret.id.clone(),
            if is_expired { format!("{expires} (expired)") } else { expires },
            secret.used_ms.map_or_else(|| "-".to_owned(), |ms| format!("{} ago", ago_cell(ms))),
        ];
        (if is_expired { Tone::Bad } else { Tone::Plain }, cells)
    };
    let text = || {
        let rows: Vec<_> = list.secrets.iter().map(row).collect();
        let mut text = if rows.is_empty() {
            "the access rules define no tokens; see taskd token new --help".to_owned()
        } else {
            table(&["TOKEN", "SECRET", "EXPIRES", "LAST USED"], &rows)
        };
        if list.secrets.iter().any(|secret| secret.used_ms.is_none()) {
            text.push_str("\nnote: each node knows only the use since its last start");
        }
        for (node, why) in &list.missing {
            text.push_str(&format!("\nnote: the use on {node} is not included, because it {}", clean(why)));
        }
        text
    };
    output.finish(|| output::json(&list), text)
}

/// Reads the local node's configuration.
fn node_config(path: Option<&Path>) -> Result<Config, Failure> {
    let path = path.unwrap_or(Path::new(NODE_FILE));
    read(path)
        .map_err(|failure| failure.with_hint("run this command on a node, or name its file with --config"))?;
    node_config::declared(path).ok_or_else(|| {
        let path = path.display();
        Failure::new(Exit::Failure, format!("{path} is invalid; see taskd config check {path}"))
    })
}

fn read(path: &Path) -> Result<String, Failure> {
    text::read_utf8(path, BYTES_MAX).map_err(|error| match error {
        text::Unreadable::Io(error) => cannot("read", path)(error),
        error => Failure::new(Exit::Failure, format!("{}: {error}", path.display())),
    })
}

/// Returns a converter for the error of a file operation. `action` is a verb, such as "write".
fn cannot(action: &str, path: &Path) -> impl Fn(io::Error) -> Failure {
    move |error| {
        let hint =
            if error.kind() == io::ErrorKind::PermissionDenied { "; run the command as root" } else { "" };
        Failure::new(Exit::Failure, format!("cannot {action} {}: {error}{hint}", path.display()))
    }
}

/// Returns the name of a temporary file. A write removes any file with this name, so it must be one that a
/// user does not choose, unlike `access.toml.new`.
fn temporary(path: &Path) -> PathBuf {
    path.with_added_extension("taskd-tmp")
}
