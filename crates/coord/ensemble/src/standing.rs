//! Evaluates an ensemble's quorum and problems from its members' responses.

use std::time::Duration;

use futures::future::join_all;
use tls::Tls;

use crate::{Conf, Members, Mode, Peer, Ports, Silence, Srvr, Word, query, query_tls};

/// Options without which the setup command does not change a server that is in use.
const OVERWRITE: &str = "--replace --restart";

/// The responses of one member.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct MemberResponse {
    /// The response to `srvr`.
    pub srvr: Result<Srvr, Silence>,
    /// The response to `conf`, if the member is serving and permits the command.
    pub conf: Option<Conf>,
}

/// State of an ensemble.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Standing {
    /// Index of the leader. `None` unless there is exactly one, and a majority of the members is serving.
    pub leader: Option<usize>,
    /// Number of members that are serving as leader or follower.
    pub serving: usize,
    /// The problems of the members, and of the ensemble as a whole.
    pub problems: Vec<Problem>,
}

/// A problem of an ensemble.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Problem {
    /// The host of the member that is the subject of the message, if there is one.
    member: Option<String>,
    /// The problem and its hint, as a sentence without its final period.
    pub message: String,
}

impl Problem {
    /// Creates a problem that [`Standing::omit_problems_of`] never removes.
    pub const fn new(message: String) -> Self {
        Self { member: None, message }
    }

    fn of_member(host: &str, message: String) -> Self {
        Self { member: Some(host.to_owned()), message }
    }
}

impl Standing {
    /// Returns whether the ensemble has a quorum and no problems.
    pub fn is_whole(&self) -> bool {
        self.leader.is_some() && self.problems.is_empty()
    }

    /// Removes the problems whose subject is the member `host`.
    pub fn omit_problems_of(&mut self, host: &str) {
        self.problems.retain(|problem| problem.member.as_deref() != Some(host));
    }

    /// Returns the messages of the problems.
    pub fn messages(&self) -> Vec<&str> {
        self.problems.iter().map(|problem| problem.message.as_str()).collect()
    }
}

/// Queries all members concurrently. `within` bounds each of the two queries to a member.
pub async fn look(members: &Members, ports: Ports, within: Duration) -> Vec<MemberResponse> {
    join_all(members.hosts().iter().map(|host| member(move |word| query(host, ports.client, word, within))))
        .await
}

/// Like [`look`], but over TLS. `ports.client` is the servers' `secureClientPort`.
pub async fn look_tls(members: &Members, ports: Ports, tls: &Tls, within: Duration) -> Vec<MemberResponse> {
    let hosts = members.hosts().iter();
    join_all(hosts.map(|host| member(move |word| query_tls(tls, host, ports.client, word, within)))).await
}

async fn member<F: Future<Output = Result<String, Silence>>>(query: impl Fn(Word) -> F) -> MemberResponse {
    let srvr = query(Word::Srvr).await.map(|response| Srvr::parse(&response));
    let conf = match srvr {
        Ok(Srvr::Serves { .. }) => query(Word::Conf).await.ok(),
        _ => None,
    };
    MemberResponse { srvr, conf: conf.and_then(|response| Conf::parse(&response)) }
}

/// Evaluates the `responses` of `members`, which are in the same order. `line` is the setup command to suggest in hints.
pub fn evaluate(members: &Members, ports: Ports, responses: &[MemberResponse], line: &str) -> Standing {
    let hosts = members.hosts();
    let mode = |response: &MemberResponse| match &response.srvr {
        Ok(Srvr::Serves { mode, .. }) => Some(*mode),
        _ => None,
    };
    let with = |wanted: &[Mode]| {
        let found = responses
            .iter()
            .enumerate()
            .filter(|(_, response)| mode(response).is_some_and(|mode| wanted.contains(&mode)));
        found.map(|(index, _)| index).collect::<Vec<_>>()
    };
    let leaders = with(&[Mode::Leader]);
    let serving = with(&[Mode::Leader, Mode::Follower]).len();
    let majority = hosts.len() / 2 + 1;
    let leader = leaders.first().copied().filter(|_| leaders.len() == 1 && serving >= majority);
    // The setup command rejects this list on every machine, so no hint may suggest it.
    if let Some(problem) =
        hosts.iter().zip(responses).find_map(|(host, response)| conflict(members, host, response))
    {
        return Standing { leader, serving, problems: vec![problem] };
    }
    let mut problems = Vec::new();
    for (index, (host, response)) in hosts.iter().zip(responses).enumerate() {
        problems.extend(problem(host, ports, response, line));
        problems.extend(response.conf.as_ref().and_then(|conf| other_members(hosts, index, conf, line)));
    }
    if let [first, second, ..] = leaders[..] {
        let (first, second) = (&hosts[first], &hosts[second]);
        let message = format!(
            "{first} and {second} are both leaders, so they belong to different ensembles: use the same member list on every \
             machine"
        );
        problems.push(Problem::of_member(first, message));
    }
    let waiting = |response: &MemberResponse| response.srvr == Ok(Srvr::NoQuorum);
    let silent = responses.iter().filter(|response| waiting(response)).count();
    if let Some(leader) = leaders.first() {
        let joining = hosts.iter().zip(responses).filter(|(_, response)| waiting(response));
        problems.extend(joining.map(|(host, _)| {
            let message = format!(
                "{host} is running but has not joined: wait for it to receive the log; if it still does not join, allow ports {} \
                 and {} between it and {}",
                ports.quorum, ports.election, hosts[*leader]
            );
            Problem::of_member(host, message)
        }));
    } else if silent >= majority {
        problems.push(Problem::new(format!(
            "{silent} members are running but have not formed a quorum: allow ports {} and {} between them, and use the same \
             member list on every machine",
            ports.quorum, ports.election
        )));
    }
    let versions: Vec<&str> = responses
        .iter()
        .filter_map(|response| match &response.srvr {
            Ok(Srvr::Serves { version, .. }) => Some(version.as_str()),
            _ => None,
        })
        .collect();
    if let Some(old) = versions.iter().find(|version| is_old(version)) {
        problems.push(Problem::new(format!("ZooKeeper {old} is too old: taskd requires 3.6 or later")));
    }
    Standing { leader, serving, problems }
}

/// Reports a server whose ensemble cannot safely be changed into `members`.
fn conflict(members: &Members, host: &str, response: &MemberResponse) -> Option<Problem> {
    let present = Peer::voters(&response.conf.as_ref()?.peers);
    let error = members.can_follow(&present).err().filter(|_| !present.is_empty())?;
    let theirs: Vec<_> = present.iter().map(|(_, host)| host.as_str()).collect();
    Some(Problem::of_member(host, format!("{host} belongs to the ensemble {}; {error}", theirs.join(","))))
}

/// Describes the problem in a member's response to `srvr`, if any.
fn problem(host: &str, ports: Ports, response: &MemberResponse, line: &str) -> Option<Problem> {
    let port = ports.client;
    let message = match &response.srvr {
        Ok(Srvr::Serves { mode: Mode::Leader | Mode::Follower, .. } | Srvr::NoQuorum) => return None,
        // A zxid of 0 means no stored data, as on the server that the package starts.
        Ok(Srvr::Serves { mode: Mode::Standalone, zxid: 0, .. }) => {
            format!("{host} is a standalone server. On that machine, run: {line}")
        }
        Ok(Srvr::Serves { mode: Mode::Standalone, .. }) => format!(
            "{host} is a standalone server whose data may be lost when it joins. Back up any data that you need, then run on that \
             machine: {line} {OVERWRITE}"
        ),
        Ok(Srvr::Serves { mode: Mode::ReadOnly, .. }) => {
            format!("{host} has lost contact with the other members and is read-only")
        }
        Ok(Srvr::Serves { mode: Mode::Observer, .. }) => format!("{host} is an observer and does not vote"),
        Ok(Srvr::Forbidden) => {
            format!(
                "{host} rejects status queries: add srvr to 4lw.commands.whitelist in its zoo.cfg, and restart it"
            )
        }
        Ok(Srvr::Foreign) => {
            return Some(Problem::new(format!("the service on {host}, port {port}, is not ZooKeeper")));
        }
        Err(Silence::NotListening) => {
            format!("{host} is not running ZooKeeper. On that machine, run: {line}")
        }
        Err(Silence::UnknownName) => {
            format!("{host} cannot be resolved: add it to /etc/hosts, or use IP addresses")
        }
        Err(Silence::NoRoute | Silence::Late) => format!(
            "{host} is not responding: start the machine, or allow ports {port}, {} and {} in its firewall",
            ports.quorum, ports.election
        ),
        Err(Silence::Tls(reason)) => format!("{host} fails the TLS handshake on port {port}: {reason}"),
        Err(Silence::Closed) => {
            format!(
                "{host} closes connections to port {port}: see /var/log/zookeeper/zookeeper.log on that machine"
            )
        }
    };
    Some(Problem::of_member(host, message))
}

/// Describes how a server's running member list or ID differs from `hosts`, in which it is at `index`.
fn other_members(hosts: &[String], index: usize, conf: &Conf, line: &str) -> Option<Problem> {
    let host = &hosts[index];
    if conf.peers.is_empty() {
        // A standalone server has already been reported.
        return None;
    }
    let theirs: Vec<&str> = conf.peers.iter().map(|(_, peer)| peer.host.as_str()).collect();
    let difference = if theirs != hosts.iter().map(String::as_str).collect::<Vec<_>>() {
        format!("uses a different member list ({})", theirs.join(","))
    } else if usize::from(conf.id) != index + 1 {
        format!("has server ID {}, but is at position {} in the member list", conf.id, index + 1)
    } else {
        return None;
    };
    Some(Problem::of_member(host, format!("{host} {difference}. On that machine, run: {line} {OVERWRITE}")))
}

/// Returns whether `version` is older than 3.6.
fn is_old(version: &str) -> bool {
    let mut numbers = version.split('.').map_while(|part| part.parse::<u32>().ok());
    matches!((numbers.next(), numbers.next()), (Some(major), Some(minor)) if (major, minor) < (3, 6))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn serves(mode: Mode) -> MemberResponse {
        MemberResponse { srvr: Ok(Srvr::Serves { version: "3.8.0".to_owned(), mode, zxid: 0 }), conf: None }
    }

    fn silent(silence: Silence) -> MemberResponse {
        MemberResponse { srvr: Err(silence), conf: None }
    }

    fn runs(id: u8, hosts: &[&str]) -> MemberResponse {
        let peers =
            (1..).zip(hosts).map(|(id, host)| (id, format!("{host}:2888:3888").parse().unwrap())).collect();
        MemberResponse {
            conf: Some(Conf { id, tick: Duration::from_secs(2), peers }),
            ..serves(Mode::Follower)
        }
    }

    #[test]
    fn what_is_missing_comes_with_its_remedy() {
        let no_quorum = MemberResponse { srvr: Ok(Srvr::NoQuorum), conf: None };
        let no_quorum_again = no_quorum.clone();
        let (leader, follower) = (serves(Mode::Leader), serves(Mode::Follower));
        let rows = [
            ([follower.clone(), leader.clone(), follower.clone()], Some(1), ""),
            (
                [follower.clone(), leader.clone(), silent(Silence::NotListening)],
                Some(1),
                "c is not running ZooKeeper. On that machine, run: SETUP",
            ),
            (
                [no_quorum.clone(), silent(Silence::NotListening), silent(Silence::Late)],
                None,
                "b is not running ZooKeeper. On that machine, run: SETUP; c is not responding: start the machine",
            ),
            (
                [no_quorum.clone(), no_quorum.clone(), no_quorum],
                None,
                "3 members are running but have not formed a quorum",
            ),
            ([leader.clone(), follower.clone(), no_quorum_again], Some(0), "c is running but has not joined"),
            (
                [leader.clone(), serves(Mode::Standalone), follower.clone()],
                Some(0),
                "b is a standalone server. On that machine, run: SETUP",
            ),
            ([leader.clone(), leader.clone(), follower.clone()], None, "a and b are both leaders"),
            (
                [leader.clone(), runs(2, &["a", "b", "c"]), runs(2, &["a", "b", "c"])],
                Some(0),
                "c has server ID 2, but is at position 3 in the member list. On that machine, run: SETUP --replace --restart",
            ),
            (
                [leader, runs(2, &["a", "b", "d"]), follower],
                Some(0),
                "b uses a different member list (a,b,d). On that machine, run: SETUP --replace --restart",
            ),
        ];
        let members = Members::parse("a,b,c").unwrap();
        for (answers, leader, problems) in rows {
            let standing = evaluate(&members, Ports::default(), &answers, "SETUP");
            assert_eq!(standing.leader, leader, "{problems}");
            assert!(standing.messages().join("; ").starts_with(problems), "{:?}", standing.problems);
            assert_eq!(standing.is_whole(), problems.is_empty());
        }
    }

    #[test]
    fn a_list_that_setup_rejects_is_not_suggested() {
        let members = Members::parse("a,b,c").unwrap();
        for (theirs, hint) in
            [(["a", "c", "b"], "use --members a,c,b"), (["a", "d", "e"], "one machine at a time")]
        {
            let answers = [runs(1, &theirs), silent(Silence::NotListening), serves(Mode::Standalone)];
            let problems = evaluate(&members, Ports::default(), &answers, "SETUP").messages().join("; ");
            assert!(problems.contains(hint) && !problems.contains("SETUP"), "{problems}");
        }
    }

    #[test]
    fn only_the_problems_of_one_member_are_omitted() {
        let answers = [silent(Silence::NotListening), silent(Silence::NotListening), serves(Mode::Leader)];
        let mut standing = evaluate(&Members::parse("a,b,c").unwrap(), Ports::default(), &answers, "SETUP");
        standing.omit_problems_of("a");
        assert_eq!(standing.messages(), ["b is not running ZooKeeper. On that machine, run: SETUP"]);
    }

    #[test]
    fn old_releases() {
        let rows = [("3.5.10", true), ("3.6.0", false), ("3.10.1", false), ("4.0", false), ("x", false)];
        assert_eq!(rows.map(|(version, _)| is_old(version)), rows.map(|(_, old)| old));
    }
}
