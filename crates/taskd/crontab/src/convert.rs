//! Converts the lines of crontabs in order, and collects the findings.

use std::collections::{BTreeMap, BTreeSet};

use cluster_config::TEXT_BYTES_MAX;
use cron::Ticks;
use proto::schedule::ScheduleSpec;

use crate::command::Command;
use crate::format::{self, Source};
use crate::line::{self, Job, Line, Variable};
use crate::mail::Mail;
use crate::name::{self, Names};
use crate::section::{Section, comment};
use crate::time::{self, REBOOT};
use crate::{Conversion, Error, File, Finding, LINES_MAX, Machine, Options, Placement, incomplete};

const SHELL: &str = "/bin/sh";
const PATH: &str = "/usr/bin:/bin";

/// The length of the longest command that Debian's cron accepts, in bytes.
const COMMAND_BYTES_MAX: usize = 998;

/// The maximum length of a finding, in bytes. Findings quote text of any length.
const MESSAGE_BYTES_MAX: usize = 500;

/// How long a run may wait for its node or a slot. Without a limit, a node that returns from an outage would start all the runs
/// that cron would have missed.
const QUEUE_TIMEOUT: &str = "10m";

/// The arguments that precede the shell if the home directory is known only on the node.
const ENTER_HOME: [&str; 4] = [SHELL, "-c", "cd 2>/dev/null; unset OLDPWD; exec \"$@\"", "sh"];

/// Converts crontabs to cluster configuration.
///
/// # Errors
/// Fails if an option is invalid, the user of a file's jobs is unknown, or a limit is exceeded. Problems with single lines are
/// [findings](Conversion::findings) instead.
pub fn convert(files: &[File], options: &Options, machine: &dyn Machine) -> Result<Conversion, Error> {
    check_zone(&options.zone, options.now_ms).map_err(Error::Zone)?;
    let mut converter = Converter {
        options,
        machine,
        result: Conversion::default(),
        names: Names::default(),
        users: BTreeSet::new(),
        without_mailto: 0,
        has_mail: false,
    };
    for file in files {
        converter.file(file)?;
    }
    converter.finish()
}

struct Converter<'a> {
    options: &'a Options,
    machine: &'a dyn Machine,
    result: Conversion,
    names: Names,
    /// The users of the imported jobs.
    users: BTreeSet<String>,
    /// The number of imported jobs for which `MAILTO` is not set.
    without_mailto: usize,
    has_mail: bool,
}

/// The state of one file at the current line.
struct Scope<'a> {
    label: &'a str,
    source: Source<'a>,
    line: usize,
    variables: BTreeMap<&'a str, &'a str>,
    /// The line of the first assignment that was not imported. Later jobs could do harm without the variable.
    rejected_variable: Option<usize>,
    /// The current mail settings, if they are valid.
    mail: Option<Mail>,
    /// The names of the schedules for each mail setting.
    targets: BTreeMap<Mail, Vec<String>>,
    /// The warnings about the current line.
    warnings: Vec<String>,
}

impl Scope<'_> {
    fn finding(&self, is_rejection: bool, message: &str) -> Finding {
        let message = text::excerpt(message, MESSAGE_BYTES_MAX);
        Finding { file: self.label.to_owned(), line: self.line, is_rejection, message }
    }
}

impl<'a> Converter<'a> {
    fn file(&mut self, file: &'a File) -> Result<(), Error> {
        if line::split(&file.text).count() > LINES_MAX {
            return Err(Error::TooManyLines(file.label.clone()));
        }
        let mut scope = Scope {
            label: &file.label,
            source: format::detect(file, self.options, self.machine)?,
            line: 0,
            variables: BTreeMap::from([("SHELL", SHELL), ("PATH", PATH)]),
            rejected_variable: None,
            mail: None,
            targets: BTreeMap::new(),
            warnings: Vec::new(),
        };
        self.blank_line();
        self.result.text.push_str(&comment(&format!(" Imported from {}", file.label)));
        self.blank_line();
        let jobs_before = self.result.jobs;
        let (mut previous, mut following) = ("", line::split(&file.text).skip(1));
        for text in line::split(&file.text) {
            scope.line += 1;
            let parsed = incomplete::parse_between(previous, text, following.next().unwrap_or_default());
            self.line(&mut scope, text, parsed);
            previous = text;
            if self.result.text.len() > TEXT_BYTES_MAX {
                return Err(Error::TooLarge);
            }
        }
        let last = line::split(&file.text).last().map(line::parse);
        if !file.text.ends_with(['\n', '\r']) && matches!(last, Some(Line::Job(_) | Line::Variable(_))) {
            let message = "the last line has no newline, so Debian's cron ignores the whole file";
            self.result.findings.push(scope.finding(false, message));
        }
        if self.result.jobs == jobs_before {
            self.result.notes.push(format!("{} contains no jobs", file.label));
        } else if scope.source.is_guess {
            self.result.notes.push(format!(
                "{} was read as a system crontab because each job starts with a user name; otherwise pass --user NAME",
                file.label
            ));
        }
        for (mail, schedules) in &scope.targets {
            let parts = [self.node(), scope.source.stem, "mail"];
            let name = self.names.assign(&parts, &[&mail.to.join(","), &mail.from]);
            self.blank_line();
            self.result.text.push_str(&mail.section(&name, schedules).into_text());
            self.has_mail = true;
        }
        Ok(())
    }

    fn line(&mut self, scope: &mut Scope<'a>, text: &str, parsed: Line<'a>) {
        let converted = match parsed {
            Line::Blank => return self.blank_line(),
            Line::Comment(text) => return self.result.text.push_str(&comment(text)),
            Line::Variable(variable) => self.variable(scope, variable).map(|()| None),
            Line::Job(job) => {
                self.result.jobs += 1;
                job.and_then(|job| self.job(scope, &job)).map(Some)
            }
        };
        let warnings = std::mem::take(&mut scope.warnings);
        match converted {
            Ok(section) => {
                for warning in warnings {
                    self.report(scope.finding(false, &warning));
                }
                if let Some(section) = section {
                    self.result.text.push_str(&section);
                    self.blank_line();
                }
            }
            Err(message) => {
                self.report(scope.finding(true, &message));
                self.result.text.push_str(&comment(&format!("   {text}")));
                self.blank_line();
            }
        }
    }

    fn variable(&self, scope: &mut Scope<'a>, variable: Result<Variable<'a>, String>) -> Result<(), String> {
        let Options { mail_domain, now_ms, .. } = self.options;
        let checked = variable.and_then(|variable| check_variable(&variable, *now_ms).map(|()| variable));
        let Variable { name, value } = checked.inspect_err(|_| {
            scope.rejected_variable.get_or_insert(scope.line);
        })?;
        if value.is_none() {
            let warning =
                format!("Debian's cron ignores the whole file because of this line; imported as {name}=\"\"");
            scope.warnings.push(warning);
        }
        let warning = match name {
            "LOGNAME" => Some("LOGNAME cannot be changed; the assignment is ignored, as it is by cron"),
            "CRON_TZ" => Some(
                "the following schedules use this time zone, although Debian's cron ignores CRON_TZ and uses that \
                 of the machine",
            ),
            "RANDOM_DELAY" => {
                Some("RANDOM_DELAY delays nothing, as in Debian's cron; set jitter in the schedules")
            }
            _ => None,
        };
        scope.warnings.extend(warning.map(str::to_owned));
        if name != "LOGNAME" {
            scope.variables.insert(name, value.unwrap_or_default());
        }
        if let ("MAILTO" | "MAILFROM", Some(to)) = (name, scope.variables.get("MAILTO")) {
            scope.mail = Mail::new(to, scope.variables.get("MAILFROM").copied(), mail_domain);
            if let Some(Err(error)) = scope.mail.as_ref().map(|mail| mail.check(*now_ms)) {
                scope.mail = None;
                return Err(format!("the following jobs send no mail: {error}"));
            }
        }
        Ok(())
    }

    /// Returns the section for a job, or the reason why it cannot be imported.
    fn job(&mut self, scope: &mut Scope<'a>, job: &Job<'a>) -> Result<String, String> {
        if scope.source.is_skipped {
            return Err(
                "cron skips this file because its name has characters other than letters, digits, - and _; \
                        pass --format system to import it"
                    .to_owned(),
            );
        }
        if let Some(line) = scope.rejected_variable {
            return Err(format!("the job depends on the assignment in line {line}"));
        }
        let (user, text) = user_and_command(scope, job.rest)?;
        let command = Command::parse(text);
        let variable_bytes: usize =
            scope.variables.iter().map(|(name, value)| name.len() + value.len()).sum();
        if variable_bytes + text.len() > ScheduleSpec::PAYLOAD_BYTES_MAX {
            return Err(format!(
                "the command and its variables exceed the limit of {} bytes for a schedule; move them to a script",
                ScheduleSpec::PAYLOAD_BYTES_MAX
            ));
        }
        let shell = scope.variables.get("SHELL").copied().unwrap_or(SHELL);
        incomplete::check(&command, shell)?;
        scope.warnings.extend(command.warnings(shell).into_iter().map(str::to_owned));
        let parts = [self.node(), scope.source.stem, &name::program(&command.script)];
        let name = self.names.assign(&parts, &[user, text.trim_end()]);

        let mut section = Section::new("schedule", &name);
        section.text("cron", &job.cron);
        if job.cron != REBOOT {
            section.text("tz", scope.variables.get("CRON_TZ").copied().unwrap_or(&self.options.zone));
        }
        let directory = self.directory(scope, user);
        let prefix = if directory.is_some() { &[][..] } else { &ENTER_HOME };
        section.list("command", &[prefix, &[shell, "-c", &command.script]].concat());
        if !command.stdin.is_empty() {
            section.text("stdin", &command.stdin);
        }
        section.text("user", user);
        section.text("cwd", directory.as_deref().unwrap_or("/"));
        section.table("env", scope.variables.iter().map(|(name, value)| (*name, *value)));
        section.text("umask", "022");
        section.text("pid_namespace", "never");
        self.place(&mut section, job.cron == REBOOT)?;
        let section = section.check(self.options.now_ms)?;

        self.result.imported += 1;
        self.users.insert(user.to_owned());
        self.without_mailto += usize::from(!scope.variables.contains_key("MAILTO"));
        if let Some(mail) = &scope.mail {
            scope.targets.entry(mail.clone()).or_default().push(name);
        }
        Ok(section)
    }

    /// Returns a job's working directory, or `None` if its user does not exist on this machine.
    fn directory(&self, scope: &mut Scope<'_>, user: &str) -> Option<String> {
        let own = self.machine.home(user);
        if own.is_none() {
            scope.warnings.push(format!(
                "user {user} does not exist on this machine; create the user on the nodes that run the job"
            ));
        }
        let home = scope.variables.get("HOME").map(|home| (*home).to_owned()).or(own)?;
        if home.starts_with('/') && !self.machine.lacks_directory(&home) {
            return Some(home);
        }
        scope.warnings.push(format!("the home directory {home:?} does not exist, so the job runs in /"));
        Some("/".to_owned())
    }

    /// Adds the keys that determine where a run starts, and that prevent late and repeated runs.
    fn place(&self, section: &mut Section, is_reboot: bool) -> Result<(), String> {
        match (&self.options.placement, is_reboot) {
            (Placement::Node(node), _) => section.list("require", &[format!("node={node}")]),
            (Placement::EveryNode, false) => section.raw("all_nodes", "true"),
            (Placement::AnyNode, true) => {
                return Err(
                    "@reboot runs on the machine that has booted; use --on this-node or --on every-node"
                        .to_owned(),
                );
            }
            // `@reboot` runs on every matching node anyway.
            (Placement::EveryNode, true) | (Placement::AnyNode, false) => {}
        }
        section.text("on_lost", "fail");
        if !is_reboot {
            section.text("misfire", "skip");
            section.text("queue_timeout", QUEUE_TIMEOUT);
        }
        Ok(())
    }

    /// Returns the node's part of a name, which distinguishes the imports of different machines.
    fn node(&self) -> &'a str {
        match &self.options.placement {
            Placement::Node(node) => node.as_str(),
            Placement::EveryNode | Placement::AnyNode => "",
        }
    }

    fn report(&mut self, finding: Finding) {
        self.result.text.push_str(&comment(&format!(" {finding}")));
        self.result.findings.push(finding);
    }

    fn blank_line(&mut self) {
        let text = &mut self.result.text;
        if !text.is_empty() && !text.ends_with("\n\n") {
            text.push('\n');
        }
    }

    fn finish(self) -> Result<Conversion, Error> {
        let Self { mut result, options, machine, users, without_mailto, has_mail, .. } = self;
        if result.text.ends_with("\n\n") {
            result.text.pop();
        }
        if result.text.len() > TEXT_BYTES_MAX {
            return Err(Error::TooLarge);
        }
        cluster_config::parse(&result.text, options.now_ms)
            .map_err(|errors| Error::Invalid(errors.to_string()))?;
        if without_mailto > 0 {
            result.notes.push(format!(
                "jobs without MAILTO ({without_mailto}) send no mail, whereas cron mails their output to their \
                 user; read it with taskd task logs, or add a [notify.NAME] section"
            ));
        }
        if has_mail {
            let note =
                "the leader sends mail through localhost:25; run a mail server on every node, or change smtp";
            result.notes.push(note.to_owned());
        }
        if !users.is_empty() {
            let nodes = match &options.placement {
                Placement::Node(node) => format!("node {node}"),
                Placement::EveryNode | Placement::AnyNode => "each node".to_owned(),
            };
            // A crontab does not say how long its jobs take, so any of them may run at the same time.
            let processors = machine.processors();
            result.notes.push(format!(
                "{nodes} needs node.slots = {} or more, so that no job waits for another: {} for the jobs, \
                 and the default of {processors} for other tasks and for runs that overlap",
                result.imported + processors,
                result.imported
            ));
            result.notes.push(format!(
                "{nodes} must run as root, with these settings in the [exec] section of its configuration: \
                 allow = true, users = {:?}, supplementary_groups = true, machine_processes = true",
                Vec::from_iter(users)
            ));
        }
        Ok(result)
    }
}

/// Splits the text after the time fields.
fn user_and_command<'t>(scope: &mut Scope<'t>, rest: &'t str) -> Result<(&'t str, &'t str), String> {
    let (user, command) = scope.source.owner.map_or_else(|| time::word(rest), |owner| (owner, rest));
    if rest.starts_with('*') {
        return Err("too many time fields: cron accepts five".to_owned());
    }
    if !rest.is_empty() && !line::is_user_name(user) {
        return Err(format!("invalid user {user:?}: in a system crontab, the user precedes the command"));
    }
    if command.trim().is_empty() {
        return Err("missing command".to_owned());
    }
    if scope.source.owner.is_some() && time::word(command).0 == "root" {
        let warning = "the command starts with a user name; pass --format system if this is a system crontab";
        scope.warnings.push(warning.to_owned());
    }
    if command.len() > COMMAND_BYTES_MAX {
        scope.warnings.push(format!(
            "Debian's cron ignores the whole file because this command is longer than {COMMAND_BYTES_MAX} bytes"
        ));
    }
    Ok((user, command))
}

fn check_variable(variable: &Variable<'_>, now_ms: u64) -> Result<(), String> {
    match (variable.name, variable.value.unwrap_or_default()) {
        (name, _) if name.is_empty() || name.contains('=') => Err(format!("invalid variable name {name:?}")),
        (name, _) if name.starts_with("TASKD_") => {
            Err(format!("names that start with TASKD_ are reserved; set {name} in the command instead"))
        }
        ("SHELL", shell) if !shell.starts_with('/') => Err(format!(
            "invalid SHELL {shell:?}: expected an absolute path, because cron does not search PATH"
        )),
        ("CRON_TZ", zone) => check_zone(zone, now_ms),
        _ => Ok(()),
    }
}

fn check_zone(zone: &str, now_ms: u64) -> Result<(), String> {
    Ticks::parse("@daily", zone, now_ms).map(drop).map_err(|error| error.to_string())
}
