//! Finds placeholders that would become code, or would choose the program or the user.
//!
//! The check knows the syntax of common shells, interpreters and launchers. Any other program is assumed to treat its arguments as
//! data.

use super::programs::{Program, Role, contains};

/// The maximum number of nested launchers that are analyzed. Placeholders in deeper commands are rejected.
const DEPTH_MAX: usize = 16;

/// One argument of a command.
#[derive(Clone, Copy, Debug)]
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
    check_nested(command, 0)
}

fn check_nested(command: &[Argument<'_>], depth: usize) -> Checked {
    let Some((first, arguments)) = command.split_first() else { return Ok(()) };
    if first.is_data {
        return Err((
            first.index,
            format!("{} would choose the program: write the program's name", first.text),
        ));
    }
    let Some(program) = Program::find(first.text) else { return Ok(()) };
    let call = Call { program, name: first.text, depth };
    match program.role {
        _ if depth >= DEPTH_MAX => call.reject_all(arguments),
        Role::Evaluator => call.reject_all(arguments),
        Role::Find => call.check_find(arguments),
        _ if program.subcommands.is_empty() => call.check_arguments(arguments),
        _ => match arguments.iter().position(|argument| contains(program.subcommands, argument.text)) {
            Some(at) => {
                call.reject_all(&arguments[..at]).and_then(|()| call.check_arguments(&arguments[at + 1..]))
            }
            // A placeholder could be the subcommand.
            None => {
                let operand = arguments.iter().find(|argument| !argument.text.starts_with('-'));
                call.reject_all(operand.copied().as_slice())
            }
        },
    }
}

/// One invocation of a known program.
struct Call<'a> {
    program: &'static Program,
    name: &'a str,
    depth: usize,
}

/// The meaning of the arguments that have been read.
#[derive(Default)]
struct Seen<'a> {
    /// The value of a script option.
    script: Option<Argument<'a>>,
    operands: usize,
    has_required_option: bool,
    has_login_name: bool,
    options_ended: bool,
}

impl Call<'_> {
    fn check_arguments(&self, arguments: &[Argument<'_>]) -> Checked {
        let (program, mut rest) = (self.program, arguments);
        let mut seen = Seen { has_required_option: program.required.is_empty(), ..Seen::default() };
        while let Some((argument, tail)) = rest.split_first() {
            let text = argument.text;
            let is_option = text.starts_with('-') || program.role == Role::Shell && text.starts_with('+');
            if seen.options_ended || !is_option {
                if let Some(checked) = self.check_operand(argument, tail, &mut seen) {
                    return if seen.has_required_option { checked } else { self.reject_all(arguments) };
                }
                rest = tail;
                continue;
            }
            rest = tail;
            if text == "--" {
                seen.options_ended = true;
                continue;
            }
            let (options, attached) = program.options(text);
            let has = |list| options.iter().any(|option| contains(list, option));
            if has(program.evaluating) {
                return self.reject_all(rest);
            }
            seen.has_required_option |= has(program.required);
            seen.has_login_name |= has("-l");
            let mut value = attached.map(|text| Argument { text, ..*argument });
            if let (None, Some((next, tail))) = (value, rest.split_first())
                && options.last().is_some_and(|option| program.takes_value(option))
            {
                self.reject_all(&[*next])?;
                (value, rest) = (Some(*next), tail);
            }
            if has(program.script) {
                seen.script = value;
                if program.role == Role::Python {
                    return Ok(());
                }
            }
        }
        Ok(())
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
            Role::Client => true,
            // Without `-l`, a destination such as `root@host` would choose the user.
            Role::Ssh => is_first && seen.has_login_name,
            Role::Launcher(_) => false,
            _ => !is_first || seen.script.is_some(),
        };
        let nested = |program| Some(check_nested(&[&[program], tail].concat(), self.depth + 1));
        match role {
            // Variables, as in `env LANG=C sort`.
            Role::Launcher(_) if operand.text.contains('=') => return None,
            Role::Launcher(count) if seen.operands >= count => return nested(*operand),
            _ if operand.is_data && !accepts_data => return Some(self.reject_all(&[*operand])),
            _ if operand.may_be_option && !seen.options_ended => return Some(self.reject_option(operand)),
            // The arguments after a container's image belong to its entry point.
            Role::Launcher(_) if seen.script.is_some() => return seen.script.and_then(nested),
            Role::Ssh if !is_first => return Some(self.reject_all(tail)),
            Role::Shell | Role::Interpreter | Role::Python if !operand.is_data => return Some(Ok(())),
            _ => {}
        }
        seen.operands += 1;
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
                check_nested(command, self.depth + 1)?;
                // A value of `;` would end the command, and a later value could then be an option of `find`.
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

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns the rejected argument. In `line`, words in braces are placeholders, and `{dash}` can start with a hyphen.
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
        ] {
            assert_eq!(rejected(line), Some("{x}"), "{line}");
        }
        for line in ["sed s/a/b/ {dash}", "perl -e a {dash}", "sudo -- rsync a {dash}", "find . {dash}"] {
            assert_eq!(rejected(line), Some("{dash}"), "{line}");
        }
        assert_eq!(rejected(&format!("{}echo {{x}}", "env ".repeat(100))), Some("{x}"));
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
        ] {
            assert_eq!(rejected(line), None, "{line}");
        }
    }
}
