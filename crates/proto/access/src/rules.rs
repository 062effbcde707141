//! The file of access rules, `access.toml`.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::path::{Path, PathBuf};

use sha2::{Digest, Sha256};
use text::Unreadable;
use toml::de::DeTable;

use crate::token::{self, BadToken, Secret};
use crate::values::{Slip, Table, principals, tables, unknown_key};
use crate::{Caller, Grants, OVERFLOW_USER, Principal, Proxy, Role, Webhooks};

/// Upper bound on the size of the file, in bytes. Enough for 10,000 entries.
const BYTES_MAX: usize = 1 << 20;

/// Upper bound on an error message, in bytes. Messages quote values of any length.
const MESSAGE_BYTES_MAX: usize = 1_000;

const KEYS: [&str; 12] = [
    "operator",
    "submitter",
    "reader",
    "denied",
    "token",
    "user",
    "group",
    "cert",
    "proxy",
    "sso",
    "sso-group",
    "webhook",
];

/// Access rules: the role and the grants of each caller.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Rules {
    operator: BTreeSet<Principal>,
    submitter: BTreeSet<Principal>,
    reader: BTreeSet<Principal>,
    denied: BTreeSet<Principal>,
    tokens: BTreeMap<String, Vec<Secret>>,
    grants: BTreeMap<Principal, Grants>,
    proxy: Option<Proxy>,
    webhooks: Webhooks,
}

/// An error in the text of the access rules.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{}{message}", line.map(|line| format!("line {line}: ")).unwrap_or_default())]
pub struct ParseError {
    /// Line of the error, counted from 1, if it has one.
    pub line: Option<usize>,
    /// The error message, including a hint.
    pub message: String,
}

/// An error in loading the access rules.
#[derive(Debug, thiserror::Error)]
pub enum AccessError {
    /// The file cannot be read.
    #[error("cannot read {}", path.display())]
    Unreadable {
        /// The path of the file.
        path: PathBuf,
        /// The I/O error.
        #[source]
        source: io::Error,
    },
    /// The file's content is not valid.
    #[error("{}{}: {message}", path.display(), line.map(|line| format!(", line {line}")).unwrap_or_default())]
    Invalid {
        /// The path of the file.
        path: PathBuf,
        /// Line of the error, counted from 1, if it has one.
        line: Option<usize>,
        /// The error message, including a hint.
        message: String,
    },
}

impl Rules {
    /// Returns the rules for a node that has no access file and is not open. `root` and the daemon's user are operators, and
    /// other local users are readers.
    pub fn private(own_user: u32) -> Self {
        let operator = [0, own_user].map(|id| Principal::User(id.to_string()));
        Self { operator: operator.into(), reader: [Principal::Everybody].into(), ..Self::default() }
    }

    /// Reads the rules from the file at `path`.
    ///
    /// # Errors
    /// The file is missing or invalid. The error includes the line and a hint.
    pub fn load(path: &Path) -> Result<Self, AccessError> {
        let text = text::read_utf8(path, BYTES_MAX).map_err(|error| match error {
            Unreadable::Io(source) => AccessError::Unreadable { path: path.to_owned(), source },
            error => AccessError::Invalid { path: path.to_owned(), line: None, message: error.to_string() },
        })?;
        Self::parse(&text).map_err(|ParseError { line, message }| AccessError::Invalid {
            path: path.to_owned(),
            line,
            message: text::excerpt(&message, MESSAGE_BYTES_MAX),
        })
    }

    /// Parses the text of an access file.
    ///
    /// # Errors
    /// The text is not TOML, or a rule is invalid.
    pub fn parse(text: &str) -> Result<Self, ParseError> {
        let line_at = |at: usize| {
            1 + text.as_bytes()[..at.min(text.len())].iter().filter(|byte| **byte == b'\n').count()
        };
        text::check_toml_depth(text)
            .map_err(|error| ParseError { line: Some(line_at(error.offset)), message: error.to_string() })?;
        let table = DeTable::parse(text).map_err(|error| {
            let line = error.span().map(|span| line_at(span.start));
            let written = line.and_then(|line| text.lines().nth(line - 1)).unwrap_or_default();
            let hint = text::toml_hint(written).map(|hint| format!(" ({hint})")).unwrap_or_default();
            ParseError { line, message: format!("{}{hint}", error.message()) }
        })?;
        let mut rules = Self::default();
        for (key, value) in table.get_ref() {
            let wrong = |(at, message): Slip| ParseError { line: Some(line_at(at)), message };
            let at = key.span().start;
            match key.get_ref().as_ref() {
                "operator" => rules.operator = principals("operator", value).map_err(wrong)?,
                "submitter" => rules.submitter = principals("submitter", value).map_err(wrong)?,
                "reader" => rules.reader = principals("reader", value).map_err(wrong)?,
                "denied" => rules.denied = principals("denied", value).map_err(wrong)?,
                "webhook" => rules.webhooks = Webhooks::parse(at, value).map_err(wrong)?,
                "proxy" => rules.proxy = Some(Proxy::parse(at, value).map_err(wrong)?),
                kind @ ("token" | "user" | "group" | "cert" | "sso" | "sso-group") => {
                    for Table { name, token, grants } in tables(kind, at, value).map_err(wrong)? {
                        rules.tokens.extend(token.map(|token| (name, token)));
                        if let Some((principal, grants)) = grants {
                            rules.grants.entry(principal).or_default().add(&grants);
                        }
                    }
                }
                other => return Err(wrong((at, unknown_key(other, &KEYS)))),
            }
        }
        rules.check().map_err(|message| ParseError { line: None, message })?;
        Ok(rules)
    }

    fn check(&self) -> Result<(), String> {
        if self.operator.is_empty() {
            return Err("at least one operator is required; add operator = [\"user:root\"]".to_owned());
        }
        if self.denied.contains(&Principal::Everybody) {
            return Err("denying \"user:*\" would lock out all users; deny specific users or groups instead"
                .to_owned());
        }
        if self.denied.contains(&Principal::Certificate("node.taskd".to_owned())) {
            return Err(
                "denying \"cert:node.taskd\" would lock out all nodes; deny a specific node instead, such as \"cert:n3\""
                    .to_owned(),
            );
        }
        let overflow_user = ["nobody".to_owned(), OVERFLOW_USER.to_string()].map(Principal::User);
        if let Some(entry) =
            self.operator.iter().chain(&self.submitter).find(|entry| overflow_user.contains(entry))
        {
            return Err(format!(
                "\"{entry}\" cannot be an operator or submitter, because the kernel reports unmapped container users \
                 as this user"
            ));
        }
        if let Some(entry) = overflow_user.iter().find(|entry| self.grants.contains_key(entry)) {
            return Err(format!(
                "\"{entry}\" cannot have grants, because the kernel reports unmapped container users as this user"
            ));
        }
        let named = [&self.operator, &self.submitter, &self.reader, &self.denied].into_iter().flatten();
        for entry in named {
            if let Principal::Token(name) = entry
                && !self.tokens.contains_key(name)
            {
                return Err(format!(
                    "\"{entry}\" is not defined; add a [token.{name}] table with a sha256 key"
                ));
            }
        }
        self.check_proxy()
    }

    /// Checks that the proxy can supply the identities that the rules name, and has no rights of its own.
    fn check_proxy(&self) -> Result<(), String> {
        let roles = [&self.operator, &self.submitter, &self.reader, &self.denied].into_iter().flatten();
        let mut entries = roles.chain(self.grants.keys()).filter(|entry| entry.is_sso());
        let Some(Proxy { token, groups_header, .. }) = &self.proxy else {
            return entries.next().map_or(Ok(()), |entry| {
                Err(format!("\"{entry}\" needs an authenticating proxy; add a [proxy] table"))
            });
        };
        if groups_header.is_none()
            && let Some(entry) = entries.find(|entry| matches!(entry, Principal::SsoGroup(_)))
        {
            return Err(format!("\"{entry}\" would match no user; set groups_header in [proxy]"));
        }
        if !self.tokens.contains_key(token) {
            return Err(format!(
                "the proxy's token {token:?} is not defined; create it with taskd token new"
            ));
        }
        if self.names(&Caller::Token(token.clone())) {
            return Err(format!(
                "the proxy's token {token:?} cannot have a role or a grant; assign them to its users, \
                 such as \"sso-group:ops\""
            ));
        }
        Ok(())
    }

    /// Returns the authenticating proxy, if the rules have one.
    pub const fn proxy(&self) -> Option<&Proxy> {
        self.proxy.as_ref()
    }

    /// Returns the proxy if `caller` has presented its token, and that token is not denied.
    pub fn proxy_of(&self, caller: &Caller) -> Option<&Proxy> {
        let has_token = |proxy: &&Proxy| matches!(caller, Caller::Token(name) if *name == proxy.token);
        self.proxy().filter(has_token).filter(|_| !self.denies(caller))
    }

    /// Returns the incoming webhooks.
    pub const fn webhooks(&self) -> &Webhooks {
        &self.webhooks
    }

    /// Returns the incoming webhooks, so that their secrets can be [read](Webhooks::read_secrets).
    pub const fn webhooks_mut(&mut self) -> &mut Webhooks {
        &mut self.webhooks
    }

    /// Returns the role of `caller`. A `denied` entry overrides all other entries.
    pub fn role(&self, caller: &Caller) -> Role {
        let named = |entries: &BTreeSet<Principal>| entries.iter().any(|entry| entry.matches(caller));
        match () {
            () if self.excludes(caller) => Role::Denied,
            () if named(&self.operator) => Role::Operator,
            () if named(&self.submitter) => Role::Submitter,
            () if named(&self.reader) => Role::Reader,
            () => Role::Denied,
        }
    }

    /// Returns the grants of all entries that match `caller`. A denied caller has none.
    pub fn grants(&self, caller: &Caller) -> Grants {
        let mut all = Grants::default();
        if !self.excludes(caller) {
            let matching = self.grants.iter().filter(|(entry, _)| entry.matches(caller));
            matching.for_each(|(_, grants)| all.add(grants));
        }
        all
    }

    /// Returns true if `caller` is denied, or could be because its name or groups are unknown.
    fn excludes(&self, caller: &Caller) -> bool {
        let by_name = |entry: &Principal| match entry {
            Principal::User(name) => name.parse::<u32>().is_err(),
            Principal::Group(_) => true,
            _ => false,
        };
        let may_be_denied =
            matches!(caller, Caller::User(user) if !user.complete) && self.denied.iter().any(by_name);
        self.denies(caller) || may_be_denied
    }

    /// Returns true if a `denied` entry matches `caller`, regardless of other entries.
    pub fn denies(&self, caller: &Caller) -> bool {
        self.denied.iter().any(|entry| entry.matches(caller))
    }

    /// Returns true if an entry other than `user:*` gives `caller` a role or a grant.
    pub(crate) fn names(&self, caller: &Caller) -> bool {
        let roles = [&self.operator, &self.submitter, &self.reader].into_iter().flatten();
        roles.chain(self.grants.keys()).any(|entry| *entry != Principal::Everybody && entry.matches(caller))
    }

    /// Returns true if any submitter entry is not also an operator entry.
    pub fn has_submitters(&self) -> bool {
        self.submitter.iter().any(|entry| !self.operator.contains(entry))
    }

    /// Authenticates the bearer token `secret` at `now_ms`, in milliseconds since 1970.
    ///
    /// # Errors
    /// No token in the rules has this secret, or the token has expired.
    pub fn bearer(&self, secret: &str, now_ms: u64) -> Result<Caller, BadToken> {
        let (name, found) = self.find_secret(secret).ok_or(BadToken::Unknown)?;
        found.check(name, now_ms)?;
        Ok(Caller::Token(name.to_owned()))
    }

    /// Returns the entry of a secret that a client has presented, with the name of its token.
    pub fn find_secret(&self, secret: &str) -> Option<(&str, &Secret)> {
        let sha256 = token::hash(secret);
        self.secrets().find(|(_, known)| known.sha256() == sha256)
    }

    /// Returns all secrets, each with the name of its token.
    pub fn secrets(&self) -> impl Iterator<Item = (&str, &Secret)> {
        self.tokens
            .iter()
            .flat_map(|(name, secrets)| secrets.iter().map(move |secret| (name.as_str(), secret)))
    }

    /// Returns true if a token with this name has a secret that has not expired at `now_ms`.
    pub fn has_valid_token(&self, name: &str, now_ms: u64) -> bool {
        self.tokens.get(name).into_iter().flatten().any(|secret| secret.check(name, now_ms).is_ok())
    }

    /// Returns the names of certificates that are denied, in lower case.
    pub fn denied_certificates(&self) -> BTreeSet<String> {
        let name = |entry: &Principal| match entry {
            Principal::Certificate(name) => Some(name.clone()),
            _ => None,
        };
        self.denied.iter().filter_map(name).collect()
    }

    /// Returns the entries that name certificates.
    pub fn certificates(&self) -> Vec<String> {
        let entries = [&self.operator, &self.submitter, &self.reader, &self.denied].into_iter().flatten();
        let named =
            entries.chain(self.grants.keys()).filter(|entry| matches!(entry, Principal::Certificate(_)));
        named.map(Principal::to_string).collect()
    }

    /// Returns a short hash of the rules, which nodes compare to detect differences. Order and comments do not affect it.
    pub fn fingerprint(&self) -> String {
        let mut hash = Sha256::new();
        for entries in [&self.operator, &self.submitter, &self.reader, &self.denied] {
            for entry in entries {
                hash.update(format!("{entry}\n"));
            }
            hash.update("\n");
        }
        for (name, secret) in self.secrets() {
            hash.update(format!("{name} {secret}\n"));
        }
        for (entry, Grants { work, submit, run, approve, view }) in &self.grants {
            hash.update(format!("{entry} {work} {submit} {run}\n"));
            // Rules without these grants have the same hash as in release 0.3.
            for (key, jobs) in
                [("approve", approve), ("view", view)].into_iter().filter(|(_, it)| !it.is_empty())
            {
                hash.update(format!("{key} {jobs}\n"));
            }
        }
        if let Some(Proxy { token, user_header, groups_header, logout_url }) = &self.proxy {
            let [groups_header, logout_url] =
                [groups_header, logout_url].map(|it| it.as_deref().unwrap_or(""));
            hash.update(format!("proxy {token} {user_header} {groups_header} {logout_url}\n"));
        }
        self.webhooks.lines().for_each(|line| hash.update(line));
        text::hex(&hash.finalize()[..6])
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn deep_nesting_is_rejected_before_it_overflows_the_stack() {
        let key = ["a"; 79].join(".");
        let text = format!("\noperator = {}1{}", format!("{{ {key} = ").repeat(78), "}".repeat(78));
        let ParseError { line, message } = Rules::parse(&text).unwrap_err();
        assert!(line == Some(2) && message.contains("nested more than"), "{message}");
    }
    use crate::User;

    const FILE: &str = "\
# who may what
operator  = [\"user:root\", \"group:ops\", \"cert:ops.example.org\"]
submitter = \"user:ci\"
reader    = [\"user:*\"]
denied    = [
  \"user:mallory\",
  \"token:old\",
]
[token.old]
sha256 = \"9f86d081884c7d659a2feaa0c55ad015a3bf4f1b2b0b822cd15d6c15b0f00a08\"
expires = \"2027-03-01\"
";

    fn user(id: u32, name: &str, groups: &[&str]) -> Caller {
        let group_names = groups.iter().map(|group| (*group).to_owned()).collect();
        Caller::User(User { id, name: Some(name.to_owned()), groups: vec![id], group_names, complete: true })
    }

    #[test]
    fn callers_get_their_highest_role_unless_denied() {
        let rules = Rules::parse(FILE).unwrap();
        for (caller, role) in [
            (user(0, "root", &[]), Role::Operator),
            (user(7, "ada", &["ada", "ops"]), Role::Operator),
            (user(8, "ci", &[]), Role::Submitter),
            (user(9, "bob", &[]), Role::Reader),
            (user(10, "mallory", &["ops"]), Role::Denied),
            (Caller::Unknown, Role::Denied),
            (Caller::Elsewhere([192, 0, 2, 7].into()), Role::Denied),
        ] {
            assert_eq!(rules.role(&caller), role, "{caller}");
        }
        let incomplete = Caller::User(User::unnamed(9));
        assert_eq!(rules.role(&incomplete), Role::Denied, "it could be mallory");
        let harmless = Rules::parse("operator = 'user:root'\nreader = 'user:*'\ndenied = 'user:10'").unwrap();
        assert_eq!(harmless.role(&incomplete), Role::Reader);
        assert!(rules.has_submitters());
        assert_eq!(rules.certificates(), ["cert:ops.example.org"]);
        let named =
            |names: &[&str]| Caller::Certificate(names.iter().map(|name| (*name).to_owned()).collect());
        assert_eq!(rules.role(&named(&["ops.example.org"])), Role::Operator);
        assert_eq!(rules.role(&named(&["n1", "node.taskd"])), Role::Denied);
        let stolen = Rules::parse("operator = 'user:root'\ndenied = ['cert:N3', 'user:bob']").unwrap();
        assert_eq!(stolen.denied_certificates(), BTreeSet::from(["n3".to_owned()]));
    }

    #[test]
    fn without_a_file_root_and_the_daemons_user_operate() {
        let rules = Rules::private(1000);
        let roles = [(0, "root"), (1000, "ada"), (1001, "bob"), (65_534, "nobody")]
            .map(|(id, name)| rules.role(&user(id, name, &[])));
        assert_eq!(roles, [Role::Operator, Role::Operator, Role::Reader, Role::Reader]);
        assert!(!rules.has_submitters());
    }

    #[test]
    fn the_fingerprint_is_of_the_meaning() {
        let first = Rules::parse("operator = ['user:root', 'user:ada']").unwrap().fingerprint();
        let same = Rules::parse("# a\noperator = [\"user:ada\",\n  'User:root']\nreader=[]\n")
            .unwrap()
            .fingerprint();
        let other = Rules::parse("operator = ['user:root']\nreader = ['user:ada']").unwrap().fingerprint();
        assert_eq!(first, same);
        assert_ne!(first, other);
        assert_eq!(first.len(), 12);
    }

    #[test]
    fn errors_name_the_line_and_the_remedy() {
        let good = "operator = [\"user:root\"]\n";
        for (text, line, says) in [
            (
                format!("{good}readers = [\"user:*\"]"),
                Some(2),
                "unknown key \"readers\"; did you mean reader?",
            ),
            (format!("{good}reader = [“user:*”]"), Some(2), "typographic quote"),
            (format!("{good}reader = user:ada"), Some(2), "quote"),
            (format!("{good}reader = [\n \"user:ada\",\n \"bob\"]"), Some(4), "invalid entry \"bob\""),
            (format!("{good}reader = 5"), Some(2), "reader must be a list of strings"),
            (format!("{good}[user.ada]\nwork = [\"*.charge\"]"), Some(3), "invalid pattern \"*.charge\""),
            (format!("{good}[user.ada]\nsubmit = \"exec\""), Some(3), "use the submitter role"),
            (format!("{good}[group.ops]\nworks = \"a\""), Some(3), "did you mean work?"),
            (format!("{good}[user.nobody]\nwork = \"a\""), None, "cannot have grants"),
            (String::new(), None, "add operator = [\"user:root\"]"),
            (format!("{good}denied = [\"user:*\"]"), None, "lock out all users"),
            (format!("{good}denied = [\"cert:node.taskd\"]"), None, "lock out all nodes"),
            (format!("{good}submitter = [\"user:nobody\"]"), None, "cannot be an operator or submitter"),
            (format!("{good}reader = [\"token:ci\"]"), None, "add a [token.ci] table"),
            (format!("{good}[token.ci]\nsha256 = \"abc\""), Some(2), "expected 64 hexadecimal"),
            (
                format!("{good}[token.ci]\nsha256 = \"{}\"\nexpires = \"1.3.2027\"", "0".repeat(64)),
                Some(2),
                "token \"ci\": invalid expires value \"1.3.2027\"",
            ),
        ] {
            let ParseError { line: at, message } = Rules::parse(&text).unwrap_err();
            assert!(message.contains(says), "{text}\n{message}");
            assert_eq!(at, line, "{text}\n{message}");
        }
    }

    #[test]
    fn files_of_other_editors_are_read() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("access.toml");
        let rules = Rules::parse(FILE).unwrap();
        std::fs::write(&path, format!("\u{feff}{}", FILE.replace('\n', "\r\n"))).unwrap();
        assert_eq!(Rules::load(&path).unwrap(), rules);
        let utf16: Vec<u8> =
            std::iter::once(0xfeff).chain(FILE.encode_utf16()).flat_map(u16::to_le_bytes).collect();
        std::fs::write(&path, utf16).unwrap();
        let refused = Rules::load(&path).unwrap_err().to_string();
        assert!(refused.contains("iconv -f UTF-16"), "{refused}");
        let missing = Rules::load(&dir.path().join("none")).unwrap_err();
        assert!(matches!(missing, AccessError::Unreadable { .. }), "{missing}");
    }
}
