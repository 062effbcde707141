//! Writes TOML sections and comments, and escapes the text from crontabs in them.

use text::is_hidden;

/// A section of the cluster configuration.
#[derive(Debug)]
pub(crate) struct Section(String);

impl Section {
    pub(crate) fn new(table: &str, name: &str) -> Self {
        Self(format!("[{table}.{name}]\n"))
    }

    /// Adds a key whose value is already TOML.
    pub(crate) fn raw(&mut self, key: &str, value: &str) {
        self.0.push_str(&format!("{key} = {value}\n"));
    }

    pub(crate) fn text(&mut self, key: &str, value: &str) {
        self.raw(key, &quoted(value));
    }

    pub(crate) fn list(&mut self, key: &str, items: &[impl AsRef<str>]) {
        let items: Vec<_> = items.iter().map(|item| quoted(item.as_ref())).collect();
        self.raw(key, &format!("[{}]", items.join(", ")));
    }

    pub(crate) fn table<'a>(&mut self, key: &str, entries: impl Iterator<Item = (&'a str, &'a str)>) {
        let entries = entries.map(|(name, value)| {
            let is_bare = name.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
            format!("{} = {}", if is_bare { name.to_owned() } else { quoted(name) }, quoted(value))
        });
        self.raw(key, &format!("{{ {} }}", entries.collect::<Vec<_>>().join(", ")));
    }

    /// Returns the section's text, or the reason why a cluster would reject it.
    pub(crate) fn check(self, now_ms: u64) -> Result<String, String> {
        match cluster_config::parse(&self.0, now_ms) {
            Ok(_) => Ok(self.0),
            Err(errors) => {
                Err(errors.0.into_iter().map(|problem| problem.what).collect::<Vec<_>>().join("; "))
            }
        }
    }

    /// Returns the section's text without checking it.
    pub(crate) fn into_text(self) -> String {
        self.0
    }
}

/// Returns a comment line with the text that follows `#`.
pub(crate) fn comment(text: &str) -> String {
    format!("#{}\n", printable(text).trim_end())
}

/// Escapes the characters that could end a line, control a terminal or reorder the displayed text.
pub(crate) fn printable(text: &str) -> String {
    text::escape(text, |c| c != '\t' && is_hidden(c))
}

fn quoted(text: &str) -> String {
    if text.contains(['"', '\\']) && !text.contains(|c| c == '\'' || is_hidden(c)) {
        return format!("'{text}'");
    }
    text::toml_string(text, &['\n', '\t'], is_hidden)
}
