//! Checks the ports and the ZooKeeper servers of an installation with OpenSSL, independently of taskd.

use anyhow::{Context, Result, ensure};

use super::operator::{Operator, eventually};

const NODE_PORT: u16 = 10_601;
const HTTPS_PORT: u16 = 10_680;
const CLIENT_PORT: u16 = 2281;
/// The port on which only ZooKeeper's leader listens.
const QUORUM_PORT: u16 = 2888;
const ELECTION_PORT: u16 = 3888;
const SSH_PORT: u16 = 22;
const AS_NODE: &str = "-cert /etc/taskd/node.pem";

/// Whether the members were told to serve HTTPS to other machines.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Https {
    Enabled,
    Disabled,
}

/// Returns a command that opens a TLS connection.
fn connect(number: u8, port: u16, options: &str) -> String {
    format!("timeout 20 openssl s_client -connect 10.0.0.{number}:{port} {options}")
}

/// Returns `leader` or `follower`, or `None` if the machine's server is stopped or has no quorum.
pub(super) fn mode(operator: &Operator, number: u8) -> Result<Option<String>> {
    let query = format!("echo srvr | {} -quiet || true", connect(number, CLIENT_PORT, AS_NODE));
    Ok(operator.run(number, &query)?.lines().find_map(|line| line.strip_prefix("Mode: ")).map(str::to_owned))
}

/// Waits until all `servers` are serving, and returns their leader.
pub(super) fn leader(operator: &Operator, servers: &[u8]) -> Result<u8> {
    eventually(|| {
        let mut leaders = Vec::new();
        for &number in servers {
            if mode(operator, number)?.with_context(|| format!("n{number} is not serving"))? == "leader" {
                leaders.push(number);
            }
        }
        ensure!(leaders.len() == 1, "expected one ZooKeeper leader, found {leaders:?}");
        Ok(leaders[0])
    })
}

/// Checks that every port on the network requires a certificate or a token, and that the quorum ports reject
/// a client's certificate. n1 must have the CA.
pub(super) fn is_secure(operator: &Operator, servers: &[u8], https: Https) -> Result<()> {
    operator.run(1, "cd /run && taskd cert client probe")?;
    let leader = leader(operator, servers)?;
    for &number in servers {
        let quorum_ports =
            if number == leader { &[QUORUM_PORT, ELECTION_PORT][..] } else { &[ELECTION_PORT] };
        let mut expected = [&[SSH_PORT, CLIENT_PORT], quorum_ports, &[NODE_PORT]].concat();
        expected.extend((https == Https::Enabled).then_some(HTTPS_PORT));
        let found = network_ports(operator, number)?;
        ensure!(found == expected, "n{number} listens on {found:?} instead of {expected:?}");

        // In TLS 1.2, unlike 1.3, the handshake itself fails if the server rejects the client.
        let accepts = |port, options| operator.succeeds(1, &(connect(number, port, options) + " -tls1_2"));
        ensure!(accepts(CLIENT_PORT, AS_NODE)?, "n{number} rejects a node");
        ensure!(!accepts(CLIENT_PORT, "")?, "n{number} accepts a client without a certificate");
        for &port in quorum_ports {
            ensure!(
                accepts(port, "-cert /etc/taskd-zookeeper/quorum.pem")?,
                "n{number}:{port} rejects a server"
            );
            ensure!(
                !accepts(port, "-cert /run/probe.pem")?,
                "n{number}:{port} accepts a client's certificate"
            );
            ensure!(!accepts(port, "")?, "n{number}:{port} requires no certificate");
        }

        let plain =
            format!("exec 3<>/dev/tcp/10.0.0.{number}/{CLIENT_PORT}; echo srvr >&3; timeout 10 cat <&3");
        ensure!(
            !operator.succeeds(1, &format!("{plain} | grep -ai zookeeper"))?,
            "n{number} responds in plaintext"
        );
        // A node identifies clients on its own machine by their user.
        let remote = if number == 1 { 2 } else { 1 };
        let list = format!("taskd node list --addr 10.0.0.{number}:{NODE_PORT}");
        ensure!(
            !operator.succeeds(remote, &format!("sudo -u nobody {list}"))?,
            "n{number} accepts a plaintext client"
        );

        if https == Https::Enabled {
            let status = |from: u8, url: String| {
                let options =
                    "--silent --cacert /etc/taskd/node.pem --output /dev/null --write-out '%{http_code}'";
                operator.run(from, &format!("curl {options} {url}:{HTTPS_PORT}/v1/tasks"))
            };
            let anonymous = status(remote, format!("https://n{number}"))?;
            ensure!(anonymous == "403", "n{number} responds with {anonymous} to a client without a token");
            let local = status(number, "http://127.0.0.1".to_owned())?;
            ensure!(local == "200", "n{number} responds with {local} to a local client");
        }

        let search = "sudo -u taskd-task grep -rls 'PRIVATE KEY' /etc/taskd /etc/taskd-zookeeper || true";
        let readable = operator.run(number, search)?;
        ensure!(readable.is_empty(), "tasks on n{number} can read private keys: {readable}");
    }
    println!("every port requires credentials, and the quorum ports reject a client's certificate");
    Ok(())
}

/// Returns the sorted TCP ports on which a machine listens, except on loopback.
fn network_ports(operator: &Operator, number: u8) -> Result<Vec<u16>> {
    let list = "ss -Hltn | awk '{ print $4 }' | grep -vF -e 127.0.0. -e '[::1]' | sed 's/.*://' | sort -nu";
    Ok(operator.run(number, list)?.lines().map(str::parse).collect::<Result<_, _>>()?)
}

/// Waits until a server presents the certificate in its node's bundle, and returns the serial number.
pub(super) fn certificate(operator: &Operator, number: u8) -> Result<String> {
    const SERIAL: &str = "openssl x509 -noout -serial";
    let expected = operator.run(number, &format!("{SERIAL} </etc/taskd/node.pem"))?;
    eventually(|| {
        let found = operator.run(number, &format!("{} | {SERIAL}", connect(number, CLIENT_PORT, AS_NODE)))?;
        ensure!(found == expected, "ZooKeeper on n{number} presents {found} instead of {expected}");
        Ok(found)
    })
}

/// Checks that the server on n1 logs to the journal, but not for health probes.
pub(super) fn is_quiet(operator: &Operator) -> Result<()> {
    let new_lines =
        || operator.run(1, "journalctl --sync; journalctl -q -u taskd-zookeeper --cursor-file /run/cursor");
    ensure!(new_lines()?.contains("QuorumPeer"), "ZooKeeper does not log to the journal");
    eventually(|| {
        operator.run(1, "taskd coordination setup --check && taskd cluster status")?;
        let lines = new_lines()?;
        ensure!(lines.is_empty(), "ZooKeeper logs health probes: {lines}");
        Ok(())
    })
}
