//! Decides whether a server with an empty disk may start.
//!
//! A write is stored on a majority of the servers. A server that has lost its disk could form a new majority
//! with one that missed the write, so it may vote only if nothing has been written yet.

use super::survey::Survey;
use crate::Error;

#[derive(Debug, PartialEq, Eq)]
pub(super) enum Admission {
    /// The cluster is being created, and the server votes immediately.
    Vote,
    /// The server receives the data from the quorum before it votes.
    Synchronize {
        /// The other host that the quorum still lists under this server's ID. It must not be running.
        predecessor: Option<String>,
    },
}

/// Decides for the server at `own`. `founder` is the index of the server that wrote the join file with `init`,
/// provided that no node has ever belonged to the cluster.
pub(super) fn decide(survey: &Survey, own: usize, founder: Option<usize>) -> Result<Admission, Error> {
    if let Some(founder) = founder
        && !survey.has_quorum()
    {
        return match survey.responses[founder].srvr {
            Ok(_) => Ok(Admission::Vote),
            Err(_) => Err(Error::Failed(format!(
                "the machine that ran `taskd cluster init` must be reachable, but {}",
                survey.describe(founder)
            ))),
        };
    }
    survey.require_quorum_without(own).map_err(|error| {
        Error::Failed(format!(
            "{error}. A server with an empty disk cannot restore a quorum: start the others. If they are \
             permanently lost, see /usr/share/doc/taskd-node/guides/backup.md"
        ))
    })?;
    Ok(Admission::Synchronize { predecessor: compare_lists(survey, own)? })
}

/// Fails if a serving server has the ID of another, or disagrees with the list about any entry but `own`.
/// Returns its host for that entry, if it differs.
pub(super) fn compare_lists(survey: &Survey, own: usize) -> Result<Option<String>, Error> {
    let wanted = survey.servers.members().hosts();
    let mut predecessor = None;
    for index in survey.others(own).filter(|index| survey.is_serving(*index)) {
        let name = &survey.servers.machines()[index].name;
        let running = survey.running_list(index);
        let running =
            running.ok_or_else(|| Error::Failed(format!("{name} did not report its server list")))?;
        if running.len() != wanted.len() || survey.others(own).any(|other| running[other] != wanted[other]) {
            return Err(Error::Failed(format!(
                "{name} uses the servers {}, not {}. If that list is current, use the newest join file. \
                 Otherwise, first complete `taskd cluster join` or `update` on {name}",
                running.join(","),
                wanted.join(",")
            )));
        }
        if let Some(conf) =
            survey.responses[index].conf.as_ref().filter(|conf| usize::from(conf.id) != index + 1)
        {
            return Err(Error::Failed(format!(
                "{name} runs with the server ID {} instead of {}, so two servers would have one ID. If its \
                 disk is a copy, replace that machine; see \
                 /usr/share/doc/taskd-node/guides/replace-a-machine.md",
                conf.id,
                index + 1
            )));
        }
        if running[own] != wanted[own] {
            predecessor = Some(running[own].clone());
        }
    }
    Ok(predecessor)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::cluster::tests::survey;

    #[test]
    fn an_empty_server_votes_only_beside_the_founder_of_a_new_cluster() {
        let synchronize =
            |host: Option<&str>| Some(Admission::Synchronize { predecessor: host.map(Into::into) });
        for (first, second, founder, expected) in [
            ("looking", "off", Some(0), Some(Admission::Vote)),
            ("off", "looking", Some(0), None),
            ("looking", "off", None, None),
            ("looking", "looking", None, None),
            ("xyz", "off", Some(0), None),
            ("xyz", "xyz", Some(0), synchronize(None)),
            ("xyz", "xyw", None, synchronize(Some("w"))),
            ("xvw", "xyw", None, None),
            ("xyzvw", "xyzvw", None, None),
        ] {
            let survey = survey("a=x b=y c=z", [first, second, "off"]);
            assert_eq!(decide(&survey, 2, founder).ok(), expected, "{first} {second} {founder:?}");
        }
    }
}
