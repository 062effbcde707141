//! Connects the task log to the embedded keeper without a socket.

use coord::SessionId;
use coord::log::{DirectWriter, Step, SubmitError, Why};
use futures::future::BoxFuture;
use keeper::server::LocalWriter;
use keeper::wire::{Acl, Code, Create, CreateMode, MultiOp, MultiResult, Perms, Reply};

const ANY_VERSION: i32 = -1;

#[derive(Debug)]
pub(crate) struct EmbeddedKeeper(pub(crate) LocalWriter);

impl DirectWriter for EmbeddedKeeper {
    fn commit(
        &self,
        session: SessionId,
        steps: Vec<Step>,
        is_protected: bool,
    ) -> BoxFuture<'_, Result<(), SubmitError>> {
        let ops = steps.into_iter().map(|step| operation(step, is_protected)).collect();
        Box::pin(async move { outcome(self.0.multi(session.0, ops).await) })
    }
}

fn operation(step: Step, is_protected: bool) -> MultiOp {
    match step {
        Step::Check { path, version } => MultiOp::Check { path, version },
        Step::Create { path, data } => {
            let acl = if is_protected {
                vec![Acl { perms: Perms::ALL, scheme: "auth".to_owned(), id: Some(String::new()) }]
            } else {
                Acl::open()
            };
            MultiOp::Create(Create { path, data: Some(data), acl, flags: CreateMode::Persistent.number() })
        }
        Step::Set { path, data, version } => MultiOp::SetData { path, data: Some(data), version },
        Step::Delete { path } => MultiOp::Delete { path, version: ANY_VERSION },
    }
}

fn outcome(reply: Result<Reply, Code>) -> Result<(), SubmitError> {
    let Reply::Multi(results) = reply.map_err(|code| error(0, code.number()))? else {
        return Err(SubmitError::Lost);
    };
    // In a failed multi, the operations before the cause have the error `Ok`.
    results.into_iter().enumerate().try_for_each(|(step, result)| match result {
        MultiResult::Error(code) if code != Code::Ok.number() => Err(error(step, code)),
        _ => Ok(()),
    })
}

fn error(step: usize, code: i32) -> SubmitError {
    let why = match Code::try_from(code) {
        // Repeated `Lost` errors would suggest that the request is too large.
        Ok(Code::ConnectionLoss) => return SubmitError::Unanswered,
        Ok(Code::SessionExpired) => return SubmitError::Ended,
        Ok(Code::NodeExists) => Why::NodeExists,
        Ok(Code::NoNode) => Why::NoNode,
        Ok(Code::BadVersion) => Why::BadVersion,
        Ok(other) => Why::Other(format!("{other:?}")),
        Err(_) => Why::Other(format!("error {code}")),
    };
    SubmitError::Rejected { step, why }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failed_multi_names_the_step_that_caused_it() {
        let cases = [
            (Code::BadVersion, Why::BadVersion),
            (Code::NoNode, Why::NoNode),
            (Code::NodeExists, Why::NodeExists),
        ];
        for (code, why) in cases {
            let results =
                [Code::Ok, code, Code::RuntimeInconsistency].map(|it| MultiResult::Error(it.number()));
            assert_eq!(
                outcome(Ok(Reply::Multi(results.into()))),
                Err(SubmitError::Rejected { step: 1, why })
            );
        }
        assert_eq!(outcome(Ok(Reply::Multi(vec![MultiResult::Check, MultiResult::Delete]))), Ok(()));
        assert_eq!(outcome(Err(Code::ConnectionLoss)), Err(SubmitError::Unanswered));
        assert_eq!(outcome(Err(Code::SessionExpired)), Err(SubmitError::Ended));
    }
}
