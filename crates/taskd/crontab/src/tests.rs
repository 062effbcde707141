//! The expected values for `%`, quoting and time fields are the behavior of Debian's cron 3.0pl1-162.

use proto::schedule::{Misfire, Overlap, ScheduleSpec};
use proto::task::{ExecPayload, LostPolicy};

use super::*;
use crate::command::Command;
use crate::line::{Line, Variable};

const NOW_MS: u64 = 1_800_000_000_000;

struct Debian;

impl Machine for Debian {
    fn home(&self, user: &str) -> Option<String> {
        let homes = [("root", "/root"), ("alice", "/home/alice"), ("mail", "/nonexistent")];
        homes.iter().find(|(name, _)| *name == user).map(|(_, home)| (*home).to_owned())
    }

    fn lacks_directory(&self, path: &str) -> bool {
        path == "/nonexistent"
    }

    fn processors(&self) -> usize {
        2
    }
}

fn options() -> Options {
    Options {
        format: None,
        user: None,
        placement: Placement::Node("n1".parse().unwrap()),
        zone: "Europe/Vilnius".to_owned(),
        mail_domain: "localhost".to_owned(),
        now_ms: NOW_MS,
    }
}

fn file(path: &str, text: &str) -> File {
    File { label: path.to_owned(), path: Some(path.into()), text: text.to_owned() }
}

fn import(text: &str) -> Conversion {
    convert(&[file("/etc/cron.d/app", text)], &options(), &Debian).unwrap()
}

/// Returns the schedules as a cluster reads them, in the order of their names.
fn schedules(conversion: &Conversion) -> Vec<(String, ScheduleSpec, ExecPayload)> {
    let schedules = cluster_config::parse(&conversion.text, NOW_MS).unwrap().workload.schedules;
    let read = schedules.into_iter().map(|(name, planned)| {
        let command = serde_json::from_slice(&planned.spec.task.payload).unwrap();
        (name.to_string(), planned.spec, command)
    });
    read.collect()
}

#[test]
fn percent_signs_separate_the_standard_input() {
    for (text, script, stdin) in [
        (r"date +\%F", "date +%F", ""),
        (r"a\%b \\ \x \\% in\%p\\%x\y%%z", r"a%b \ \x \", " in%p\\%x\\y\n\nz\n"),
        ("a %", "a ", ""),
        ("a %b%", "a ", "b\n"),
        (r"a %b\", "a ", "b\\\n"),
        (r"\\\%a %b%\", r"\%a ", "b\n\\"),
        (r"a \", r"a \", ""),
        (r"a %\\\%", "a ", "\\\\%\n"),
    ] {
        let command = Command::parse(text);
        assert_eq!((&*command.script, &*command.stdin), (script, stdin), "{text}");
    }
}

#[test]
fn assignments_are_not_shell_syntax() {
    for (text, value) in [
        ("A=b c  ", "b c"),
        ("\tA = \"  b \" ", "  b"),
        ("A=\"\"", ""),
        ("'A'=b # c", "b # c"),
        ("A=a\"b\"", "a\"b\""),
        ("A=\"'b'\"", "b"),
        ("A==~/$B%", "=~/$B%"),
    ] {
        assert_eq!(
            line::parse(text),
            Line::Variable(Ok(Variable { name: "A", value: Some(value) })),
            "{text}"
        );
    }
    for text in ["A='x' y", "A=\"b", "A=\"a\" # c", "export A=b"] {
        assert!(matches!(line::parse(text), Line::Variable(Err(_))), "{text}");
    }
}

#[test]
fn times_match_the_same_days_as_in_cron() {
    // The first three days with a run after Friday, January 15, 2027.
    for (days, expected) in [
        ("* * 7", "01-17 01-24 01-31"),
        ("* * 6-7", "01-16 01-17 01-23"),
        ("* * 0-sun", "01-17 01-24 01-31"),
        ("* * Mon-FRI/2", "01-18 01-20 01-22"),
        ("20 * mon", "01-18 01-20 01-25"),
        ("*/2 * mon", "01-25 02-01 02-15"),
        ("*,1 * mon", "01-18 01-25 02-01"),
        ("1,* * mon", "01-16 01-17 01-18"),
        ("2,*/15 * mon", "01-16 01-18 01-25"),
        ("01 feb-dec/3 *", "02-01 05-01 08-01"),
        ("*/90 * *", "02-01 03-01 04-01"),
    ] {
        let expression = time::take(&format!("0 0 {days} true")).unwrap().0;
        let ticks = cron::Ticks::parse(&expression, "UTC", NOW_MS).unwrap();
        let next = std::iter::successors(ticks.next_after(NOW_MS), |tick| ticks.next_after(*tick));
        let found: Vec<_> = next.take(3).map(|tick| cron::rfc3339(tick)[5..10].to_owned()).collect();
        assert_eq!(found.join(" "), expected, "{days}");
    }
}

#[test]
fn a_job_gets_the_variables_above_it_and_the_policies_of_cron() {
    let conversion = import(
        "@midnight root a\nSHELL=/bin/bash\nHOME=/srv\nLOGNAME=x\nCRON_TZ=UTC\nA = 'x \"y\"'\n\
         5 4 * * * alice b 'c' \"d\" %in\u{1b}\nA=later\n",
    );
    let [(_, first, a), (_, second, b)] = &schedules(&conversion)[..] else { panic!("{}", conversion.text) };
    let env = |command: &ExecPayload| format!("{:?}", command.env);
    assert_eq!((&*first.cron, &*first.zone, &*second.zone), ("@daily", "Europe/Vilnius", "UTC"));
    assert_eq!((first.misfire, first.overlap), (Misfire::Skip, Overlap::Allow));
    assert_eq!(first.task.on_lost, LostPolicy::Fail);
    assert_eq!(a.argv, ["/bin/sh", "-c", "a"]);
    assert_eq!((a.user.as_deref(), a.cwd.as_deref(), a.umask), (Some("root"), Some("/root"), Some(0o22)));
    assert_eq!(env(a), r#"{"PATH": "/usr/bin:/bin", "SHELL": "/bin/sh"}"#);
    assert_eq!(b.argv, ["/bin/bash", "-c", "b 'c' \"d\" "]);
    assert_eq!((b.cwd.as_deref(), b.stdin.as_deref()), (Some("/srv"), Some("in\u{1b}\n")));
    assert_eq!(
        env(b),
        r#"{"A": "x \"y\"", "CRON_TZ": "UTC", "HOME": "/srv", "PATH": "/usr/bin:/bin", "SHELL": "/bin/bash"}"#
    );
}

#[test]
fn rejected_lines_are_reported_and_kept_as_comments() {
    let long = format!("@daily root {}", "x".repeat(5_000));
    for (text, reason) in [
        ("61 * * * * root a", "invalid minute \"61\""),
        ("5/10 * * * * root a", "such as 5-59/10"),
        ("* * * * sat-sun root a", "write 6-7,0-0"),
        ("* * * * 5#2 root a", "invalid day of the week"),
        ("0 0 31 2 * root a", "never matches"),
        ("* * * * * * root a", "too many time fields"),
        ("*\u{a0}* * * * root a", "ordinary spaces"),
        ("* * *", "missing month"),
        ("@every 5m root a", "unknown time"),
        ("@daily /bin/a b", "the user precedes the command"),
        ("@daily root", "missing command"),
        ("TASKD_ADDR=x", "reserved"),
        ("SHELL=bash", "absolute path"),
        ("CRON_TZ=Mars", "unknown time zone"),
        ("MAILTO=a@b@", "send no mail"),
        (&long, "4096 bytes"),
    ] {
        let conversion = import(&format!("@daily root fine\n{text}\n"));
        let [finding] = &conversion.findings[..] else { panic!("{text}: {:?}", conversion.findings) };
        assert!(finding.is_rejection && finding.line == 2 && finding.message.contains(reason), "{finding}");
        assert!(conversion.text.contains(&format!("# {finding}\n#   {text}\n")), "{}", conversion.text);
        assert_eq!((conversion.imported, schedules(&conversion).len()), (1, 1), "{text}");
    }
    let conversion = import("export DIR=/tmp/x\n@daily root rm -r $DIR/*\n");
    assert_eq!((conversion.jobs, conversion.imported, conversion.findings.len()), (1, 0, 2));
}

#[test]
fn a_part_of_a_command_is_never_imported() {
    for (text, reason) in [
        ("@daily root find /srv -delete \\\n  -mtime +30", "backslash"),
        ("@daily root find /srv -delete \\ \r\n  -mtime +30", "backslash"),
        ("@daily root a \\\n  DRY_RUN=1 b\n@daily root c", "backslash"),
        ("DIR=/srv/\\\ntmp\n@daily root rm -r $DIR", "backslash"),
        ("@daily root rsync --delete /a /b\n  --exclude=data", "next line"),
        ("@daily root cp /a /b\n/backup", "next line"),
        ("@daily root cp /a /b\n10.0.0.1:/backup", "next line"),
        ("@daily root rsync /a /b\n  data/ --exclude=x", "next line"),
        ("-0 3 * * * root a", ""),
        ("@daily root rm -r /srv/My%20Files", "unescaped %"),
        ("@daily root for i in 1 2; do a", "compound"),
        ("@daily root cat >file <<EOF", "compound"),
        ("@daily root a &&", "operator"),
        ("@daily root a | # b", "operator"),
        ("@daily root a 'b", "quotes"),
        ("@daily root a $(date +%F)", "unescaped %"),
        ("@daily root rm -r /srv/cache/%", "unescaped %"),
        ("@daily root check -w 80 %", "unescaped %"),
        ("@daily root rm -r /srv/$(hostname)%20old", "unescaped %"),
        ("@daily root rm -r '/srv/my'%20old", "unescaped %"),
        ("@daily root mail -s 90%full joe", "unescaped %"),
        ("@daily root while true; do touch /tmp/done", "compound command"),
        ("@daily root find /x -printf %p", "unescaped %"),
        ("@daily root find /x -printf %TY", "unescaped %"),
        ("@daily root printf %03d 7", "unescaped %"),
        ("@daily root expr 5 % 2", "unescaped %"),
        ("@daily root cat list | xargs -I % rm %", "unescaped %"),
        ("@daily root cat log >log-%d", "unescaped %"),
        ("@daily root df | mail -s 90%full joe", "unescaped %"),
        ("@daily root mail -s report-%F joe <r", "unescaped %"),
        ("@daily root date +%F >file", "unescaped %"),
        ("@daily root psql -c \"delete from t where a like 'b%'\"", "unescaped %"),
    ] {
        let Conversion { imported, findings, .. } =
            import(&format!("# comment \\\nA=1\n@daily root whole\n{text}\n"));
        assert_eq!((imported, findings[0].line, findings[0].is_rejection), (1, 4, true), "{text}");
        assert!(findings[0].message.contains(reason), "{text}: {findings:?}");
    }
}

#[test]
fn surprising_jobs_are_imported_with_a_warning() {
    for (job, warning) in [
        ("root a >/dev/null 2>&1 && b 'c & d' e\\&f # g & h\n", None),
        ("root a & b & wait\n", None),
        ("root nohup a &\n", Some("background process")),
        ("root a &>/dev/null\n", Some("write >FILE 2>&1")),
        ("root [ -d /run/systemd/system ] || a\n", Some("systemd")),
        ("root mail joe%Hello\n", Some("percent sign")),
        ("root cd /x && cat | a -f%y\n", Some("percent sign")),
        ("root a # keeps 10 % free\n", Some("percent sign")),
        ("root a %input\n", Some("percent sign")),
        ("root a \"$(b \"it's\")\" $'\\'' \"${c:-it's}\" \\( \\| '(' `d` # it's\n", None),
        ("root case $a in b) c;; esac\n", None),
        ("mail a\n", Some("runs in /")),
        ("bob a\n", Some("user bob does not exist")),
        ("root a", Some("no newline")),
    ] {
        let conversion = import(&format!("@daily {job}"));
        assert_eq!((conversion.imported, conversion.findings.len()), (1, warning.iter().len()), "{job}");
        assert!(warning.is_none_or(|warning| conversion.findings[0].message.contains(warning)), "{job}");
    }
}

#[test]
fn the_user_comes_from_the_path_the_options_or_the_content() {
    for (path, format, user, job, expected) in [
        ("/etc/crontab", None, Some("alice"), "bob a", Some("bob")),
        ("/var/spool/cron/crontabs/alice", None, None, "root a", Some("alice")),
        ("/tmp/x", None, None, "root a", Some("root")),
        ("/tmp/x", None, Some("alice"), "mail a", Some("alice")),
        ("/tmp/x", Some(Format::System), None, "bob a", Some("bob")),
        ("/etc/cron.d/x", Some(Format::User), Some("alice"), "a", Some("alice")),
        ("/tmp/x", None, None, "mail -s a", None),
        ("/tmp/x", None, None, "a b", None),
    ] {
        let options = Options { format, user: user.map(str::to_owned), ..options() };
        let converted = convert(&[file(path, &format!("@daily {job}\n"))], &options, &Debian);
        let found = converted.map(|conversion| schedules(&conversion).remove(0).2.user.unwrap());
        assert_eq!(found, expected.map(str::to_owned).ok_or(Error::NoUser(path.into())), "{path}: {job}");
    }
    let backup = convert(&[file("/etc/cron.d/x.dpkg-old", "@daily root a\n")], &options(), &Debian).unwrap();
    assert_eq!((backup.jobs, backup.imported), (1, 0));
}

#[test]
fn names_are_unique_and_survive_edits() {
    let job = "root test -x /opt/Sync_All.sh && nice -n 5 /opt/Sync_All.sh";
    let names = |conversion: &Conversion| {
        schedules(conversion).into_iter().map(|(name, ..)| name).collect::<Vec<_>>()
    };
    let name = names(&import(&format!("@daily {job}\n"))).remove(0);
    assert_eq!(name, "n1-app-sync-all-ec91");
    let edited = file("/etc/cron.d/app", &format!("@daily {job} -v\n\n1 2 * * * {job}\n"));
    let all = names(&convert(&[edited.clone(), edited], &options(), &Debian).unwrap());
    assert!(all.len() == 4 && all.contains(&name) && all.contains(&format!("{name}-n2")), "{all:?}");
}

#[test]
fn placement_applies_to_times_and_to_boots() {
    let convert_on = |placement| {
        let files = [file("/etc/crontab", "@daily root a\n@reboot root b\n")];
        let Conversion { text, imported, .. } =
            convert(&files, &Options { placement, ..options() }, &Debian).unwrap();
        (imported, text.matches("require = [\"node=n1\"]").count(), text.matches("all_nodes = true").count())
    };
    assert_eq!(convert_on(options().placement), (2, 2, 0));
    assert_eq!(convert_on(Placement::EveryNode), (2, 0, 1));
    assert_eq!(convert_on(Placement::AnyNode), (1, 0, 0));
}

#[test]
fn mail_goes_to_the_recipients_in_effect_at_each_job() {
    let conversion =
        import("@daily root a\nMAILTO=root, b@example.org\n@daily root b\nMAILTO=\"\"\n@daily root c\n");
    let routes = cluster_config::parse(&conversion.text, NOW_MS).unwrap().workload.routes;
    let routed: Vec<_> = routes.values().flat_map(|route| route.schedules.clone()).collect();
    assert_eq!(routed, [schedules(&conversion).remove(1).0]);
    assert!(conversion.text.contains("email = [\"root@localhost\", \"b@example.org\"]\n"));
    assert!(conversion.notes[0].contains("without MAILTO (1)"), "{:?}", conversion.notes);
}

#[test]
fn each_imported_job_adds_a_slot() {
    let notes = import("@daily root a\n* * * * * root b\n@reboot root c\n61 * * * * root d\n").notes.concat();
    assert!(notes.contains("node n1 needs node.slots = 5 or more"), "{notes}");
    assert!(!import("# empty\n").notes.concat().contains("slots"));
}

#[test]
fn comments_stay_comments_and_line_endings_do_not_matter() {
    let text = "# Nightly\nA=b\n@daily root a\n";
    assert!(import(text).text.contains("# Nightly\n[schedule."));
    for ending in ["\r\n", "\r"] {
        assert_eq!(import(&text.replace('\n', ending)).text, import(text).text);
    }
    assert!(import("#a\r[quota.x]\u{1b}\u{202e}\n").text.ends_with("#a\\u000D[quota.x]\\u001B\\u202E\n"));
}

#[test]
fn limits_are_enforced() {
    let error = |text: String| convert(&[file("/etc/crontab", &text)], &options(), &Debian).unwrap_err();
    assert_eq!(error("\n".repeat(LINES_MAX + 1)), Error::TooManyLines("/etc/crontab".into()));
    assert_eq!(error(format!("@daily root {}\n", "x".repeat(3_000)).repeat(85)), Error::TooLarge);
}
