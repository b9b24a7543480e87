//! A value that is rebuilt when its files change, as upstream's `dynamiccertificates`: renewed certificates and keys
//! need no restart.

use std::fmt::{self, Debug, Display};
use std::path::PathBuf;
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use parking_lot::Mutex;
use tokio::time::Instant;
use tracing::{info, warn};

/// The shortest time between two checks of the files.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// A value loaded from a few small files. While they cannot be loaded, as between the writing of a certificate and of
/// its key, the previous value stays. Clones share the value.
#[derive(Clone)]
pub struct Reloading<T>(Arc<Mutex<State<T>>>);

/// A file's bytes and modification time. The time alone is unreliable where symbolic links are swapped, but it lets
/// wladm's agent make a client reconnect by touching its kubeconfig.
type Content = (Vec<u8>, SystemTime);

struct State<T> {
    value: T,
    paths: Vec<PathBuf>,
    /// The files at the last load.
    contents: Vec<Option<Content>>,
    checked_at: Instant,
    load: Box<dyn Fn() -> Result<T, String> + Send>,
}

impl<T: Clone + Send + 'static> Reloading<T> {
    /// Loads the value with `load`, which reads the files at `paths`. Fails if this first load does.
    pub fn new<E: Display>(
        paths: impl IntoIterator<Item = PathBuf>,
        load: impl Fn() -> Result<T, E> + Send + 'static,
    ) -> Result<Self, E> {
        let paths: Vec<_> = paths.into_iter().collect();
        // Read before loading, so that a change in between triggers a reload.
        let contents = contents(&paths);
        let value = load()?;
        let load = Box::new(move || load().map_err(|error| format!("{error:#}")));
        Ok(Self(Arc::new(Mutex::new(State { value, paths, contents, checked_at: Instant::now(), load }))))
    }

    /// The current value, at most a second behind the files.
    pub fn current(&self) -> T {
        let mut state = self.0.lock();
        if state.checked_at.elapsed() >= CHECK_INTERVAL {
            state.reload_if_changed();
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
    fn reload_if_changed(&mut self) {
        self.checked_at = Instant::now();
        let contents = contents(&self.paths);
        if contents == self.contents {
            return;
        }
        match (self.load)() {
            Ok(value) => {
                info!(files = ?self.paths, "reloaded changed files");
                (self.value, self.contents) = (value, contents);
            }
            Err(error) => {
                warn!(files = ?self.paths, error, "cannot reload changed files; keeping the previous contents")
            }
        }
    }
}

fn contents(paths: &[PathBuf]) -> Vec<Option<Content>> {
    paths.iter().map(|path| std::fs::read(path).ok().zip(path.metadata().ok()?.modified().ok())).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test(start_paused = true)]
    async fn touching_a_file_reloads_it_once() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let loaded_at =
            Reloading::new([file.path().to_owned()], || std::io::Result::Ok(Instant::now())).unwrap();
        file.as_file().set_modified(SystemTime::UNIX_EPOCH).unwrap();
        let expected = Instant::now() + CHECK_INTERVAL;
        for _ in 0..2 {
            tokio::time::advance(CHECK_INTERVAL).await;
            assert_eq!(loaded_at.current(), expected);
        }
    }

    #[tokio::test(start_paused = true)]
    async fn reloads_a_file_and_keeps_the_last_valid_value() {
        let file = tempfile::NamedTempFile::new().unwrap();
        let path = file.path().to_owned();
        let read = move || std::fs::read_to_string(&path).unwrap().parse::<u8>();
        assert!(Reloading::new([file.path().to_owned()], read.clone()).is_err());
        std::fs::write(&file, "1").unwrap();
        let number = Reloading::new([file.path().to_owned()], read).unwrap();
        for (text, expected) in [("2", 2), ("nonsense", 2), ("3", 3)] {
            std::fs::write(&file, text).unwrap();
            tokio::time::advance(CHECK_INTERVAL).await;
            assert_eq!(number.current(), expected);
        }
    }
}
