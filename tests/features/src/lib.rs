//! Gives every selection of packages the features of the whole workspace and its tests.
//!
//! Cargo unifies features over the selected packages, and compiles a crate and its dependents again when the
//! result differs. `cargo xtask` therefore adds this package to its debug builds. That affects only features:
//! a dependency of this package is not compiled unless a selected target needs it.
//!
//! `cargo xtask check features` reports the features that the manifest lacks.
