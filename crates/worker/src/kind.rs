//! The definition of a task kind.

use client::Task;
use serde::Serialize;
use serde::de::DeserializeOwned;

/// The arguments of a task, which determine its kind and the type of its result.
///
/// | Type | Arguments in Python | Arguments in TypeScript |
/// |---|---|---|
/// | `struct A { x: X, y: Y }` | `x=…, y=…` | `{ x, y }` |
/// | `struct A(X, Y)` | `x, y` | `x, y` |
/// | `struct A(X)`, or an enum | `x` | `x` |
/// | `struct A;` | None | None |
///
/// A handler also accepts positional arguments for the fields of a struct, in the order of their
/// declaration. If the only argument is an object, it is the struct itself, and is rejected if it has keys
/// but none of the struct's.
///
/// # Examples
/// ```
/// # mod taskd_worker { pub use {client::Task, worker::*}; }
/// use serde::{Deserialize, Serialize};
/// use taskd_worker::{Client, Kind, Task};
///
/// #[derive(Serialize, Deserialize)]
/// struct Resize {
///     image: String,
///     width: u32,
/// }
///
/// impl Kind for Resize {
///     const NAME: &str = "images.resize";
///     type Output = String;
///
///     fn options(&self, task: Task) -> Task {
///         task.retries(3).lock(format!("images/{}", self.image))
///     }
/// }
///
/// # #[tokio::main(flavor = "current_thread")]
/// # async fn main() -> anyhow::Result<()> {
/// let client = Client::for_test();
/// client.enqueue(&Resize { image: "logo.png".into(), width: 64 }).await?;
/// assert_eq!(client.submitted::<Resize>()?[0].spec.retries.max, 3);
/// # Ok(())
/// # }
/// ```
pub trait Kind: Serialize + DeserializeOwned + Send + 'static {
    /// The name of the kind, such as `store.copy`: up to 64 letters, digits, `.`, `_` and `-`.
    const NAME: &str;

    /// The result, which is stored as JSON of up to 32 MiB. Use `()` if there is none.
    type Output: Serialize + DeserializeOwned + Send + 'static;

    /// Sets the options of each task that a Rust client submits. By default, a failed task is not retried.
    /// Clients in other languages, schedules and jobs do not call this method, and need the same options.
    fn options(&self, task: Task) -> Task {
        task
    }
}
