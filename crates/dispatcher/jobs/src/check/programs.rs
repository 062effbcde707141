//! The command-line syntax of common programs that run code or other programs from their arguments.
//!
//! Lists of names and options are separated by spaces.

/// The way in which a program uses its arguments.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Role {
    /// Runs the command that follows its options and this many operands.
    Launcher(usize),
    /// A POSIX shell: the first operand is the script or its file, and the values of options are always separate arguments.
    Shell,
    /// Runs the script in an option, or else the first operand. Options end at the first operand.
    Interpreter,
    /// An interpreter whose options also end at the script option.
    Python,
    /// An interpreter that accepts options after its operands.
    Filter,
    /// Takes code only as the value of an option.
    Client,
    /// A client whose second operand is the user.
    Database,
    /// `git`, a client with subcommands.
    Git,
    /// `tar`, a client whose first argument is always a group of options.
    Tar,
    /// Can evaluate any argument.
    Evaluator,
    /// `ssh`, which passes all operands after the destination to a remote shell.
    Ssh,
    /// `find`, with its `-exec` actions.
    Find,
}

impl Role {
    /// Returns true if the values of unknown options are data.
    pub(super) const fn is_client(self) -> bool {
        matches!(self, Self::Client | Self::Database | Self::Git | Self::Tar)
    }
}

/// The syntax of one program, or of several similar ones.
#[derive(Clone, Copy, Debug)]
pub(super) struct Program {
    names: &'static str,
    pub(super) role: Role,
    /// The options whose value must not be a placeholder.
    valued: &'static str,
    /// The options whose value can be a placeholder.
    pub(super) data: &'static str,
    /// The options that never take a separate value.
    pub(super) flags: &'static str,
    /// The options whose value is the script, or a launcher's program.
    pub(super) script: &'static str,
    /// The options, or the subcommands of `git`, that make the program evaluate its remaining arguments.
    pub(super) evaluating: &'static str,
    /// If not empty, the program evaluates its arguments unless it has one of these options.
    pub(super) required: &'static str,
    /// If not empty, the role applies only to the arguments after one of these subcommands.
    pub(super) subcommands: &'static str,
    /// The subcommands that are followed by another subcommand.
    pub(super) groups: &'static str,
}

/// Returns true if `word` is in the list.
pub(super) fn contains(list: &str, word: &str) -> bool {
    list.split_whitespace().any(|known| known == word)
}

impl Program {
    /// Returns the syntax of the program at `path`. A version suffix, as in `python3.12`, is ignored.
    pub(super) fn find(path: &str) -> Option<&'static Self> {
        let name =
            path.rsplit('/').next()?.trim_end_matches(|c: char| c.is_ascii_digit() || ".-".contains(c));
        PROGRAMS.iter().find(|program| contains(program.names, name))
    }

    pub(super) fn takes_value(&self, option: &str) -> bool {
        [self.valued, self.data, self.script].iter().any(|list| contains(list, option))
    }

    /// Returns true if it is known whether the option takes a value.
    pub(super) fn knows(&self, option: &str) -> bool {
        self.takes_value(option) || contains(self.flags, option)
    }

    /// Splits an argument such as `-euo` or `--user=root` into its options, and the value attached to the last one.
    pub(super) fn options<'a>(&self, text: &'a str) -> (Vec<String>, Option<&'a str>) {
        if text.starts_with("--") || self.knows(text) {
            let (name, value) =
                text.split_once('=').map_or((text, None), |(name, value)| (name, Some(value)));
            return (vec![name.to_owned()], value);
        }
        let mut options = Vec::new();
        for (at, letter) in text.char_indices().skip(1) {
            let option = format!("-{letter}");
            let takes_value = self.takes_value(&option);
            options.push(option);
            if takes_value {
                let value = &text[at + letter.len_utf8()..];
                return (options, Some(value).filter(|value| !value.is_empty() && self.role != Role::Shell));
            }
        }
        (options, None)
    }

    const fn script(self, script: &'static str) -> Self {
        Self { script, ..self }
    }

    const fn evaluating(self, evaluating: &'static str) -> Self {
        Self { evaluating, ..self }
    }

    const fn required(self, required: &'static str) -> Self {
        Self { required, ..self }
    }

    const fn subcommands(self, subcommands: &'static str) -> Self {
        Self { subcommands, ..self }
    }

    const fn flags(self, flags: &'static str) -> Self {
        Self { flags, ..self }
    }

    const fn data(self, data: &'static str) -> Self {
        Self { data, ..self }
    }

    const fn groups(self, groups: &'static str) -> Self {
        Self { groups, ..self }
    }
}

const fn program(names: &'static str, role: Role, valued: &'static str) -> Program {
    Program {
        names,
        role,
        valued,
        data: "",
        flags: "",
        script: "",
        evaluating: "",
        required: "",
        subcommands: "",
        groups: "",
    }
}

const fn launcher(names: &'static str, operands: usize, valued: &'static str) -> Program {
    program(names, Role::Launcher(operands), valued)
}

#[rustfmt::skip]
static PROGRAMS: &[Program] = &[
    program("sh bash rbash dash ash zsh ksh mksh yash csh tcsh", Role::Shell, "-o -O --rcfile --init-file")
        .flags("-a -b -c -e -f -h -i -l -m -n -p -r -s -u -v -x -B -C -E -H -P --login --noprofile --norc --posix"),
    program("fish", Role::Interpreter, "-C --init-command").script("-c --command"),
    program("python pypy", Role::Python, "-W -X --check-hash-based-pycs").script("-c -m")
        .flags("-b -B -d -E -I -O -P -q -s -S -u -v"),
    // With `-n`, `-p` and `-a`, Perl opens its operands in a way that runs `command|`.
    program("perl", Role::Interpreter, "-I -M -m").script("-e -E").evaluating("-n -p -a -F").flags("-l -t -T -w -W -X"),
    program("ruby", Role::Interpreter, "-I -r -C -E").script("-e").flags("-v -w"),
    program("node nodejs", Role::Interpreter, "-r -C --require --import --loader --env-file --input-type").script("-e --eval")
        .flags("--enable-source-maps --no-warnings"),
    program("php", Role::Interpreter, "-c -d -z -B -E").script("-r -f -R -F"),
    program("lua luajit Rscript julia", Role::Interpreter, "-l").script("-e").flags("--vanilla"),
    program("tclsh wish expect", Role::Interpreter, "-c -encoding").script("-f"),
    program("java", Role::Python, "-cp -classpath --class-path -p --module-path --add-modules --add-opens -D -X")
        .script("-jar --module").flags("-ea -server --enable-preview"),
    program("pwsh powershell", Role::Python, "").script("-File").required("-File"),
    program("awk gawk mawk nawk", Role::Interpreter, "-v -F -i -l -W --assign --field-separator --include --load")
        .script("-f -e -E --file --source --exec"),
    program("sed", Role::Filter, "-l --line-length").script("-e -f --expression --file")
        .flags("-E -i -n -r -s -u -z --in-place --quiet --regexp-extended"),
    program("psql", Role::Database, "-c -f -v -o -U --command --file --set --variable --output --username")
        .data("-d -h -p --dbname --host --port"),
    program("mysql mariadb", Role::Database, "-e -u --execute --init-command --pager --user")
        .data("-D -h -P -S --database --host --port --socket"),
    program("clickhouse-client", Role::Client, "-q -u --query --queries-file --user"),
    program("rsync", Role::Client, "-e --rsh --rsync-path"),
    program("scp sftp", Role::Client, "-o -S -F"),
    program("tar", Role::Tar, "-I -F --to-command --use-compress-program --checkpoint-action --rsh-command --rmt-command \
        --info-script --new-volume-script"),
    program("git", Role::Git, "-c -x --config --exec --extcmd --upload-pack --receive-pack").data("-C --git-dir --work-tree")
        .flags("-P --no-pager --bare").groups("submodule bisect").evaluating("foreach run config filter-branch for-each-repo"),
    program("su sg eval watch script parallel pdsh clush pssh tmux screen make sqlite duckdb mongo mongosh", Role::Evaluator, ""),
    program("ssh autossh rsh", Role::Ssh, "-B -b -c -D -E -e -F -I -i -J -L -l -m -O -o -P -p -Q -R -S -W -w")
        .flags("-A -a -C -f -g -K -k -N -n -q -T -t -v -X -x -Y"),
    program("find", Role::Find, ""),
    launcher("nohup setsid busybox chronic eatmydata fakeroot command exec tini dumb-init run-parts run-one", 0, "")
        .flags("--fork --wait"),
    launcher("env", 0, "-u -C -a --unset --chdir --argv0").evaluating("-S --split-string").flags("-i -v --ignore-environment"),
    launcher("sudo", 0, "-u -g -h -p -C -D -R -T -U -r -t --user --group --host --prompt --close-from --chdir --chroot \
        --command-timeout --other-user --role --type").evaluating("-s -i --shell --login")
        .flags("-A -b -E -H -k -n -P -S --non-interactive --preserve-env --set-home"),
    launcher("doas pkexec", 0, "-u -C --user").flags("-n"),
    launcher("runuser", 0, "-u -g -G -w --user --group --supp-group --whitelist-environment").required("-u --user"),
    launcher("gosu su-exec setuidgid chroot", 1, "--userspec --groups"),
    launcher("nice", 0, "-n --adjustment"),
    launcher("ionice", 0, "-c -n --class --classdata").flags("-t"),
    launcher("chrt taskset", 1, "-T -P -D").flags("-a -b -c -f -i -o -r --cpu-list"),
    launcher("timeout", 1, "-s -k --signal --kill-after").flags("-v --foreground --preserve-status --verbose"),
    launcher("time", 0, "-f -o --format --output").flags("-a -p -v"),
    launcher("stdbuf", 0, "-i -o -e --input --output --error"),
    launcher("prlimit", 0, ""),
    launcher("numactl", 0, "-i -m -N -C -p --interleave --membind --cpunodebind --physcpubind --preferred"),
    launcher("flock", 1, "-w -E --timeout --wait --conflict-exit-code").evaluating("-c --command")
        .flags("-n -o -s -x -F --close --exclusive --nonblock --shared"),
    launcher("xargs", 0, "-a -d -E -I -L -n -P -s --arg-file --delimiter --max-args --max-procs --max-chars")
        .flags("-r -t -x --no-run-if-empty --null"),
    launcher("sshpass", 0, "-p -f -d -P").flags("-e"),
    launcher("strace ltrace", 0, "-e -o -p -s -u -E -P").flags("-c -f -t -T"),
    launcher("nsenter", 0, "-t -S -G --target --setuid --setgid").flags("-a -i -m -n -p -u -U"),
    launcher("unshare", 0, "-R -w -S -G --root --wd --setuid --setgid --map-user --map-group --propagation")
        .flags("-f -i -m -n -p -r -u -U --fork --mount-proc"),
    launcher("setpriv", 0, "").flags("--clear-groups --keep-groups --init-groups --no-new-privs --nnp --reset-env"),
    launcher("systemd-run", 0, "-u -p -E -M -H --unit --property --setenv --machine --host --uid --gid --slice --nice \
        --description --working-directory").evaluating("-S --shell")
        .flags("-G -P -q -t --collect --pipe --quiet --scope --user --wait"),
    launcher("ip", 1, "").subcommands("exec").groups("netns vrf").flags("-4 -6 -j -o -s -br"),
    launcher("docker docker-compose podman nerdctl", 1, "-e -h -l -m -p -u -v -w")
        .subcommands("run exec create").groups("compose container").script("--entrypoint")
        .flags("-d -i -t -T -P -q --rm --detach --interactive --tty --no-TTY --init --privileged --read-only --quiet \
            --publish-all --no-deps --no-healthcheck --service-ports --build --remove-orphans --replace"),
    launcher("kubectl oc", 1, "-c -n").subcommands("exec run debug")
        .flags("-i -t -q --stdin --tty --quiet --rm --command --attach"),
    launcher("uv poetry pipenv pipx conda micromamba bundle npm pnpm yarn deno bun go", 0,
        "-n -p --name --prefix --python --with --project --directory --env-file").subcommands("run exec eval").groups("tool")
        .flags("-q --quiet --silent --frozen --locked --offline --no-sync --no-dev --no-project --no-capture-output"),
    launcher("npx uvx", 0, "-p --package --from --with --python").evaluating("-c --call").flags("-q -y --quiet --yes"),
];
