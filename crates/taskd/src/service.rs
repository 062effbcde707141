//! Task services written in Rust, with typed payloads and outputs.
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
//! - **A cancelled attempt is not finished until its code has stopped.** [`Context::cancelled`] resolves when an attempt must
//!   stop: its task is cancelled, it times out, or its node shuts down or loses its grant. At most two seconds later, the
//!   future is dropped at its next await point. The cluster considers the attempt finished, and releases its locks, once the
//!   future *and* every thread started by [`Context::blocking`] have stopped. This also applies after a panic.
//! - **Code that cannot be stopped is reported in time.** Shortly before the fence of such an attempt expires,
//!   the [`HangPolicy`](crate::HangPolicy) is called, even if the node has stopped. The default policy only
//!   logs, so use [`Builder::exit_on_hang`](crate::Builder::exit_on_hang).
//! - **At most one attempt runs at a time**, unless a whole machine is paused and resumed. A task that works on shared storage
//!   should therefore pass its [`Token`] to the storage's guard; see `examples/storage-maintenance`.
//! - **Execution is at least once.** A node can be lost after the work is done but before the result is reported. The next
//!   attempt then receives the last [checkpoint](Context::checkpoint).

pub use ::node::service::{Context, SaveError, Service, TaskError, Token};
