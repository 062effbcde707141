//! Finds placeholders that would become code, or would choose the program or the user.
//!
//! The check knows the syntax of common shells, interpreters and launchers. Any other program is assumed to treat its arguments as
//! data. If the syntax of an option is unknown, the command must be safe both if the option takes a value and if it does not.

use std::cell::Cell;
use std::collections::BTreeSet;

use super::programs::{Program, Role, contains};

/// The maximum number of nested launchers that are analyzed. Placeholders in deeper commands are rejected.
const DEPTH_MAX: usize = 16;

/// The average number of times that each argument can be examined. Placeholders in more ambiguous commands are rejected.
const VISITS_PER_ARGUMENT: usize = 64;

/// One argument of a command.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Argument<'a> {
    /// The position in the step's command.
    pub(super) index: usize,
    pub(super) text: &'a str,
    /// True for a placeholder.
    pub(super) is_data: bool,
    /// True for a placeholder whose value can start with `-`.
    pub(super) may_be_option: bool,
}

/// The result of a check. An error has the index of the argument and a message.
type Checked = Result<(), (usize, String)>;

/// Checks that all placeholders of a command remain data.
pub(super) fn check(command: &[Argument<'_>]) -> Checked {
    check_nested(command, 0, &Cell::new(VISITS_PER_ARGUMENT * command.len()))
}

/// Returns true if no known shell, interpreter or launcher in `argv` treats the argument at `position` as
/// code or as a program.
pub fn is_plain_argument(argv: &[String], position: usize) -> bool {
    // The check does not examine values that are attached to an option, which placeholders cannot be.
    let takes_code =
        |text: &String| Program::find(text).is_some_and(|it| !matches!(it.role, Role::Launcher(_)));
    if argv.get(position).is_some_and(|text| text.starts_with('-')) && argv.iter().any(takes_code) {
        return false;
    }
    let arguments = argv.iter().enumerate().map(|(index, text)| Argument {
        index,
        text,
        is_data: index == position,
        may_be_option: false,
    });
    check(&arguments.collect::<Vec<_>>()).is_ok()
}

/// Returns true if the program at `path` is known to run a command from its arguments, as `sudo` and `sh` do.
pub fn runs_commands(path: &str) -> bool {
    Program::find(path).is_some_and(|it| matches!(it.role, Role::Launcher(_) | Role::Shell | Role::Evaluator))
}

fn check_nested(command: &[Argument<'_>], depth: usize, visits: &Cell<usize>) -> Checked {
    let Some((first, arguments)) = command.split_first() else { return Ok(()) };
    if first.is_data {
        return Err((
            first.index,
            format!("{} would choose the program: write the program's name", first.text),
        ));
    }
    let Some(program) = Program::find(first.text) else { return Ok(()) };
    let call = Call { program, name: first.text, depth, visits };
    match program.role {
        _ if depth >= DEPTH_MAX || !call.visit(command.len()) => call.reject_all(arguments),
        Role::Evaluator => call.reject_all(arguments),
        Role::Find => call.check_find(arguments),
        Role::Tar => call.check_tar(arguments),
        Role::Git => call.check_subcommand(arguments).and_then(|()| call.check_arguments(arguments)),
        _ if program.subcommands.is_empty() => call.check_arguments(arguments),
        _ => match arguments.iter().position(|argument| contains(program.subcommands, argument.text)) {
            Some(at) => {
                call.reject_all(&arguments[..at]).and_then(|()| call.check_arguments(&arguments[at + 1..]))
            }
            None => call.check_subcommand(arguments),
        },
    }
}

/// One invocation of a known program.
struct Call<'a> {
    program: &'static Program,
    name: &'a str,
    depth: usize,
    /// The remaining number of visits to arguments, which all invocations in a command share.
    visits: &'a Cell<usize>,
}

/// The meaning of the arguments that have been read.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
struct Seen<'a> {
    /// The value of a script option.
    script: Option<Argument<'a>>,
    operands: usize,
    has_required_option: bool,
    has_login_name: bool,
    options_ended: bool,
}

/// One possible interpretation of a program's arguments, up to a position.
#[derive(Clone, Copy)]
struct Reading<'a> {
    /// The arguments that have yet to be read.
    rest: &'a [Argument<'a>],
    seen: Seen<'a>,
    /// The latest unknown option that is assumed to take a value.
    assumed: Option<&'a str>,
}

impl Call<'_> {
    /// Counts visits to arguments. Returns false if the limit is exceeded.
    fn visit(&self, count: usize) -> bool {
        let left = self.visits.get().checked_sub(count);
        self.visits.set(left.unwrap_or(0));
        left.is_some()
    }

    /// Checks every interpretation of the arguments. Those that reach the same position in the same state are continued only
    /// once.
    fn check_arguments(&self, arguments: &[Argument<'_>]) -> Checked {
        let seen = Seen { has_required_option: self.program.required.is_empty(), ..Seen::default() };
        let mut pending = vec![Reading { rest: arguments, seen, assumed: None }];
        let mut visited = BTreeSet::new();
        while let Some(reading) = pending.pop() {
            if !visited.insert((reading.rest.len(), reading.seen)) {
                continue;
            }
            if !self.visit(1) {
                return self.reject_all(arguments);
            }
            self.advance(arguments, reading, &mut pending).map_err(|(index, message)| match reading.assumed {
                Some(option) => (
                    index,
                    format!("{message} (assuming that {option} takes a value; if it does not, put \"--\" after it)"),
                ),
                None => (index, message),
            })?;
        }
        Ok(())
    }

    /// Reads one of `arguments`, and adds the interpretations that can follow to `pending`.
    fn advance<'a>(
        &self,
        arguments: &[Argument<'a>],
        Reading { rest, mut seen, assumed }: Reading<'a>,
        pending: &mut Vec<Reading<'a>>,
    ) -> Checked {
        let Some((argument, rest)) = rest.split_first() else { return Ok(()) };
        let (program, text) = (self.program, argument.text);
        let is_option = text.starts_with('-') || program.role == Role::Shell && text.starts_with('+');
        if seen.options_ended || !is_option {
            if let Some(checked) = self.check_operand(argument, rest, &mut seen) {
                return if seen.has_required_option { checked } else { self.reject_all(arguments) };
            }
        } else if text == "--" {
            seen.options_ended = true;
        } else {
            return self.check_option(argument, Reading { rest, seen, assumed }, pending);
        }
        pending.push(Reading { rest, seen, assumed });
        Ok(())
    }

    /// Checks an option, and adds the possible interpretations with and without a separate value to `pending`.
    fn check_option<'a>(
        &self,
        argument: &Argument<'a>,
        Reading { rest, mut seen, assumed }: Reading<'a>,
        pending: &mut Vec<Reading<'a>>,
    ) -> Checked {
        let (program, text) = (self.program, argument.text);
        let (options, attached) = program.options(text);
        let has = |list| options.iter().any(|option| contains(list, option));
        if has(program.evaluating) {
            return self.reject_all(rest);
        }
        seen.has_required_option |= has(program.required);
        seen.has_login_name |= has("-l");
        let mut proceed = |value, rest, assumed| {
            if !has(program.script) {
                pending.push(Reading { rest, seen, assumed });
            } else if program.role != Role::Python {
                pending.push(Reading { rest, seen: Seen { script: value, ..seen }, assumed });
            }
        };
        if let (None, Some(last), Some((next, tail))) = (attached, options.last(), rest.split_first()) {
            if program.takes_value(last) {
                if !contains(program.data, last) {
                    self.reject_all(&[*next])?;
                }
                proceed(Some(*next), tail, assumed);
                // In a group such as `-ab`, an unknown `-a` could take the value `b`.
                if options.iter().all(|option| program.knows(option)) {
                    return Ok(());
                }
            } else if !program.knows(last) && may_have_separate_value(text) && !next.text.starts_with('-') {
                // Only the known options of a client take code.
                if !program.role.is_client() {
                    self.reject_all(&[*next])?;
                }
                proceed(Some(*next), tail, Some(text));
            }
        }
        proceed(attached.map(|text| Argument { text, ..*argument }), rest, assumed);
        Ok(())
    }

    /// Rejects a placeholder that could be the subcommand.
    fn check_subcommand(&self, arguments: &[Argument<'_>]) -> Checked {
        let (program, mut previous) = (self.program, "");
        for argument @ Argument { index, text, is_data, .. } in arguments {
            if *is_data && !contains(program.data, previous) {
                let name = self.name;
                return Err((
                    *index,
                    format!(
                        "{text} could choose the program that {name} runs: write the subcommand before it"
                    ),
                ));
            }
            let may_be_value =
                previous.starts_with('-') && !previous.contains('=') && !contains(program.flags, previous);
            if !(may_be_value || text.starts_with('-') || contains(program.groups, text)) {
                break;
            }
            previous = argument.text;
        }
        Ok(())
    }

    /// Checks `tar`, whose first argument can be a group of options without a hyphen. Their values follow in the same order.
    fn check_tar(&self, arguments: &[Argument<'_>]) -> Checked {
        match arguments.first() {
            Some(first)
                if first.is_data || !first.text.starts_with('-') && first.text.contains(['I', 'F']) =>
            {
                self.reject_all(arguments)
            }
            _ => self.check_arguments(arguments),
        }
    }

    /// Checks an argument that is not an option. Returns the result for all remaining arguments, or `None` to continue.
    fn check_operand<'a>(
        &self,
        operand: &Argument<'a>,
        tail: &[Argument<'a>],
        seen: &mut Seen<'a>,
    ) -> Option<Checked> {
        let role = self.program.role;
        let is_first = seen.operands == 0;
        let accepts_data = match role {
            Role::Client | Role::Git | Role::Tar => true,
            Role::Database => is_first,
            // Without `-l`, a destination such as `root@host` would choose the user.
            Role::Ssh => is_first && seen.has_login_name,
            Role::Launcher(_) => false,
            _ => !is_first || seen.script.is_some(),
        };
        let nested = |program| Some(check_nested(&[&[program], tail].concat(), self.depth + 1, self.visits));
        match role {
            // Variables, as in `env LANG=C sort`.
            Role::Launcher(_) if operand.text.contains('=') => return None,
            Role::Launcher(count) if seen.operands >= count => return nested(*operand),
            _ if operand.is_data && !accepts_data => return Some(self.reject_all(&[*operand])),
            _ if operand.may_be_option && !seen.options_ended => return Some(self.reject_option(operand)),
            // The arguments after a container's image belong to its entry point.
            Role::Launcher(_) if seen.script.is_some() => return seen.script.and_then(nested),
            Role::Git if contains(self.program.evaluating, operand.text) => {
                return Some(self.reject_all(tail));
            }
            Role::Ssh if !is_first => return Some(self.reject_all(tail)),
            Role::Shell | Role::Interpreter | Role::Python if !operand.is_data => return Some(Ok(())),
            _ => {}
        }
        // Only launchers count beyond the first operand. Equal states keep the number of interpretations small.
        seen.operands = if matches!(role, Role::Launcher(_)) { seen.operands + 1 } else { 1 };
        None
    }

    fn check_find(&self, mut arguments: &[Argument<'_>]) -> Checked {
        while let Some((argument, tail)) = arguments.split_first() {
            arguments = tail;
            if argument.may_be_option {
                return self.reject_option(argument);
            }
            if contains("-exec -execdir -ok -okdir", argument.text) {
                let end = tail.iter().position(|argument| contains("; +", argument.text));
                let command;
                (command, arguments) = tail.split_at(end.unwrap_or(tail.len()));
                check_nested(command, self.depth + 1, self.visits)?;
                // A value of `;` would terminate the command, and a later value could then be an option of `find`.
                if let Some(option) = command.iter().find(|argument| argument.may_be_option) {
                    return self.reject_option(option);
                }
            }
        }
        Ok(())
    }

    /// Rejects the first placeholder among `arguments`.
    fn reject_all(&self, arguments: &[Argument<'_>]) -> Checked {
        let Some(Argument { index, text, .. }) = arguments.iter().find(|argument| argument.is_data) else {
            return Ok(());
        };
        let name = self.name;
        let message = match self.program.role {
            Role::Launcher(_) => format!(
                "{text} could choose the program, the user or the code that {name} runs: use placeholders \
                 only in the arguments of a program that {name} runs directly"
            ),
            Role::Ssh => format!(
                "{text} could choose the user or the code that {name} runs: only the destination can be a \
                 placeholder, after -l USER"
            ),
            role if role.is_client() => {
                format!("{text} could choose the user or become code for {name}: write a fixed value")
            }
            _ => format!(
                "{text} could become code for {name}: pass it as an argument after a literal script, as in \
                 [\"sh\", \"-c\", 'echo \"$1\"', \"sh\", \"{text}\"]"
            ),
        };
        Err((*index, message))
    }

    fn reject_option(&self, Argument { index, text, .. }: &Argument<'_>) -> Checked {
        let name = self.name;
        let hint = match self.program.role {
            Role::Find => "remove allow_dash or the preceding \"--\"".to_owned(),
            _ => format!("end the options of {name} with \"--\" before it"),
        };
        Err((*index, format!("{text} can start with \"-\", so it could be an option that runs code: {hint}")))
    }
}

/// Returns false if the option evidently includes its value, as in `--user=root`, `-i.bak` or `-j4`.
fn may_have_separate_value(option: &str) -> bool {
    option.starts_with("--")
        || option.ends_with(|c: char| c.is_ascii_alphabetic())
            && option.chars().skip(1).all(|c| c.is_ascii_alphanumeric() || c == '-')
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rejected argument. In `line`, arguments in braces are placeholders, and `{dash}` can start with a hyphen.
    fn rejected(line: &str) -> Option<&str> {
        let words: Vec<_> = line.split(' ').collect();
        let arguments = words.iter().enumerate().map(|(index, &text)| Argument {
            index,
            text,
            is_data: text.starts_with('{') && text != "{}",
            may_be_option: text == "{dash}",
        });
        check(&arguments.collect::<Vec<_>>()).err().map(|(index, _)| words[index])
    }

    #[test]
    fn placeholders_cannot_become_code_a_program_or_a_user() {
        for line in [
            "{x} a",
            "sh {x}",
            "/bin/sh -c {x}",
            "bash -ec {x}",
            "bash -euo pipefail +O extglob -c -- {x}",
            "bash -oc pipefail {x}",
            "python3.12 -u -W ignore -c {x}",
            "python3 -m {x}",
            "python3 -X dev {x}",
            "perl -e a -e {x}",
            "perl -Mstrict -ne a {x}",
            "node -p {x}",
            "java -cp lib -jar {x}",
            "pwsh -Command echo {x}",
            "awk -F : {x} file",
            "sed -i {x} file",
            "sed s/a/b/ file -e {x}",
            "psql db -Atc {x}",
            "mysql --execute {x}",
            "sqlite3 db {x}",
            "env A=b {x}",
            "env -u A sh -c {x}",
            "env -S sh -c {x}",
            "sudo -u {x} id",
            "sudo -iu ada echo {x}",
            "su ada -c {x}",
            "runuser ada -c {x}",
            "runuser -u ada -- {x}",
            "timeout -s KILL 5 {x}",
            "flock /lock -c {x}",
            "xargs -n 1 {x}",
            "nice -n 5 sudo -u ada timeout 5 env A=b flock -w 1 /lock bash -lc {x}",
            "ssh host ls {x}",
            "ssh {x} uptime",
            "ssh -l ada -o {x} host",
            "ssh -l ada {ok} -- {x}",
            "find {ok} -exec {x} ;",
            "find . -exec rm {} + -execdir sh -c {x} ;",
            "docker {x} image",
            "docker run --rm -v a:b {x}",
            "docker run -it -u {x} image",
            "docker run --rm image {x}",
            "docker compose exec -T db psql -c {x}",
            "docker run --entrypoint=sh image -c {x}",
            "docker run --entrypoint psql image -A -c {x}",
            "bun -e {x}",
            "kubectl -n a exec pod -c main -- sh -c {x}",
            "uv run --with a python -c {x}",
            "uv run --group dev python -c {x}",
            "uv run --extra dev {x}",
            "uv run --a --b c --d --e f sh -c {x}",
            "systemd-run --on-active 5m {x}",
            "node --inspect-port 9 -e {x}",
            "zsh --emulate sh -c {x}",
            "java --add-exports a {x}",
            "strace -Xe sh -c {x}",
            "docker run --sig-proxy image ssh host {x}",
            "docker --context a {x}",
            "docker compose -f a.yml {x}",
            "npm --prefix /a {x}",
            "git {x}",
            "git -C dir {x}",
            "git submodule {x}",
            "git submodule foreach {x}",
            "git bisect run {x}",
            "git rebase -x {x}",
            "tar {x} a.tar",
            "tar xfI a.tar {x}",
            "mongosh db {x}",
            "psql -U {x}",
            "psql db {x}",
            "mysql -u {x}",
        ] {
            assert_eq!(rejected(line), Some("{x}"), "{line}");
        }
        for line in ["sed s/a/b/ {dash}", "perl -e a {dash}", "sudo -- rsync a {dash}", "find . {dash}"] {
            assert_eq!(rejected(line), Some("{dash}"), "{line}");
        }
        assert_eq!(rejected(&format!("{}echo {{x}}", "env ".repeat(100))), Some("{x}"));
    }

    #[test]
    fn ambiguous_options_have_a_bounded_cost() {
        let options = "--unknown a=b ".repeat(1000);
        assert_eq!(rejected(&format!("env {options}-- copy {{x}}")), None);
        assert_eq!(rejected(&format!("env {options}-- sh -c {{x}}")), Some("{x}"));
        // Each `env` is either a value or a nested launcher.
        assert_eq!(rejected(&format!("env {}copy {{x}}", "--unknown env ".repeat(15))), Some("{x}"));
    }

    #[test]
    fn placeholders_can_be_data_for_any_program() {
        for line in [
            "copy -c {x} {dash}",
            "sh -c script sh {x} {dash}",
            "bash -euo pipefail script.sh -c {x}",
            "python3 -c script {dash}",
            "python3 -m tool -c {x}",
            "perl -e script -- {dash}",
            "pwsh -NoProfile -File a.ps1 {x}",
            "awk -F: script {x}",
            "sed -i s/a/b/ {x} -- {dash}",
            "psql -d {x} -c script",
            "tar -czf {x} -C {x} .",
            "env A=b sudo -u ada nice -n5 timeout 5 copy {x}",
            "runuser -u ada -- copy {x}",
            "ssh -l ada {x} uptime",
            "find {x} -name {x} -exec cp {} {x} ;",
            "docker pull {x}",
            "docker run --rm -e A image copy {x}",
            "docker run --entrypoint copy image --to {x}",
            "kubectl exec pod -- copy {x}",
            "kubectl -n a get {x}",
            "docker --context a pull {x}",
            "docker run -p80:80 -v a:b image copy {x}",
            "sh -ec script {x}",
            "python3 -u script.py {x}",
            "java -Xmx1g -jar a.jar --to {x}",
            "sed -i.bak s/a/b/ {x}",
            "sudo -n flock -n /lock copy {x}",
            "uv run --group dev copy {x}",
            "uv run --group=dev --frozen copy {x}",
            "uv run --unknown -- copy {x}",
            "rsync -a {x} --exclude {x} -v -- {dash}",
            "git -C {x} checkout {x}",
            "tar czf {x} {x}",
            "psql -h host -U ada {x}",
        ] {
            assert_eq!(rejected(line), None, "{line}");
        }
    }
}
