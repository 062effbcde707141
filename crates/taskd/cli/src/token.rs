//! `taskd token new`: creates a bearer token without contacting a node. Tokens are defined only in the access rules file.

use access::Rules;
use rand::RngExt as _;

use super::args::NewTokenArgs;
use super::failure::Failure;
use super::output::Output;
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
    Rules::parse(&format!("operator = [\"user:root\"]\n{lines}"))
        .map_err(|error| Failure::new(Exit::Usage, error.message))?;
    let json = || {
        serde_json::json!({
            "name": name, "token": secret, "sha256": sha256, "expires": args.expires,
            "work": args.work, "submit": args.submit, "run": args.run, "approve": args.approve,
            "view": args.view,
        })
    };
    output.either(json, || {
        format!(
            "{secret}\n\nThis token is shown only once. Add the following to access.toml on every \
             node{role}:\n\n{}",
            lines.trim_end()
        )
    })?;
    Ok(Exit::Ok)
}
