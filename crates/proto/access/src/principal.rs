//! Entries of the access rules.

use std::str::FromStr;

use crate::{Caller, sso};

/// User, group, certificate or token that an access rule names.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, strum::Display)]
pub enum Principal {
    /// Every local user: `user:*`.
    #[strum(to_string = "user:*")]
    Everybody,
    /// A local user, by name or ID: `user:ada`.
    #[strum(to_string = "user:{0}")]
    User(String),
    /// The members of a local group, by name or ID: `group:ops`.
    #[strum(to_string = "group:{0}")]
    Group(String),
    /// A certificate with this DNS name: `cert:ops.example.org`.
    #[strum(to_string = "cert:{0}")]
    Certificate(String),
    /// A bearer token with this name: `token:ci`.
    #[strum(to_string = "token:{0}")]
    Token(String),
    /// Every user of the proxy: `sso:*`.
    #[strum(to_string = "sso:*")]
    AnySso,
    /// A user of the proxy: `sso:ada@example.org`.
    #[strum(to_string = "sso:{0}")]
    Sso(String),
    /// The members of a group that the proxy reports: `sso-group:ops`.
    #[strum(to_string = "sso-group:{0}")]
    SsoGroup(String),
}

/// Kinds of principals, as they are written before the colon.
const KINDS: [&str; 6] = ["user", "group", "cert", "token", "sso", "sso-group"];

/// An error in parsing a principal.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0}")]
pub struct NoPrincipal(String);

impl Principal {
    /// Returns true if this entry matches `caller`.
    pub fn matches(&self, caller: &Caller) -> bool {
        let user = match caller {
            Caller::User(user) => user,
            Caller::Token(name) => return matches!(self, Self::Token(entry) if entry == name),
            Caller::Certificate(names) => {
                return matches!(self, Self::Certificate(entry) if names.contains(entry));
            }
            Caller::Sso(user) => {
                return match self {
                    Self::AnySso => true,
                    Self::Sso(name) => user.name == *name,
                    Self::SsoGroup(name) => user.groups.contains(name),
                    _ => false,
                };
            }
            Caller::Elsewhere(_) | Caller::Unknown | Caller::Webhook(_) => return false,
        };
        match self {
            Self::Everybody => true,
            Self::User(name) => user.name.as_deref() == Some(name) || is_number(name, user.id),
            Self::Group(name) => {
                user.group_names.contains(name) || user.groups.iter().any(|group| is_number(name, *group))
            }
            _ => false,
        }
    }

    /// Returns true if this entry names users of the proxy.
    pub(crate) const fn is_sso(&self) -> bool {
        matches!(self, Self::AnySso | Self::Sso(_) | Self::SsoGroup(_))
    }
}

fn is_number(text: &str, number: u32) -> bool {
    text.parse() == Ok(number)
}

impl FromStr for Principal {
    type Err = NoPrincipal;

    fn from_str(text: &str) -> Result<Self, NoPrincipal> {
        let wrong = |why: &str| Err(NoPrincipal(format!("invalid entry {text:?}: {why}")));
        let expected = "expected KIND:NAME, such as \"user:ada\", \"user:*\" or \"group:ops\"";
        let Some((kind, name)) = text.trim().split_once(':') else { return wrong(expected) };
        let (kind, name) = (kind.trim().to_ascii_lowercase(), name.trim());
        let is_forbidden = |c: char| (c.is_whitespace() && c != ' ') || c.is_control() || c == ':';
        let is_usable = !name.is_empty() && !name.contains(is_forbidden);
        if !KINDS.contains(&kind.as_str()) {
            return match text::nearest(&kind, KINDS.into_iter()).filter(|_| is_usable) {
                Some(meant) => wrong(&format!("unknown kind; did you mean \"{meant}:{name}\"?")),
                None => wrong("unknown kind; expected user, group, cert, token, sso or sso-group"),
            };
        }
        match (kind.as_str(), name) {
            ("sso", "*") => return Ok(Self::AnySso),
            ("sso", _) => {
                let why = "expected \"sso:*\", or a name of up to 128 bytes without commas, colons, \
                           asterisks and control characters";
                return sso::user_name(name).map_or_else(|| wrong(why), |name| Ok(Self::Sso(name)));
            }
            ("sso-group", "*") => return wrong("a group cannot be a wildcard; use \"sso:*\""),
            ("sso-group", _) if sso::is_group_name(name) => return Ok(Self::SsoGroup(name.to_owned())),
            ("sso-group", _) => return wrong("expected a name without commas and control characters"),
            _ => {}
        }
        if !is_usable {
            return wrong(
                "the name is empty, or contains a colon, a control character or white space other than a space",
            );
        }
        // Directory services such as Active Directory have users and groups with spaces in their names.
        if name.contains(' ') && !matches!(kind.as_str(), "user" | "group") {
            return wrong("only user and group names can contain spaces");
        }
        // A list that was accepted as a single name would match no caller, and so would silently deny none.
        if name.contains(", ") {
            return wrong("use a separate entry for each name");
        }
        if name == "*" && kind != "user" {
            return wrong("the wildcard is only supported in \"user:*\" and \"sso:*\"");
        }
        let name = name.to_owned();
        Ok(match kind.as_str() {
            "user" if name == "*" => Self::Everybody,
            "user" => Self::User(name),
            "group" => Self::Group(name),
            // DNS names are case-insensitive.
            "cert" => Self::Certificate(name.to_ascii_lowercase()),
            _ => Self::Token(name),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::User;

    #[test]
    fn entries_are_read_as_people_write_them() {
        for (text, expected) in [
            ("user:ada", Ok("user:ada")),
            (" User: ada ", Ok("user:ada")),
            ("user:*", Ok("user:*")),
            ("GROUP:ops", Ok("group:ops")),
            ("cert:Ops.Example.org", Ok("cert:ops.example.org")),
            ("token:ci", Ok("token:ci")),
            ("ada", Err("invalid entry \"ada\": expected KIND:NAME")),
            ("usr:ada", Err("did you mean \"user:ada\"?")),
            ("usr:a\nb", Err("unknown kind; expected user")),
            ("user:", Err("the name is empty")),
            ("user:ada lovelace", Ok("user:ada lovelace")),
            ("group: domain admins@corp.example ", Ok("group:domain admins@corp.example")),
            (r"group:CORP\domain users", Ok(r"group:CORP\domain users")),
            ("group:domain\u{a0}admins", Err("white space other than a space")),
            ("user:ada user:bob", Err("contains a colon")),
            ("user:ada, bob", Err("a separate entry for each name")),
            ("cert:ops example", Err("only user and group names")),
            ("token:c i", Err("only user and group names")),
            ("group:*", Err("only supported in \"user:*\"")),
        ] {
            match (text.parse::<Principal>(), expected) {
                (Ok(read), expected) => assert_eq!(Ok(read.to_string().as_str()), expected, "{text}"),
                (Err(error), Err(says)) => assert!(error.to_string().contains(says), "{error}"),
                (Err(error), Ok(_)) => panic!("{text}: {error}"),
            }
        }
    }

    #[test]
    fn users_match_by_name_number_and_group() {
        let ada = Caller::User(User {
            id: 1000,
            name: Some("ada".to_owned()),
            groups: vec![1000, 27],
            group_names: vec!["ada".to_owned(), "sudo".to_owned(), "domain admins".to_owned()],
            complete: true,
        });
        for (entry, expected) in [
            ("user:ada", true),
            ("user:1000", true),
            ("user:*", true),
            ("group:sudo", true),
            ("group:27", true),
            ("group:domain admins", true),
            ("group:domain", false),
            ("user:bob", false),
            ("user:27", false),
            ("group:1001", false),
            ("cert:ada", false),
            ("token:ada", false),
        ] {
            assert_eq!(entry.parse::<Principal>().unwrap().matches(&ada), expected, "{entry}");
        }
        let everybody = Principal::Everybody;
        assert!(!everybody.matches(&Caller::Unknown));
        let token = Caller::Token("ci".to_owned());
        let entries =
            ["token:ci", "token:ada", "user:ci", "user:*"].map(|entry| entry.parse::<Principal>().unwrap());
        assert_eq!(entries.map(|entry| entry.matches(&token)), [true, false, false, false]);
        let node = Caller::Certificate(vec!["n1".to_owned(), "node.taskd".to_owned()]);
        let entries = ["cert:N1", "cert:node.taskd", "cert:n2", "user:n1", "user:*"]
            .map(|entry| entry.parse::<Principal>().unwrap());
        assert_eq!(entries.map(|entry| entry.matches(&node)), [true, true, false, false, false]);
        assert!(!everybody.matches(&Caller::Elsewhere([192, 0, 2, 1].into())));
    }
}
