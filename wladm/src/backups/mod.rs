//! Backup archives: their format, and how they are written, stored and read.

pub(crate) mod annotations;
pub(crate) mod archive;
pub(crate) mod blocking;
pub(crate) mod catalog;
pub(crate) mod encryption;
pub(crate) mod local_data;
pub(crate) mod reserve;
pub(crate) mod s3;
pub(crate) mod save;
pub(crate) mod space;
pub(crate) mod store_binary;

pub(crate) mod framing;
#[cfg(test)]
mod tests;
