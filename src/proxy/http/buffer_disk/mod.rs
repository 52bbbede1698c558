//! The disk for bodies that wait for a slow client.
//!
//! `file.rs` has the file of one body, and keeps the reserve of the disk free. `space.rs` limits the responses of all
//! workers.

mod file;
mod space;

pub(crate) use file::BufferDisk;
pub(super) use file::BufferFile;
pub use space::BufferSpace;
#[cfg(test)]
pub(super) use space::STEP_BYTES;
pub(super) use space::SpaceReservation;
