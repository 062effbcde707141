//! A job's command: the meaning of `%`, and commands that behave unexpectedly.

/// Programs that detach a process from the command.
const DETACHING: [&str; 4] = ["setsid", "daemonize", "start-stop-daemon", "tmux"];

/// The shell text and the standard input of a job.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Command {
    pub(crate) script: String,
    pub(crate) stdin: String,
    /// True if an unescaped `%` ends the script, even if no input follows.
    pub(crate) has_percent: bool,
}

impl Command {
    /// Splits a command at its first unescaped `%`. Before it, `\%` stands for `%`, and `\\` for `\`.
    pub(crate) fn parse(text: &str) -> Self {
        let (mut script, mut chars) = (String::new(), text.chars());
        while let Some(c) = chars.next() {
            match c {
                '%' => return Self { script, stdin: stdin(chars.as_str()), has_percent: true },
                '\\' => match chars.next() {
                    Some(escaped @ ('%' | '\\')) => script.push(escaped),
                    other => script.extend([c].into_iter().chain(other)),
                },
                _ => script.push(c),
            }
        }
        Self { script, stdin: String::new(), has_percent: false }
    }

    /// Returns warnings about the command, which `shell` interprets.
    pub(crate) fn warnings(&self, shell: &str) -> Vec<&'static str> {
        let script = &self.script;
        let bare = without_quotes(script);
        let tokens: Vec<_> = bare.split([' ', '\t', ';', '&', '|', '(', ')']).map(base_name).collect();
        let operators =
            ["&&", ">&", "<&", "|&", "&>"].iter().fold(bare.clone(), |text, op| text.replace(op, " "));
        let detaches = operators.contains('&') && !tokens.contains(&"wait")
            || DETACHING.iter().any(|program| tokens.contains(program))
            || tokens.contains(&"screen") && tokens.iter().any(|word| word.starts_with("-d"));
        [
            (
                script.contains("/run/systemd/system"),
                "the command checks for systemd; on a machine with systemd, it probably does nothing because a \
                 timer does the work",
            ),
            (
                script.contains("-x /usr/sbin/anacron"),
                "the command checks for anacron, whose own jobs in /etc/anacrontab are not imported",
            ),
            (
                detaches,
                "the command appears to start a background process, which taskd terminates 2 s after the shell \
                 exits; run it in the foreground",
            ),
            (
                bare.contains("&>") && ["sh", "dash"].contains(&base_name(shell)),
                "in Debian's /bin/sh, &> starts a background process, which taskd terminates 2 s after the shell \
                 exits; write >FILE 2>&1",
            ),
            (
                self.has_percent,
                "as in cron, the command ends at the first unescaped %, and the rest is standard input; write \\% \
                 for a percent sign",
            ),
        ]
        .into_iter()
        .filter_map(|(applies, warning)| applies.then_some(warning))
        .collect()
    }
}

/// Converts the text after the first `%`. There, `%` stands for a newline and `\%` for `%`, but `\\` is not an escape sequence.
fn stdin(text: &str) -> String {
    let mut input = text.split("\\%").map(|part| part.replace('%', "\n")).collect::<Vec<_>>().join("%");
    // Trailing backslashes do not count when cron decides whether the last line needs a newline.
    let counted = input.trim_end_matches('\\');
    if !counted.is_empty() && !counted.ends_with('\n') {
        input.push('\n');
    }
    input
}

/// Removes quoted text, escaped characters and a trailing comment from shell text.
pub(crate) fn without_quotes(script: &str) -> String {
    let (mut bare, mut quote, mut chars) = (String::new(), None, script.chars());
    while let Some(c) = chars.next() {
        match (quote, c) {
            (None | Some('"'), '\\') => _ = chars.next(),
            (None, '"' | '\'') => quote = Some(c),
            (None, '#') if bare.ends_with([' ', '\t']) => break,
            (None, _) => bare.push(c),
            (Some(open), _) if open == c => quote = None,
            (Some(_), _) => {}
        }
    }
    bare
}

pub(crate) fn base_name(path: &str) -> &str {
    path.rsplit('/').next().unwrap_or(path)
}
