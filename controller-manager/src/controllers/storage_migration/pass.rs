//! One pass over the objects of a resource, a page at a time. Each gets an empty patch, which the API server stores
//! only if the object's version or encryption key is outdated.

use client::projection::PartialMetadata;
use client::{Client, Error, Key, ListOptions, PatchKind, Raw, Target, View, WriteOptions};
use futures_util::future::join_all;

use super::NAME;

const PAGE_SIZE: i64 = 500;
/// The patches in flight. A migration should leave the store's capacity to others.
const MAX_CONCURRENT: usize = 8;

#[derive(Clone)]
pub(super) struct Pass {
    pub(super) target: Target,
    /// The resourceVersion of the first page.
    pub(super) first_version: Option<u64>,
    pub(super) is_complete: bool,
    pub(super) rewritten: usize,
    rejected: usize,
    first_rejection: Option<String>,
    continue_token: String,
}

enum Outcome {
    /// The object is stored as it should be, or is gone.
    Done,
    /// The API server will not store the object as it is.
    Rejected(String),
}

impl Pass {
    pub(super) fn new(target: Target) -> Self {
        Self {
            target,
            first_version: None,
            is_complete: false,
            rewritten: 0,
            rejected: 0,
            first_rejection: None,
            continue_token: String::new(),
        }
    }

    /// Why the migration has failed, if an object was rejected.
    pub(super) fn failure(&self) -> Option<String> {
        let total = self.rewritten + self.rejected;
        let error = self.first_rejection.as_ref()?;
        Some(format!(
            "{}/{total} not yet migrated. migration encountered unhandled error: {error}",
            self.rejected
        ))
    }

    /// Rewrites the next page. After an error the same page is next.
    pub(super) async fn rewrite_page(&mut self, client: &Client) -> Result<(), Error> {
        let continue_token = self.continue_token.clone();
        let options = ListOptions { limit: PAGE_SIZE, continue_token, ..ListOptions::default() };
        let page = match client.list_as(&self.target, &options, View::Metadata).await {
            Err(error) if error.is_gone() => {
                self.leave_snapshot(&error);
                return Err(error);
            }
            page => page?,
        };
        self.first_version = self.first_version.or(page.resource_version.parse().ok());

        let mut outcomes = Vec::new();
        for chunk in page.items.chunks(MAX_CONCURRENT) {
            for outcome in join_all(chunk.iter().map(|json| rewrite(client, &self.target, json))).await {
                outcomes.push(outcome?);
            }
        }

        for outcome in outcomes {
            match outcome {
                Outcome::Done => self.rewritten += 1,
                Outcome::Rejected(why) => {
                    self.rejected += 1;
                    self.first_rejection.get_or_insert(why);
                }
            }
        }
        self.is_complete = page.continue_token.is_empty();
        self.continue_token = page.continue_token;
        Ok(())
    }

    /// Goes on after the list's snapshot was compacted: in a newer one if the server offers that, or else from the
    /// start. An object that is new in it was stored as it should be.
    fn leave_snapshot(&mut self, error: &Error) {
        let offered = match error {
            Error::Api(status) => status.metadata.continue_.clone().filter(|token| !token.is_empty()),
            _ => None,
        };
        match offered {
            Some(token) => self.continue_token = token,
            None => *self = Self::new(self.target.clone()),
        }
    }
}

/// Fails if another attempt may succeed.
///
/// The patch has no precondition, and a recently changed object is not skipped: an API server that had not learnt the
/// storage version yet may have made that change.
async fn rewrite(client: &Client, collection: &Target, json: &Raw) -> Result<Outcome, Error> {
    let Some(PartialMetadata { key, .. }) = PartialMetadata::parse(json) else {
        return Ok(Outcome::Rejected("the list has an object without readable metadata".to_owned()));
    };

    let target = collection.clone().in_namespace(&key.namespace).named(&key.name);
    let options = WriteOptions { field_manager: NAME, ..WriteOptions::default() };
    let error = match client.patch(&target, PatchKind::Merge, Raw::from_static(b"{}"), &options).await {
        Ok(_) => return Ok(Outcome::Done),
        Err(error) if collection.resource == "secrets" => error.redacted(),
        Err(error) => error,
    };

    match error.code() {
        Some(404) if is_about(&error, &key) => Ok(Outcome::Done),
        // Any other 404 is from a server that does not serve the resource yet.
        None | Some(401 | 404 | 408 | 409 | 429 | 500..) => Err(error),
        Some(_) => Ok(Outcome::Rejected(format!("{key}: {error}"))),
    }
}

fn is_about(error: &Error, key: &Key) -> bool {
    let Error::Api(status) = error else { return false };
    status.details.as_ref().and_then(|details| details.name.as_deref()) == Some(key.name.as_str())
}
