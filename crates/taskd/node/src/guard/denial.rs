//! Explains to a caller why its role and grants do not permit a call, and how to get access.

use access::{Caller, OVERFLOW_USER, Role};
use proto::api::{ApiError, Need};

use super::gate::{Gate, Mode};
use super::rights::{Rights, required_role};

/// Returns the error for a caller whose `rights` do not meet a `need`. `is_behind_root` is true if the request may come from a
/// proxy that runs as root.
pub(super) fn too_low(
    gate: &Gate,
    caller: &Caller,
    is_behind_root: bool,
    rights: &Rights,
    need: Need,
) -> ApiError {
    let (who, role, grants, least) = (caller, rights.role, &rights.grants, required_role(need));
    let mode = gate.mode();
    let hint = match (caller, &*mode) {
        (Caller::User(_), _) if is_behind_root => {
            "root has read-only access over HTTP because proxies run as root; send a bearer token \
                 (taskd token new), or use the Unix socket"
                .to_owned()
        }
        (Caller::Elsewhere(_), Mode::Open) => {
            "run the command on one of the nodes, for example over SSH, or set access.file on the \
                 node to enable bearer tokens"
                .to_owned()
        }
        (Caller::Elsewhere(_), _) => {
            "run the command on one of the nodes, for example over SSH, or send a bearer token \
                 over HTTP"
                .to_owned()
        }
        (Caller::Unknown, Mode::Open) => {
            "if the request came through a proxy, set access.file on the node and send a bearer token"
                .to_owned()
        }
        (Caller::Unknown, _) => {
            "reconnect, and keep the connection open until the response arrives".to_owned()
        }
        (_, Mode::File(path, rules)) if rules.denies(caller) => {
            format!("the caller is on the deny list in {}", path.display())
        }
        (Caller::User(user), Mode::File(..)) if user.id == OVERFLOW_USER && least > Role::Reader => {
            "run the command as another user".to_owned()
        }
        (Caller::User(user), Mode::File(..)) if !user.complete => {
            "the user's groups cannot currently be resolved (check getent passwd); run the \
                 command as root"
                .to_owned()
        }
        (_, Mode::File(path, _)) if need == Need::Work => {
            format!(
                "to run a worker, ask an operator for a grant such as work = [\"shop.*\"] in {} on every node",
                path.display()
            )
        }
        (Caller::Certificate(_), Mode::File(path, _)) if need == Need::Submit => format!(
            "ask an operator to add \"{who}\" to {least} in {} on every node; an application needs only a \
             grant such as submit = [\"shop.*\"]",
            path.display()
        ),
        (Caller::Sso(_), Mode::File(path, _)) => format!(
            "ask an operator to add \"{who}\" or one of its groups to {least} in {} on every node",
            path.display()
        ),
        (_, Mode::File(path, _)) => format!(
            "ask an operator to run the command, or to add \"{who}\" to {least} in {} on every node",
            path.display()
        ),
        (_, _) => format!(
            "run the command as {} (sudo), or grant access to other users with access.file",
            gate.operators("or")
        ),
    };
    let may = match (caller, role) {
        (Caller::Elsewhere(address), _) => {
            format!("cannot identify the remote caller ({address})")
        }
        (Caller::Unknown, _) => "cannot identify the caller".to_owned(),
        (_, Role::Denied) if !grants.is_empty() => {
            format!("{who} has no role, only {grants}")
        }
        (_, Role::Denied) => {
            format!("{who} has no access to this node")
        }
        (_, Role::Reader) => {
            format!("{who} has read-only access")
        }
        (_, _) => {
            format!("{who} can only submit tasks and modify their own tasks")
        }
    };
    ApiError::forbidden(format!("permission denied: {may}; {hint}"))
}
