//! Checks that no page, example or message fetches one of taskd's packages from a registry. The project has
//! not registered those names, so such a command could run anyone's code.

use std::process::Command;

use super::links::root;

/// The programs that fetch the package that they run.
const RUNNERS: [&str; 4] = ["bunx", "npx", "pnpx", "uvx"];
/// The programs that fetch packages with one of [`VERBS`].
const MANAGERS: [&str; 20] = [
    "apt",
    "apt-get",
    "brew",
    "bun",
    "cargo",
    "conda",
    "deno",
    "dnf",
    "micromamba",
    "npm",
    "pdm",
    "pip",
    "pip3",
    "pipenv",
    "pipx",
    "pnpm",
    "poetry",
    "uv",
    "yarn",
    "yum",
];
const VERBS: [&str; 9] = ["--with", "add", "binstall", "dlx", "download", "exec", "i", "install", "x"];
/// The options that replace the registry.
const OTHER_SOURCES: [&str; 4] = ["--git", "--no-index", "--offline", "--path"];

/// Returns true if an argument makes a package manager look up one of taskd's names.
fn needs_registry(argument: &str) -> bool {
    // This extra of the Python SDK depends on `taskd-node`.
    if argument.split_once('[').is_some_and(|(_, extras)| extras.split([',', ']']).any(|it| it == "dev")) {
        return true;
    }
    let is_file = [".deb", ".rpm", ".tgz", ".whl"].iter().any(|suffix| argument.ends_with(suffix));
    let name = argument.split(['[', '@', '<', '>', '~']).next().unwrap_or_default();
    let name = name.trim_start_matches("npm:").trim_end_matches(['.', ',', ':']);
    let is_ours = name == "taskd" || name.starts_with("taskd-") || name.starts_with("taskd_");
    is_ours && !is_file && !argument.contains('/')
}

/// Returns true if a single command fetches one of taskd's packages by name.
fn fetches(command: &str) -> bool {
    let words = command.split(|c: char| c.is_whitespace() || "\"'=()".contains(c));
    let words: Vec<&str> = words.filter(|word| !word.is_empty()).collect();
    if words.iter().any(|word| OTHER_SOURCES.contains(word)) {
        return false;
    }
    let mut manager = None;
    let mut is_fetching = false;
    let mut previous = "";
    for word in words {
        // A hint such as "install NAME[EXTRA]" implies pip.
        let is_hint = previous == "install" && word.contains('[');
        if (is_fetching || is_hint) && needs_registry(word) {
            return true;
        }
        let program = word.rsplit('/').next().unwrap_or(word);
        if MANAGERS.contains(&program) {
            manager = Some(program);
        }
        is_fetching |= RUNNERS.contains(&program)
            || manager.is_some() && VERBS.contains(&word)
            || word == "run" && matches!(previous, "pipx" | "tool");
        previous = word;
    }
    false
}

/// Returns the commands in `text` that fetch one of taskd's packages by name.
fn fetching_commands(text: &str) -> Vec<String> {
    let text = text.replace("\\\n", " ").replace(" # ", "\n");
    let commands = text.split(['\n', '`', ';', '|', '&']);
    commands
        .filter(|it| it.contains("taskd") || it.contains('['))
        .filter(|it| fetches(it))
        .map(Into::into)
        .collect()
}

#[test]
fn no_command_fetches_an_unregistered_name() {
    let root = root();
    let mut git = Command::new("git");
    git.current_dir(&root).args(["ls-files", "-z"]);
    let files = harness::process::run(&mut git, "").unwrap();
    assert!(files.contains("README.md"));
    let mut found = Vec::new();
    // Tests quote fragments of commands.
    let is_test = |file: &str| file == file!() || file.split('/').any(|part| part == "tests");
    for file in files.split('\0').filter(|file| !is_test(file)) {
        // Binary and deleted files contain no commands.
        let text = std::fs::read_to_string(root.join(file)).unwrap_or_default();
        found.extend(fetching_commands(&text).iter().map(|command| format!("{file}: {}", command.trim())));
    }
    assert!(found.is_empty(), "use a path, a Git URL or node_modules/.bin instead: {found:#?}");
}

#[test]
fn fetching_commands_are_found() {
    for text in [
        "npx taskd-worker outbox schema | psql",
        "npx --yes --package=taskd-worker@0.7 worker",
        "run `pip install 'taskd-worker[celery]'`",
        ".venv/bin/python -m pip install -U \\\n  pydantic taskd_worker==0.7.0",
        "pip install './clients/python[pydantic,dev]'",
        "{error}: install taskd-worker[postgresql]",
        "uvx taskd-worker dev shop:app",
        "uv run --with taskd-worker shop.py",
        "pipx run taskd-worker",
        "npm ci && npm i tsx taskd-worker",
        "cargo add taskd-worker",
        "sudo apt-get install -y taskd",
    ] {
        assert_eq!(fetching_commands(text).len(), 1, "{text}");
    }
    for text in [
        "node_modules/.bin/taskd-worker run shop.ts",
        "npx tsx submit.ts && taskd task list",
        "npm install ./taskd-worker-0.7.0.tgz tsx",
        "pip install './clients/python[pydantic]' # provides taskd-worker",
        "pip install --no-index --find-links dist 'taskd-worker[dev]'",
        "cargo install --git \"$REPOSITORY\" --locked taskd",
        "uv run taskd-worker run shop:app",
        "Install taskd, and join.",
    ] {
        assert!(fetching_commands(text).is_empty(), "{text}");
    }
}
