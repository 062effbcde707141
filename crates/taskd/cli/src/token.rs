//! `taskd token new` and `list`. Tokens are defined only in the access rules file, so creating one needs no node.

use access::Rules;
use client::Client;
use proto::token::TokenSecret;
use rand::RngExt as _;

use super::args::NewTokenArgs;
use super::failure::Failure;
use super::output::{self, Output, Tone, ago_cell, clean, date, table};
use crate::exit::Exit;

pub(super) fn new(output: Output, args: &NewTokenArgs) -> Result<Exit, Failure> {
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
    let lines = format!("[token.{name}]\nsha256 = \"{sha256}\"\n{expires}{grants}");
    let role =
        if grants.is_empty() { format!(", and assign a role to \"token:{name}\"") } else { String::new() };
    // Validate the entry now, because the nodes would reject the whole file if it were invalid.
    let rules = Rules::parse(&format!("operator = [\"user:root\"]\n{lines}"))
        .map_err(|error| Failure::new(Exit::Usage, error.message))?;
    if !rules.has_valid_token(name, output::now_ms()) {
        output::eprint_line("taskd: warning: the date of --expires has already passed");
    }
    let json = || {
        serde_json::json!({
            "name": name, "token": secret, "sha256": sha256, "expires": args.expires,
            "work": args.work, "submit": args.submit, "run": args.run, "approve": args.approve,
            "view": args.view,
        })
    };
    output.either(json, || {
        if args.rotate {
            return rotation(args, &secret, &sha256);
        }
        format!(
            "{secret}\n\nThis token is shown only once. Add the following to access.toml on every \
             node{role}:\n\n{}",
            lines.trim_end()
        )
    })?;
    Ok(Exit::Ok)
}

/// Explains how to replace the secret of an existing token.
fn rotation(NewTokenArgs { name, expires, .. }: &NewTokenArgs, secret: &str, sha256: &str) -> String {
    // Without an expiry of its own, the new secret would expire together with the old one.
    let entry = format!("{{ value = \"{sha256}\", expires = {:?} }}", expires.as_deref().unwrap_or("never"));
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
