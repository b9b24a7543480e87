//! What the crate's tables share in order to describe several Kubernetes releases.

use std::sync::OnceLock;

use release::Release;

/// A table that is built for each release that asks for it.
pub(crate) struct PerRelease<T> {
    tables: [OnceLock<T>; Release::ALL.len()],
    build: fn(Release) -> T,
}

impl<T> PerRelease<T> {
    pub(crate) const fn new(build: fn(Release) -> T) -> Self {
        Self { tables: [const { OnceLock::new() }; Release::ALL.len()], build }
    }

    pub(crate) fn get(&self, release: Release) -> &T {
        self.tables[release.index()].get_or_init(|| (self.build)(release))
    }
}

/// Whether a table's line holds in `release`. The words `since=1.37` and `until=1.36` name its first and last release.
pub(crate) fn is_in(release: Release, line: &str) -> bool {
    let parse = |name: &str| name.parse::<Release>().expect("the tables name supported releases");
    line.split(' ').all(|word| match word.split_once('=') {
        Some(("since", first)) => release >= parse(first),
        Some(("until", last)) => release <= parse(last),
        _ => true,
    })
}
