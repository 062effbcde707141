//! Finds the schedules whose owners could no longer create them under this machine's access rules.

use std::collections::{BTreeMap, BTreeSet};

use access::{Caller, Role, Rules, SsoUser, User};
use client::{CallError, Client};
use futures::{StreamExt as _, TryStreamExt as _, stream};
use proto::api::ApiErrorKind;
use proto::permit::Permit;
use proto::schedule::ScheduleView;
use task_spec::authorize;

use crate::facts::users;
use crate::report::{Finding, Report};

pub(crate) const CHECK: &str = "schedule owners";

/// The number of schedules that are requested concurrently.
const CONCURRENCY: usize = 16;

/// The permits of the owners that are not operators, by name.
type Permits = BTreeMap<String, Permit>;

/// Lists the schedules. Fails unless the caller is an operator, because other callers receive redacted definitions.
pub(crate) async fn list(client: &Client) -> Result<Vec<ScheduleView>, String> {
    let schedules = client.schedules().await.map_err(|error| error.to_string())?;
    // Only operators can read the cluster configuration.
    if !schedules.is_empty()
        && matches!(client.config(None).await, Err(CallError::Api(error)) if error.is_forbidden())
    {
        return Err("cannot read the schedules of other owners; run taskd doctor as an operator".to_owned());
    }
    Ok(schedules)
}

/// Looks up the rights of `owners`. Can block on the user database.
pub(crate) fn permits(
    rules: &Rules,
    owners: BTreeSet<String>,
    default_user: Option<&str>,
    now_ms: u64,
) -> Permits {
    let permit = |who: String| {
        let caller = match who.split_once(':') {
            Some(("user", name)) => {
                users::number_of(name).map_or(Caller::Unknown, |id| Caller::User(User::look_up(id)))
            }
            Some(("token", name)) if rules.has_valid_token(name, now_ms) => Caller::Token(name.to_owned()),
            Some(("cert", name)) => Caller::Certificate(vec![name.to_owned()]),
            Some(("sso", name)) => {
                let caller = Caller::Sso(SsoUser { name: name.to_owned(), groups: BTreeSet::new() });
                // Only the proxy knows the user's groups, and any of them can have the right.
                if rules.proxy().is_some_and(|proxy| proxy.groups_header.is_some()) && !rules.denies(&caller)
                {
                    return None;
                }
                caller
            }
            _ => Caller::Unknown,
        };
        let (role, grants) = (rules.role(&caller), rules.grants(&caller));
        (role < Role::Operator).then(|| Permit {
            who,
            is_submitter: role == Role::Submitter,
            submit: grants.submit.iter().map(str::to_owned).collect(),
            run: grants.run.iter().map(str::to_owned).collect(),
            default_user: default_user.map(str::to_owned),
        })
    };
    owners.into_iter().filter_map(permit).map(|permit| (permit.who.clone(), permit)).collect()
}

/// Returns one finding for each combination of an owner and a missing right.
pub(crate) async fn check(
    client: &Client,
    schedules: Vec<ScheduleView>,
    permits: &Permits,
) -> Result<Report, CallError> {
    let denials: Vec<_> = schedules.into_iter().map(|schedule| denial(client, schedule, permits)).collect();
    let denials: Vec<_> = stream::iter(denials).buffered(CONCURRENCY).try_collect().await?;
    let mut by_reason = BTreeMap::<_, Vec<_>>::new();
    for (reason, name) in denials.into_iter().flatten() {
        by_reason.entry(reason).or_default().push(name);
    }
    let findings = by_reason.into_iter().map(|(reason, names)| {
        Finding::warning(
            "schedule-owner-denied",
            format!("{reason}, but owns these schedules: {}", names.join(", ")),
            "a schedule keeps creating tasks after its owner has lost the right to create it",
            "run taskd schedule remove NAME; to keep a schedule, add or apply it again as an authorized caller",
        )
    });
    Ok(Report::of(CHECK, findings.collect(), "all owners could still create their schedules"))
}

/// Returns the right that the owner lacks, if any, and the name of the schedule.
async fn denial(
    client: &Client,
    mut schedule: ScheduleView,
    permits: &Permits,
) -> Result<Option<(String, String)>, CallError> {
    let Some(permit) = schedule.spec.task.owner.as_deref().and_then(|owner| permits.get(owner)) else {
        return Ok(None);
    };
    // The user of a command is in its payload, which lists omit.
    if permit.is_submitter && schedule.spec.task.kind == task_spec::EXEC {
        schedule = match client.schedule(&schedule.name).await {
            Err(error) if error.kind() == Some(ApiErrorKind::NotFound) => return Ok(None),
            found => found?,
        };
    }
    let denial = authorize::schedule_denial(permit, &schedule.spec.task);
    Ok(denial.map(|reason| (reason, schedule.name.to_string())))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn expired_and_deleted_owners_have_no_rights() {
        let rules = format!(
            "operator = ['user:*', 'token:ci']\n[token.ci]\nsha256 = '{}'\nexpires = '1970-01-01T00:01:00Z'",
            "0".repeat(64)
        );
        let rules = Rules::parse(&rules).unwrap();
        let owners = || ["user:root", "user:deleted-user", "token:ci"].map(str::to_owned).into();
        let restricted = |now_ms| permits(&rules, owners(), None, now_ms).into_keys().collect::<Vec<_>>();
        assert_eq!(restricted(0), ["user:deleted-user"]);
        assert_eq!(restricted(60_000), ["token:ci", "user:deleted-user"]);
    }

    #[test]
    fn users_of_a_proxy_are_reported_only_if_no_group_can_help() {
        let restricted = |groups: &str| {
            let rules = format!(
                "operator = 'sso:ada'\ndenied = 'sso:eve'\ntoken.nginx.sha256 = '{}'\n\
                 [proxy]\ntoken = 'nginx'\nuser_header = 'X-User'\n{groups}",
                "0".repeat(64)
            );
            let owners = ["sso:ada", "sso:bob", "sso:eve"].map(str::to_owned).into();
            permits(&Rules::parse(&rules).unwrap(), owners, None, 0).into_keys().collect::<Vec<_>>()
        };
        assert_eq!(restricted(""), ["sso:bob", "sso:eve"]);
        assert_eq!(restricted("groups_header = 'X-Groups'"), ["sso:eve"]);
    }
}
