//! The closure with which clients and HTTP handlers name an RPC.

/// Turns `method(arguments)` into a closure that calls this RPC as a client, given a connection and a context.
///
/// The closure owns the variables in its arguments. To repeat the call, clone the closure.
#[macro_export]
macro_rules! rpc {
    ($method:ident($($argument:expr),* $(,)?)) => {
        |api, context| async move { api.$method(context, proto::api::Via::Client, $($argument),*).await }
    };
}
