//! Serves a permitted call, and removes from the response what the caller may not see.

use std::collections::BTreeMap;
use std::time::Instant;

use access::Role;
use ordered::CollectMap as _;
use proto::TaskId;
use proto::api::{
    ApiError, ApiErrorKind, ApiRequest, ApiResponse, ListFilter, Need, Submitted, TaskPage, Via, Why,
    declaration, rejection,
};
use proto::worker::{WAIT_TASKS_MAX, WaitResponse};
use tarpc::ServerError;
use tarpc::context::Context;
use tarpc::server::Serve;

use super::{Guard, owner, unexpected_response};
use crate::guard::redact::{self, Viewer, redact};
use crate::guard::rights::Rights;
use crate::guard::signals;

impl<S> Guard<S>
where
    S: Serve<Req = ApiRequest, Resp = ApiResponse> + Clone,
{
    pub(super) async fn respond(
        &self,
        rights: &Rights,
        context: Context,
        request: ApiRequest,
    ) -> Result<ApiResponse, ServerError> {
        let caller = self.viewer(rights);
        if let ApiRequest::Wait { request, .. } = &request
            && rights.has_only_runs()
        {
            match self.hidden(caller, context, &request.ids).await {
                Ok(unknown) if unknown.is_empty() => {}
                found => {
                    return Ok(ApiResponse::Wait(
                        found.map(|unknown| WaitResponse { tasks: Vec::new(), unknown }),
                    ));
                }
            }
        }
        // The other requests were admitted only for objects that the caller may see.
        let is_read = matches!(
            declaration(&request).need,
            Need::Read | Need::ReadOwn | Need::ReadOwnSchedule | Need::ReadJobs
        );
        let mut response = match request {
            ApiRequest::List { filter, .. } if rights.role == Role::Denied => {
                ApiResponse::List(self.next_visible_page(caller, context, filter).await)
            }
            request if rights.role < Role::Operator => {
                self.serve_restricted(rights, context, request).await?
            }
            request => Box::pin(self.inner.clone().serve(context, request)).await?,
        };
        if let ApiResponse::Run(Ok(run)) = &mut response {
            signals::mark(run, caller, owner(&self.connection.caller).as_deref());
        }
        if rights.role == Role::Operator {
            return Ok(response);
        }
        if rights.role == Role::Denied && is_read {
            redact::hide(&mut response, caller);
        }
        redact(&mut response, caller);
        match &mut response {
            ApiResponse::Why(Ok(why)) => {
                if let Err(error) = self.redact_why(caller, context, why).await {
                    return Ok(ApiResponse::Why(Err(error)));
                }
            }
            ApiResponse::Submit(Ok(tasks)) if rights.has_only_runs() => {
                for task in tasks {
                    self.hide_existing(caller, context, task).await;
                }
            }
            _ => {}
        }
        Ok(response)
    }

    /// Serves a request, and attaches the caller's permit if the leader has to check it.
    async fn serve_restricted(
        &self,
        rights: &Rights,
        context: Context,
        request: ApiRequest,
    ) -> Result<ApiResponse, ServerError> {
        let serve = |request| Box::pin(self.inner.clone().serve(context, request));
        let Some(action) = proto::permit::action(&request).map(Box::new) else { return serve(request).await };
        Ok(
            match serve(ApiRequest::Restricted { via: Via::Client, permit: self.permit(rights), action })
                .await?
            {
                ApiResponse::Restricted(Ok(response)) => *response,
                ApiResponse::Restricted(Err(error)) => rejection(&request, error),
                _ => rejection(&request, unexpected_response()),
            },
        )
    }

    async fn redact_why(&self, caller: Viewer<'_>, context: Context, why: &mut Why) -> Result<(), ApiError> {
        for id in [Some(why.id), why.cause].into_iter().flatten() {
            redact::why(why, self.task(context, &id.to_string()).await?, caller);
        }
        Ok(())
    }

    /// Skips the pages that contain only the tasks of other owners.
    async fn next_visible_page(
        &self,
        caller: Viewer<'_>,
        context: Context,
        mut filter: ListFilter,
    ) -> Result<TaskPage, ApiError> {
        loop {
            let request = ApiRequest::List { via: Via::Client, filter: filter.clone() };
            let ApiResponse::List(page) = self.query(context, request).await? else {
                return Err(unexpected_response());
            };
            let page = page?;
            let is_last = page.next.is_none() || Instant::now() >= context.deadline;
            if is_last || page.tasks.iter().any(|task| caller.sees(task)) {
                return Ok(page);
            }
            filter.after = page.next;
        }
    }

    /// Rejects a submission whose ID is that of a hidden task, instead of reporting the state of that task.
    async fn hide_existing(&self, caller: Viewer<'_>, context: Context, task: &mut Submitted) {
        let Submitted::Existing { id, .. } = *task else { return };
        let error = match self.hidden(caller, context, &[id]).await {
            Ok(hidden) if hidden.is_empty() => return,
            Ok(_) => {
                ApiError::new(ApiErrorKind::Conflict, "the ID or idempotency key is in use; choose a new one")
            }
            Err(error) => error,
        };
        *task = Submitted::Refused(error);
    }

    /// Returns the IDs of the tasks that do not exist or that the caller may not see.
    async fn hidden(
        &self,
        caller: Viewer<'_>,
        context: Context,
        ids: &[TaskId],
    ) -> Result<Vec<TaskId>, ApiError> {
        if ids.len() > WAIT_TASKS_MAX {
            let message = format!("too many tasks ({}, maximum {WAIT_TASKS_MAX})", ids.len());
            return Err(ApiError::new(ApiErrorKind::Invalid, message));
        }
        // One request usually suffices, which matters if the tasks are read from the archive.
        let mut is_visible = self.visibility(caller, context, ids).await?;
        for id in ids {
            if ids.len() > 1 && !is_visible.contains_key(id) {
                is_visible.extend(self.visibility(caller, context, &[*id]).await?);
            }
        }
        Ok(ids.iter().filter(|id| is_visible.get(id) != Some(&true)).copied().collect())
    }

    /// Returns whether the caller may see each task, for the tasks that fit into one response. The result is empty if any of the
    /// tasks does not exist.
    async fn visibility(
        &self,
        caller: Viewer<'_>,
        context: Context,
        ids: &[TaskId],
    ) -> Result<BTreeMap<TaskId, bool>, ApiError> {
        // Unlike `show`, this call finds purged tasks and reads no results.
        let tasks = ids.iter().map(|id| (*id, 0)).collect();
        let request = ApiRequest::Watch { via: Via::Client, tasks, patience_ms: 0 };
        let ApiResponse::Watch(found) = self.query(context, request).await? else {
            return Err(unexpected_response());
        };
        match found {
            Err(error) if error.kind == ApiErrorKind::NotFound => Ok(BTreeMap::new()),
            found => Ok(found?.iter().map(|task| (task.id, caller.sees(task))).collect_map()),
        }
    }
}
