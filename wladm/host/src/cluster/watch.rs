//! Reads a watch without its bookmarks, whose objects have nothing but a resourceVersion.

use client::{Error, RawEvent, RawKind};
use futures_util::{Stream, TryStreamExt};

/// The next event that changes an object, or `None` at the end of the watch.
pub async fn next_change(
    events: &mut (impl Stream<Item = Result<RawEvent, Error>> + Unpin),
) -> Result<Option<RawEvent>, Error> {
    loop {
        match events.try_next().await? {
            Some(event) if event.kind == RawKind::Bookmark => {}
            other => return Ok(other),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn a_bookmark_is_no_change() {
        let kinds = [RawKind::Bookmark, RawKind::Modified, RawKind::Bookmark];
        let mut events =
            futures_util::stream::iter(kinds.map(|kind| Ok(RawEvent { kind, object: "{}".into() })));

        assert_eq!(next_change(&mut events).await.unwrap().unwrap().kind, RawKind::Modified);
        assert!(next_change(&mut events).await.unwrap().is_none());
    }
}
