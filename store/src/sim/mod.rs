//! The store under simulation: a whole cluster of real members, their clients and everything that can go
//! wrong, in one thread. Network, disks and clocks are in here; the rest is the code that runs in production.
//!
//! A seed determines all that happens. `WINDLASS_SEEDS=10000` tries so many, `WINDLASS_SEED=N` one of them.
//! If one fails, its schedule is cut down to what matters and printed.

mod cases;
mod chronicle;
mod client;
mod disk;
mod history;
mod machine;
mod network;
mod observer;
mod operator;
mod schedule;
mod tests;
mod world;
