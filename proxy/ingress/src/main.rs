//! The `windlass-ingress` binary.

fn main() {}
