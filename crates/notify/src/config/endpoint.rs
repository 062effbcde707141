//! Parses the keys of an HTTP receiver.

use std::collections::BTreeMap;

use hyper::header::HeaderName;
use sections::{Field, Problems, Section};

use super::credentials::{SECRET, login, secret};
use crate::target::{Endpoint, Header, Location, Proxy};
use crate::template::Template;
use crate::url::Url;

/// The maximum number of custom headers. Common servers accept 100 in total.
const HEADERS_MAX: usize = 32;
/// The maximum length of a header's value in the configuration, in bytes.
const HEADER_BYTES_MAX: usize = 4096;
/// The headers that control the connection or the framing of a request.
const RESERVED: [&str; 8] = [
    "connection",
    "content-length",
    "expect",
    "host",
    "proxy-authorization",
    "te",
    "transfer-encoding",
    "upgrade",
];

/// Takes the settings of the receiver whose URL is in `field`.
pub(super) fn take(
    field: &Field<'_, '_>,
    section: &mut Section<'_, '_>,
    problems: &mut Problems<'_>,
) -> Option<Endpoint> {
    let url = if field.value.get_ref().is_table() {
        secret(field, problems).map(Location::Secret)
    } else {
        field.parsed(problems, &format!("a URL or {SECRET}"), Url::http).map(Location::Inline)
    };
    let token = section.take("token").and_then(|field| secret(&field, problems));
    let login = basic(section, ["user", "password"], problems);
    let headers = section.take("headers").map(|field| headers(&field, problems)).unwrap_or_default();
    let schemes = [token.is_some(), login.is_some(), headers.contains_key("authorization")];
    if schemes.into_iter().filter(|is_set| *is_set).count() > 1 {
        field.reject(problems, "accepts only one of token, user and an Authorization header");
    }
    let proxy = proxy(section, problems);
    let body = section
        .take("body")
        .and_then(|field| field.parsed(problems, "a JSON document in a string", Template::parse));
    Some(Endpoint { url: url?, token, login, headers, proxy, body: body.map(Box::new) })
}

/// Takes credentials for Basic authentication (RFC 7617).
fn basic(
    section: &mut Section<'_, '_>,
    keys: [&'static str; 2],
    problems: &mut Problems<'_>,
) -> Option<(String, String)> {
    let (user, password) = login(section, keys, problems)?;
    if user.contains(|char: char| char == ':' || char.is_control()) {
        section.take(keys[0])?.reject(problems, "must not contain a colon or a control character");
    }
    Some((user, password))
}

fn proxy(section: &mut Section<'_, '_>, problems: &mut Problems<'_>) -> Option<Proxy> {
    let login = basic(section, ["proxy_user", "proxy_password"], problems);
    let Some(field) = section.take("proxy") else {
        section.take("proxy_user")?.reject(problems, "requires proxy");
        return None;
    };
    let url = field.parsed(problems, r#"a URL such as "http://proxy.example.com:3128""#, Url::proxy)?;
    Some(Proxy { url, login })
}

fn headers(field: &Field<'_, '_>, problems: &mut Problems<'_>) -> BTreeMap<String, Header> {
    let table = field.table(problems, &format!("a table such as {{ X-Api-Key = {SECRET} }}"));
    let Some(entries) = table.map(|table| table.entries()) else { return BTreeMap::new() };
    // An empty table would not raise the feature level, although earlier releases reject it.
    if !(1..=HEADERS_MAX).contains(&entries.len()) {
        field.reject(problems, format!("expected 1 to {HEADERS_MAX} headers"));
    }
    let mut headers = BTreeMap::new();
    for (name, _, field) in entries.into_iter().take(HEADERS_MAX) {
        let name = name.to_ascii_lowercase();
        if HeaderName::from_bytes(name.as_bytes()).is_err() {
            field.reject(problems, "invalid header name");
        } else if RESERVED.contains(&name.as_str()) {
            field.reject(problems, "this header cannot be set");
        } else if headers.contains_key(&name) {
            field.reject(problems, "is defined twice: header names are case-insensitive");
        } else if field.value.get_ref().is_table() || name == "authorization" {
            headers.extend(secret(&field, problems).map(|file| (name, Header::Secret(file))));
        } else {
            let value = field.parsed(problems, &format!("a string or {SECRET}"), inline);
            headers.extend(value.map(|value| (name, value)));
        }
    }
    headers
}

fn inline(value: &str) -> Result<Header, String> {
    if value.len() > HEADER_BYTES_MAX || value.contains(char::is_control) {
        return Err(format!("expected one line of at most {HEADER_BYTES_MAX} bytes"));
    }
    Ok(Header::Inline(value.to_owned()))
}
