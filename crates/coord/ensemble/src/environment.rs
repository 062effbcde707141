//! The `environment` file: a shell script with Java options, sourced by Debian's start script.

/// Variables set by shell files. Debian's start script reads `/etc/zookeeper/conf/environment` and then `/etc/default/zookeeper`,
/// which takes precedence.
///
/// Supports quoted assignments, `export` and references to earlier variables, and skips everything else. Carriage returns are
/// ignored, although a shell would pass them to Java, which then fails to start.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Environment {
    variables: Vec<(String, String)>,
}

impl Environment {
    /// Parses the contents of a file.
    pub fn parse(text: &str) -> Self {
        Self::default().then(text)
    }

    /// Parses another file on top of these variables, like a shell that sources both.
    #[must_use]
    pub fn then(mut self, text: &str) -> Self {
        let text = text.trim_start_matches('\u{feff}').replace('\r', "");
        let mut rest = text.as_str();
        loop {
            rest = rest.trim_start_matches(|c: char| c.is_whitespace() || c == ';');
            if rest.is_empty() {
                return self;
            }
            let end = rest.find(|c: char| !(c.is_ascii_alphanumeric() || c == '_')).unwrap_or(rest.len());
            let (name, behind) = rest.split_at(end);
            rest = match behind.strip_prefix('=') {
                Some(value) if !name.is_empty() => {
                    let (value, behind) = self.word(value);
                    self.variables.retain(|(other, _)| other != name);
                    self.variables.push((name.to_owned(), value));
                    behind
                }
                _ if name == "export" => behind,
                _ => behind.split_once('\n').map_or("", |(_, next)| next),
            };
        }
    }

    /// Parses one shell word. Returns it unquoted, with the remaining text.
    fn word<'a>(&self, text: &'a str) -> (String, &'a str) {
        let mut word = String::new();
        let mut quote = None;
        let mut chars = text.char_indices().peekable();
        while let Some((at, c)) = chars.next() {
            match (quote, c) {
                (None, '\'' | '"') => quote = Some(c),
                (Some(open), _) if c == open => quote = None,
                (None, _) if c.is_whitespace() || c == ';' => return (word, &text[at..]),
                (None | Some('"'), '\\') => match chars.next() {
                    Some((_, '\n')) | None => {}
                    Some((_, next)) => {
                        if quote.is_some() && !"\"\\$`".contains(next) {
                            word.push('\\');
                        }
                        word.push(next);
                    }
                },
                (None | Some('"'), '$') => {
                    let braces = chars.next_if(|(_, c)| *c == '{').is_some();
                    let mut name = String::new();
                    while let Some((_, c)) = chars.next_if(|(_, c)| c.is_ascii_alphanumeric() || *c == '_') {
                        name.push(c);
                    }
                    if braces {
                        // Also skips the default in `${NAME:-default}`.
                        while chars.next_if(|(_, c)| *c != '}').is_some() {}
                        chars.next();
                    }
                    word.push_str(self.get(&name).unwrap_or_default());
                }
                _ => word.push(c),
            }
        }
        (word, "")
    }

    /// Returns a variable's value.
    pub fn get(&self, name: &str) -> Option<&str> {
        self.variables.iter().find(|(other, _)| other == name).map(|(_, value)| value.as_str())
    }

    /// Returns Java's maximum heap size (`-Xmx` in `JAVA_OPTS`), in bytes. `None` if no limit is set, in which case Java uses a
    /// quarter of the machine's memory.
    pub fn heap_bytes(&self) -> Option<u64> {
        // Java uses the last occurrence.
        let size = self
            .get("JAVA_OPTS")?
            .split_whitespace()
            .filter_map(|word| word.strip_prefix("-Xmx"))
            .next_back()?;
        let digits = size.trim_end_matches(|c: char| c.is_ascii_alphabetic());
        let shift = match size[digits.len()..].to_ascii_lowercase().as_str() {
            "" => 0,
            "k" => 10,
            "m" => 20,
            "g" => 30,
            "t" => 40,
            _ => return None,
        };
        digits.parse::<u64>().ok()?.checked_mul(1 << shift)
    }

    /// Returns `text` with Java's maximum heap size set to `heap_mib`, preserving everything else.
    pub fn with_heap(text: &str, heap_mib: u64) -> String {
        let bytes = heap_mib << 20;
        let text = text.trim_start_matches('\u{feff}').replace('\r', "");
        if Self::parse(&text).heap_bytes() == Some(bytes) {
            return text;
        }
        if let Some((before, behind)) = text.rsplit_once("-Xmx") {
            let end = behind.find(|c: char| !c.is_ascii_alphanumeric()).unwrap_or(behind.len());
            let changed = format!("{before}-Xmx{heap_mib}m{}", &behind[end..]);
            // The last occurrence may be in a comment.
            if Self::parse(&changed).heap_bytes() == Some(bytes) {
                return changed;
            }
        }
        let end = if text.is_empty() || text.ends_with('\n') { "" } else { "\n" };
        format!("{text}{end}JAVA_OPTS=\"$JAVA_OPTS -Xmx{heap_mib}m\"\n")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn variables_are_read_as_a_shell_reads_them() {
        let text = "# JAVA_OPTS=\"-Xmx9g\"\r\nA=one # two\r\nexport B='$A \"x\"'; C=\"$A-${A}\\\"\"\r\n[ -r x ] && D=1\nE=\nlong=\"a \\\nb\"\n";
        let environment = Environment::parse(text);
        let rows = [
            ("A", Some("one")),
            ("B", Some("$A \"x\"")),
            ("C", Some("one-one\"")),
            ("D", None),
            ("E", Some("")),
            ("long", Some("a b")),
            ("JAVA_OPTS", None),
        ];
        for (name, value) in rows {
            assert_eq!(environment.get(name), value, "{name}");
        }
    }

    #[test]
    fn the_heap_is_what_java_takes() {
        let rows = [
            ("JAVA_OPTS=\"\"", None),
            ("JAVA_OPTS=-Xmx1g", Some(1 << 30)),
            ("JAVA_OPTS='-Xms1g -Xmx512M -ea'", Some(512 << 20)),
            ("JAVA_OPTS='-Xmx1g -Xmx2048m'", Some(2 << 30)),
            ("JAVA_OPTS=-Xmx1048576", Some(1 << 20)),
            ("JAVA_OPTS=-Xmxbig", None),
            ("JAVA_OPTS=-Xmx99999999999t", None),
        ];
        for (text, bytes) in rows {
            assert_eq!(Environment::parse(text).heap_bytes(), bytes, "{text}");
        }
        let default = Environment::parse("JAVA_OPTS=-Xmx1g").then("JAVA_OPTS=\"$JAVA_OPTS -Xmx3g\"");
        assert_eq!(default.heap_bytes(), Some(3 << 30), "/etc/default/zookeeper wins");
    }

    #[test]
    fn a_new_heap_leaves_the_rest() {
        let rows = [
            ("A=1\nJAVA_OPTS=\"-Xmx1g -ea\"\n", "A=1\nJAVA_OPTS=\"-Xmx2048m -ea\"\n"),
            ("JAVA_OPTS=-Xmx2g\r\n", "JAVA_OPTS=-Xmx2g\n"),
            ("JAVA_OPTS=\"-ea\"", "JAVA_OPTS=\"-ea\"\nJAVA_OPTS=\"$JAVA_OPTS -Xmx2048m\"\n"),
            (
                "JAVA_OPTS=-Xmx1g\n# not -Xmx4g\n",
                "JAVA_OPTS=-Xmx1g\n# not -Xmx4g\nJAVA_OPTS=\"$JAVA_OPTS -Xmx2048m\"\n",
            ),
            ("", "JAVA_OPTS=\"$JAVA_OPTS -Xmx2048m\"\n"),
        ];
        for (before, after) in rows {
            assert_eq!(Environment::with_heap(before, 2_048), after);
            assert_eq!(Environment::parse(after).heap_bytes(), Some(2 << 30));
        }
    }
}
