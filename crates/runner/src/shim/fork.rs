//! Forking of this process, which must have a single thread.

use std::ffi::{c_int, c_void};
use std::io;
use std::mem::MaybeUninit;
use std::panic::{AssertUnwindSafe, catch_unwind};

use fork::Fork;
use nix::errno::Errno;
use nix::libc;
use nix::unistd::Pid;

/// Forks a child process that runs `work` and exits. Returns its ID.
pub(super) fn start(work: impl FnOnce() -> io::Result<()>) -> io::Result<Pid> {
    if let Some(pid) = split()? {
        return Ok(pid);
    }
    let done = catch_unwind(AssertUnwindSafe(work));
    #[expect(clippy::disallowed_methods, reason = "what called this function goes on in the other process")]
    std::process::exit(i32::from(!matches!(done, Ok(Ok(())))))
}

/// Forks. Returns the child's ID in the parent, and none in the child.
pub(super) fn split() -> io::Result<Option<Pid>> {
    Ok(match fork::fork()? {
        Fork::Parent(pid) => Some(Pid::from_raw(pid)),
        Fork::Child => None,
    })
}

/// Starts a process that does `work` in the memory of this one, as `vfork` does, and returns its ID once it has executed a program
/// or exited. This avoids copying the page tables and the page faults that follow, which cost as much as a short program does.
///
/// The new process has its own descriptors, directory, limits, credentials and signal actions. Memory that `work` has allocated is
/// leaked if it executes a program.
///
/// # Safety
/// This process must have a single thread. `work` must use less than `stack_bytes` of stack, and must not close a descriptor
/// through an owner that this process keeps.
#[expect(unsafe_code, reason = "the standard library cannot run code between vfork and exec")]
pub(super) unsafe fn start_in_place(
    stack_bytes: usize,
    mut work: &mut dyn FnMut() -> io::Result<()>,
) -> io::Result<Pid> {
    extern "C" fn enter(work: *mut c_void) -> c_int {
        // SAFETY: the pointer is the one passed below. Its owner is suspended while this function runs.
        let work = unsafe { &mut *work.cast::<&mut dyn FnMut() -> io::Result<()>>() };
        c_int::from(work().is_err())
    }
    // The element type aligns the stack. Pages that the stack never reaches are not touched.
    let mut stack = Vec::<MaybeUninit<u128>>::with_capacity(stack_bytes.div_ceil(size_of::<u128>()));
    let top = stack.spare_capacity_mut().as_mut_ptr_range().end;
    let flags = libc::CLONE_VM | libc::CLONE_VFORK | libc::SIGCHLD;
    // SAFETY: the only thread of this process is suspended until the new process has left the shared memory, so the two never
    // access it concurrently, and the stack and `work` outlive their use.
    let pid = unsafe { libc::clone(enter, top.cast(), flags, (&raw mut work).cast()) };
    Ok(Pid::from_raw(Errno::result(pid)?))
}
