//! Converts the commands of `script` and `notify` statements.

use crate::output::{list, quoted};
use crate::report::{Place, Report};
use crate::syntax;

/// The redirections that do not affect a command's exit code.
const REDIRECTIONS: [&str; 7] =
    ["2>&1", "&> /dev/null", "&>/dev/null", "2> /dev/null", "2>/dev/null", "> /dev/null", ">/dev/null"];

/// The condition of a check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    Script(Vec<String>),
    Process(String),
    Carrier(String),
    Tcp(String),
}

impl Probe {
    pub(crate) fn toml(&self) -> String {
        match self {
            Self::Script(argv) => format!("script = {}", list(argv)),
            Self::Process(name) => format!("process = {}", quoted(name)),
            Self::Carrier(interface) => format!("carrier = {}", quoted(interface)),
            Self::Tcp(target) => format!("tcp = {}", quoted(target)),
        }
    }

    /// Returns a script that passes when this probe fails, or `None` if there is no such script.
    pub(crate) fn negated(&self) -> Option<Self> {
        match self {
            Self::Script(argv) => Some(shell(r#"! "$@""#, argv)),
            Self::Process(name) => Some(shell(r#"! pidof "$1""#, std::slice::from_ref(name))),
            Self::Carrier(_) | Self::Tcp(_) => None,
        }
    }
}

/// Returns a shell script with positional parameters.
pub(crate) fn shell(script: &str, parameters: &[String]) -> Probe {
    Probe::Script([&["/bin/sh", "-c", script, "sh"].map(str::to_owned), parameters].concat())
}

/// Converts the command of a `vrrp_script`, to a built-in check if there is an equivalent one.
pub(crate) fn probe(at: &Place, command: &str, report: &mut Report) -> Option<Probe> {
    match built_in(command) {
        Some(probe) => Some(probe),
        None => argv(at, command, report).map(Probe::Script),
    }
}

fn built_in(command: &str) -> Option<Probe> {
    let mut command = command.trim();
    while let Some(rest) = REDIRECTIONS.iter().find_map(|suffix| command.strip_suffix(suffix)) {
        command = rest.trim_end();
    }
    let is_plain = |word: &str| {
        !word.is_empty()
            && !word.starts_with('-')
            && word.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    if let Some(target) =
        command.strip_prefix('<').and_then(|rest| rest.trim_start().strip_prefix("/dev/tcp/"))
    {
        let (host, port) = target.split_once('/')?;
        return (is_plain(host) && port.parse::<u16>().is_ok()).then(|| Probe::Tcp(format!("{host}:{port}")));
    }
    let tokens = syntax::tokenize(command)?;
    let tokens: Vec<_> = tokens.iter().map(String::as_str).collect();
    let (program, arguments) = tokens.split_first()?;
    let program = program.rsplit('/').next()?;
    if let ("sh" | "bash", ["-c", inner]) = (program, arguments) {
        return if inner.contains("-c") { None } else { built_in(inner) };
    }
    let (name, options) = arguments.split_last()?;
    let options: Vec<_> =
        options.iter().copied().filter(|option| !matches!(*option, "-q" | "--quiet")).collect();
    match (program, options.as_slice()) {
        _ if !is_plain(name) => None,
        ("killall", ["-0"] | ["-s" | "--signal", "0"])
        | ("pidof", [] | ["-s"])
        | ("pgrep", ["-x"])
        | ("pkill", ["-0", "-x"] | ["-x", "-0"]) => Some(Probe::Process((*name).to_owned())),
        // pkill matches a part of the name. So does pgrep, which needs no permission to signal the process.
        ("pkill", ["-0"]) => Some(Probe::Script(["/usr/bin/env", "pgrep", name].map(str::to_owned).to_vec())),
        _ => None,
    }
}

/// Returns the program and the arguments of a command.
pub(crate) fn argv(at: &Place, command: &str, report: &mut Report) -> Option<Vec<String>> {
    if has_shell_syntax(command) {
        report.warn(
            at,
            "the command has shell syntax and will run in bash; keepalived 2 runs programs without a shell",
        );
        return Some(["/bin/bash", "-c", command, "bash"].map(str::to_owned).to_vec());
    }
    let Some(mut tokens) = syntax::tokenize(command).filter(|tokens| !tokens.is_empty()) else {
        report.reject(at, "the command is empty or has an unterminated quotation");
        return None;
    };
    if !tokens[0].starts_with('/') {
        if tokens[0].contains('/') {
            report.warn(at, "the program has a relative path, and scripts run in /; make the path absolute");
        }
        tokens.insert(0, "/usr/bin/env".to_owned());
    }
    Some(tokens)
}

/// Like [`argv`], for a command that must receive the arguments that the caller appends.
pub(crate) fn open_argv(at: &Place, command: &str, report: &mut Report) -> Option<Vec<String>> {
    if !has_shell_syntax(command) {
        return argv(at, command, report);
    }
    if command.replace(">&", ">").replace("&>", ">").contains(['|', '&', ';', '#', '\n']) {
        report.reject(
            at,
            "the state cannot be passed to a compound shell command; move the command into a script",
        );
        return None;
    }
    argv(at, &format!(r#"{command} "$@""#), report)
}

fn has_shell_syntax(command: &str) -> bool {
    let mut quote = None;
    let is_special = |c| {
        match quote {
            None if c == '"' || c == '\'' => quote = Some(c),
            None => return "|&;<>$`".contains(c),
            Some(open) if c == open => quote = None,
            Some(_) => {}
        }
        false
    };
    let is_built_in = matches!(command.split_whitespace().next(), Some("[[" | "exit" | "if"));
    is_built_in || command.chars().any(is_special)
}
