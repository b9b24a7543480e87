//! Deprecated names, kept for code that was written against an earlier release.

impl crate::Drain {
    /// Whether the drain has begun.
    #[deprecated(since = "0.3.0", note = "renamed to `is_draining`")]
    pub fn has_begun(&self) -> bool {
        self.is_draining()
    }

    /// Completes when the drain begins.
    #[deprecated(since = "0.3.0", note = "renamed to `draining`")]
    pub async fn begun(&self) {
        self.draining().await;
    }
}
