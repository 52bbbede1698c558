//! The disk for bodies that wait for a slow client.
//!
//! `file.rs` has the file of one body, and keeps the reserve of the disk free. `space.rs` limits the responses of all
//! workers. `upload_file.rs` keeps the beginning of a request body until a node takes it.

mod file;
mod space;
mod upload_file;

pub(crate) use file::BufferDisk;
pub(super) use file::BufferFile;
pub use space::BufferSpace;
#[cfg(test)]
pub(super) use space::STEP_BYTES;
pub(super) use space::SpaceReservation;
pub(crate) use upload_file::UploadFile;
