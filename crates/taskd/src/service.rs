//! Task services written in Rust: typed payload in, typed output out.
//!
//! ```
//! use serde::Deserialize;
//! use taskd::service::{Context, Service, TaskError};
//! use taskd::{Config, Node};
//!
//! #[derive(Deserialize)]
//! struct Greet {
//!     name: String,
//! }
//!
//! struct Greeter;
//!
//! impl Service for Greeter {
//!     type Payload = Greet;
//!     type Output = String;
//!
//!     async fn run(&self, context: Context, greet: Greet) -> Result<String, TaskError> {
//!         if greet.name.is_empty() {
//!             return Err(TaskError::permanent("the name is empty"));
//!         }
//!         context.progress(50, "composing the greeting");
//!         Ok(format!("Hello {}, from {}", greet.name, context.node()))
//!     }
//! }
//!
//! # fn node() -> Result<(), Box<dyn std::error::Error>> {
//! let node = Node::builder(Config::embedded("n1".parse()?)).service("greet", Greeter);
//! # drop(node); Ok(())
//! # }
//! ```
//!
//! # Guarantees and obligations
//!
//! - **An invalid payload never reaches the handler.** The attempt fails permanently, with a message that names the field.
//! - **A cancelled attempt counts as ended only when its code has ended.** When an attempt has to end (its task is
//!   cancelled, its time is up, its node stops or lost the right to run it), [`Context::cancelled`] resolves. At most two
//!   seconds later the future is dropped at its next await point. The cluster counts the attempt as ended, and frees its
//!   locks, when the future *and* every thread started by [`Context::blocking`] have ended. An attempt that outlives its
//!   node's fence deadline calls the node's [`HangPolicy`](crate::HangPolicy), which has to end the process: the `taskd`
//!   program does, [`LogOnly`](crate::LogOnly) only logs. The watchdog handles a future that never reaches an await point in
//!   the same way.
//! - **At most one attempt runs at a time**, unless a whole machine is paused and resumed. Work on shared storage should
//!   therefore pass its [`Token`] to the storage's guard; see `examples/storage-maintenance`.
//! - **At least once.** A node can be lost after the work was done and before the result was reported. The next attempt then
//!   gets the last [checkpoint](Context::checkpoint).

pub use ::node::service::{Context, SaveError, Service, TaskError, Token};
