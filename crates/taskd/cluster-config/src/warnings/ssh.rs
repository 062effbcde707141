//! Finds commands that `ssh` runs on another machine.

/// The words of a shell after which a command begins.
const KEYWORDS: [&str; 9] = ["if", "then", "elif", "else", "while", "until", "do", "!", "{"];

/// The programs to which `ssh` is a transport or a name, even behind a launcher such as `sudo`.
const NOT_LAUNCHERS: [&str; 8] =
    ["rsync", "systemctl", "service", "journalctl", "ufw", "apt", "apt-get", "grep"];

/// Returns true if the arguments, or an inline script among them, run a remote command with `ssh`.
pub(super) fn runs_remote_command(argv: &[String]) -> bool {
    argv.join(" ").split([';', '|', '&', '(', ')', '`', '\n']).any(|command| {
        let words = command.split(|c: char| c.is_whitespace() || "'\"".contains(c));
        let words: Vec<_> = words.filter(|word| !word.is_empty()).collect();
        let Some(at) = words.iter().position(|word| is_ssh(word)) else { return false };
        let arguments = &words[at + 1..];
        is_command_position(&words[..at]) && !arguments.is_empty() && !arguments.iter().any(|it| is_local(it))
    })
}

fn is_ssh(word: &str) -> bool {
    let name = word.rsplit_once("bin/").map_or(word, |(_, name)| name);
    ["ssh", "autossh"].contains(&name)
}

/// Returns true for the options with which `ssh` runs no remote command.
fn is_local(option: &str) -> bool {
    ["-N", "-fN", "-Nf", "-O", "-V", "-G"].contains(&option)
}

/// Returns true if the word that follows `before` is run as a program.
fn is_command_position(before: &[&str]) -> bool {
    let is_script_option =
        |word: &&str| word.starts_with('-') && !word.starts_with("--") && word.ends_with('c');
    let is_prefix = |word: &&str| KEYWORDS.contains(word) || word.contains('=');
    if before.last().is_some_and(|word| word.ends_with('='))
        || before.iter().any(|word| NOT_LAUNCHERS.contains(&super::program(word)))
    {
        return false;
    }
    let is_launched = |words: &[&str]| {
        words.iter().find(|word| !is_prefix(word)).is_none_or(|first| jobs::runs_commands(first))
    };
    let script = before.iter().position(is_script_option).map_or(before, |at| &before[at + 1..]);
    is_launched(before) && is_launched(script)
}
