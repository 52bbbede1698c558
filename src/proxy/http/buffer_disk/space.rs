//! Limits the bytes of responses that all workers of a peer have read ahead, in memory and on the disk together, and
//! counts the bytes of uploads that each client has on the disk.

use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use evenkeel_core::balance::hash::hash_bytes;
use evenkeel_core::model::bounds::{CLIENT_BUFFERS_BYTES_MAX, PEER_BUFFERS_BYTES_MAX, RESPONSE_BUFFER_BYTES_MAX};

/// The unit in which space is reserved. It also limits the number of buffers, and so their memory and their files.
pub(in crate::http) const STEP_BYTES: u64 = 2 * 1024 * 1024;
/// Number of counters for clients. Clients with the same counter share one limit.
const CLIENT_COUNTERS: u16 = 1_024;
/// The folder for the files of a peer without a data folder. `/tmp` is often in memory.
const TEMPORARY_FOLDER: &str = "/var/tmp";

/// The space for the bodies that a peer reads ahead.
#[derive(Debug)]
pub struct BufferSpace {
    /// The folder for files.
    pub(super) folder: PathBuf,
    reserved: AtomicU64,
    reserved_by_client: Box<[AtomicU64]>,
    uploaded_by_client: Box<[AtomicU64]>,
}

impl BufferSpace {
    /// Creates the space of a peer with this data folder, which is empty if the peer has none.
    pub fn new(data_folder: &Path) -> Self {
        let has_folder = !data_folder.as_os_str().is_empty();
        Self {
            folder: if has_folder {
                data_folder.to_owned()
            } else {
                TEMPORARY_FOLDER.into()
            },
            reserved: AtomicU64::new(0),
            reserved_by_client: (0..CLIENT_COUNTERS).map(|_| AtomicU64::new(0)).collect(),
            uploaded_by_client: (0..CLIENT_COUNTERS).map(|_| AtomicU64::new(0)).collect(),
        }
    }

    /// Reserves space for a response to this client; `None` if that would exceed a limit.
    pub(in crate::http) fn reserve(self: &Arc<Self>, client: IpAddr, bytes: u64) -> Option<SpaceReservation> {
        let mut reservation = SpaceReservation {
            space: Arc::clone(self),
            counter: counter_of(client),
            bytes: 0,
        };
        reservation.grow_to(bytes.max(1)).then_some(reservation)
    }

    /// Begins to count an upload of this client.
    pub(in crate::http) fn count_upload(self: &Arc<Self>, client: IpAddr) -> UploadCount {
        UploadCount {
            space: Arc::clone(self),
            counter: counter_of(client),
            bytes: 0,
        }
    }
}

fn counter_of(client: IpAddr) -> usize {
    let hash = match client.to_canonical() {
        IpAddr::V4(address) => hash_bytes(&address.octets()),
        // One internet connection has all addresses that begin with the same 64 bits.
        IpAddr::V6(address) => hash_bytes(&address.octets()[..8]),
    };
    usize::try_from(hash % u64::from(CLIENT_COUNTERS)).unwrap_or_default()
}

/// The bytes that one upload has on the disk. They count for its client until this is dropped.
#[derive(Debug)]
pub(in crate::http) struct UploadCount {
    space: Arc<BufferSpace>,
    counter: usize,
    bytes: u64,
}

impl UploadCount {
    pub(super) fn bytes(&self) -> u64 {
        self.bytes
    }

    /// Returns the bytes of all uploads of the same client, with those of this one.
    pub(super) fn bytes_of_client(&self) -> u64 {
        self.space.uploaded_by_client[self.counter].load(Relaxed)
    }

    pub(super) fn add(&mut self, bytes: u64) {
        self.bytes += bytes;
        self.space.uploaded_by_client[self.counter].fetch_add(bytes, Relaxed);
    }
}

impl Drop for UploadCount {
    fn drop(&mut self) {
        self.space.uploaded_by_client[self.counter].fetch_sub(self.bytes, Relaxed);
    }
}

/// The space of one response. It is released when this is dropped.
#[derive(Debug)]
pub(in crate::http) struct SpaceReservation {
    space: Arc<BufferSpace>,
    counter: usize,
    bytes: u64,
}

impl SpaceReservation {
    /// Makes the reservation at least this large. Returns false, and changes nothing, if that would exceed a limit.
    pub(in crate::http) fn grow_to(&mut self, bytes: u64) -> bool {
        if bytes <= self.bytes {
            return true;
        }
        if bytes > RESPONSE_BUFFER_BYTES_MAX {
            return false;
        }

        let more = bytes.next_multiple_of(STEP_BYTES) - self.bytes;
        let of_client = &self.space.reserved_by_client[self.counter];
        if !try_add(of_client, more, CLIENT_BUFFERS_BYTES_MAX) {
            return false;
        }
        if !try_add(&self.space.reserved, more, PEER_BUFFERS_BYTES_MAX) {
            of_client.fetch_sub(more, Relaxed);
            return false;
        }

        self.bytes += more;
        true
    }
}

impl Drop for SpaceReservation {
    fn drop(&mut self) {
        self.space.reserved_by_client[self.counter].fetch_sub(self.bytes, Relaxed);
        self.space.reserved.fetch_sub(self.bytes, Relaxed);
    }
}

/// Adds to a counter, unless the sum exceeds `max`.
fn try_add(counter: &AtomicU64, amount: u64, max: u64) -> bool {
    let fits = counter.fetch_add(amount, Relaxed) + amount <= max;
    if !fits {
        counter.fetch_sub(amount, Relaxed);
    }
    fits
}
