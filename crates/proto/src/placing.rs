//! Placement rules: on which nodes a task may run, beyond the labels that it requires.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::task::InvalidSpec;

/// Label that every node carries; its value is the node's name.
pub const NODE_LABEL: &str = "node";

/// Rules about the nodes on which a task may run. Kept apart from the task's other [`Rules`](crate::task::Rules), since most
/// tasks have none.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Placing {
    /// Conditions that a node must meet to get the task. All of them must hold.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schema(value_type = Vec<String>))]
    pub require: Vec<Term>,
    /// Conditions that a node should meet. The task goes to a node with free slots that meets as many of these conditions as
    /// possible.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schema(value_type = Vec<String>))]
    pub prefer: Vec<Term>,
    /// Key for spreading tasks over the nodes. The task goes to a node with free slots that runs as few tasks with the same key
    /// as possible.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread: Option<String>,
    /// Number of the node's slots that the task occupies.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub slots: u32,
    /// User as whom the task's command runs, which the node must permit. The leader takes it from the payload of the kind `exec`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Abilities that the node must have to run the task's command, each an [`Ability`](crate::task::Ability) by its flag. The
    /// leader derives them from the payload of the kind `exec`.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub abilities: Vec<String>,
}

const fn one() -> u32 {
    1
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde hands a reference")]
const fn is_one(slots: &u32) -> bool {
    *slots == 1
}

impl Default for Placing {
    /// Returns rules that allow every node and occupy one slot.
    fn default() -> Self {
        Self {
            require: Vec::new(),
            prefer: Vec::new(),
            spread: None,
            slots: 1,
            user: None,
            abilities: Vec::new(),
        }
    }
}

impl Placing {
    /// Upper bound on the conditions of one task, required and preferred ones together.
    pub const TERMS_MAX: usize = 32;
    /// Upper bound on the slots that one task may occupy.
    pub const SLOTS_MAX: u32 = 100_000;

    pub(crate) fn check(&self) -> Result<(), InvalidSpec> {
        let count = self.require.len() + self.prefer.len();
        if count > Self::TERMS_MAX {
            let what = "terms about its node";
            return Err(InvalidSpec::TooMany { what, count, limit: Self::TERMS_MAX });
        }
        for term in self.require.iter().chain(&self.prefer) {
            term.check()?;
        }
        let spread = self.spread.as_deref().unwrap_or("-");
        if spread.is_empty() {
            return Err(InvalidSpec::EmptySpread);
        }
        if spread.len() > 128 {
            let what = "the key to spread by";
            return Err(InvalidSpec::TooLong { what, chars: spread.len(), limit: 128 });
        }
        if self.slots == 0 || self.slots > Self::SLOTS_MAX {
            return Err(InvalidSpec::Slots(self.slots));
        }
        Ok(())
    }
}

/// A condition on a node's label: `KEY=VALUE` or `KEY!=VALUE`, with several values separated by `|`; `KEY` if the label must
/// exist, `!KEY` if it must not.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct Term {
    key: String,
    /// Accepted values of the label, separated by `|`. If there are none, the label only has to exist. Not split into a list,
    /// which would take up to 24 times the size of the text before the term is checked.
    values: Option<String>,
    /// True if the condition is negated.
    not: bool,
}

impl Term {
    /// Returns true if a node with these labels meets the condition. `KEY!=VALUE` also holds if the node lacks the label.
    pub fn is_met_by(&self, labels: &BTreeMap<String, String>) -> bool {
        let has = match labels.get(&self.key) {
            Some(value) => self.values.is_none() || self.values().any(|accepted| accepted == value),
            None => false,
        };
        has != self.not
    }

    /// Returns the label and its value if the condition is a plain `KEY=VALUE`.
    pub fn label(&self) -> Option<(&str, &str)> {
        match &self.values {
            Some(value) if !self.not && !value.contains('|') => Some((&self.key, value)),
            _ => None,
        }
    }

    /// Returns the opposite condition, for labels that are to be avoided.
    #[must_use]
    pub fn negated(self) -> Self {
        Self { not: !self.not, ..self }
    }

    fn values(&self) -> impl Iterator<Item = &str> {
        self.values.iter().flat_map(|values| values.split('|'))
    }

    fn check(&self) -> Result<(), InvalidSpec> {
        let longest = self.values().map(str::len).max().unwrap_or(0);
        for (what, chars, limit) in [("a label's key", self.key.len(), 64), ("a label's value", longest, 256)]
        {
            if chars > limit {
                return Err(InvalidSpec::TooLong { what, chars, limit });
            }
        }
        let count = self.values().count();
        if count > 16 {
            return Err(InvalidSpec::TooMany { what: "values of a label", count, limit: 16 });
        }
        Ok(())
    }
}

impl fmt::Display for Term {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (key, values) = (&self.key, self.values.as_deref().unwrap_or_default());
        match (self.values.is_none(), self.not) {
            (true, false) => write!(f, "{key}"),
            (true, true) => write!(f, "!{key}"),
            (false, false) => write!(f, "{key}={values}"),
            (false, true) => write!(f, "{key}!={values}"),
        }
    }
}

/// Error for a text that is not a [`Term`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} says nothing about a label: use KEY=VALUE, KEY!=VALUE, KEY=ONE|OTHER, KEY or !KEY")]
pub struct NoTerm(pub String);

impl FromStr for Term {
    type Err = NoTerm;

    fn from_str(text: &str) -> Result<Self, NoTerm> {
        let wrong = || NoTerm(text.to_owned());
        let (key, values, not) = match text.split_once('=') {
            Some((key, values)) => {
                let not = key.ends_with('!');
                (key.strip_suffix('!').unwrap_or(key), Some(values.to_owned()), not)
            }
            None => (text.strip_prefix('!').unwrap_or(text), None, text.starts_with('!')),
        };
        if key.is_empty() || key.contains(['!', '|']) || key.trim() != key {
            return Err(wrong());
        }
        Ok(Self { key: key.to_owned(), values, not })
    }
}

impl TryFrom<String> for Term {
    type Error = NoTerm;

    fn try_from(text: String) -> Result<Self, NoTerm> {
        text.parse()
    }
}

impl From<Term> for String {
    fn from(term: Term) -> String {
        term.to_string()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn terms_say_what_they_say_and_print_as_they_parse() {
        let labels: BTreeMap<String, String> =
            [("zone", "a"), ("disk", "ssd")].map(|(key, value)| (key.to_owned(), value.to_owned())).into();
        for (text, met) in [
            ("zone=a", true),
            ("zone=b", false),
            ("zone!=b", true),
            ("zone!=a", false),
            ("zone=b|a", true),
            ("zone!=b|a", false),
            ("zone", true),
            ("gpu", false),
            ("!gpu", true),
            ("!zone", false),
            ("gpu!=old", true),
            ("disk=", false),
        ] {
            let term: Term = text.parse().expect("a term");
            assert_eq!(term.is_met_by(&labels), met, "{text}");
            assert_eq!(term.to_string(), text);
            assert_eq!(term.negated().is_met_by(&labels), !met, "the opposite of {text}");
        }
        for (text, label) in
            [("zone=a", Some(("zone", "a"))), ("zone!=a", None), ("zone=a|b", None), ("gpu", None)]
        {
            assert_eq!(text.parse::<Term>().expect("a term").label(), label, "{text}");
        }
        for bad in ["", "=a", "!=a", "!", " zone=a", "a|b=c"] {
            assert!(bad.parse::<Term>().is_err(), "{bad:?}");
        }
    }
}
