//! Merges the entry that `taskd token new` prints into the text of the access rules. Performs no I/O.

use access::{Caller, Rules};
use toml_edit::{Array, DocumentMut, Item, Table, Value};

/// The reason why an entry cannot be merged.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Error {
    #[error(
        "the input is not the entry of one token ({0}); use the output of taskd token new --connection-file, \
         or only the lines from [token.NAME] on"
    )]
    NoEntry(String),
    #[error("the access rules are invalid: {0}")]
    InvalidRules(String),
    #[error(
        "token {0} already exists with other secrets or rights; pass --replace to revoke them, or add a \
         secret with taskd token new {0} --rotate"
    )]
    Exists(String),
    #[error("token {0} does not exist on this node, so it cannot get another secret; omit --rotate")]
    Missing(String),
    #[error("--replace cannot install a secret from --rotate, because the token would lose its rights")]
    ReplacesRights,
}

/// The table of one token.
#[derive(Debug)]
pub(super) struct Entry {
    name: String,
    table: Table,
    /// Rules that contain only this token, for comparisons that ignore the formatting.
    rules: Rules,
}

impl Entry {
    /// Parses a text that defines one token and nothing else, so that installing it cannot assign a role.
    pub(super) fn parse(text: &str) -> Result<Self, Error> {
        let rules = with_operator(text).map_err(|error| Error::NoEntry(error.message))?;
        let mut document = document(text).map_err(Error::NoEntry)?;
        let tokens = document.remove("token").and_then(|tokens| tokens.into_table().ok());
        let mut tokens = tokens.unwrap_or_default().into_iter();
        let Some((name, table)) = tokens.next() else {
            return Err(Error::NoEntry("it defines no token".to_owned()));
        };
        match table.into_table() {
            Ok(table) if document.is_empty() && tokens.next().is_none() => Ok(Self { name, table, rules }),
            _ => Err(Error::NoEntry("it contains other rules".to_owned())),
        }
    }

    pub(super) fn name(&self) -> &str {
        &self.name
    }

    /// Returns the rules with this entry. Comments and all other rules are preserved. If the entry is already
    /// installed, the text is unchanged.
    pub(super) fn merge(&self, text: &str, replace: bool) -> Result<String, Error> {
        let rules = Rules::parse(text).map_err(|error| Error::InvalidRules(error.to_string()))?;
        let exists = rules.secrets().any(|(name, _)| name == self.name);
        let has_secrets = self.rules.secrets().all(|new| rules.secrets().any(|old| old == new));
        let caller = Caller::Token(self.name.clone());
        // `token new --rotate` prints a list, and `token new` a single hash.
        match self.table.get("sha256").and_then(Item::as_array) {
            Some(_) if replace => Err(Error::ReplacesRights),
            Some(_) if !exists => Err(Error::Missing(self.name.clone())),
            Some(_) if has_secrets => Ok(text.to_owned()),
            Some(secrets) => edit(text, |tokens| self.add_secrets(tokens, secrets)),
            None if replace || !exists => edit(text, |tokens| self.insert(tokens)),
            None if has_secrets && rules.grants(&caller) == self.rules.grants(&caller) => Ok(text.to_owned()),
            None => Err(Error::Exists(self.name.clone())),
        }
    }

    fn insert(&self, tokens: &mut Item) {
        let mut table = Table::new();
        table.extend(self.table.iter().map(|(key, value)| (key, value.clone())));
        if let Some(old) = tokens.get(&self.name).and_then(Item::as_table) {
            table.decor_mut().clone_from(old.decor());
        }
        if let Some(tokens) = tokens.as_table_like_mut() {
            tokens.insert(&self.name, Item::Table(table));
        }
    }

    fn add_secrets(&self, tokens: &mut Item, secrets: &Array) {
        let hashes = tokens.get_mut(&self.name).and_then(|token| token.get_mut("sha256"));
        let Some(hashes) = hashes.and_then(Item::as_value_mut) else { return };
        let mut all = match &*hashes {
            Value::Array(all) => all.clone(),
            single => Array::from_iter([single.clone().decorated("", "")]),
        };
        for secret in secrets {
            all.push(secret.clone());
        }
        let decor = hashes.decor().clone();
        *hashes = Value::Array(all);
        *hashes.decor_mut() = decor;
    }
}

/// Parses the tables of tokens as complete rules.
pub(super) fn with_operator(tables: &str) -> Result<Rules, access::ParseError> {
    Rules::parse(&format!("operator = [\"user:root\"]\n{tables}"))
}

/// Changes the `token` table of the rules.
fn edit(text: &str, change: impl FnOnce(&mut Item)) -> Result<String, Error> {
    let mut document = document(text).map_err(Error::InvalidRules)?;
    let tokens = document.entry("token").or_insert_with(|| {
        let mut tokens = Table::new();
        tokens.set_implicit(true);
        Item::Table(tokens)
    });
    change(tokens);
    Ok(document.to_string())
}

/// Parses a text whose depth [`Rules::parse`] has checked. The message does not quote the text.
fn document(text: &str) -> Result<DocumentMut, String> {
    text.parse().map_err(|error: toml_edit::TomlError| error.message().to_owned())
}

#[cfg(test)]
mod tests {
    use super::*;

    const RULES: &str = "# The operators.\noperator = [\"user:root\"]\n\n# Examples follow.\n#[token.ci]\n";

    fn entry(digit: &str, rest: &str) -> Entry {
        Entry::parse(&format!("[token.shop]\nsha256 = \"{}\"\n{rest}", digit.repeat(64))).unwrap()
    }

    fn rotation(digit: &str) -> Entry {
        let hash = digit.repeat(64);
        Entry::parse(&format!("[token.shop]\nsha256 = [{{ value = \"{hash}\", expires = \"never\" }}]\n"))
            .unwrap()
    }

    fn ids(text: &str) -> Vec<String> {
        Rules::parse(text)
            .unwrap()
            .secrets()
            .map(|(name, secret)| format!("{name} {}", secret.id()))
            .collect()
    }

    #[test]
    fn an_entry_is_added_once_and_comments_are_preserved() {
        let shop = entry("a", "work = [\"shop.*\"]\n");
        let text = shop.merge(RULES, false).unwrap();
        assert_eq!(ids(&text), ["shop aaaaaaaa"]);
        assert!(RULES.lines().all(|line| text.lines().any(|kept| kept == line)), "{text}");
        assert_eq!(shop.merge(&text, false).unwrap(), text);
        assert_eq!(shop.merge(&text, true).unwrap(), text);
    }

    #[test]
    fn other_secrets_or_rights_require_replace() {
        let text = entry("a", "work = [\"shop.*\"]\n").merge(RULES, false).unwrap();
        for other in [entry("b", "work = [\"shop.*\"]\n"), entry("a", "work = [\"*\"]\n")] {
            assert_eq!(other.merge(&text, false), Err(Error::Exists("shop".to_owned())));
        }
        let replaced = entry("b", "").merge(&text, true).unwrap();
        assert_eq!(ids(&replaced), ["shop bbbbbbbb"]);
        assert!(!replaced.contains("work"), "{replaced}");
    }

    #[test]
    fn a_rotation_retains_the_secrets_and_rights_in_every_notation() {
        let hash = "a".repeat(64);
        let notations = [
            format!("[token.shop]\nsha256 = \"{hash}\" # Created in March.\nwork = [\"shop.*\"]\n"),
            format!("[token.shop]\r\nsha256 = [\r\n  \"{hash}\",\r\n]\r\nwork = [\"shop.*\"]"),
            format!("token.shop.sha256 = '{hash}'\ntoken.shop.work = ['shop.*']\n"),
            format!("token = {{ shop = {{ sha256 = '{hash}', work = ['shop.*'] }} }}\n"),
        ];
        for notation in notations {
            let old = format!("{RULES}{notation}");
            let text = rotation("b").merge(&old, false).unwrap();
            assert_eq!(ids(&text), ["shop aaaaaaaa", "shop bbbbbbbb"], "{text}");
            assert!(text.contains("shop.*"), "{text}");
            assert_eq!(rotation("b").merge(&text, false).unwrap(), text);
            assert_eq!(ids(&entry("c", "").merge(&old, true).unwrap()), ["shop cccccccc"]);
            let other = Entry::parse(&format!("[token.ci]\nsha256 = '{}'", "d".repeat(64))).unwrap();
            assert_eq!(ids(&other.merge(&old, false).unwrap()), ["ci dddddddd", "shop aaaaaaaa"]);
        }
        assert_eq!(rotation("b").merge(RULES, false), Err(Error::Missing("shop".to_owned())));
        assert_eq!(rotation("b").merge(RULES, true), Err(Error::ReplacesRights));
    }

    #[test]
    fn other_input_is_rejected_without_quoting_a_secret() {
        let table = format!("[token.shop]\nsha256 = '{}'\n", "a".repeat(64));
        let inputs = [
            String::new(),
            format!("taskd_secret\n\nThis token is shown only once.\n\n{table}"),
            format!("submitter = ['token:shop']\n{table}"),
            format!("{table}[user.ada]\nwork = ['*']\n"),
            format!("{table}{}", table.replace("shop", "ci").replace("aa", "bb")),
            "{\"token\": \"taskd_secret\"}".to_owned(),
        ];
        for input in inputs {
            let error = Entry::parse(&input).unwrap_err();
            assert!(
                matches!(error, Error::NoEntry(_)) && !error.to_string().contains("taskd_secret"),
                "{error}"
            );
        }
    }
}
