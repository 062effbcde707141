//! Warnings about commands that are valid but probably do not work as intended.

mod shell_syntax;
mod ssh;
mod variables;

use jobs::{Placeholder, Source};
use proto::job::{Job, JobStep};
use proto::task::{ExecPayload, TaskSpec};

use crate::ClusterConfig;

/// The clients of container engines.
const ENGINES: [&str; 5] = ["docker", "docker-compose", "nerdctl", "podman", "podman-compose"];

/// The programs in whose own syntax `{name}` is common.
const BRACE_SYNTAX: [&str; 14] = [
    "awk", "borg", "gh", "gawk", "mawk", "jq", "yq", "perl", "python", "node", "ruby", "sed", "xargs",
    "parallel",
];

/// The job and the step that a task belongs to. `None` for the task of a schedule.
type Scope<'a> = Option<(&'a Job, &'a JobStep)>;

impl ClusterConfig {
    /// Returns warnings about the commands and payloads of steps and schedules, each beginning with its key.
    pub fn command_warnings(&self) -> Vec<String> {
        let steps = self.workload.jobs.iter().flat_map(|(name, job)| {
            job.steps
                .iter()
                .map(move |step| (format!("job.{name}.step.{}", step.name), &step.task, Some((job, step))))
        });
        let schedules = self
            .workload
            .schedules
            .iter()
            .map(|(name, it)| (format!("schedule.{name}"), &it.spec.task, None));
        let all = steps.chain(schedules).flat_map(|(key, task, scope)| {
            warnings(task, scope).into_iter().map(move |(field, text)| format!("{key}.{field}: {text}"))
        });
        all.collect()
    }
}

/// Returns the warnings for a task, each with the key that it concerns.
fn warnings(task: &TaskSpec, scope: Scope<'_>) -> Vec<(&'static str, String)> {
    if task.kind != task_spec::EXEC {
        let key = if task.rules().job.is_some() { "param" } else { "payload" };
        let found = unfilled([&*String::from_utf8_lossy(&task.payload)], scope, false);
        return found.into_iter().map(|text| (key, text)).collect();
    }
    let Ok(command) = serde_json::from_slice::<ExecPayload>(&task.payload) else { return Vec::new() };
    let tokens = tokenize(&command.argv);
    let has_braces = tokens.iter().any(|word| has_brace_syntax(program(word)));
    let remote = ssh::runs_remote_command(&command.argv).then(|| "ssh".to_owned());
    let outside = remote.or_else(|| container_command(&tokens)).map(|command| {
        format!(
            "{command} starts processes outside the task, so a cancellation, a timeout or the fence may not stop them, and \
             two attempts can overlap; see \"Limitations of fencing\" in the manual"
        )
    });
    let found = [
        ("command", unfilled(command.argv.iter().map(String::as_str), scope, has_braces)),
        ("env", unfilled(command.env.values().map(String::as_str), scope, false)),
        ("cwd", unfilled(command.cwd.as_deref(), scope, false)),
        ("command", variables::in_arguments(&command).or_else(|| shell_syntax::in_arguments(&command.argv))),
        ("env", variables::in_environment(&command)),
        ("cwd", variables::in_directory(&command)),
        ("command", outside),
    ];
    found.into_iter().filter_map(|(key, text)| Some((key, text?))).collect()
}

fn has_brace_syntax(program: &str) -> bool {
    let unversioned = program.trim_end_matches(|c: char| c.is_ascii_digit() || c == '.');
    BRACE_SYNTAX.contains(&program) || ["python", "perl"].contains(&unversioned)
}

/// Describes the first text that looks like a placeholder, but that nothing replaces. If the command `has_braces` of its own, only
/// a name that resembles a real placeholder counts.
fn unfilled<'a>(
    texts: impl IntoIterator<Item = &'a str>,
    scope: Scope<'_>,
    has_braces: bool,
) -> Option<String> {
    let params = || scope.into_iter().flat_map(|(job, _)| &job.params).map(|param| param.name.as_str());
    texts.into_iter().flat_map(placeholders).find_map(|(text, source)| {
        let hint = match (source, scope) {
            (Source::Param(_) | Source::Item, None) if has_braces => return None,
            (_, None) => "a schedule has no placeholders; its command can read TASKD_DATE".to_owned(),
            // `jobs::check` has rejected every placeholder that refers to an existing value and is not replaced.
            (Source::Param(name), _) if params().any(|param| param == name) => return None,
            (Source::Param("node"), Some((job, _))) if job.node_by_node => return None,
            (Source::Step(name), Some((job, _))) if job.steps.iter().any(|step| step.name == name) => {
                return None;
            }
            (Source::Param(name), _) => match text::nearest(name, params()) {
                Some(near) => format!("did you mean {{{near}}}, as an argument of its own?"),
                None if has_braces => return None,
                None => "the job has no such parameter".to_owned(),
            },
            (Source::Step(_), _) => "the job has no such step".to_owned(),
            (Source::Item, Some((_, step))) if has_braces || step.for_each.is_some() => return None,
            (Source::Item, _) => "the step has no for_each".to_owned(),
        };
        Some(format!("{text} is not replaced: {hint}"))
    })
}

/// Returns the placeholders within a text, except for forms such as `${name}`, `%{name}` and `{{name}}`.
fn placeholders(text: &str) -> impl Iterator<Item = (&str, Source<'_>)> {
    text.match_indices('{').filter_map(|(start, _)| {
        let candidate = text.get(start..=start + 1 + text[start + 1..].find(['{', '}'])?)?;
        let is_literal = text[..start].ends_with(['$', '%', '@', '^', '\\', '{']);
        Some((candidate, Placeholder::parse(candidate).filter(|_| !is_literal)?.source))
    })
}

/// Splits the arguments into words, including those of inline scripts.
fn tokenize(argv: &[String]) -> Vec<&str> {
    let tokens = argv
        .iter()
        .flat_map(|argument| argument.split(|c: char| c.is_whitespace() || ";|&()`'\"\\".contains(c)));
    tokens.filter(|word| !word.is_empty()).collect()
}

fn program(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or(word)
}

/// Returns the first command among `tokens` that makes a container engine start a process, such as `docker run`.
fn container_command(tokens: &[&str]) -> Option<String> {
    let (mut command, mut follows_option) = (None::<String>, false);
    for word in tokens {
        command = match (command, *word) {
            (Some(command), "run" | "exec") => return Some(format!("{command} {word}")),
            (Some(command), "compose" | "container") if !command.contains(' ') => {
                Some(format!("{command} {word}"))
            }
            (Some(command), _) if follows_option || word.starts_with('-') => Some(command),
            _ => ENGINES.contains(&program(word)).then(|| program(word).to_owned()),
        };
        follows_option = word.starts_with('-') && !word.contains('=');
    }
    None
}

#[cfg(test)]
mod tests {
    #[test]
    fn commands_that_probably_do_not_work_are_reported() {
        let steps = [
            (
                "['ls', '--of={volumne}']",
                "job.j.step.s.command: {volumne} is not replaced: did you mean {volume}",
            ),
            ("['sh', '-c', 'ls {volumne} | awk 1']", "did you mean {volume}"),
            ("['ls', '{node}']\nnode_by_node = true", ""),
            ("['ls', '/{date}']", "no such parameter"),
            ("['ls', '/{steps.other}']", "no such step"),
            ("['ls', '/{item}']", "no for_each"),
            ("['docker', 'run', 'image']", "docker run starts processes outside"),
            ("['docker', '--context', 'a', 'compose', '-f', 'b.yml', 'run', 'x']", "docker compose run"),
            ("['sh', '-c', 'nerdctl pull x; nerdctl container exec x y']", "nerdctl container exec"),
            ("['ls', '{volume}', '{{volume}}', '{{date}}', '${home}']", ""),
            ("['ls', '%{http_code}', '{}', '{a,b}', '{é']", ""),
        ];
        let payloads = [("{ path = '/{volumne}' }", "job.j.step.s.payload: {volumne}")];
        let schedules = [
            ("['load', '{date}']", "schedule.s.command: {date} is not replaced: a schedule has"),
            ("['nice', 'load', '{date}']", "{date} is not replaced"),
            ("['borg', 'create', 'repo::{hostname}']", ""),
            ("['python3.12', '-c', 'print({a})']", ""),
            ("['load']\nenv.DAY = '{tick}'", "schedule.s.env: {tick}"),
            ("['sh', '-c', 'cd /a&&sudo /bin/podman run x']", "podman run starts"),
            ("['sh', '-c', \"ls | awk '{print}'\"]", ""),
            ("['sh', '-c', 'docker pull run; cargo run']", ""),
        ];
        check("[job.j]\nparams.volume = 'v'\nstep.s.command", &steps);
        check("[job.j]\nparams.volume = 'v'\nstep.s.kind = 'noop'\nstep.s.payload", &payloads);
        check("[schedule.s]\ncron = '@daily'\ncommand", &schedules);
    }

    #[test]
    fn variables_that_nothing_expands_are_reported() {
        let rows = [
            (
                "['a']\nenv.PATH = '/opt/bin:$PATH'",
                "schedule.s.env: $PATH is not expanded in the value of PATH",
            ),
            ("['sh', '-c', 'a']\nenv.PATH = '${PATH}:/opt/bin'", "${PATH} is not expanded"),
            ("['a']\nenv.DATA = '$BASE/data'", "$BASE"),
            ("['a']\ncwd = '/srv/$USER'", "schedule.s.cwd: $USER"),
            ("['$HOME/bin/a']", "schedule.s.command: $HOME is not expanded"),
            ("['python3', '$HOME/a.py']", "$HOME"),
            ("['sudo', 'report', '--day=$TASKD_TICK']", "$TASKD_TICK"),
            ("['tar', 'czf', '/b/$HOSTNAME.tgz', '/etc']", "$HOSTNAME"),
            ("['curl', '-H', 'Authorization: Bearer $token']\nsecret.token = 'api'", "$token"),
            ("['sh', '-c', '$HOME/bin/a $PATH']", ""),
            ("['flock', '/run/a', 'bash', '-ec', 'a $HOME']", ""),
            ("['su', 'ada', '-c', 'a $HOME']", ""),
            ("['awk', '$NF', 'file']", ""),
            ("['jq', '--arg', 'A', '1', '$A']", ""),
            ("['rsync', '--rsync-path=$HOME/rsync', 'a', 'host:$HOME/a']", ""),
            ("['a', 'x$', '$1', '$$HOME', 'US$5', '$é', '${', '${é}']", ""),
            ("['a']\nenv = { A = 'pa$WORD', B = '$2b$12$ABC', LD_LIBRARY_PATH = '$ORIGIN/lib' }", ""),
            ("['git', 'pull']\nenv.GIT_SSH_COMMAND = 'ssh -i $HOME/key'", ""),
        ];
        check("[schedule.s]\ncron = '@daily'\ncommand", &rows);
    }

    #[test]
    fn shell_syntax_without_a_shell_is_reported() {
        let rows = [
            ("['tar', 'czf', '/b/$(date +%F).tgz', '/etc']", "schedule.s.command: $(...) has no effect"),
            ("['backup', '>', '/dev/null']", "> has no effect"),
            ("['backup', '>/dev/null', '2>&1']", ">/dev/null has no effect"),
            ("['sudo', 'backup', '&&', 'report']", "&& has no effect"),
            ("['pg_dump shop | gzip']", "| has no effect"),
            ("['ls', '~/data']", "~ has no effect"),
            ("['sh', '-c', 'a $(date) > ~/b && c | d']", ""),
            ("['/opt/My App/run', 'a > b', 'a|b', '>=1.2', ';']", ""),
            ("['make', 'OUT=$(DIR)/a']", ""),
            ("['cut', '-d', '|', '-f1', 'file']", ""),
            ("['watch', 'a', '|', 'b']", ""),
        ];
        check("[schedule.s]\ncron = '@daily'\ncommand", &rows);
    }

    #[test]
    fn remote_commands_are_reported() {
        let rows = [
            ("['ssh', 'db1', 'migrate $HOME']", "schedule.s.command: ssh starts processes outside the task"),
            ("['timeout', '1h', '/usr/bin/ssh', '-i', 'key', 'db1', 'migrate']", "ssh starts"),
            ("['sh', '-c', 'dump | ssh db1 load']", "ssh starts"),
            ("['bash', '-ec', 'for h in a b; do LANG=C ssh $h load; done']", "ssh starts"),
            ("['ssh', 'db1', 'docker', 'run', 'image']", "ssh starts"),
            ("['ssh', '-N', '-L', '1:a:1', 'db1']", ""),
            ("['sudo', 'rsync', '-e', 'ssh -i key', 'a', 'db1:a']", ""),
            ("['sh', '-c', 'systemctl restart ssh cron; echo ssh is up']", ""),
            ("['sh', '-c', 'logger ssh is down']", ""),
            ("['sh', '-c', 'GIT_SSH_COMMAND=\"ssh -i key\" git pull']", ""),
            ("['sudo', 'tar', 'czf', 'a.tgz', '/etc/ssh', '/etc/ssl']", ""),
        ];
        check("[schedule.s]\ncron = '@daily'\ncommand", &rows);
    }

    /// Checks the warning for each value of the key with which `config` ends. An empty text means that there is none.
    fn check(config: &str, rows: &[(&str, &str)]) {
        for (value, expected) in rows {
            let warnings = crate::parse(&format!("{config} = {value}"), 0).unwrap().command_warnings();
            assert_eq!(warnings.len(), usize::from(!expected.is_empty()), "{value}: {warnings:?}");
            assert!(warnings.concat().contains(expected), "{value}: {warnings:?}");
        }
    }
}
