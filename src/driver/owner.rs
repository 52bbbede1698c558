//! The owner of containers. Several clusters may share a container engine.

use std::path::Path;
use std::sync::Arc;
use std::{fmt, fs};

use evenkeel_core::model::{ClusterId, PeerId};

/// The peer whose driver creates containers, and its cluster.
#[derive(Clone)]
pub struct ContainerOwner {
    /// Id of the peer.
    pub peer: PeerId,
    /// Data folder of the peer, as [`locate_folder`] returns it. Peers of different clusters may have the same id, and
    /// never share a folder.
    pub folder: String,
    /// Returns the id of the cluster, or `None` while the peer does not know it.
    pub cluster: Arc<dyn Fn() -> Option<ClusterId> + Send + Sync>,
    /// Returns the ids that the same cluster had before its lone peer was renamed.
    pub former_clusters: Arc<dyn Fn() -> Vec<ClusterId> + Send + Sync>,
}

impl ContainerOwner {
    /// Returns the id of the cluster as a text, which is empty while the peer does not know it.
    #[cfg_attr(not(feature = "docker"), expect(dead_code, reason = "only containers have labels"))]
    pub(crate) fn cluster_id(&self) -> String {
        (self.cluster)().map(|cluster| cluster.to_string()).unwrap_or_default()
    }
}

impl fmt::Debug for ContainerOwner {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} in {}", self.peer, self.folder)
    }
}

/// Returns the file system of a folder and its path there. The data folders of peers in containers have the same path
/// inside, and differ in this.
pub fn locate_folder(folder: &Path) -> String {
    let folder = folder.canonicalize().unwrap_or_else(|_| folder.to_owned());
    find_on_file_system(&folder, &fs::read_to_string("/proc/self/mountinfo").unwrap_or_default())
}

/// Finds a folder in `mounts`, a list in the format of `/proc/self/mountinfo`.
fn find_on_file_system(folder: &Path, mounts: &str) -> String {
    let mounts = mounts.lines().rev().filter_map(|line| {
        let mut fields = line.split(' ').skip(2);
        let device = fields.next()?;
        let root = fields.next()?;
        let mounted_at = fields.next()?;
        Some((device, Path::new(root), folder.strip_prefix(mounted_at).ok()?))
    });
    // The folder is in the innermost mount. If there are several in one place, the last one covers the others.
    match mounts.min_by_key(|(.., path)| path.components().count()) {
        Some((device, root, path)) => format!("{device}:{}", root.join(path).display()),
        None => folder.display().to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn folders_of_containers_differ_although_their_paths_are_the_same() {
        let mounts = |volume: &str| {
            format!(
                "21 1 0:52 / / rw - overlay overlay rw\n22 21 8:1 /docker/old/_data /var/lib/evenkeel rw - ext4 /dev/sda1 \
                 rw\n23 21 8:1 /docker/{volume}/_data /var/lib/evenkeel rw - ext4 /dev/sda1 rw\n"
            )
        };
        for (folder, mounts, expected) in [
            ("/var/lib/evenkeel/p1", mounts("test"), "8:1:/docker/test/_data/p1"),
            ("/var/lib/evenkeel/p1", mounts("shop"), "8:1:/docker/shop/_data/p1"),
            ("/srv/p1", mounts("shop"), "0:52:/srv/p1"),
            ("/srv/p1", String::new(), "/srv/p1"),
        ] {
            assert_eq!(find_on_file_system(Path::new(folder), &mounts), expected);
        }
    }
}
