//! Programs that misuse a runner's phases do not compile: `tests/ui` has them, with the words of the compiler.
