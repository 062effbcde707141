//! Parses the values in the file of access rules.

use std::collections::BTreeSet;

use toml::Spanned;
use toml::de::{DeTable, DeValue};

use crate::token::Secret;
use crate::{Grants, NoPrincipal, Patterns, Principal};

/// The byte offset and the message of a parse error.
pub(crate) type Slip = (usize, String);

/// Reads a list of principals, or a single principal without brackets.
pub(crate) fn principals(key: &str, value: &Spanned<DeValue<'_>>) -> Result<BTreeSet<Principal>, Slip> {
    let read = |entry: &Spanned<DeValue<'_>>| {
        let at = entry.span().start;
        match entry.get_ref() {
            DeValue::String(text) => text.parse().map_err(|error: NoPrincipal| (at, error.to_string())),
            _ => Err((at, format!("{key} must be a list of strings, such as {key} = [\"user:ada\"]"))),
        }
    };
    list(value).iter().map(read).collect()
}

/// Returns the items of a list, or the value itself if it is not a list.
pub(crate) fn list<'a, 'i>(value: &'a Spanned<DeValue<'i>>) -> &'a [Spanned<DeValue<'i>>] {
    match value.get_ref() {
        DeValue::Array(items) => items,
        _ => std::slice::from_ref(value),
    }
}

/// A `[KIND.NAME]` table, such as `[token.ci]` or `[group.shop]`.
pub(crate) struct Table {
    pub(crate) name: String,
    /// The secrets, sorted by hash. Set if the kind is `token`.
    pub(crate) token: Option<Vec<Secret>>,
    /// Set if the table grants anything.
    pub(crate) grants: Option<(Principal, Grants)>,
}

/// Reads all tables of one kind of principal. `at` is the position of the key `kind`.
pub(crate) fn tables(kind: &str, at: usize, value: &Spanned<DeValue<'_>>) -> Result<Vec<Table>, Slip> {
    let DeValue::Table(named) = value.get_ref() else { return Err(shape(kind, at)) };
    let mut tables = Vec::new();
    for (name, value) in named {
        let at = name.span().start;
        let DeValue::Table(fields) = value.get_ref() else { return Err(shape(kind, at)) };
        tables.push(table(kind, name.get_ref(), at, fields)?);
    }
    Ok(tables)
}

fn table(kind: &str, name: &str, at: usize, fields: &DeTable<'_>) -> Result<Table, Slip> {
    let is_token = kind == "token";
    let (mut sha256, mut expires, mut grants) = (None, None, Grants::default());
    for (key, value) in fields {
        let at = key.span().start;
        match key.get_ref().as_ref() {
            "work" => grants.work = patterns("work", value)?,
            "submit" => grants.submit = patterns("submit", value)?,
            "run" => grants.run = patterns("run", value)?,
            "approve" => grants.approve = patterns("approve", value)?,
            "view" => grants.view = patterns("view", value)?,
            "sha256" if is_token => sha256 = Some(value),
            "expires" if is_token => expires = Some(text("expires", value)?),
            other if is_token => {
                return Err((
                    at,
                    unknown_key(other, &["sha256", "expires", "work", "submit", "run", "approve", "view"]),
                ));
            }
            other => return Err((at, unknown_key(other, &["work", "submit", "run", "approve", "view"]))),
        }
    }
    let mut table = Table { name: name.to_owned(), token: None, grants: None };
    if is_token {
        table.token = Some(secrets(name, at, sha256.ok_or_else(|| shape(kind, at))?, expires.as_deref())?);
    }
    if !grants.is_empty() {
        let principal =
            format!("{kind}:{name}").parse().map_err(|error: NoPrincipal| (at, error.to_string()))?;
        // Parsing trims the name, which could then be that of another token.
        if name.trim() != name {
            return Err((at, format!("the name {name:?} starts or ends with white space")));
        }
        table.grants = Some((principal, grants));
    }
    Ok(table)
}

pub(crate) fn text(key: &str, value: &Spanned<DeValue<'_>>) -> Result<String, Slip> {
    match value.get_ref() {
        DeValue::String(text) => Ok(text.to_string()),
        DeValue::Datetime(date) => Ok(date.to_string()),
        _ => Err((value.span().start, format!("{key:?} must be a quoted string"))),
    }
}

/// Reads the secrets of the token `name`, whose table is at `at`. `expires` applies to those without an expiry of their own.
fn secrets(
    name: &str,
    at: usize,
    sha256: &Spanned<DeValue<'_>>,
    expires: Option<&str>,
) -> Result<Vec<Secret>, Slip> {
    let invalid = |error: &str| (at, format!("token {name:?}: {error}"));
    let mut secrets = Vec::new();
    for item in list(sha256) {
        let (hash, own_expiry) = match item.get_ref() {
            DeValue::Table(fields) => secret(item.span().start, fields)?,
            _ => (text("sha256", item)?, None),
        };
        let expires = own_expiry.or_else(|| expires.map(str::to_owned));
        secrets.push(Secret::new(hash.to_ascii_lowercase(), expires).map_err(|error| invalid(&error))?);
    }
    secrets.sort();
    if secrets.is_empty() {
        return Err(invalid("sha256 must list at least one hash; to revoke the token, remove its table"));
    }
    if secrets.windows(2).any(|pair| pair[0].sha256() == pair[1].sha256()) {
        return Err(invalid("sha256 lists the same hash twice"));
    }
    Ok(secrets)
}

/// Reads the hash and the expiry of a secret that is written as a table.
fn secret(at: usize, fields: &DeTable<'_>) -> Result<(String, Option<String>), Slip> {
    let (mut hash, mut expires) = (None, None);
    for (key, value) in fields {
        match key.get_ref().as_ref() {
            "value" => hash = Some(text("value", value)?),
            "expires" => expires = Some(text("expires", value)?),
            other => return Err((key.span().start, unknown_key(other, &["value", "expires"]))),
        }
    }
    let missing =
        || (at, "a secret needs its hash, as in { value = \"9f86…\", expires = 2027-03-01 }".to_owned());
    Ok((hash.ok_or_else(missing)?, expires))
}

fn shape(kind: &str, at: usize) -> Slip {
    let keys = if kind == "token" { "a sha256 key" } else { "a work, submit, run, view or approve key" };
    (at, format!("a {kind} must be a [{kind}.NAME] table with {keys}"))
}

fn patterns(key: &str, value: &Spanned<DeValue<'_>>) -> Result<Patterns, Slip> {
    let mut patterns = Patterns::default();
    let (is_for_jobs, example) =
        if matches!(key, "run" | "approve" | "view") { (true, "backup") } else { (false, "shop.*") };
    for item in list(value) {
        let at = item.span().start;
        let DeValue::String(pattern) = item.get_ref() else {
            return Err((at, format!("{key} must be a list of strings, such as {key} = [\"{example}\"]")));
        };
        let inserted = if is_for_jobs { patterns.insert_job(pattern) } else { patterns.insert(pattern) };
        inserted.map_err(|message| (at, message))?;
    }
    Ok(patterns)
}

pub(crate) fn unknown_key(key: &str, known: &[&'static str]) -> String {
    let meant = text::nearest(&key.to_ascii_lowercase(), known.iter().copied());
    let meant = meant.map(|meant| format!("; did you mean {meant}?")).unwrap_or_default();
    format!("unknown key {key:?}{meant}")
}
