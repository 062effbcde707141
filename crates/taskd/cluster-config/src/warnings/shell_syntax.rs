//! Finds the syntax of a shell in a command that no shell runs, as in a line that was copied from a crontab.

use super::program;
use super::variables::EXPANDING;

/// The words that connect or redirect commands.
const OPERATORS: [&str; 9] = ["|", "&&", "||", ">", ">>", "2>", "2>>", "&>", "2>&1"];

/// Describes the first argument with syntax that its program receives literally.
pub(super) fn in_arguments(argv: &[String]) -> Option<String> {
    if argv.iter().any(|argument| EXPANDING.contains(&program(argument))) {
        return None;
    }
    let in_program = argv.first()?.split_whitespace().find_map(syntax);
    let found = in_program.or_else(|| {
        argv.windows(2).zip(1..).find_map(|(pair, index)| {
            let [previous, argument] = pair else { return None };
            // An option such as `-d` can have a separator as its value.
            let is_separator = argument == "|" && previous.starts_with('-');
            syntax(argument).filter(|_| !is_separator && jobs::is_plain_argument(argv, index))
        })
    })?;
    Some(format!(
        "{found} has no effect, because no shell runs the command; use [\"sh\", \"-c\", \"SCRIPT\"]"
    ))
}

/// Returns the part of a word that only a shell would interpret.
fn syntax(word: &str) -> Option<&str> {
    // `make` has upper-case variables of the same form.
    let substitutes = word.split("$(").skip(1).any(|rest| rest.starts_with(|c: char| c.is_ascii_lowercase()));
    if OPERATORS.contains(&word) || OPERATORS.contains(&word.split_once('/').map_or("", |(start, _)| start)) {
        Some(word)
    } else if substitutes {
        Some("$(...)")
    } else {
        word.starts_with("~/").then_some("~")
    }
}
