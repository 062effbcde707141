//! Placement rules, which select the nodes for a task in addition to its required labels.

use std::collections::BTreeMap;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use crate::task::InvalidSpec;

/// The label that is set on every node. Its value is the name of the node.
pub const NODE_LABEL: &str = "node";

/// Placement rules that select the nodes on which a task may run. They are separate from the other [`Rules`](crate::task::Rules)
/// because most tasks have none.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[cfg_attr(feature = "schema", derive(utoipa::ToSchema))]
pub struct Placing {
    /// Required conditions. A node must meet all of them to run the task.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schema(value_type = Vec<String>))]
    pub require: Vec<Term>,
    /// Preferred conditions. Among the nodes with free slots, the task is placed on one that meets the most conditions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    #[cfg_attr(feature = "schema", schema(value_type = Vec<String>))]
    pub prefer: Vec<Term>,
    /// A key for spreading tasks across nodes. Among the nodes with free slots, the task is placed on one that runs the fewest
    /// tasks with the same key.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub spread: Option<String>,
    /// The number of slots that the task occupies.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub slots: u32,
    /// The user that the task's command runs as. The node must allow this user. The leader copies the value from the `exec`
    /// payload.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// The capabilities that a node needs to run the task's command, each given as the flag of an
    /// [`Ability`](crate::task::Capability). The leader derives them from the `exec` payload.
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
    /// Returns rules that allow any node and require one slot.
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
    /// The maximum number of required and preferred conditions per task, combined.
    pub const TERMS_MAX: usize = 32;
    /// The maximum number of slots that one task may occupy.
    pub const SLOTS_MAX: u32 = 100_000;

    pub(crate) fn check(&self) -> Result<(), InvalidSpec> {
        let count = self.require.len() + self.prefer.len();
        if count > Self::TERMS_MAX {
            let what = "placement conditions";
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
            let what = "the spread key";
            return Err(InvalidSpec::TooLong { what, chars: spread.len(), limit: 128 });
        }
        if self.slots == 0 || self.slots > Self::SLOTS_MAX {
            return Err(InvalidSpec::Slots(self.slots));
        }
        Ok(())
    }
}

/// A condition on a node label. The forms are `KEY=VALUE` and `KEY!=VALUE`, where multiple values are separated by `|`; `KEY`,
/// which requires the label to exist; and `!KEY`, which requires it to be absent.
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
    /// Returns `true` if a node with these labels meets the condition. A node that lacks the label meets `KEY!=VALUE`.
    pub fn is_met_by(&self, labels: &BTreeMap<String, String>) -> bool {
        let has = match labels.get(&self.key) {
            Some(value) => self.values.is_none() || self.values().any(|accepted| accepted == value),
            None => false,
        };
        has != self.not
    }

    /// Returns the key and value if the condition has the form `KEY=VALUE` with a single value.
    pub fn label(&self) -> Option<(&str, &str)> {
        match &self.values {
            Some(value) if !self.not && !value.contains('|') => Some((&self.key, value)),
            _ => None,
        }
    }

    /// Returns the negation of this condition.
    #[must_use]
    pub fn negated(self) -> Self {
        Self { not: !self.not, ..self }
    }

    fn values(&self) -> impl Iterator<Item = &str> {
        self.values.iter().flat_map(|values| values.split('|'))
    }

    fn check(&self) -> Result<(), InvalidSpec> {
        let longest = self.values().map(str::len).max().unwrap_or(0);
        for (what, chars, limit) in [("a label key", self.key.len(), 64), ("a label value", longest, 256)] {
            if chars > limit {
                return Err(InvalidSpec::TooLong { what, chars, limit });
            }
        }
        let count = self.values().count();
        if count > 16 {
            return Err(InvalidSpec::TooMany { what: "values for one label", count, limit: 16 });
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

/// The error returned when a string is not a valid [`Term`].
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("invalid label condition {0:?}: expected KEY=VALUE, KEY!=VALUE, KEY=ONE|OTHER, KEY or !KEY")]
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
