//! Requests and responses whose objects are JSON bytes.

use bytes::Bytes;

/// One object as JSON.
pub type Raw = Bytes;

/// How much of each object a list or a watch asks for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum View {
    /// The complete object.
    Whole,
    /// A `PartialObjectMetadata`. A server that does not offer that sends the whole object.
    Metadata,
}

impl View {
    /// The `Accept` header of a list, or of a watch.
    pub(crate) fn accept(self, is_list: bool) -> &'static str {
        match (self, is_list) {
            (Self::Whole, _) => "application/json",
            (Self::Metadata, true) => {
                "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json"
            }
            (Self::Metadata, false) => {
                "application/json;as=PartialObjectMetadata;g=meta.k8s.io;v=v1,application/json"
            }
        }
    }
}

/// Part of a list, or all of it.
#[derive(Clone, Debug, Default)]
pub struct Page {
    /// The objects, each with its kind and apiVersion.
    pub items: Vec<Raw>,
    /// The version of the snapshot: watch from here.
    pub resource_version: String,
    /// Token for the next page; empty at the end.
    pub continue_token: String,
}

/// What happened to a watched object.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RawKind {
    /// The object is new to this watch.
    Added,
    /// The object changed.
    Modified,
    /// The object was deleted or no longer matches; the event has its last state.
    Deleted,
    /// No change: the watch has reached this resourceVersion.
    Bookmark,
}

/// An event of a watch. Errors of the server end the stream as [`crate::Error::Api`].
#[derive(Clone, Debug)]
pub struct RawEvent {
    /// The event's type.
    pub kind: RawKind,
    /// The object as JSON.
    pub object: Raw,
}

/// The options of a deletion.
#[derive(Clone, Debug, Default)]
pub struct DeleteRequest {
    /// A `DeleteOptions` object; `None` leaves everything to the server.
    pub options: Option<k8s_openapi::apimachinery::pkg::apis::meta::v1::DeleteOptions>,
}

impl DeleteRequest {
    pub(crate) fn body(&self) -> Bytes {
        self.options.as_ref().map_or_else(Bytes::new, |options| {
            serde_json::to_vec(options).expect("delete options have string keys only").into()
        })
    }
}
