//! Values that a peer saves in its data folder for its next start. If one is lost, the peer works without it.

use std::sync::Arc;
use std::time::Duration;

use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::watch;
use tokio::time::sleep;

use crate::supervise::{ChildSpec, next_change};
use crate::sys::{DataFolder, DurableError, DurableFile, spawn_blocking};

/// Time until a failed write is repeated. The disk may be full for a while only.
const WRITE_AGAIN_AFTER: Duration = Duration::from_secs(10);

/// A JSON file in the data folder.
#[derive(Clone, Copy, Debug)]
pub struct SavedFile {
    /// Name of the file.
    pub name: &'static str,
    /// Maximum size of the file.
    pub bytes_max: usize,
    /// Minimum time between two writes.
    pub pause: Duration,
    /// The consequence if the value is lost, as a sentence for the log.
    pub if_lost: &'static str,
}

impl SavedFile {
    /// Reads the value from the last run of this peer. Blocks.
    pub fn load<T: DeserializeOwned + Default>(self, folder: &DataFolder) -> T {
        let read = self.file(folder).read().map_err(|error| error.to_string());
        let parse = |bytes: Vec<u8>| serde_json::from_slice(&bytes).map_err(|error| error.to_string());
        read.and_then(|bytes| bytes.map_or(Ok(T::default()), parse)).unwrap_or_else(|error| {
            tracing::warn!(error, "Cannot read {} in the data folder. {}", self.name, self.if_lost);
            T::default()
        })
    }

    /// Returns a child with this name that writes the file whenever the value changes.
    pub fn child<T>(self, name: &str, folder: &DataFolder, value: watch::Receiver<Arc<T>>) -> ChildSpec
    where
        T: Serialize + Send + Sync + 'static,
    {
        ChildSpec::task(name, (self, folder.clone(), value), |(file, folder, mut value)| async move {
            let mut is_failing = false;
            loop {
                if !is_failing {
                    next_change(&mut value).await;
                }
                let (folder, changed) = (folder.clone(), Arc::clone(&value.borrow_and_update()));
                let error = spawn_blocking(move || file.write(&folder, &*changed)).await.ok().and_then(Result::err);
                if let Some(error) = error.as_ref().filter(|_| !is_failing) {
                    tracing::warn!(%error, "Cannot save {} for the next start. {}", file.name, file.if_lost);
                }
                is_failing = error.is_some();
                sleep(if is_failing { WRITE_AGAIN_AFTER } else { file.pause }).await;
            }
        })
    }

    fn file(self, folder: &DataFolder) -> DurableFile {
        DurableFile::new(folder.path(), self.name, self.bytes_max)
    }

    /// Replaces the file unless it has the same content. Blocks.
    fn write(self, folder: &DataFolder, value: &impl Serialize) -> Result<(), DurableError> {
        let (file, text) = (self.file(folder), serde_json::to_vec(value).unwrap_or_default());
        if file.read().is_ok_and(|saved| saved.as_ref() == Some(&text)) { Ok(()) } else { file.replace(&text) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::supervise::{ChildStatusBoard, Supervisor};
    use crate::sys::Rng;

    const FILE: SavedFile = SavedFile { name: "numbers.json", bytes_max: 64, pause: Duration::ZERO, if_lost: "" };

    #[tokio::test(start_paused = true)]
    async fn a_value_is_saved_when_the_disk_works_again_and_a_damaged_file_is_ignored() {
        let temporary = tempfile::tempdir().unwrap();
        let folder = DataFolder::open_and_lock(temporary.path()).unwrap();
        // A folder at the path of the temporary file makes the write fail, also for root.
        let obstacle = temporary.path().join("numbers.json.new");
        std::fs::create_dir(&obstacle).unwrap();
        let (sender, value) = watch::channel(Arc::new(Vec::<u8>::new()));
        let supervisor = Supervisor::start(ChildStatusBoard::default(), Rng::from_seed(1)).await.unwrap();
        supervisor.add(FILE.child("numbers", &folder, value)).await.unwrap();
        sender.send_replace(Arc::new(vec![1, 2]));
        sleep(WRITE_AGAIN_AFTER / 2).await;
        assert_eq!(FILE.load::<Vec<u8>>(&folder), [0; 0]);
        std::fs::remove_dir(&obstacle).unwrap();
        sleep(WRITE_AGAIN_AFTER).await;
        assert_eq!(FILE.load::<Vec<u8>>(&folder), [1, 2]);
        std::fs::write(temporary.path().join("numbers.json"), "[1,").unwrap();
        assert_eq!(FILE.load::<Vec<u8>>(&folder), [0; 0]);
    }
}
