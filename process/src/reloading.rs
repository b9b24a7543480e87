//! A value made from files, and made anew when they change: renewed certificates and keys need no restart.

use std::fmt::{self, Debug, Display};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};

/// The files are looked at no more often.
const INTERVAL: Duration = Duration::from_secs(1);

/// Follows a few small files. While they are of no use, as between the writing of a certificate and that of its key,
/// the value from before counts. Clones share the value.
#[derive(Clone)]
pub struct Reloading<T>(Arc<Mutex<State<T>>>);

struct State<T> {
    value: T,
    paths: Vec<PathBuf>,
    /// What they held at the last look; times of change say too little where files are links that are swapped.
    contents: Vec<Option<Vec<u8>>>,
    looked: Instant,
    make: Box<dyn Fn() -> Result<T, String> + Send>,
}

impl<T: Clone + Send + 'static> Reloading<T> {
    /// `make` reads the files at `paths`. Fails if it does so this first time.
    pub fn new<E: Display>(
        paths: impl IntoIterator<Item = PathBuf>,
        make: impl Fn() -> Result<T, E> + Send + 'static,
    ) -> Result<Self, E> {
        let paths: Vec<_> = paths.into_iter().collect();
        // Before the value: a change between the two is then seen as one.
        let contents = contents(&paths);
        let value = make()?;
        let make = Box::new(move || make().map_err(|error| format!("{error:#}")));
        Ok(Self(Arc::new(Mutex::new(State { value, paths, contents, looked: Instant::now(), make }))))
    }

    /// The value as the files had it a second ago, or later.
    pub fn current(&self) -> T {
        let mut state = self.0.lock();
        if state.looked.elapsed() >= INTERVAL {
            state.look();
        }
        state.value.clone()
    }
}

/// A value that comes from no file.
impl<T: Clone + Send + 'static> From<T> for Reloading<T> {
    fn from(value: T) -> Self {
        let Ok(fixed) = Self::new([], move || Ok::<_, std::convert::Infallible>(value.clone()));
        fixed
    }
}

impl<T> Debug for Reloading<T> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_tuple("Reloading").field(&self.0.lock().paths).finish()
    }
}

impl<T> State<T> {
    fn look(&mut self) {
        self.looked = Instant::now();
        let contents = contents(&self.paths);
        if contents == self.contents {
            return;
        }
        match (self.make)() {
            Ok(value) => {
                info!(files = ?self.paths, "read changed files");
                (self.value, self.contents) = (value, contents);
            }
            Err(error) => warn!(files = ?self.paths, error, "going on with what the files held before"),
        }
    }
}

fn contents(paths: &[PathBuf]) -> Vec<Option<Vec<u8>>> {
    paths.iter().map(|path| std::fs::read(path).ok()).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn follows_a_file_and_outlasts_nonsense_in_it() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_owned();
        let read = move || std::fs::read_to_string(&path).unwrap().parse::<u8>();
        assert!(Reloading::new([file.path().to_owned()], read.clone()).is_err());
        std::fs::write(&file, "1").unwrap();
        let number = Reloading::new([file.path().to_owned()], read).unwrap();
        for (text, expected) in [("2", 2), ("nonsense", 2), ("3", 3)] {
            std::fs::write(&file, text).unwrap();
            tokio::time::advance(INTERVAL).await;
            assert_eq!(number.current(), expected);
        }
    }
}
