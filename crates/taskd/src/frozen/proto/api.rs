// Frozen items of `taskd::proto::api`.

#[doc(hidden)]
pub use ::proto::api::{Api, ApiClient, ApiRequest, ApiResponse, ApiStub, ServeApi, Via};
