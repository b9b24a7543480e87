//! The store's status and its quota alarm, in place of `etcdctl endpoint status`, `compact`, `defrag` and `alarm`.

mod quota;
mod report;

pub(crate) use self::quota::{apply_during_alarm, recover};
pub(crate) use self::report::problems;
pub(crate) use self::report::show;
