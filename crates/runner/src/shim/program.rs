//! The arguments and the environment of a task's program, in the form that `exec` takes.

use std::collections::BTreeMap;
use std::ffi::{CStr, CString, NulError, OsStr, c_char};
use std::io;
use std::os::unix::ffi::OsStrExt;
use std::ptr;

use nix::libc;
use ordered::CollectMap as _;

#[expect(unsafe_code, reason = "`execvp` searches the `PATH` of this variable")]
unsafe extern "C" {
    static mut environ: *const *const c_char;
}

/// A program that can be executed without allocating memory.
#[derive(Debug)]
pub(super) struct Program {
    arguments: Strings,
    variables: Strings,
    /// The environment of this process when the program was created.
    own_variables: *const *const c_char,
}

/// Strings with a null-terminated array of pointers to them.
#[derive(Debug)]
struct Strings {
    _owned: Vec<CString>,
    pointers: Vec<*const c_char>,
}

impl Strings {
    /// Creates an array with the pointers `borrowed`, followed by pointers to `strings`.
    fn new(
        strings: impl Iterator<Item = Vec<u8>>,
        borrowed: impl Iterator<Item = *const c_char>,
    ) -> Result<Self, NulError> {
        let owned: Vec<CString> = strings.map(CString::new).collect::<Result<_, _>>()?;
        let pointers =
            borrowed.chain(owned.iter().map(|string| string.as_ptr())).chain([ptr::null()]).collect();
        Ok(Self { _owned: owned, pointers })
    }
}

#[expect(
    unsafe_code,
    reason = "`Command::exec` allocates, and leaves a lock held in memory that the parent shares"
)]
impl Program {
    /// Creates a program with the environment of this process and `variables`. Of variables with the same name, the last counts.
    ///
    /// # Errors
    /// Fails if a string contains a NUL character.
    pub(super) fn new<'v>(
        argv: &[String],
        variables: impl Iterator<Item = (&'v OsStr, &'v OsStr)>,
    ) -> io::Result<Self> {
        let name = argv.first().map_or("", String::as_str);
        let arguments = [name].into_iter().chain(argv.iter().skip(1).map(String::as_str));
        let arguments = Strings::new(arguments.map(Vec::from), [].into_iter())?;
        let added: BTreeMap<&[u8], &[u8]> =
            variables.map(|(name, value)| (name.as_bytes(), value.as_bytes())).collect_map();
        // SAFETY: no other thread changes the environment.
        let own_variables = unsafe { environ };
        // Copying the inherited variables would take a twentieth of a short command's CPU time.
        let inherited = (0..).map_while(|index| {
            // SAFETY: the array, if there is one, ends with a null pointer, at which the iteration stops.
            let entry = (!own_variables.is_null()).then(|| unsafe { *own_variables.add(index) });
            entry.filter(|entry| !entry.is_null())
        });
        let inherited = inherited.filter(|entry| {
            // SAFETY: each entry is a null-terminated string, which stays valid because a shim never changes its environment.
            let entry = unsafe { CStr::from_ptr(*entry) }.to_bytes();
            entry.split(|byte| *byte == b'=').next().is_some_and(|name| !added.contains_key(name))
        });
        let variables =
            Strings::new(added.iter().map(|(name, value)| [*name, b"=", *value].concat()), inherited)?;
        Ok(Self { arguments, variables, own_variables })
    }

    /// Returns the stack space that [`execute`](Self::execute) needs for a copy of the arguments, in bytes.
    pub(super) fn stack_bytes(&self) -> usize {
        size_of_val(self.arguments.pointers.as_slice())
    }

    /// Replaces this process with the program, which is searched in its own `PATH`. Returns only if that fails. The process must
    /// have a single thread.
    pub(super) fn execute(&self) -> io::Error {
        let arguments = &self.arguments.pointers;
        // SAFETY: both arrays are null-terminated, the first has at least one string, and `drop` restores `environ` before they
        // are freed.
        unsafe {
            environ = self.variables.pointers.as_ptr();
            libc::execvp(arguments[0], arguments.as_ptr());
        }
        io::Error::last_os_error()
    }
}

#[expect(unsafe_code, reason = "the variable belongs to the C library")]
impl Drop for Program {
    /// Restores the environment after [`execute`](Self::execute) has failed, or has run in a process that shared this memory.
    fn drop(&mut self) {
        // SAFETY: the array is the one that the C library had, and no other thread uses the environment.
        unsafe { environ = self.own_variables };
    }
}
