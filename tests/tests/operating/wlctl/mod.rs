//! `wlctl` beside unmodified kubectl, on API servers without nodes: what they print and store must be the same.

mod comparison;
mod files;
mod kubeconfigs;
mod masks;
mod script;
mod stored;
