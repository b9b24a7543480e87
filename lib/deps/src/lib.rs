//! No code: a list of all libraries of the workspace. Every crate depends on it, so that
//! `cargo check -p ONE` sees the same features of each library as a build of everything, and
//! reuses what that compiled.
