//! Registers a route together with the rule for its body and its entry in the OpenAPI document.

use axum::routing::MethodRouter;
use axum::{Extension, Router};
use proto::api::CallKind;

use crate::read::BodyRule;

/// The handler of one HTTP method and path.
pub(super) struct Route {
    pub(super) path: &'static str,
    pub(super) handler: MethodRouter,
    pub(super) body: Option<BodyRule>,
    /// The HTTP method in lower case.
    #[cfg(all(test, feature = "schema"))]
    pub(super) verb: &'static str,
    /// A document with only this route and its schemas.
    #[cfg(all(test, feature = "schema"))]
    pub(super) document: fn() -> utoipa::openapi::OpenApi,
}

impl Route {
    /// Returns true for the syncs of workers, the waits for results and live output.
    pub(super) fn is_long_poll(&self) -> bool {
        let kind = self.body.and_then(|body| body.method?.declaration().leader);
        matches!(kind, Some(CallKind::Sync | CallKind::Wait | CallKind::Output | CallKind::Stream))
    }
}

pub(super) fn router(routes: impl Iterator<Item = Route>) -> Router {
    let mut router = Router::new();
    for Route { path, mut handler, body, .. } in routes {
        if let Some(mut rule) = body {
            rule.names_object &= path.contains('{');
            handler = handler.route_layer(Extension(rule));
        }
        router = router.route(path, handler);
    }
    router
}

/// Defines a module's `routes` function from rows of the form `METHOD "PATH" => HANDLER;`.
///
/// A route with a body adds `, RULE(RPC)`: a constructor of [`BodyRule`], and the RPC whose declared
/// permission is checked before the body is read.
macro_rules! routes {
    ($($verb:ident $path:literal => $handler:ident $(, $rule:ident($($method:ident)?))?;)*) => {
        pub(super) fn routes() -> Vec<$crate::api::route::Route> {
            vec![$($crate::api::route::Route {
                path: $path,
                handler: axum::routing::$verb($handler),
                body: None$(.or(Some($crate::read::BodyRule::$rule($(proto::api::Method::$method)?))))?,
                #[cfg(all(test, feature = "schema"))]
                verb: stringify!($verb),
                #[cfg(all(test, feature = "schema"))]
                document: || {
                    #[derive(utoipa::OpenApi)]
                    #[openapi(paths($handler))]
                    struct Document;
                    <Document as utoipa::OpenApi>::openapi()
                },
            }),*]
        }
    };
}

pub(super) use routes;
