//! A problem with a volume, as commands report it.

use wladm_host::health::Failure;

#[derive(Debug)]
pub struct Finding {
    pub impact: Impact,
    /// The nodes that have the data in question.
    pub nodes: Vec<String>,
    pub failure: Failure,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Impact {
    /// A claim's pods cannot start, or may run on the wrong copy.
    Fault,
    /// No claim suffers, but this may be the only copy of some data.
    Stray,
    Notice,
}
