//! The files by which a peer notices that its data folder is a copy, and helps other peers to notice it.

use std::collections::BTreeMap;
use std::fs;
use std::io::ErrorKind;

use evenkeel_core::model::{ClusterId, PeerId};
use evenkeel_core::sys::{self, DurableFile};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::{BALLOT, ElectionStore};
use crate::election::ballot::Ballot;
use crate::election::folder_origin::{BallotClaim, DisownReason, FolderOrigin, FolderUser};
use crate::wire::RunMark;

const ORIGIN: &str = "origin.json";
const REMEMBERED: &str = "remembered.json";
/// The folder for the last disowned ballot and its values. They may have changes that were made on the copy.
const DISOWNED: &str = "disowned";
const FILE_BYTES_MAX: usize = 64 * 1024;

/// The newest mark of each other peer that is or was an elector, with the cluster in which it was made.
pub(in crate::election) type RememberedMarks = BTreeMap<PeerId, (ClusterId, RunMark)>;

/// A folder at the start of an elector.
pub(in crate::election) struct ClaimedFolder {
    /// The origin of the ballot with which the elector starts.
    pub(in crate::election) origin: FolderOrigin,
    pub(in crate::election) claim: BallotClaim,
    /// The cluster of a disowned ballot, to which the peer still belongs.
    pub(in crate::election) cluster: Option<ClusterId>,
    pub(in crate::election) remembered: RememberedMarks,
}

impl ElectionStore {
    /// Records the start of `user`, and changes `ballot` into the one that it may use. `new_cluster` is the id for the
    /// cluster of a renamed peer.
    pub(in crate::election) fn claim(
        &self,
        user: &FolderUser,
        ballot: &mut Ballot,
        new_cluster: ClusterId,
    ) -> ClaimedFolder {
        let mut origin: FolderOrigin = self.read_json(ORIGIN);
        let claim = origin.claim(user, ballot, self.is_unlinked());
        let mut cluster = None;

        match &claim {
            BallotClaim::Own => self.begin_run(&mut origin, &user.id, ballot),
            BallotClaim::Renamed(_) | BallotClaim::Left => {
                origin.rename(ballot, &user.id, new_cluster);
                // In this order, the next start repeats what a crash has interrupted, and no former id is lost.
                if self
                    .write_json(ORIGIN, &origin)
                    .and_then(|()| self.write_ballot(ballot))
                    .is_ok()
                {
                    self.begin_run(&mut origin, &user.id, ballot);
                }
            }
            BallotClaim::Disowned(reason) => {
                if *reason != DisownReason::Unused {
                    cluster = ballot.cluster();
                }
                *ballot = Ballot::lost(ballot.min_timeout);
                sys::lock(&self.protected_values).extend(self.value_files().map(|(hash, _)| hash));

                origin.begin_run(&user.id, ballot, sys::wall_now_ms());
                *sys::lock(&self.next_origin) = Some(origin.clone());
                origin.disowned = Some(reason.clone());
            }
            BallotClaim::Foreign => {}
        }

        ClaimedFolder {
            origin,
            claim,
            cluster,
            remembered: self.read_json(REMEMBERED),
        }
    }

    /// Begins a run. If the disk fails, the last run goes on: others must not remember one that the file lacks.
    fn begin_run(&self, origin: &mut FolderOrigin, own: &PeerId, ballot: &Ballot) {
        let mut next = origin.clone();
        next.begin_run(own, ballot, sys::wall_now_ms());
        if self.write_json(ORIGIN, &next).is_ok() {
            *origin = next;
        }
    }

    /// Records that the ballot does not count from the next start of the elector on.
    pub(in crate::election) fn disown(&self, reason: DisownReason) -> Result<(), String> {
        let origin = FolderOrigin {
            disowned: Some(reason),
            ..self.read_json(ORIGIN)
        };
        self.write_json(ORIGIN, &origin)
    }

    /// Keeps a copy of the disowned files, and writes the first ballot of this peer. After a crash in between, the peer
    /// disowns that ballot too, which is safe.
    pub(super) fn replace_disowned_ballot(&self, bytes: &[u8], origin: &FolderOrigin) -> Result<(), String> {
        let copy = self.folder.join(DISOWNED);
        let copy_error = |error| format!("{}: {error}", copy.display());
        match fs::remove_dir_all(&copy) {
            Err(error) if error.kind() != ErrorKind::NotFound => return Err(copy_error(error)),
            _ => fs::create_dir(&copy).map_err(copy_error)?,
        }

        let disowned = self.read_ballot().ok().flatten();
        let values = disowned
            .iter()
            .flat_map(Ballot::values)
            .map(|hash| self.value_file(hash).path().to_owned());
        for path in values.chain([self.folder.join(BALLOT)]).filter(|path| path.exists()) {
            fs::copy(&path, copy.join(path.file_name().unwrap_or_default())).map_err(copy_error)?;
        }

        self.ballot.replace(bytes).map_err(|error| error.to_string())?;
        self.write_json(ORIGIN, origin)
    }

    pub(in crate::election) fn write_remembered(&self, marks: &RememberedMarks) -> Result<(), String> {
        self.write_json(REMEMBERED, marks)
    }

    /// Reads a file. One that is missing or damaged proves nothing, as in a folder of version 0.3.
    fn read_json<T: DeserializeOwned + Default>(&self, name: &str) -> T {
        if self.is_in_memory() {
            return T::default();
        }
        let bytes = self.json_file(name).read().ok().flatten();
        bytes
            .and_then(|bytes| serde_json::from_slice(&bytes).ok())
            .unwrap_or_default()
    }

    fn write_json(&self, name: &str, value: &impl Serialize) -> Result<(), String> {
        self.check_writable()?;
        if self.is_in_memory() {
            return Ok(());
        }
        let bytes = serde_json::to_vec(value).map_err(|error| error.to_string())?;
        self.json_file(name).replace(&bytes).map_err(|error| error.to_string())
    }

    fn json_file(&self, name: &str) -> DurableFile {
        DurableFile::new(&self.folder, name, FILE_BYTES_MAX)
    }
}
