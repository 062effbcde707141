//! Single sign-on: the users and groups that an authenticating proxy names in request headers.

use std::collections::BTreeSet;

use toml::Spanned;
use toml::de::DeValue;

use crate::values::{Slip, text, unknown_key};

/// Upper bound on a user name, in bytes. Every task stores its owner, and the name also counts against the
/// 256 bytes of an idempotency key.
const USER_BYTES_MAX: usize = 128;

const KEYS: [&str; 4] = ["token", "user_header", "groups_header", "logout_url"];

/// Headers that carry credentials, which would become names in the audit log.
const CREDENTIALS: [&str; 3] = ["authorization", "cookie", "proxy-authorization"];

/// The `[proxy]` table of the access rules.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Proxy {
    /// The name of the token with which the proxy authenticates.
    pub token: String,
    /// The header that names the user, in lower case.
    pub user_header: String,
    /// The header that lists the user's groups, in lower case.
    pub groups_header: Option<String>,
    /// The address at which a browser ends its session with the proxy.
    pub logout_url: Option<String>,
}

/// A user whom the proxy has authenticated.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SsoUser {
    /// The user name, with ASCII letters in lower case.
    pub name: String,
    /// The names of the user's groups.
    pub groups: BTreeSet<String>,
}

/// The reason why the headers of the proxy's request identify no user.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("token {token} belongs to the proxy and needs a user, but the header {header} {problem}")]
pub struct BadIdentity {
    token: String,
    header: String,
    problem: HeaderProblem,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
enum HeaderProblem {
    #[error("is missing; configure the proxy to set it")]
    Missing,
    #[error("is repeated; configure the proxy to replace the client's header")]
    Repeated,
    #[error("is not UTF-8")]
    Encoding,
    #[error(
        "is not a user name of up to {USER_BYTES_MAX} bytes without commas, colons, asterisks and control \
         characters"
    )]
    Name,
}

impl Proxy {
    /// Reads the table. `at` is the position of its key.
    pub(crate) fn parse(at: usize, value: &Spanned<DeValue<'_>>) -> Result<Self, Slip> {
        let shape = || (at, "proxy must be a [proxy] table with the keys token and user_header".to_owned());
        let DeValue::Table(fields) = value.get_ref() else { return Err(shape()) };
        let (mut token, mut user_header, mut groups_header, mut logout_url) = (None, None, None, None);
        for (key, value) in fields {
            match key.get_ref().as_ref() {
                "token" => token = Some(token_name(value)?),
                "user_header" => user_header = Some(header_name("user_header", value)?),
                "groups_header" => groups_header = Some(header_name("groups_header", value)?),
                "logout_url" => logout_url = Some(url(value)?),
                other => return Err((key.span().start, unknown_key(other, &KEYS))),
            }
        }
        let (token, user_header) = token.zip(user_header).ok_or_else(shape)?;
        if groups_header.as_ref() == Some(&user_header) {
            return Err((at, "user_header and groups_header must name different headers".to_owned()));
        }
        Ok(Self { token, user_header, groups_header, logout_url })
    }

    /// Returns the user of a request that has the proxy's token. `values` returns all values of a header.
    ///
    /// # Errors
    /// The user is missing, or a header is repeated or malformed.
    pub fn user<'a>(&self, values: impl Fn(&str) -> Vec<&'a [u8]>) -> Result<SsoUser, BadIdentity> {
        let bad = |header: &str, problem| BadIdentity {
            token: self.token.clone(),
            header: header.to_owned(),
            problem,
        };
        // A second value can be the client's own, which a proxy has retained.
        let single = |header: &str| match values(header)[..] {
            [] => Ok(""),
            [value] => str::from_utf8(value).map_err(|_| bad(header, HeaderProblem::Encoding)),
            _ => Err(bad(header, HeaderProblem::Repeated)),
        };
        let name = single(&self.user_header)?.trim_ascii();
        if name.is_empty() {
            return Err(bad(&self.user_header, HeaderProblem::Missing));
        }
        let name = user_name(name).ok_or_else(|| bad(&self.user_header, HeaderProblem::Name))?;
        let groups = self.groups_header.as_deref().map_or(Ok(""), single)?;
        let groups = groups.split(',').map(str::trim_ascii).filter(|group| !group.is_empty());
        Ok(SsoUser { name, groups: groups.map(str::to_owned).collect() })
    }
}

/// Returns the canonical form of a valid user name. Rules and requests share it, so that a rule can name
/// every user who can log in.
pub(crate) fn user_name(name: &str) -> Option<String> {
    // A proxy may join repeated headers with commas, and a colon ends the owner in an idempotency key.
    let is_valid = is_group_name(name) && name.len() <= USER_BYTES_MAX && !name.contains([':', '*']);
    // Providers vary the case of an email address. Unicode's mapping would merge distinct names.
    is_valid.then(|| name.to_ascii_lowercase())
}

/// Returns true if a header can list this group. Colons are common, as in GitHub's `org:team`.
pub(crate) fn is_group_name(name: &str) -> bool {
    let is_forbidden = |c: char| (c.is_whitespace() && c != ' ') || c.is_control() || c == ',';
    !name.is_empty() && !name.contains(is_forbidden)
}

fn token_name(value: &Spanned<DeValue<'_>>) -> Result<String, Slip> {
    let name = text("token", value)?;
    Ok(name.strip_prefix("token:").unwrap_or(&name).to_owned())
}

fn header_name(key: &str, value: &Spanned<DeValue<'_>>) -> Result<String, Slip> {
    let name = text(key, value)?.to_ascii_lowercase();
    let is_name = !name.is_empty() && name.bytes().all(|byte| byte.is_ascii_alphanumeric() || byte == b'-');
    if !is_name || CREDENTIALS.contains(&name.as_str()) {
        let expected = "expected a header without credentials, such as \"X-Forwarded-Email\"";
        return Err((value.span().start, format!("invalid {key} {name:?}: {expected}")));
    }
    Ok(name)
}

fn url(value: &Spanned<DeValue<'_>>) -> Result<String, Slip> {
    let url = text("logout_url", value)?;
    // The web UI links to it, so other schemes such as `javascript:` are excluded.
    let is_url = ["/", "https://", "http://"].iter().any(|start| url.starts_with(start));
    if !is_url || url.contains(|c: char| c.is_whitespace() || c.is_control()) {
        let expected = "expected a path such as \"/oauth2/sign_out\", or an HTTP or HTTPS URL";
        return Err((value.span().start, format!("invalid logout_url {url:?}: {expected}")));
    }
    Ok(url)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{Caller, ParseError, Role, Rules, User};

    const PROXY: &str = "[proxy]\ntoken = 'nginx'\nuser_header = 'X-User'\ngroups_header = 'X-Groups'\n";

    fn parse(text: &str) -> Result<Rules, ParseError> {
        Rules::parse(&format!("{text}\n[token.nginx]\nsha256 = '{}'", "0".repeat(64)))
    }

    fn sso(name: &str, groups: &[&str]) -> Caller {
        let groups = groups.iter().map(|group| (*group).to_owned()).collect();
        Caller::Sso(SsoUser { name: name.to_owned(), groups })
    }

    #[test]
    fn headers_identify_exactly_one_user() {
        let rules = parse(&format!("operator = 'user:root'\n{PROXY}")).unwrap();
        let check = |users: &[&[u8]], groups: &[&[u8]], expected: Result<Caller, &str>| {
            let values = |header: &str| if header == "x-user" { users } else { groups }.to_vec();
            match (rules.proxy().unwrap().user(values), expected) {
                (Err(error), Err(message)) => assert!(error.to_string().contains(message), "{error}"),
                (found, expected) => assert_eq!(found.ok().map(Caller::Sso), expected.ok(), "{users:?}"),
            }
        };
        check(&[b"Ada@Example.org"], &[], Ok(sso("ada@example.org", &[])));
        check(&[b"auth0|7"], &[b"acme:ops, On Call,,"], Ok(sso("auth0|7", &["acme:ops", "On Call"])));
        check(&["\u{212a}im Zoë".as_bytes()], &[b""], Ok(sso("\u{212a}im zoë", &[])));
        check(&[], &[b"ops"], Err("x-user is missing"));
        check(&[b" "], &[], Err("x-user is missing"));
        check(&[b"ada", b"bob"], &[], Err("x-user is repeated"));
        check(&[b"ada"], &[b"ops", b"dev"], Err("x-groups is repeated"));
        check(&[b"ada"], &[b"b\xfcro"], Err("x-groups is not UTF-8"));
        for name in ["ada, bob", "user:root", "*", "a\tb", "ada\u{a0}", &"a".repeat(USER_BYTES_MAX + 1)] {
            check(&[name.as_bytes()], &[], Err("x-user is not a user name"));
        }
    }

    #[test]
    fn local_and_proxy_identities_never_match_each_other() {
        let local = |name: &str, group: &str| {
            let name = Some(name.to_owned());
            Caller::User(User {
                name,
                group_names: vec![group.to_owned()],
                complete: true,
                ..User::unnamed(7)
            })
        };
        let rules = parse(&format!(
            "operator = ['user:root', 'user:0', 'group:wheel', 'sso:Ada', 'sso-group:acme:ops']\n\
             submitter = 'user:*'\ndenied = ['sso:eve', 'sso-group:former']\n{PROXY}\
             [group.support]\nrun = 'wipe'\n[sso-group.support]\nrun = 'backup'\n[sso.Bob]\nview = 'backup'"
        ))
        .unwrap();
        for (caller, role, grants) in [
            (sso("ada", &[]), Role::Operator, ""),
            (sso("kim", &["acme:ops"]), Role::Operator, ""),
            (sso("kim", &["Acme:Ops"]), Role::Denied, ""),
            (sso("root", &["wheel"]), Role::Denied, ""),
            (sso("0", &[]), Role::Denied, ""),
            (sso("bob", &["support"]), Role::Denied, r#"run = ["backup"] and view = ["backup"]"#),
            (sso("eve", &["acme:ops", "support"]), Role::Denied, ""),
            (sso("ada", &["former"]), Role::Denied, ""),
            (local("ada", "support"), Role::Submitter, r#"run = ["wipe"]"#),
            (Caller::Token("nginx".to_owned()), Role::Denied, ""),
        ] {
            let found = (rules.role(&caller), rules.grants(&caller).to_string());
            assert_eq!(found, (role, grants.to_owned()), "{caller:?}");
        }
        let all = parse(&format!("operator = 'sso:*'\n{PROXY}")).unwrap();
        assert_eq!(all.role(&sso("kim", &[])), Role::Operator);
        assert_eq!(all.role(&local("kim", "kim")), Role::Denied);
    }

    #[test]
    fn rules_that_cannot_work_are_rejected() {
        let without_groups = PROXY.replace("groups_header = 'X-Groups'", "");
        for (text, message) in [
            ("reader = 'sso:*'".to_owned(), "add a [proxy] table"),
            ("[sso-group.ops]\nrun = 'a'".to_owned(), "add a [proxy] table"),
            (format!("denied = 'sso-group:former'\n{without_groups}"), "set groups_header"),
            (format!("reader = 'token:nginx'\n{PROXY}"), "cannot have a role or a grant"),
            (PROXY.replace("'nginx'", "'ngnix'"), "is not defined"),
            (PROXY.replace("user_header", "user-header"), "did you mean user_header?"),
            (PROXY.replace("X-User", "Authorization"), "without credentials"),
            (PROXY.replace("X-User", "X-User:"), "invalid user_header"),
            (PROXY.replace("X-User", "x-groups"), "different headers"),
            (format!("{PROXY}logout_url = 'javascript:void(0)'"), "invalid logout_url"),
            ("[proxy]\ntoken = 'nginx'".to_owned(), "token and user_header"),
            (format!("denied = 'sso:*@example.org'\n{PROXY}"), "asterisks"),
            (format!("denied = 'sso-group:cn=ops,dc=example'\n{PROXY}"), "commas"),
            (format!("denied = 'sso-group:*'\n{PROXY}"), "wildcard"),
        ] {
            let error = parse(&format!("operator = 'user:root'\n{text}")).unwrap_err();
            assert!(error.message.contains(message), "{text}\n{error}");
        }
    }

    #[test]
    fn nodes_detect_a_different_proxy_table() {
        let fingerprint =
            |table: &str| parse(&format!("operator = 'user:root'\n{table}")).unwrap().fingerprint();
        assert_eq!(fingerprint(PROXY), fingerprint(&PROXY.replace("X-User", "x-user")));
        for other in ["", &PROXY.replace("X-User", "X-Email"), &PROXY.replace("X-Groups", "X-Roles")] {
            assert_ne!(fingerprint(PROXY), fingerprint(other));
        }
    }
}
