//! State machines whose phases are types: declared once, drawn as a diagram, and checked by the compiler.
//!
//! A *phase* is a type that owns the state that exists only in that phase. An *edge* is a method that takes the machine by value
//! and returns it in the next phase, or returns a failure after undoing its partial work. An operation that is invalid in a phase
//! is then a compile error instead of a case to handle: a runner that is still booting has no `stop`, so a boot cannot stop its
//! own owner.
//!
//! # Example
//!
//! ```
//! #[typestate_derive::typestate]
//! pub mod phase {
//!     use std::num::NonZero;
//!
//!     /// Executes tasks.
//!     #[machine(initial = Booting, terminal = [Stopped])]
//!     #[derive(Debug)]
//!     pub struct Runner<P> {
//!         name: String, // what all phases share
//!         phase: P,     // what only this one has
//!     }
//!
//!     /// Not yet accepting anything.
//!     #[phase]
//!     #[derive(Debug)]
//!     pub struct Booting;
//!
//!     /// Executing.
//!     #[phase]
//!     #[derive(Debug)]
//!     pub struct Running {
//!         slots: NonZero<usize>,
//!         tasks: Vec<String>,
//!     }
//!
//!     /// Done.
//!     #[phase]
//!     #[derive(Debug)]
//!     pub struct Stopped {
//!         unfinished: usize,
//!     }
//!
//!     /// There was nothing to run on.
//!     #[derive(Debug, PartialEq, Eq)]
//!     pub struct NoSlots;
//!
//!     impl Runner<Booting> {
//!         /// A function without `#[edge]` is passed through.
//!         pub fn new(name: &str) -> Self {
//!             Self { name: name.to_owned(), phase: Booting }
//!         }
//!
//!         /// Starts accepting tasks. Edges may be `async`, and take what they like.
//!         #[edge(to = Running, fails = NoSlots)]
//!         pub fn boot(self, slots: usize) -> Result<Runner<Running>, NoSlots> {
//!             let slots = NonZero::new(slots).ok_or(NoSlots)?;
//!             Ok(Runner { name: self.name, phase: Running { slots, tasks: Vec::new() } })
//!         }
//!     }
//!
//!     impl Runner<Running> {
//!         /// Whether there was a slot for `task`.
//!         pub fn submit(&mut self, task: &str) -> bool {
//!             let free = self.phase.tasks.len() < self.phase.slots.get();
//!             if free {
//!                 self.phase.tasks.push(format!("{}/{task}", self.name));
//!             }
//!             free
//!         }
//!
//!         /// Ends everything.
//!         #[edge(to = Stopped)]
//!         pub fn stop(self) -> Runner<Stopped> {
//!             Runner { name: self.name, phase: Stopped { unfinished: self.phase.tasks.len() } }
//!         }
//!     }
//!
//!     impl Runner<Stopped> {
//!         /// How many tasks the stop cut short.
//!         pub fn unfinished(&self) -> usize {
//!             self.phase.unfinished
//!         }
//!     }
//! }
//!
//! use phase::{EDGES, MERMAID, NoSlots, PhaseId, Runner};
//!
//! let mut runner = Runner::new("r1").boot(1)?;
//! assert!(runner.submit("scrub"));
//! assert_eq!(runner.phase_id(), PhaseId::Running);
//! let stopped = runner.stop(); // `runner` is gone from here on
//! assert_eq!(stopped.unfinished(), 1);
//!
//! // The graph is data, for logs, status and documents.
//! assert!(stopped.phase_id().is_terminal());
//! let edges: Vec<String> = EDGES.iter().map(|edge| format!("{} {} {}", edge.from, edge.name, edge.to)).collect();
//! assert_eq!(edges, ["Booting boot Running", "Running stop Stopped"]);
//! assert!(MERMAID.contains("Booting --> [*] : boot fails with NoSlots"));
//! # Ok::<(), NoSlots>(())
//! ```
//!
//! # Generated items
//!
//! | Item | Description |
//! |---|---|
//! | `trait Phase` | sealed; bounds the machine's parameter; `const ID: PhaseId`. A generic impl reads `impl<P: Phase> .. for Runner<P>` |
//! | `enum PhaseId` | the phases as values: `ALL`, `as_str()`, `is_terminal()`, `Display`, comparisons and `Hash` |
//! | `Machine::phase_id(&self)` | the machine's current phase, as a value |
//! | `struct Edge`, `EDGES` | the edges as data: `name`, `from`, `to`, `fails` |
//! | `MERMAID` | the graph as a `stateDiagram-v2`, also in the documentation of the machine |
//! | `#[must_use]` | on the machine and on its edges, with a message |
//!
//! These items have the visibility of the machine. The names `__sealed` and `__edges` are also reserved.
//!
//! # Compiler errors
//!
//! Calling an edge in the wrong phase yields:
//!
//! ```text
//! error[E0277]: `Runner` cannot `stop` from phase `Booting`
//!    |
//! 22 |             self.stop().await;
//!    |                  ^^^^ `stop` is available only in `Running`
//!    |
//!    = note: edges out of Booting: boot → Running | BootFailure
//!    = note: edges out of Running: stop → Stopped
//!    = note: edges out of Stopped: none (terminal phase)
//! ```
//!
//! Using a machine after its transition is E0382, "use of moved value", which points at the edge that consumed it. Calling a
//! function that is not an edge in the wrong phase is E0599, which names the phases that have it.
//!
//! The first message requires the method to exist in every phase, so phases that an edge does not leave get a hidden method with
//! an unsatisfiable bound. As a result, the path `Runner::stop` is ambiguous; write `Runner::<Running>::stop`, or use a method
//! call.
//!
//! # Rejected declarations
//!
//! - an unreachable phase, a dead end that is not terminal, a cycle from which no terminal phase can be reached, an edge out of a
//!   terminal phase;
//! - an edge that does not take `self` by value, or whose return type is not the declared one (written out, without an alias);
//! - a public function that takes `self` and returns another phase without being declared an edge;
//! - an unknown phase, two edges of one name out of one phase, a generic phase, `#[cfg]` on the machine, a phase or an edge;
//! - no machine or two machines in the module, a machine without exactly one parameter;
//! - `Drop` for the machine.
//!
//! The module must be inline, because a macro cannot read another file; an edge with a long body can call a function elsewhere.
//! An edge has one target. If a step can lead to two phases, branch before it and declare an edge for each.
//!
//! # `Drop` belongs on an inner guard
//!
//! An edge moves fields out of `self`, which is not allowed for a type that implements `Drop` (E0509). The destructor would also
//! run during every transition. The machine therefore cannot implement `Drop` in any module, but a field can: use a guard that is
//! idempotent (`Option::take`), never blocks, and cleans up only the remaining resources.
//!
//! ```
//! struct Abort(Option<std::thread::JoinHandle<()>>);
//!
//! impl Drop for Abort {
//!     fn drop(&mut self) {
//!         if let Some(thread) = self.0.take() {
//!             thread.thread().unpark(); // asks, and does not wait
//!         }
//!     }
//! }
//! # drop(Abort(Some(std::thread::spawn(|| ()))));
//! ```
//!
//! # Limits of typestate
//!
//! A phase type describes what *this process may do with a value that it owns*. It does not extend across RPC, or to state that
//! others change: a peer's phase, a role that a coordination service grants and revokes, a session that expires. Those are
//! runtime values: publish a [`PhaseId`](#generated-items) or your own enum through a watch channel, and let the owner of the
//! machine decide which edge to take. To store a machine in any phase, use an enum with one variant per phase, each containing
//! the typed value.

mod args;
mod check;
mod diagram;
mod edges;
mod expand;
mod model;
mod parse;
mod syntax;

use proc_macro::TokenStream;

/// Turns a module into a machine: reads the attributes `#[machine(..)]`, `#[phase]` and `#[edge(..)]` in it, checks the graph
/// that they declare, and adds the items listed in [the crate's documentation](crate#generated-items).
///
/// - `#[machine(initial = Phase, terminal = [Phase, ..])]` on the struct, whose only parameter is the phase;
/// - `#[phase]` on each phase, a struct or an enum;
/// - `#[edge(to = Phase)]` on a method that takes `self` and returns `Machine<Phase>`, or `#[edge(to = Phase, fails = Error)]` on
///   one that returns `Result<Machine<Phase>, Error>`, in an `impl Machine<Phase>` block of the module.
#[proc_macro_attribute]
pub fn typestate(args: TokenStream, item: TokenStream) -> TokenStream {
    expand::typestate(args.into(), item.into()).into()
}
