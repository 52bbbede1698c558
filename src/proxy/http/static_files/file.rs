//! One static file as it was when it was opened: its bytes, and what responses say about them.

use std::fs::{File, Metadata};
use std::io::{self, IoSliceMut, Read};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::time::{Duration, UNIX_EPOCH};

use evenkeel_core::balance::hash::hash_bytes;
use evenkeel_core::model::bounds::RELAY_BUFFER_BYTES;
use evenkeel_core::sys;
use httpdate::HttpDate;
use rustix::fs::{AtFlags, StatxFlags, statx};
use rustix::io::{Errno, ReadWriteFlags, preadv2};

use super::root::{FileAccess, is_in_memory};
use crate::disk_threads::close_later;
use crate::http::compress::CompressionAlgorithm;
use crate::http::selection::Version;

/// Maximum size of a file that is read completely when it is opened.
const SMALL_BYTES_MAX: usize = RELAY_BUFFER_BYTES;
/// The time from 1970 to the year 10000, whose dates HTTP cannot express.
const DATES_END: Duration = Duration::from_secs(253_402_300_800);

/// A static file.
#[derive(Debug)]
pub(super) struct StaticFile {
    pub(super) content: FileContent,
    pub(super) length: u64,
    /// The time of its last change, in seconds and nanoseconds.
    modified: (i64, i64),
    /// Value of `Content-Type`. A compressed file has that of its original.
    pub(super) media_type: String,
    pub(super) encoding: Option<CompressionAlgorithm>,
    /// `None` if the time of the last change is no valid date.
    pub(super) validators: Option<Validators>,
}

/// The place from which the bytes of a static file are read.
#[derive(Debug)]
pub(super) enum FileContent {
    Memory(Vec<u8>),
    Open {
        file: File,
        /// True on tmpfs, which has no disk, but cannot read with `RWF_NOWAIT`.
        is_in_memory: bool,
    },
}

/// The values by which clients recognize a version of a file (RFC 9110 section 8.8).
#[derive(Debug)]
pub(super) struct Validators {
    /// Value of `ETag`.
    pub(super) tag: String,
    /// Value of `Last-Modified`.
    pub(super) modified_text: String,
}

impl StaticFile {
    /// Takes an open file, and reads it if it is small. Fails with `EISDIR` for a directory, and with `ENXIO` for a
    /// special file such as a pipe or a device.
    pub(super) fn load(
        file: File,
        media_type: String,
        encoding: Option<CompressionAlgorithm>,
        access: FileAccess,
    ) -> io::Result<Self> {
        let metadata = file.metadata()?;
        if metadata.is_dir() {
            return Err(Errno::ISDIR.into());
        }
        if !metadata.is_file() {
            return Err(Errno::NXIO.into());
        }
        if access == (FileAccess::Cached { records_access: true }) && is_access_time_due(&metadata) {
            return Err(io::ErrorKind::WouldBlock.into());
        }

        let mut length = metadata.len();
        let content = if let Ok(expected @ ..=SMALL_BYTES_MAX) = usize::try_from(length) {
            let bytes = read_small_file(&file, expected, access)?;
            length = bytes.len() as u64;
            FileContent::Memory(bytes)
        } else {
            let is_in_memory = match access {
                FileAccess::Blocking => {
                    // The first read may write the time of access, so the worker must not make it.
                    file.read_at(&mut [0], 0)?;
                    is_in_memory(&file)
                }
                FileAccess::Cached { .. } => false,
                FileAccess::Memory => true,
            };
            FileContent::Open { file, is_in_memory }
        };

        let since_1970 = metadata
            .modified()?
            .duration_since(UNIX_EPOCH)
            .ok()
            .filter(|time| *time < DATES_END);
        let validators = since_1970.map(|time| match &content {
            FileContent::Memory(bytes) => Validators::from_content(time, bytes),
            FileContent::Open { .. } => Validators::new(time, length),
        });

        let modified = (metadata.mtime(), metadata.mtime_nsec());
        Ok(Self {
            content,
            length,
            modified,
            media_type,
            encoding,
            validators,
        })
    }

    /// Returns the version with which the conditions of requests are compared.
    pub(super) fn version(&self) -> Version<'_> {
        let validators = self.validators.as_ref();
        Version {
            tag: validators.map(|validators| validators.tag.as_bytes()),
            modified: validators.map(|validators| validators.modified_text.as_bytes()),
        }
    }

    /// Returns true if the original of this compressed copy has changed after the copy was made.
    pub(super) fn is_older_than(&self, original: &Self) -> bool {
        match self.modified {
            // Some compressors give a copy the time of its original, but only in whole seconds.
            (seconds, 0) => seconds < original.modified.0,
            modified => modified < original.modified,
        }
    }

    /// Returns true if the open file was overwritten, so that its bytes no longer match its length and validators. The
    /// kernel answers from its memory, also for a network file system.
    pub(super) fn has_changed(&self) -> bool {
        let FileContent::Open { file, .. } = &self.content else {
            return false;
        };

        let flags = AtFlags::EMPTY_PATH | AtFlags::STATX_DONT_SYNC;
        let Ok(current) = statx(file, c"", flags, StatxFlags::SIZE | StatxFlags::MTIME) else {
            return true;
        };
        let modified = (current.stx_mtime.tv_sec, i64::from(current.stx_mtime.tv_nsec));
        current.stx_size != self.length || modified != self.modified
    }

    /// Returns the memory for the bytes of the file; `None`: it needs a file descriptor instead.
    pub(super) fn memory_bytes(&self) -> Option<usize> {
        if let FileContent::Memory(bytes) = &self.content {
            Some(bytes.len())
        } else {
            None
        }
    }
}

/// Returns true if `relatime` would write the time of the next read of a file (mount(8)).
fn is_access_time_due(file: &Metadata) -> bool {
    const DAY_S: i64 = 24 * 3_600;

    let accessed = (file.atime(), file.atime_nsec());
    let changed = (file.mtime(), file.mtime_nsec()).max((file.ctime(), file.ctime_nsec()));
    let now_s = (sys::wall_now_ms() / 1_000).cast_signed();
    accessed <= changed || now_s - file.atime() >= DAY_S
}

/// Reads a file that had this length a moment ago.
fn read_small_file(file: &File, length: usize, access: FileAccess) -> io::Result<Vec<u8>> {
    if !matches!(access, FileAccess::Cached { .. }) {
        let mut bytes = Vec::with_capacity(length);
        file.take(length as u64).read_to_end(&mut bytes)?;
        return Ok(bytes);
    }

    let mut bytes = vec![0; length];
    let count = preadv2(file, &mut [IoSliceMut::new(&mut bytes)], 0, ReadWriteFlags::NOWAIT)?;
    if count < length {
        return Err(io::ErrorKind::WouldBlock.into());
    }
    Ok(bytes)
}

impl Drop for StaticFile {
    fn drop(&mut self) {
        if let FileContent::Open { file, .. } = std::mem::replace(&mut self.content, FileContent::Memory(Vec::new())) {
            close_later(file);
        }
    }
}

impl Validators {
    /// Creates the validators of a file of this length that was last changed at this time after 1970.
    pub(super) fn new(since_1970: Duration, length: u64) -> Self {
        let modified = HttpDate::from(UNIX_EPOCH + since_1970);
        let tag = format!(
            "\"{:x}.{:08x}-{length:x}\"",
            since_1970.as_secs(),
            since_1970.subsec_nanos()
        );
        Self {
            tag,
            modified_text: modified.to_string(),
        }
    }

    /// Creates validators whose tag depends only on the content, because some builds give all files a fixed time.
    fn from_content(since_1970: Duration, content: &[u8]) -> Self {
        let modified = HttpDate::from(UNIX_EPOCH + since_1970);
        let tag = format!("\"{:016x}-{:x}\"", hash_bytes(content), content.len());
        Self {
            tag,
            modified_text: modified.to_string(),
        }
    }
}
