//! Recognizes lines that contain only a part of a command. Such a part can do harm, so it is never imported.

use crate::command::{Command, base_name, without_quotes};
use crate::line::{self, Line};

/// The shells whose syntax is checked.
const SHELLS: [&str; 6] = ["sh", "ash", "bash", "dash", "ksh", "zsh"];

/// The programs whose input usually follows a word directly, as in `mail joe%Hello`.
const READERS: [&str; 7] = ["cat", "mail", "mailx", "sendmail", "tee", "wall", "write"];

/// The words that begin and end a compound command.
const COMPOUNDS: [(&str, &str); 6] =
    [("if", "fi"), ("case", "esac"), ("for", "done"), ("while", "done"), ("until", "done"), ("{", "}")];

/// Parses a line, and rejects a job or an assignment that belongs together with an adjacent line.
pub(crate) fn parse_between<'a>(previous: &str, text: &'a str, next: &str) -> Line<'a> {
    let reject = |reason| format!("{reason}, but cron has no continuation lines; join the lines");
    let backslash = "the line ends in a backslash";
    match line::parse(text) {
        Line::Job(Ok(_)) if ends_in_backslash(text) => Line::Job(Err(reject(backslash))),
        Line::Job(Ok(_)) if continues(text, next) => {
            Line::Job(Err(reject("the next line seems to continue the command")))
        }
        Line::Variable(Ok(_)) if ends_in_backslash(text) => Line::Variable(Err(reject(backslash))),
        Line::Variable(Ok(_)) if ends_in_backslash(previous) || continues(previous, text) => {
            Line::Variable(Err(reject("the line seems to continue the previous one")))
        }
        line => line,
    }
}

fn ends_in_backslash(text: &str) -> bool {
    text.trim_end().ends_with('\\') && !matches!(line::parse(text), Line::Comment(_))
}

/// Returns true if a line resembles the rest of a wrapped command more than a mistyped entry.
fn continues(previous: &str, text: &str) -> bool {
    let indentation = |line: &str| line.len() - line.trim_start().len();
    let is_indented = indentation(text) > indentation(previous);
    let text = text.trim_start();
    // Other implementations of cron accept a leading `-`, and `~` for a random time.
    let field = text.strip_prefix('-').unwrap_or(text).split_whitespace().next().unwrap_or_default();
    let is_time = field.starts_with('@') || field.chars().all(|c| c.is_ascii_digit() || "*/,-~".contains(c));
    match line::parse(text) {
        Line::Job(Err(_)) => is_indented || !is_time,
        Line::Variable(Err(_)) if is_indented => true,
        Line::Variable(_) => text.starts_with(['-', '/', '|', '&', '<', '>']),
        _ => false,
    }
}

/// Checks that the shell receives a whole command.
pub(crate) fn check(command: &Command, shell: &str) -> Result<(), String> {
    if !SHELLS.contains(&base_name(shell)) {
        return Ok(());
    }
    let bare = without_quotes(&command.script);
    let commands = bare.split([';', '&', '|', '(', ')']);
    let programs: Vec<_> = commands.filter_map(|it| it.split_whitespace().next()).map(base_name).collect();
    let words: Vec<_> = bare.split([' ', '\t', ';', '&', '|', '(', ')', '<', '>', '`']).collect();
    let is_open = is_open(&command.script)
        || COMPOUNDS.iter().any(|(start, end)| programs.contains(start) && !words.contains(end))
        || bare.replace("<<<", "").contains("<<") && !bare.contains("((");
    let is_cut = !ends_in_comment(&command.script) && continues_after_percent(command, &bare);
    if command.has_percent && (is_open || is_cut) {
        Err("the command is incomplete, because cron ends it at the first unescaped %; write \\% for a percent \
             sign, or `cat | COMMAND%INPUT` for standard input".to_owned())
    } else if is_open {
        Err("the command is incomplete: it ends within quotes or a compound command, or after an operator"
            .to_owned())
    } else {
        Ok(())
    }
}

/// Returns true if the `%` that ends a script resembles a part of an argument more than the start of input.
fn continues_after_percent(Command { script, stdin, .. }: &Command, bare: &str) -> bool {
    let splits_word = !script.ends_with([' ', '\t']);
    let is_in_subject = splits_word && script.split_whitespace().nth_back(1) == Some("-s");
    let follows_option = script.split_whitespace().last().is_some_and(|it| it.starts_with('-') && it != "-");
    // A conversion such as `%03d` has one letter, and the operator in `5 % 2` has none.
    let conversion = stdin.trim_start_matches(|c: char| c.is_ascii_digit() || "-+.".contains(c));
    let is_conversion =
        conversion.chars().take_while(|c| c.is_alphabetic()).count() < 2 && !stdin.starts_with('\n');
    let list = bare.replace("&&", ";").replace("||", ";");
    let mut pipeline = list.rsplit(';').next().unwrap_or_default().split_whitespace();
    match (pipeline.next().map(base_name), pipeline.next()) {
        (Some("cat"), Some("|")) => false,
        (Some(program), _) if READERS.contains(&program) => is_conversion || is_in_subject,
        _ => splits_word || follows_option || is_conversion,
    }
}

fn ends_in_comment(script: &str) -> bool {
    !is_open(&format!("{script} '"))
}

/// Returns true if a shell expects more text after the script.
fn is_open(script: &str) -> bool {
    // The characters that close the enclosing constructs. `$` stands for the end of `$'…'`.
    let mut closers = Vec::new();
    let (mut chars, mut previous, mut needs_operand) = (script.chars(), ' ', false);
    while let Some(c) = chars.next() {
        match (closers.last().copied(), c) {
            (Some('\'' | '$'), '\'') => _ = closers.pop(),
            (Some('\''), _) => {}
            (_, '\\') => _ = chars.next(),
            (Some('$'), _) => {}
            (Some(closer), _) if c == closer => _ = closers.pop(),
            (_, '`') => closers.push(c),
            (_, '(') if previous == '$' => closers.push(')'),
            (_, '{') if previous == '$' => closers.push('}'),
            (Some('"'), _) => {}
            (Some('}'), '\'' | '(') => {}
            (_, '(') => closers.push(')'),
            (_, '\'') if previous == '$' => closers.push('$'),
            (_, '"' | '\'') => closers.push(c),
            (None, '#') if " \t;&".contains(previous) => break,
            _ => {}
        }
        if !c.is_whitespace() {
            needs_operand = matches!((previous, c), (_, '|' | '<' | '>') | ('&', '&'));
        }
        previous = c;
    }
    needs_operand || !closers.is_empty()
}
