//! The macro from which clients, the guard, the forwarder and the audit log derive their handling of an RPC.

/// Generates the `Api` trait and the functions that cover every RPC. Each method needs an attribute with
/// these arguments, in this order:
///
/// | Argument | Required | Meaning |
/// |---|---|---|
/// | the first | yes | The method's name in camel case, which tarpc gives to its request and response |
/// | `need` | yes | The [`Need`](super::Need) that the guard enforces |
/// | `since` | yes | The release, as a [`Since`](super::Since) |
/// | `uses` | no | The `Option<Feature>` that the arguments require of the cluster |
/// | `leader` | no | The [`CallKind`](super::CallKind), if the call can be forwarded to the leader |
/// | `task(ID)` | with `OwnTask` | The [`TaskAction`](super::TaskAction) on the task in the argument `ID` |
/// | `audit` | yes | The request's `Description`, or an `Option` that is `None` if it changes nothing |
/// | `denied` | no | The description of a denied request for which `audit` is `None` |
///
/// `uses`, `audit` and `denied` can use the method's arguments by reference.
macro_rules! declare_api {
    (@optional) => { None };
    (@optional $value:expr) => { Some($value) };
    ($(
        $(#[doc = $doc:literal])*
        #[rpc(
            $variant:ident, need = $need:ident, since = $since:ident $release:tt,
            $(uses = $uses:expr,)?
            $(leader = $leader:ident,)?
            $(task($task:ident) = $action:ident $(($participle:literal))?,)?
            audit = $audit:expr $(, denied = $denied:expr)?
        )]
        async fn $method:ident($via:ident: Via $(, $arg:ident: $type:ty)* $(,)?)
            -> Result<$output:ty, ApiError>;
    )*) => {
        /// RPC service for clients and peers, served by every node.
        #[tarpc::service]
        pub trait Api {
            $($(#[doc = $doc])* async fn $method($via: Via $(, $arg: $type)*) -> Result<$output, ApiError>;)*
        }

        /// An RPC without its arguments.
        #[derive(Clone, Copy, Debug, PartialEq, Eq)]
        pub enum Method {
            $(#[doc = concat!("[`Api::", stringify!($method), "`].")] $variant,)*
        }

        impl Method {
            /// All RPCs.
            pub const ALL: &[Self] = &[$(Self::$variant),*];

            /// Returns the RPC of a request.
            pub const fn of(request: &ApiRequest) -> Self {
                match request {
                    $(ApiRequest::$variant { .. } => Self::$variant,)*
                }
            }

            /// Returns this RPC's response with an error.
            pub const fn rejection(self, error: ApiError) -> ApiResponse {
                match self {
                    $(Self::$variant => ApiResponse::$variant(Err(error)),)*
                }
            }

            /// Returns the declared properties.
            pub const fn declaration(self) -> &'static Declaration {
                match self {
                    $(Self::$variant => &Declaration {
                        name: stringify!($method),
                        need: Need::$need,
                        since: Since::$since $release,
                        leader: declare_api!(@optional $(CallKind::$leader)?),
                        task: declare_api!(@optional $(TaskAction::$action $(($participle))?)?),
                    },)*
                }
            }
        }

        $(const _: () = assert!(
            !matches!(Need::$need, Need::OwnTask) || Method::$variant.declaration().task.is_some(),
            concat!(stringify!($method), " needs `task(ID)` for the ownership check"),
        );)*

        /// The requests of a client, with the types of their responses.
        pub mod call {
            use super::*;

            $(
                #[doc = concat!("Creates a call of [`Api::", stringify!($method), "`].")]
                pub fn $method($($arg: $type),*) -> Call<$output> {
                    Call {
                        request: ApiRequest::$variant { $via: Via::Client $(, $arg)* },
                        result: |response| match response {
                            ApiResponse::$variant(result) => result,
                            _ => Err(unexpected_response()),
                        },
                    }
                }
            )*
        }

        /// Evaluates an expression with the result in an `ApiResponse`. The expression must compile for the
        /// response type of every RPC, so a trait that it uses cannot be forgotten for a new type.
        #[macro_export]
        macro_rules! with_result {
            ($response:expr, |$result:ident| $body:expr) => {
                match $response {
                    $($crate::api::ApiResponse::$variant($result) => $body,)*
                }
            };
        }

        // These are not methods, because the members of the types that tarpc generates are public API.

        /// Returns the connection of a client, which sends any request.
        pub const fn channel(client: &ApiClient) -> &tarpc::client::Channel<ApiRequest, ApiResponse> {
            &client.0
        }

        /// Returns the declared properties of a request's RPC.
        pub const fn declaration(request: &ApiRequest) -> &'static Declaration {
            Method::of(request).declaration()
        }

        /// Returns the feature that the arguments of a request use. An older node would ignore them.
        #[expect(unused_variables, reason = "a feature depends on only some of the arguments")]
        pub fn feature(request: &ApiRequest) -> Option<Feature> {
            match request {
                $(ApiRequest::$variant { $($arg,)* .. } => None$(.or($uses))?,)*
            }
        }

        /// Returns the ID or prefix of the task to which a request applies its [`TaskAction`].
        pub const fn task_id(request: &mut ApiRequest) -> Option<&mut String> {
            match request {
                $($(ApiRequest::$variant { $task, .. } => Some($task),)?)*
                _ => None,
            }
        }

        /// Returns a copy of a request.
        pub fn duplicate(request: &ApiRequest) -> ApiRequest {
            match request {
                $(ApiRequest::$variant { $via $(, $arg)* } => {
                    ApiRequest::$variant { $via: *$via $(, $arg: Clone::clone($arg))* }
                })*
            }
        }

        /// Sets the origin of a request.
        pub const fn set_via(request: &mut ApiRequest, origin: Via) {
            match request {
                $(ApiRequest::$variant { $via, .. } => *$via = origin,)*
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
            Method::of(request).rejection(error)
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
