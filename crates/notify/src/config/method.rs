//! Parses the keys that select and configure the delivery method.

use std::ops::Range;

use lettre::message::Mailbox;
use sections::{Field, Problems, Section};

use super::credentials::login;
use super::{endpoint, filled};
use crate::target::{Mail, Method};
use crate::url::Url;

/// The maximum number of recipients. Every mail server accepts this many (RFC 5321, section 4.5.3.1.8).
const RECIPIENTS_MAX: usize = 100;
/// The maximum length of a mail address with its display name, in bytes.
const MAILBOX_BYTES_MAX: usize = 400;

const METHODS: [&str; 4] = ["webhook", "slack", "ping", "email"];
const HTTP_KEYS: [&str; 5] = ["token", "headers", "proxy", "proxy_user", "proxy_password"];
const MAIL_KEYS: [&str; 3] = ["from", "smtp", "starttls"];

/// Takes the method out of a target's section. `name` is the position of the section's name.
pub(super) fn take(
    section: &mut Section<'_, '_>,
    name: &Range<usize>,
    problems: &mut Problems<'_>,
) -> Option<Method> {
    let mut present = |keys: &[&'static str]| -> Vec<_> {
        keys.iter().filter_map(|key| Some((*key, section.take(key)?))).collect()
    };
    let (methods, http_keys, mail_keys) = (present(&METHODS), present(&HTTP_KEYS), present(&MAIL_KEYS));
    let webhook_keys = present(&["body"]);
    // These keys are known even if the method is missing.
    present(&["user", "password"]);
    let [(key, field)] = methods.as_slice() else {
        problems.add(name, section.key.clone(), "must have exactly one of webhook, slack, ping and email");
        return None;
    };
    let foreign_keys = match *key {
        "webhook" => mail_keys,
        "email" => [http_keys, webhook_keys].concat(),
        _ => [mail_keys, webhook_keys].concat(),
    };
    for (_, foreign) in foreign_keys {
        foreign.reject(problems, format!("cannot be used with {key}"));
    }
    match *key {
        "webhook" => endpoint::take(field, section, problems).map(Method::Webhook),
        "slack" => endpoint::take(field, section, problems).map(Method::Slack),
        "ping" => endpoint::take(field, section, problems).map(Method::Ping),
        _ => mail(field, section, name, problems).map(Method::Email),
    }
}

fn mail(
    field: &Field<'_, '_>,
    section: &mut Section<'_, '_>,
    name: &Range<usize>,
    problems: &mut Problems<'_>,
) -> Option<Mail> {
    const ADDRESS: &str = r#"an address such as "ops@example.com""#;
    const SERVER: &str = r#"a URL such as "smtp://mail.example.com:587""#;
    let to = filled(field, problems, RECIPIENTS_MAX, r#"a list such as ["ops@example.com"]"#);
    let to = to.iter().filter_map(|field| field.parsed(problems, ADDRESS, mailbox)).collect();
    let [from, server] = [("from", ADDRESS), ("smtp", SERVER)].map(|(key, wanted)| {
        let field = section.take(key);
        if field.is_none() {
            problems.add(name, format!("{}.{key}", section.key), format!("is required: expected {wanted}"));
        }
        field
    });
    let from = from.and_then(|field| field.parsed(problems, ADDRESS, mailbox));
    let server = server.and_then(|field| field.parsed(problems, SERVER, Url::smtp));
    let is_encrypted = server.as_ref().is_some_and(|server| server.tls);
    if let Some(field) = section.take("starttls").filter(|_| is_encrypted) {
        field.reject(problems, "cannot be used with smtps://, which is always encrypted");
    }
    let is_local = server.as_ref().is_some_and(Url::is_loopback);
    let starttls = section.flag(problems, "starttls", !is_encrypted && !is_local);
    let login = login(section, ["user", "password"], problems);
    Some(Mail { to, from: from?, server: server?, starttls, login })
}

fn mailbox(text: &str) -> Result<Mailbox, String> {
    let is_plain = text.len() <= MAILBOX_BYTES_MAX && !text.contains(char::is_control);
    let parsed = is_plain.then(|| text.parse::<Mailbox>().ok()).flatten();
    // A non-ASCII address would require SMTPUTF8 on every server on the way.
    parsed.filter(|mailbox| mailbox.email.to_string().is_ascii()).ok_or_else(|| {
        format!(r#"invalid address {text:?}: expected "ops@example.com" or "Name <ops@example.com>""#)
    })
}
