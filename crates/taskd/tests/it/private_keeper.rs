//! The clients that `taskd keeper --private` serves and rejects.

use std::os::unix::fs::{PermissionsExt, chown};
use std::path::Path;
use std::process::Command;

use crate::embedded::Keeper;
use crate::support::node::taskd;
use crate::support::{Node, NodeConfig, SOON, free_addresses, run, run_at};
use harness::namespace::Space;
use harness::{process, until};

/// The non-loopback address of the keeper's machine, and the address of the machine that is connected to it.
const HERE: &str = "10.88.0.1";
const THERE: &str = "10.88.0.2";
const PORT: &str = "2181";
const NOBODY: u32 = 65_534;

/// Sends `$3` to port `$2` of `$1`, and prints the first `$4` bytes of the response.
const CLIENT: &str = r#"trap "" PIPE
exec 3<>"/dev/tcp/$1/$2" && echo connected && printf "$3" >&3; head -c "$4" <&3"#;

/// Returns a command prefix that runs in the network namespace `space` as `user`.
fn command(space: &Space, user: u32) -> Command {
    let mut command = Command::new("ip");
    command.args(["netns", "exec", &space.name, "setpriv", "--clear-groups", "--pdeathsig", "KILL"]);
    command.args([format!("--reuid={user}"), format!("--regid={user}")]);
    command
}

/// Returns at most `bytes` of the response to `request`, for a client that `by` starts.
fn answer(mut by: Command, address: &str, request: &str, bytes: usize) -> String {
    by.args(["bash", "-c", CLIENT, "client", address, PORT, request, &bytes.to_string()]);
    let client = process::output(&mut by, SOON).unwrap();
    let answer = client.stdout.strip_prefix("connected\n");
    answer.unwrap_or_else(|| panic!("{by:?} did not connect: {client:?}")).to_owned()
}

/// A ZooKeeper client's first request, as `printf` writes it: 45 bytes, for a session of 10,000 ms.
fn connect() -> String {
    let zeros = |count| r"\0".repeat(count);
    format!(r"{}\055{}\047\020{}\020{}", zeros(3), zeros(14), zeros(11), zeros(17))
}

/// Checks that the client that `by` starts is served, or gets no byte.
fn check(by: impl Fn() -> Command, address: &str, served: bool) {
    for (request, begins) in
        [(&connect()[..], "\0\0\0\u{25}"), ("ruok", "imok"), ("mntr", "zk_v"), ("srvr", "Zook")]
    {
        let expected = if served { begins } else { "" };
        assert_eq!(answer(by(), address, request, 4), expected, "{request} by {:?} at {address}", by());
    }
}

#[tokio::test]
async fn only_root_and_its_own_user_get_a_byte() {
    let Some(there) = Space::create("link set lo up\n") else { return };
    let cable = format!("link add eth0 type veth peer name eth0 netns {}\n", there.name);
    let address = |address| format!("link set eth0 up\naddress add {address}/24 dev eth0\n");
    let Some(here) = Space::create(&format!("link set lo up\n{cable}{}", address(HERE))) else { return };
    there.ip(&address(THERE));

    // Copy the binary to a directory in which an unprivileged user can run it.
    let dir = tempfile::Builder::new().permissions(PermissionsExt::from_mode(0o755)).tempdir().unwrap();
    let program = dir.path().join("taskd");
    std::fs::copy(taskd(&[]).get_program(), &program).unwrap();

    for own_user in [0, 4_242] {
        let data = dir.path().join(own_user.to_string());
        std::fs::create_dir(&data).unwrap();
        chown(&data, Some(own_user), Some(own_user)).unwrap();
        let keeper = Keeper::spawn_by(&data, &format!("0.0.0.0:{PORT}"), |taskd| {
            let mut keeper = command(&here, own_user);
            keeper.arg(&program).args(taskd.get_args()).args(["--insecure", "--private"]);
            keeper
        });
        until("the keeper serves root", SOON, async || {
            let listens = process::succeeds(command(&here, 0).args([
                "bash",
                "-c",
                &format!("</dev/tcp/{HERE}/{PORT}"),
            ]));
            listens.then_some(())
        })
        .await;
        for address in ["127.0.0.1", HERE] {
            check(|| command(&here, 0), address, true);
            check(|| command(&here, NOBODY), address, false);
            check(|| command(&here, 4_242), address, own_user == 4_242);
            // Root in a user namespace still counts as the user outside of it.
            for namespace in [&["unshare", "--user"][..], &["unshare", "--user", "--map-root-user"]] {
                let inside = || {
                    let mut client = command(&here, NOBODY);
                    client.args(namespace);
                    client
                };
                check(inside, address, false);
            }
        }
        // The operator has declared the network trusted.
        check(|| command(&there, NOBODY), HERE, true);

        let mntr = answer(command(&here, 0), "127.0.0.1", "mntr", 1 << 16);
        assert!(mntr.contains("zk_num_alive_connections\t1\n"), "{mntr}");
        let log = keeper.killed().await;
        assert!(log.contains(&format!("user={NOBODY}")) && log.contains("rejected a connection"), "{log}");
        assert!(!log.contains("any local user"), "{log}");
    }
}

/// `taskd db` and `taskd snapshot` are ordinary clients, with or without a node.
#[tokio::test]
async fn root_reads_and_saves_the_store_of_a_private_keeper() {
    let dir = tempfile::tempdir().unwrap();
    let [address, keeper_address] = <[String; 2]>::try_from(free_addresses(2)).unwrap();
    let private = |mut taskd: Command| {
        taskd.arg("--private");
        taskd
    };
    let keeper = Keeper::spawn_by(&dir.path().join("keeper"), &keeper_address, private);
    keeper.serves().await;
    let mut node =
        Node::new(NodeConfig::new("n1", &address, &keeper_address, &dir.path().join("n1")), dir.path());
    node.spawn();
    let submitted = until("a task is accepted", SOON, async || {
        let ran = run_at(&address, &["task", "submit", "--label", "node=n9", "--", "true"]).await;
        (ran.code == 0).then_some(ran.stdout)
    })
    .await;
    let store = format!("{keeper_address}/taskd");
    let works = async |words: &[&str]| {
        let ran = run(&[words, &["--coordination", &store]].concat()).await;
        assert_eq!(ran.code, 0, "{words:?}: {ran:?}");
        ran.stdout
    };
    for file in ["online", "offline"] {
        assert!(works(&["db", "dump"]).await.contains(submitted.trim()), "{file}");
        works(&["db", "verify"]).await;
        works(&["snapshot", "save", path(&dir.path().join(file))]).await;
        if node.runs() {
            assert_eq!(node.stop().await.0.code(), Some(0));
        }
    }
    works(&["snapshot", "restore", path(&dir.path().join("online")), "--force", "--stopped"]).await;
    assert!(works(&["db", "dump"]).await.contains(submitted.trim()));
}

/// A library that rejects `SOCK_DIAG` sockets with the error of gVisor.
const WITHOUT_SOCK_DIAG: &str = "#include <errno.h>
#include <linux/netlink.h>
#include <sys/socket.h>
#include <sys/syscall.h>
#include <unistd.h>
int socket(int family, int type, int protocol) {
    if (family != AF_NETLINK || protocol != NETLINK_SOCK_DIAG) return syscall(SYS_socket, family, type, protocol);
    errno = EPROTONOSUPPORT;
    return -1;
}";

/// A library that makes `SOCK_DIAG` queries name an unknown protocol, so that the kernel responds as it
/// does without `tcp_diag`.
const WITHOUT_TCP_DIAG: &str = "#include <sys/socket.h>
#include <linux/inet_diag.h>
#include <linux/netlink.h>
#include <linux/sock_diag.h>
#include <string.h>
ssize_t send(int fd, const void *bytes, size_t length, int flags) {
    struct { struct nlmsghdr header; struct inet_diag_req_v2 query; } request;
    int family = 0;
    socklen_t size = sizeof family;
    getsockopt(fd, SOL_SOCKET, SO_DOMAIN, &family, &size);
    if (family == AF_NETLINK && length == sizeof request) {
        memcpy(&request, bytes, length);
        if (request.header.nlmsg_type == SOCK_DIAG_BY_FAMILY) request.query.sdiag_protocol = 253;
        bytes = &request;
    }
    return sendto(fd, bytes, length, flags, NULL, 0);
}";

#[tokio::test]
async fn without_sock_diag_a_node_identifies_only_itself() {
    identifies_only_itself(WITHOUT_SOCK_DIAG, "rejected a connection: cannot identify the connecting user")
        .await;
}

#[tokio::test]
async fn without_tcp_diag_a_node_identifies_only_itself() {
    identifies_only_itself(WITHOUT_TCP_DIAG, "tcp_diag").await;
}

async fn identifies_only_itself(sandbox: &str, reason: &str) {
    let dir = tempfile::tempdir().unwrap();
    let [source, library, rules, socket] =
        ["sandbox.c", "sandbox.so", "access.toml", "socket"].map(|name| dir.path().join(name));
    std::fs::write(&source, sandbox).unwrap();
    assert!(process::succeeds(Command::new("cc").args(["-shared", "-fPIC", "-o"]).args([&library, &source])));
    std::fs::write(&rules, "operator = ['user:*']").unwrap();
    let [address, keeper] = <[String; 2]>::try_from(free_addresses(2)).unwrap();
    let mut config = NodeConfig::new("n1", &address, &keeper, &dir.path().join("n1"));
    config.embed();
    config.set_quoted("coordination.embedded_listen", &keeper);
    config.set_quoted("access.file", &rules);
    config.set_quoted("node.socket", &socket);
    let mut node = Node::new(config, dir.path());
    node.environment.insert("LD_PRELOAD".to_owned(), path(&library).to_owned());
    node.spawn();

    let submit = ["task", "submit", "--kind", "noop", "--wait"];
    let socket = format!("unix:{}", path(&socket));
    until("a task succeeds", SOON, async || (run_at(&socket, &submit).await.code == 0).then_some(())).await;

    let over_tcp = run_at(&address, &submit).await;
    assert!(over_tcp.code != 0 && over_tcp.stderr.contains("permission denied"), "{over_tcp:?}");
    let (host, port) = keeper.split_once(':').unwrap();
    let client =
        process::output(Command::new("bash").args(["-c", CLIENT, "client", host, port, "ruok", "4"]), SOON);
    assert_eq!(client.unwrap().stdout, "connected\n");
    node.logged(reason, 1, SOON).await;

    // A backup is possible while the node is stopped, because the command then runs the keeper itself.
    assert_eq!(node.stop().await.0.code(), Some(0));
    let snapshot = dir.path().join("snapshot");
    let mut save = taskd(&["snapshot", "save", path(&snapshot), "--config", path(node.config_path())]);
    assert!(process::succeeds(save.env("LD_PRELOAD", &library)));
}

fn path(path: &Path) -> &str {
    path.to_str().unwrap()
}
