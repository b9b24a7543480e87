//! The query parameters of the API.

/// A parameter's name, type and description.
pub(super) type Parameter = (&'static str, &'static str, &'static str);

const DRY_RUN: Parameter = ("dryRun", "string", "`All` runs every stage of the request but stores nothing.");
const MANAGER: Parameter =
    ("fieldManager", "string", "The name of the manager that owns the changed fields in managedFields.");
const VALIDATION: Parameter =
    ("fieldValidation", "string", "What to do about unknown and duplicate fields: Ignore, Warn or Strict.");
const FORCE: Parameter =
    ("force", "boolean", "Take fields over from other managers. Only for apply patches.");
const GRACE: Parameter =
    ("gracePeriodSeconds", "integer", "Seconds until the object is deleted; zero means at once.");
const UNREADABLE: Parameter = (
    "ignoreStoreReadErrorWithClusterBreakingPotential",
    "boolean",
    "Delete even an object that cannot be read from storage, without finalizers and preconditions.",
);
const ORPHAN: Parameter = ("orphanDependents", "boolean", "Deprecated: use propagationPolicy.");
const PROPAGATION: Parameter = (
    "propagationPolicy",
    "string",
    "How dependents are garbage collected: Orphan, Background or Foreground.",
);
const BOOKMARKS: Parameter = ("allowWatchBookmarks", "boolean", "Send BOOKMARK events during a watch.");
const CONTINUE: Parameter = ("continue", "string", "The continue token of the previous page of a list.");
const FIELDS: Parameter = ("fieldSelector", "string", "Restrict the objects by their fields.");
const LABELS: Parameter = ("labelSelector", "string", "Restrict the objects by their labels.");
const LIMIT: Parameter = ("limit", "integer", "The maximum number of objects in one response.");
const VERSION: Parameter =
    ("resourceVersion", "string", "Constrains the resource version from which the request is served.");
const MATCH: Parameter =
    ("resourceVersionMatch", "string", "How a list interprets resourceVersion: Exact or NotOlderThan.");
const INITIAL: Parameter = ("sendInitialEvents", "boolean", "Begin a watch with the objects that exist.");
const SHARDS: Parameter = ("shardSelector", "string", "Restrict the objects to a part of the hash space.");
const TIMEOUT: Parameter = ("timeoutSeconds", "integer", "The timeout of the list or watch, in seconds.");
const WATCH: Parameter = ("watch", "boolean", "Stream changes as watch events instead of returning a list.");

pub(super) const PRETTY: Parameter = ("pretty", "string", "`true` indents the response.");
pub(super) const PATH: Parameter = ("path", "string", "The path to proxy to, without the leading slash.");

pub(super) const WRITE: &[Parameter] = &[DRY_RUN, MANAGER, VALIDATION];
pub(super) const PATCH: &[Parameter] = &[DRY_RUN, MANAGER, VALIDATION, FORCE];
pub(super) const DELETE: &[Parameter] = &[DRY_RUN, GRACE, UNREADABLE, ORPHAN, PROPAGATION];
pub(super) const LIST: &[Parameter] =
    &[BOOKMARKS, CONTINUE, FIELDS, LABELS, LIMIT, VERSION, MATCH, INITIAL, SHARDS, TIMEOUT, WATCH];
pub(super) const DELETE_COLLECTION: &[Parameter] = &[
    CONTINUE,
    DRY_RUN,
    FIELDS,
    GRACE,
    UNREADABLE,
    LABELS,
    LIMIT,
    ORPHAN,
    PROPAGATION,
    VERSION,
    MATCH,
    INITIAL,
    SHARDS,
    TIMEOUT,
];
