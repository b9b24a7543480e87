//! No code: a list of all libraries of the workspace. Every binary, and the tests of every shared library, depend on it.
//! `cargo test -p ONE` therefore sees the same features of each library as a build of everything, and reuses what that
//! compiled. A program that uses only the client library gets none of this.
