//! The macro that declares each RPC with its signature, its required permission and its description in the audit log.

/// The permission that an RPC requires.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Need {
    /// The caller is a reader. Content of others' tasks is removed from the response.
    Read,
    /// The caller is a reader, or has a grant and sees only its own tasks and the runs that the grant covers.
    ReadOwn,
    /// The caller is a reader, or has a `submit` grant and sees only its own schedules.
    ReadOwnSchedule,
    /// The caller is a reader, or has a `run` grant and sees only these jobs, their trends and its own runs of them.
    ReadJobs,
    /// The caller is an operator, or has a `work` grant for all kinds in the request.
    Work,
    /// The caller is a submitter or has a `submit` or `run` grant. The call names no existing task or schedule.
    Submit,
    /// The caller owns the task, or is an operator.
    OwnTask,
    /// The call applies to those matching tasks that the caller owns, or to all if the caller is an operator.
    OwnTasks,
    /// The caller owns the schedule or adds a new one, or is an operator.
    OwnSchedule,
    /// The caller has an `approve` grant for the job, owns the workflow and could submit it, or is an operator.
    Signal,
    /// The caller is an operator.
    Operate,
}

/// Generates the `Api` trait and the functions that cover every RPC. Each method needs an attribute with these arguments:
///
/// | argument | meaning |
/// |---|---|
/// | the first | the method's name in camel case, which tarpc gives to its request and response |
/// | `need` | the [`Need`] that the guard enforces |
/// | `audit` | the request's `Description`, or an `Option` of it that is `None` if the request changes nothing |
/// | `denied` (optional) | the description of a denied request for which `audit` is `None` |
///
/// Both expressions can use the method's arguments by reference.
macro_rules! declare_api {
    ($(
        $(#[doc = $doc:literal])*
        #[rpc($variant:ident, need = $need:ident, audit = $audit:expr $(, denied = $denied:expr)?)]
        async fn $method:ident($via:ident: Via $(, $arg:ident: $type:ty)* $(,)?) -> $output:ty;
    )*) => {
        /// RPC service for clients and peers, served by every node.
        #[tarpc::service]
        pub trait Api {
            $($(#[doc = $doc])* async fn $method($via: Via $(, $arg: $type)*) -> $output;)*
        }

        // These are not methods, because the members of `ApiRequest` and `ApiResponse` are public API.

        /// Returns the permission that a request requires.
        pub const fn need(request: &ApiRequest) -> Need {
            match request {
                $(ApiRequest::$variant { .. } => Need::$need,)*
            }
        }

        /// Returns whether a client sent the request or a node forwarded it.
        pub const fn via(request: &ApiRequest) -> Via {
            match request {
                $(ApiRequest::$variant { $via, .. } => *$via,)*
            }
        }

        /// Returns the response that rejects a request.
        pub const fn rejection(request: &ApiRequest, error: ApiError) -> ApiResponse {
            match request {
                $(ApiRequest::$variant { .. } => ApiResponse::$variant(Err(error)),)*
            }
        }

        /// Returns the error in a response, if any.
        pub const fn failure(response: &ApiResponse) -> Option<&ApiError> {
            match response {
                $(ApiResponse::$variant(Err(error)) => Some(error),)*
                _ => None,
            }
        }

        /// Describes a request that changes something. Returns `None` for reads and for the syncs of workers.
        #[expect(unused_variables, reason = "a description uses only some of the arguments")]
        pub fn audited(request: &ApiRequest) -> Option<Description> {
            let (call, description): (_, Option<Description>) = match request {
                $(ApiRequest::$variant { $via $(, $arg)* } => (stringify!($method), $audit.into()),)*
            };
            Some(description?.or_named(call))
        }

        /// Describes any request, including one that is recorded only if it is denied.
        #[expect(unused_variables, reason = "a description uses only some of the arguments")]
        pub fn description(request: &ApiRequest) -> Description {
            audited(request).unwrap_or_else(|| {
                let (call, description): (_, Option<Description>) = match request {
                    $(ApiRequest::$variant { $via $(, $arg)* } => (stringify!($method), None$(.or(Some($denied)))?),)*
                };
                description.unwrap_or_default().or_named(call)
            })
        }
    };
}

pub(super) use declare_api;
