mod reference;

use std::collections::BTreeSet;
use std::path::{Path, PathBuf};
use std::time::Duration;

use client::net::parse_address;
use figment::Jail;

use crate::*;

const EXAMPLE: &str = concat!(env!("CARGO_MANIFEST_DIR"), "/../../../etc/taskd.toml");

fn flags(id: &str, coordination: &str) -> Flags {
    Flags { node_id: Some(id.to_owned()), coordination: Some(coordination.to_owned()), ..Flags::default() }
}

fn defaults() -> Config {
    daemon(Config::new("n1".parse().unwrap(), "zk:2181"))
}

/// Applies the two defaults in which the daemon differs from a node that an application embeds.
fn daemon(mut config: Config) -> Config {
    assert_eq!(config.vip, Vip::new(VipBackend::Off), "a library changes no addresses unless it is told to");
    config.vip.backend = VipBackend::Auto;
    assert_eq!(config.node.socket, Some(PathBuf::new()), "nor does it open a socket");
    config.node.socket = None;
    config
}

/// Loads a configuration while no other test in this process has modified the environment.
fn load_alone(file: Option<&Path>, flags: &Flags) -> Result<Config, ConfigError> {
    load_alone_for(file, flags, None)
}

#[expect(clippy::result_large_err, reason = "figment's test jail asks for its error type")]
fn load_alone_for(
    file: Option<&Path>,
    flags: &Flags,
    exec_user: Option<&str>,
) -> Result<Config, ConfigError> {
    let mut loaded = None;
    Jail::expect_with(|_| {
        loaded = Some(load_for(file, flags, exec_user));
        Ok(())
    });
    loaded.unwrap()
}

/// Keys of the tables in `text`, `section.key`.
fn keys(text: &str) -> BTreeSet<String> {
    let table: toml::Table = text.parse().unwrap();
    table
        .iter()
        .flat_map(|(section, keys)| {
            keys.as_table().unwrap().keys().map(move |key| format!("{section}.{key}"))
        })
        .collect()
}

#[test]
fn the_example_file_is_the_defaults_and_names_every_key() {
    let loaded = load_alone(Some(Path::new(EXAMPLE)), &flags("n1", "zk:2181")).unwrap();
    assert_eq!(loaded, defaults());

    let text = std::fs::read_to_string(EXAMPLE).unwrap();
    let uncommented: String = text
        .lines()
        .map(|line| match line.strip_prefix('#') {
            Some(setting) if !setting.starts_with(' ') && setting.contains(" = ") => format!("{setting}\n"),
            _ => format!("{line}\n"),
        })
        .collect();
    let all = keys(&toml::to_string(&full()).unwrap());
    assert_eq!(keys(&uncommented), all, "etc/taskd.toml shows exactly the keys that there are");
}

/// Returns a configuration with every optional key set.
fn full() -> Config {
    let mut config = defaults();
    config.access = Access { file: Some("/etc/taskd/access.toml".into()), open: Some(true) };
    config.tls = Tls {
        cert: Some("/etc/taskd/node.pem".into()),
        key: Some("/etc/taskd/node.key".into()),
        ca: Some("/etc/taskd/ca.pem".into()),
        peers: Some(TlsPeers::Require),
        name: Some("node.taskd".to_owned()),
    };
    config.node.advertise = Some("n1:10601".to_owned());
    config.node.socket = Some("/run/taskd/taskd.sock".into());
    config.http.cert = Some("/etc/taskd/http.pem".into());
    config.http.key = Some("/etc/taskd/http.key".into());
    config.http.listen = Some("127.0.0.1:10680".to_owned());
    config.node.slots = Some(4);
    config.node.priority = Some(0);
    config.coordination.margin = Some(Duration::from_millis(2_100));
    config.coordination.auth_file = Some("/etc/taskd/auth".into());
    config.coordination.acl = Some(Acl::Open);
    config.exec.user = Some("taskd-task".to_owned());
    config.exec.secrets = Some("/etc/taskd/secrets".into());
    config.tasks.on_failure = Some("mail -s \"$FAILED_TASK_NAME failed\" root".to_owned());
    config.archive = Archive {
        url: Some("s3://bucket/taskd".to_owned()),
        endpoint: Some("https://s3.example.org".to_owned()),
        region: Some("us-east-1".to_owned()),
        credentials_file: Some("/etc/taskd/archive.credentials".into()),
        ca_file: Some("/etc/taskd/archive-ca.pem".into()),
        retention_bytes: Some(10 << 30),
        ..Archive::default()
    };
    config.vip.on_take = Some("/etc/taskd/vip-taken".into());
    config.vip.on_release = Some("/etc/taskd/vip-released".into());
    config
}

#[test]
#[expect(clippy::result_large_err, reason = "figment's test jail asks for its error type")]
fn flags_win_over_the_environment_over_the_file_over_defaults() {
    Jail::expect_with(|jail| {
        jail.create_file(
            "taskd.toml",
            "[node]\nid = 'file'\ndata_dir = '/file'\nlisten = '127.0.0.1:1'\n[coordination]\nhosts = 'file:1'\n\
             [stop]\ndeadline = '9s'\n[node.labels]\nzone = 'a'\n",
        )?;
        jail.set_env("TASKD_NODE__DATA_DIR", "/env");
        jail.set_env("TASKD_NODE__LISTEN", "127.0.0.1:2");
        jail.set_env("TASKD_EXEC__ALLOW", "true");
        jail.set_env("TASKD_NODE__LABELS__RACK", "r7");
        jail.set_env("TASKD_ADDR", "127.0.0.1:10601");
        jail.set_env("TASKD_TASK_ID", "0123");
        let flags = Flags { listen: Some("127.0.0.1:3".to_owned()), ..Flags::default() };
        let config = load(Some(Path::new("taskd.toml")), &flags).unwrap();
        assert_eq!(config.node.id.as_str(), "file");
        assert_eq!(config.node.data_dir, Path::new("/env"));
        assert_eq!(config.node.listen.port(), 3);
        assert_eq!(config.node.labels["zone"], "a");
        assert_eq!(config.node.labels["rack"], "r7");
        assert!(config.exec.allow);
        assert_eq!(config.stop.deadline, Duration::from_secs(9));
        assert_eq!(config.tasks, defaults().tasks);
        Ok(())
    });
}

#[test]
fn the_coordination_flag_takes_a_root() {
    let config = load_alone(None, &flags("1", "a:1,b:2/zos/taskd")).unwrap();
    assert_eq!(
        (config.coordination.hosts.as_deref(), config.coordination.root.as_str()),
        (Some("a:1,b:2"), "/zos/taskd")
    );
    assert_eq!(config.node.id.as_str(), "1", "a flag is text even if it looks like a number");
}

#[test]
#[expect(clippy::result_large_err, reason = "figment's test jail asks for its error type")]
fn errors_name_the_key_the_source_and_the_remedy() {
    const BASE: &str = "[node]\nid = 'n1'\n[coordination]\nhosts = 'zk:2181'\n";
    /// Additional file content, environment variables, and the expected parts of the error message.
    type Row<'a> = (&'a str, &'a [(&'a str, &'a str)], &'a [&'a str]);
    let rows: [Row<'_>; 22] = [
        ("[exec]\nalow = true", &[], &["exec.alow", "taskd.toml", "did you mean \"allow\"?"]),
        ("[taks]\nheartbeat = '1s'", &[], &["taks", "taskd.toml", "did you mean \"tasks\"?"]),
        ("[stop]\nzzz = 1", &[], &["stop.zzz", "expected one of deadline"]),
        (
            "",
            &[("TASKD_COORDINATION__HOST", "x:1")],
            &[
                "coordination.host",
                "environment variable TASKD_COORDINATION__HOST",
                "did you mean \"hosts\"?",
            ],
        ),
        ("", &[("TASKD_COORDINATON__HOSTS", "x:1")], &["coordinaton", "did you mean \"coordination\"?"]),
        ("[stop]\ndeadline = '5 parsecs'", &[], &["stop.deadline", "in ", "taskd.toml", "parsecs"]),
        ("[exec]\nallow = 'perhaps'", &[], &["exec.allow", "taskd.toml", "bool"]),
        ("[vip]\nbackend = 'kernel'", &[], &["vip.backend", "taskd.toml", "auto", "dry-run"]),
        ("", &[("TASKD_NODE__SOCKET", "unix:/run/t.sock")], &["node.socket (from", "specify only the path"]),
        ("[vip]\nprobe_count = 11", &[], &["vip.probe_count (in ", "use 0 to 10"]),
        (
            "[vip.interfaces]\nstorage = 'a/b'",
            &[],
            &["vip.interfaces.storage (in ", "invalid interface name \"a/b\"", "ip link"],
        ),
        (
            "",
            &[("TASKD_VIP__ON_TAKE", "hook")],
            &["vip.on_take (from the environment variable TASKD_VIP__ON_TAKE)", "program hook not found"],
        ),
        ("[log]\nformat = 'xml'", &[], &["log.format", "human", "json"]),
        ("[log]\nlevel = 'loud=loud=loud'", &[], &["log.level", "taskd.toml"]),
        (
            "",
            &[("TASKD_NODE__LISTEN", "0.0.0.0:10601")],
            &[
                "node.listen (from the environment variable TASKD_NODE__LISTEN)",
                "node.insecure = true",
                "taskd cert node",
            ],
        ),
        (
            "",
            &[("TASKD_NODE__LISTEN", "0.0.0.0:1"), ("TASKD_NODE__INSECURE", "true")],
            &["node.advertise", "HOST:PORT"],
        ),
        ("", &[("TASKD_NODE__LISTEN", "localhost")], &["node.listen", "TASKD_NODE__LISTEN", "use IP:PORT"]),
        ("", &[("TASKD_COORDINATION__TICK", "4s")], &["coordination.margin", "session_timeout"]),
        ("[node]\nid = 'N_1'", &[], &["duplicate"]),
        (
            "embedded = true",
            &[],
            &["coordination.embedded (in ", "taskd.toml", "zk:2181", "remove coordination.hosts"],
        ),
        (
            "",
            &[("TASKD_COORDINATION__EMBEDDED", "true")],
            &["coordination.embedded (from the environment variable TASKD_COORDINATION__EMBEDDED)"],
        ),
        ("embedded_listen = '2181'", &[], &["coordination.embedded_listen", "use IP:PORT"]),
    ];
    for (more, variables, expected) in rows {
        Jail::expect_with(|jail| {
            jail.create_file("taskd.toml", &format!("{BASE}{more}\n"))?;
            for (name, value) in variables {
                jail.set_env(name, value);
            }
            let error = load(Some(Path::new("taskd.toml")), &Flags::default()).unwrap_err().to_string();
            for text in expected {
                assert!(error.contains(text), "{more:?} {variables:?} should say {text:?}:\n{error}");
            }
            Ok(())
        });
    }
}

/// Connect strings are parsed as in ZooKeeper's own clients, from both the file and the flag. The path sets the root.
#[test]
#[expect(clippy::result_large_err, reason = "figment's test jail asks for its error type")]
fn connect_strings() {
    let rows = [
        // The columns are the hosts, the root in the file, and the expected hosts and root.
        ("zk1", None, Ok(("zk1:2181", "/taskd"))),
        (" zk1 , zk2:2182 ,", None, Ok(("zk1:2181,zk2:2182", "/taskd"))),
        ("A:1,B:1/apps/taskd", None, Ok(("A:1,B:1", "/apps/taskd"))),
        ("A:1/apps,B:1/apps", None, Ok(("A:1,B:1", "/apps"))),
        ("A:1,B:1", Some("/apps/taskd"), Ok(("A:1,B:1", "/apps/taskd"))),
        ("A:1/apps", Some("/apps"), Ok(("A:1", "/apps"))),
        ("A:1/apps,B:1/other", None, Err("have different paths")),
        ("A:1/apps,B:1", None, Err("have different paths")),
        ("::1", None, Err("without brackets")),
    ];
    for (hosts, root, expected) in rows {
        Jail::expect_with(|jail| {
            let root_line = root.map_or_else(String::new, |root| format!("root = '{root}'\n"));
            let file = |hosts: &str| format!("[node]\nid = 'n1'\n[coordination]\n{hosts}{root_line}");
            jail.create_file("both.toml", &file(&format!("hosts = '{hosts}'\n")))?;
            jail.create_file("root.toml", &file(""))?;
            let given = [
                load(Some(Path::new("both.toml")), &Flags::default()),
                load(Some(Path::new("root.toml")), &flags("n1", hosts)),
            ];
            for loaded in given {
                let found =
                    loaded.map(|config| (config.coordination.hosts.unwrap(), config.coordination.root));
                match (&found, expected) {
                    (Ok((hosts, root)), Ok(expected)) => {
                        assert_eq!((hosts.as_str(), root.as_str()), expected)
                    }
                    (Err(error), Err(expected)) => assert!(error.to_string().contains(expected), "{error}"),
                    _ => panic!("{hosts:?} with {root:?}: {found:?}"),
                }
            }
            Ok(())
        });
    }

    Jail::expect_with(|jail| {
        jail.create_file(
            "taskd.toml",
            "[node]\nid = 'n1'\n[coordination]\nhosts = 'A/apps'\nroot = '/taskd'\n",
        )?;
        let error = load(Some(Path::new("taskd.toml")), &Flags::default()).unwrap_err().to_string();
        assert!(error.contains("root = \"/apps/taskd\""), "{error}");
        // The flag overrides the root in the file.
        let loaded = load(Some(Path::new("taskd.toml")), &flags("n1", "A/other")).unwrap();
        assert_eq!(loaded.coordination.root, "/other");
        Ok(())
    });
}

#[test]
fn submitters_never_become_root_where_a_user_is_given() {
    let directory = tempfile::tempdir().unwrap();
    let (access, file) = (directory.path().join("access.toml"), directory.path().join("taskd.toml"));
    std::fs::write(&access, "operator = [\"user:root\"]\nsubmitter = [\"user:ci\"]\n").unwrap();
    let text = format!("[access]\nfile = {access:?}\n[exec]\nallow = true\n");
    std::fs::write(&file, &text).unwrap();
    let user = |exec_user| {
        load_alone_for(Some(&file), &flags("n1", "zk:2181"), exec_user).map(|config| config.exec.user)
    };
    let is_root = nix::unistd::Uid::effective().is_root();
    assert_eq!(user(None).is_err(), is_root);
    assert_eq!(user(Some("nobody")).unwrap().as_deref(), is_root.then_some("nobody"));
    std::fs::write(&file, text + "user = \"ci\"\n").unwrap();
    assert_eq!(user(Some("nobody")).unwrap().as_deref(), Some("ci"), "the file wins");
}

#[test]
fn what_must_be_given_is_asked_for() {
    let error = load_alone(None, &Flags { node_id: Some("n1".to_owned()), ..Flags::default() })
        .unwrap_err()
        .to_string();
    assert_eq!(
        error,
        "invalid configuration: coordination.hosts: not set: list the ZooKeeper servers in the file \
         (hosts = \"zk1:2181,zk2:2181,zk3:2181\") or with --coordination zk1:2181,zk2:2181,zk3:2181, or use --embedded to run \
         a single-machine coordination service in this node"
    );
    let error = load_alone(None, &flags("N_1", "zk:2181")).unwrap_err().to_string();
    assert!(error.contains("node.id (from the flag --node-id): invalid node ID \"N_1\""), "{error}");
    let error =
        load_alone(Some(Path::new("/nowhere/taskd.toml")), &Flags::default()).unwrap_err().to_string();
    assert!(error.contains("file /nowhere/taskd.toml not found"), "{error}");
}

#[test]
#[expect(clippy::result_large_err, reason = "figment's test jail asks for its error type")]
fn a_node_with_a_coordination_service_of_its_own_needs_no_hosts() {
    Jail::expect_with(|jail| {
        let flags = Flags { embedded: true, allow_exec: true, ..flags("n1", "") };
        let flags = Flags { coordination: None, ..flags };
        let config = load(None, &flags).unwrap();
        let mut expected = daemon(Config::embedded("n1".parse().unwrap()));
        expected.exec.allow = true;
        expected.node.data_dir = data_dir();
        assert_eq!(config, expected);
        assert_eq!(config.coordination.embedded_listen.to_string(), "127.0.0.1:2181");

        jail.set_env("TASKD_COORDINATION__EMBEDDED_LISTEN", "10.0.0.1:2181");
        jail.set_env("TASKD_COORDINATION__SESSION_TIMEOUT", "41s");
        let error = load(None, &flags).unwrap_err().to_string();
        for text in [
            "coordination.embedded_listen (from the environment variable TASKD_COORDINATION__EMBEDDED_LISTEN)",
            "node.insecure = true",
            "coordination.session_timeout",
            "2 to 20 ticks (4s to 40s)",
        ] {
            assert!(error.contains(text), "should say {text:?}:\n{error}");
        }
        Ok(())
    });
}

#[test]
fn beyond_loopback_only_when_told() {
    let mut config = defaults();
    config.node.listen = "[::]:10601".parse().unwrap();
    config.node.advertise = Some("n1:10601".to_owned());
    assert!(config.check().is_err());
    config.node.insecure = true;
    assert_eq!(config.check(), Ok(()));
    for loopback in ["127.0.0.1:1", "127.9.9.9:1", "[::1]:1"] {
        let mut config = defaults();
        config.node.listen = loopback.parse().unwrap();
        assert_eq!(config.check(), Ok(()), "{loopback}");
    }
}

#[test]
fn addresses() {
    for good in ["a:1", "127.0.0.1:10601", "[::1]:2181", "zk-1.example.org:65535"] {
        assert_eq!(parse_address(good), Ok(good));
    }
    for bad in ["", "a", ":1", "a:", "a:0", "a:65536", "::1:1", "http://a:1", "a b:1"] {
        assert!(parse_address(bad).is_err(), "{bad:?}");
    }
}

#[test]
#[expect(clippy::result_large_err, reason = "figment's test jail asks for its error type")]
fn everything_that_is_wrong_is_said_at_once_with_its_line() {
    Jail::expect_with(|jail| {
        jail.create_file(
            "taskd.toml",
            "[node]\nid = 7\nslots = 'four'\n\n[coordination]\nhosts = 'zk:2181'\ntick = 2\n\n[tasks]\nheartbeats = '1s'\n\
             retention_count = '5000'\nkill_grace = '2h'\n",
        )?;
        jail.set_env("TASKD_EXEC__ALLOW", "perhaps");
        let error = load(Some(Path::new("taskd.toml")), &Flags::default()).unwrap_err();
        let said: Vec<_> = error.0.iter().map(ToString::to_string).collect();
        let expected = [
            "node.id (in taskd.toml, line 2): 7 must be a string: enclose it in quotes",
            "node.slots (in taskd.toml, line 3): \"four\" is not an integer",
            "coordination.tick (in taskd.toml, line 7): missing unit in duration 2: add one, such as \"2s\"",
            "tasks.heartbeats (in taskd.toml, line 10): unknown key: did you mean \"heartbeat\"?",
            "tasks.retention_count (in taskd.toml, line 11): \"5000\" must not be a string: remove the quotes",
            "tasks.kill_grace (in taskd.toml, line 12): 7200s is too long: use 1h or less",
            "exec.allow (from the environment variable TASKD_EXEC__ALLOW): invalid type",
        ];
        for (said, expected) in said.iter().zip(expected) {
            assert!(said.starts_with(expected), "{said}\nshould be {expected}");
        }
        assert_eq!(said.len(), expected.len() + 1, "stop.deadline follows from kill_grace: {said:?}");
        Ok(())
    });
}

#[test]
#[expect(clippy::result_large_err, reason = "figment's test jail asks for its error type")]
fn numbers_in_the_environment_are_text_where_text_is_wanted() {
    Jail::expect_with(|jail| {
        jail.set_env("HOME", "/home/u");
        jail.set_env("TASKD_NODE__ID", "007");
        jail.set_env("TASKD_NODE__LABELS__RACK", "1.10");
        jail.set_env("TASKD_NODE__SLOTS", "3");
        jail.set_env("TASKD_NODE__DATA_DIR", "~/taskd");
        jail.set_env("TASKD_NODE__SOCKET", "");
        jail.set_env("TASKD_ARCHIVE__URL", "~/history");
        jail.set_env("TASKD_ARCHIVE__RETENTION_BYTES", "4096");
        jail.set_env("TASKD_COORDINATION__HOSTS", "zk:2181");
        let config = load(None, &Flags::default()).unwrap();
        assert_eq!((config.node.id.as_str(), config.node.slots), ("007", Some(3)));
        assert_eq!(config.node.labels["rack"], "1.10");
        assert_eq!(config.node.data_dir, Path::new("/home/u/taskd"));
        assert_eq!(
            config.node.socket.as_deref(),
            Some(Path::new("")),
            "empty says none, and is not the default"
        );
        assert_eq!(config.archive.url.as_deref(), Some("/home/u/history"));
        assert_eq!(config.archive.retention_bytes, Some(4096));
        jail.set_env("TASKD_ARCHIVE__URL", "");
        assert_eq!(load(None, &Flags::default()).unwrap().archive.url.as_deref(), Some(""));
        jail.set_env("TASKD_NODE__DATA_DIR", "~root/taskd");
        let error = load(None, &Flags::default()).unwrap_err().to_string();
        assert!(
            error.contains("node.data_dir (from the environment variable TASKD_NODE__DATA_DIR): cannot expand ~ in ~root/taskd"),
            "{error}"
        );
        Ok(())
    });
}

#[test]
#[expect(clippy::result_large_err, reason = "figment's test jail asks for its error type")]
fn the_file_as_editors_save_it() {
    Jail::expect_with(|jail| {
        let text = "# größer\r\n[node]\r\nid = \"n1\"\r\n[coordination]\r\nhosts = \"zk:2181\"\r\n";
        let path = jail.directory().join("taskd.toml");
        let read = |bytes: &[u8]| {
            std::fs::write(&path, bytes).unwrap();
            load(Some(&path), &Flags::default()).map_err(|error| error.to_string())
        };
        assert!(read(text.as_bytes()).is_ok());
        assert!(read(format!("\u{feff}{text}").as_bytes()).is_ok());
        let wide: Vec<u8> = format!("\u{feff}{text}").encode_utf16().flat_map(u16::to_le_bytes).collect();
        let latin: Vec<u8> = text.chars().map(|c| u8::try_from(u32::from(c)).unwrap()).collect();
        let rows = [
            (wide, "encoded as UTF-16: save it as UTF-8"),
            (latin, "line 1 is not UTF-8"),
            (text.replace("\"n1\"", "“n1”").into_bytes(), "line 3): invalid TOML"),
            (text.replace("\"n1\"", "“n1”").into_bytes(), "“ is a typographic quote"),
        ];
        for (bytes, expected) in rows {
            let error = read(&bytes).unwrap_err();
            assert!(error.contains(expected), "{error}");
        }
        Ok(())
    });
}
