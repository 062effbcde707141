//! Finds references to environment variables, such as `$PATH`, that nothing expands.

use proto::task::ExecPayload;

use super::program;

/// The variables that every command can be expected to have.
const COMMON: [&str; 8] = ["PATH", "HOME", "USER", "LOGNAME", "HOSTNAME", "PWD", "SHELL", "TMPDIR"];

/// The names that the dynamic linker expands in its search paths.
const OF_LINKER: [&str; 3] = ["ORIGIN", "LIB", "PLATFORM"];

/// The programs that give `$NAME` a meaning in arguments that are otherwise data.
pub(super) const EXPANDING: [&str; 10] =
    ["envsubst", "jq", "yq", "gh", "systemd-run", "ansible", "ansible-playbook", "grep", "rg", "watch"];

/// The endings of the names of variables whose values a shell evaluates.
const EVALUATED: [&str; 6] = ["COMMAND", "CMD", "BASH_ENV", "PS1", "PS2", "PS4"];

/// Describes the first argument with a reference that no shell receives.
pub(super) fn in_arguments(command: &ExecPayload) -> Option<String> {
    let argv = &command.argv;
    if argv.iter().any(|argument| EXPANDING.contains(&program(argument))) {
        return None;
    }
    let found = argv.iter().enumerate().find_map(|(index, argument)| {
        let found = reference(argument, command)?;
        // The remote shell expands the path in `HOST:$HOME/file`.
        let is_remote =
            argument.contains(":$") && argv.iter().any(|it| ["rsync", "scp"].contains(&program(it)));
        let is_program = index == 0 || index == 1 && argument.starts_with("$HOME/");
        (is_program || !is_remote && jobs::is_plain_argument(argv, index)).then_some(found)
    })?;
    Some(format!(
        "{found} is not expanded, because no shell runs the command; write the value, or use \
         [\"sh\", \"-c\", \"SCRIPT\"]"
    ))
}

/// Describes the first variable whose value has a reference.
pub(super) fn in_environment(command: &ExecPayload) -> Option<String> {
    let mut plain = command.env.iter().filter(|(name, _)| !EVALUATED.iter().any(|end| name.ends_with(end)));
    let (name, found) = plain.find_map(|(name, value)| Some((name, reference(value, command)?)))?;
    Some(format!("{found} is not expanded in the value of {name}; write the whole value"))
}

/// Describes a reference in the working directory.
pub(super) fn in_directory(command: &ExecPayload) -> Option<String> {
    let found = reference(command.cwd.as_deref()?, command)?;
    Some(format!("{found} is not expanded; write the whole path"))
}

/// Returns the first text that is evidently meant as a reference. Passwords and patterns contain dollar signs
/// too, so the variable must be a known one, or have an upper-case name and be clearly delimited.
fn reference<'a>(text: &'a str, command: &ExecPayload) -> Option<&'a str> {
    text.match_indices('$').find_map(|(start, _)| {
        let before = &text[..start];
        let is_braced = text[start + 1..].starts_with('{');
        let rest = &text[start + 1 + usize::from(is_braced)..];
        let length = rest.find(|c: char| !c.is_ascii_alphanumeric() && c != '_').unwrap_or(rest.len());
        let (name, after) = rest.split_at(length);
        if before.ends_with(['\\', '$']) || OF_LINKER.contains(&name) || is_braced && !after.starts_with('}')
        {
            return None;
        }
        let is_known = COMMON.contains(&name)
            || name.starts_with("TASKD_")
            || command.env.contains_key(name)
            || command.secrets.contains_key(name);
        let is_upper_case = name.starts_with(|c: char| c.is_ascii_uppercase())
            && !name.contains(|c: char| c.is_ascii_lowercase());
        let is_delimited = is_braced
            || (before.is_empty() || before.ends_with(['/', ':', '=', ' ']))
                && (after.is_empty() || after.starts_with(['/', ':', ' ']));
        let end = text.len() - after.len() + usize::from(is_braced);
        (is_known || is_upper_case && is_delimited).then(|| &text[start..end])
    })
}
