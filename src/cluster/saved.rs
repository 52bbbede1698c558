//! Values that a peer saves in its data folder for its next start. If one is lost, the peer works without it.

use std::sync::Arc;
use std::time::{Duration, UNIX_EPOCH};

use evenkeel_core::sys::{DataFolder, DurableError, DurableFile, WRITE_AGAIN_AFTER, write_in_turn};
use serde::Serialize;
use serde::de::DeserializeOwned;
use tokio::sync::{Mutex, watch};
use tokio::time::sleep;

use crate::supervise::{ChildSpec, next_change};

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
        if folder.is_none() {
            return T::default();
        }

        let value = match self.file(folder).read() {
            Ok(Some(bytes)) => serde_json::from_slice::<T>(&bytes).map_err(|error| error.to_string()),
            Ok(None) => Ok(T::default()),
            Err(error) => Err(error.to_string()),
        };
        value.unwrap_or_else(|error| {
            tracing::warn!(error, "Cannot read {} in the data folder. {}", self.name, self.if_lost);
            T::default()
        })
    }

    /// Returns the time of the last write, in milliseconds since 1970. Blocks.
    pub fn saved_ms(self, folder: &DataFolder) -> Option<u64> {
        let modified = self
            .file(folder)
            .path()
            .metadata()
            .and_then(|metadata| metadata.modified())
            .ok()?;
        modified.duration_since(UNIX_EPOCH).ok()?.as_millis().try_into().ok()
    }

    /// Returns the writer of the file for a value that changes.
    pub fn writer<T>(self, folder: &DataFolder, value: watch::Receiver<Arc<T>>) -> FileWriter<T> {
        FileWriter {
            file: self,
            folder: folder.clone(),
            value,
            turn: Arc::default(),
        }
    }

    /// Returns a child with this name that writes the file whenever the value changes.
    pub fn child<T>(self, name: &str, folder: &DataFolder, value: watch::Receiver<Arc<T>>) -> ChildSpec
    where
        T: Serialize + Send + Sync + 'static,
    {
        Arc::new(self.writer(folder, value)).child(name)
    }

    fn file(self, folder: &DataFolder) -> DurableFile {
        DurableFile::new(folder.path(), self.name, self.bytes_max)
    }

    /// Replaces the file unless it has the same content. Blocks.
    fn write(self, folder: &DataFolder, value: &impl Serialize) -> Result<(), DurableError> {
        let file = self.file(folder);
        let text = serde_json::to_vec(value).unwrap_or_default();
        if file.read().is_ok_and(|saved| saved.as_ref() == Some(&text)) {
            Ok(())
        } else {
            file.replace(&text)
        }
    }
}

/// Writes the current value of a channel to its file.
#[derive(Debug)]
pub struct FileWriter<T> {
    file: SavedFile,
    folder: DataFolder,
    value: watch::Receiver<Arc<T>>,
    turn: Arc<Mutex<()>>,
}

impl<T: Serialize + Send + Sync + 'static> FileWriter<T> {
    /// Writes the value now, or as soon as an earlier write has ended.
    pub async fn save(&self) -> Result<(), String> {
        // Until the first change, the file stays as it is, also if it could not be read.
        if self.folder.is_none() || self.value.has_changed().is_ok_and(|has_changed| !has_changed) {
            return Ok(());
        }

        let file = self.file;
        let folder = self.folder.clone();
        let value = self.value.clone();
        let current = move || Arc::clone(&value.borrow());
        write_in_turn(&self.turn, move |()| file.write(&folder, &*current())).await
    }

    /// Returns a child with this name that writes the file whenever the value changes.
    pub fn child(self: Arc<Self>, name: &str) -> ChildSpec {
        ChildSpec::task(name, self, |writer| async move {
            let file = writer.file;
            let mut value = writer.value.clone();

            loop {
                next_change(&mut value).await;

                let mut result = writer.save().await;
                if let Err(error) = &result {
                    tracing::warn!(%error, "Cannot save {} for the next start. {}", file.name, file.if_lost);
                }
                while result.is_err() {
                    sleep(WRITE_AGAIN_AFTER).await;
                    result = writer.save().await;
                }

                sleep(file.pause).await;
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use evenkeel_core::sys::Rng;

    use super::*;
    use crate::supervise::{ChildStatusBoard, Supervisor};

    const FILE: SavedFile = SavedFile {
        name: "numbers.json",
        bytes_max: 64,
        pause: Duration::ZERO,
        if_lost: "",
    };

    #[tokio::test(start_paused = true)]
    async fn a_value_is_saved_when_the_disk_works_again_and_a_damaged_file_is_ignored() {
        let temporary = tempfile::tempdir().unwrap();
        let folder = DataFolder::open_and_lock(temporary.path()).unwrap();
        // A folder at the path of the temporary file makes the write fail, also for root.
        let obstacle = temporary.path().join("numbers.json.new");
        std::fs::create_dir(&obstacle).unwrap();
        let (sender, value) = watch::channel(Arc::new(Vec::<u8>::new()));
        let supervisor = Supervisor::start(ChildStatusBoard::default(), Rng::from_seed(1))
            .await
            .unwrap();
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
