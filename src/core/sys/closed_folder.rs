//! Folders that keep this user from files in them.

use std::fs;
use std::io::ErrorKind;
use std::path::{Path, PathBuf};

/// Returns the first folder on the way to a file that this user may not pass; `None`: the file itself is closed, or
/// nothing is. A symbolic link on the way may lead into such a folder.
pub fn closed_folder(file: &Path) -> Option<PathBuf> {
    let is_closed = |path: &Path| fs::metadata(path).is_err_and(|error| error.kind() == ErrorKind::PermissionDenied);
    let mut path = file.to_owned();
    // The system followed these links too, so there are not many.
    loop {
        let closed = path.ancestors().filter(|part| is_closed(part)).last()?;
        let folder = closed.parent()?;
        match fs::read_link(closed) {
            Ok(target) => path = folder.join(target),
            Err(_) => return fs::canonicalize(folder).ok(),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::{PermissionsExt, symlink};

    use evenkeel_testing::without_privileges;

    use super::*;

    #[test]
    fn the_folder_that_keeps_a_user_out_is_found() {
        let outer = tempfile::tempdir().unwrap();
        let root = fs::canonicalize(outer.path()).unwrap();
        let set_mode =
            |path: &str, mode| fs::set_permissions(root.join(path), fs::Permissions::from_mode(mode)).unwrap();
        for folder in ["keys/shop", "store/shop", "open"] {
            fs::create_dir_all(root.join(folder)).unwrap();
        }
        fs::write(root.join("store/shop/1.key"), "").unwrap();
        fs::write(root.join("open/own.key"), "").unwrap();
        symlink("../../store/shop/1.key", root.join("keys/shop/key")).unwrap();
        symlink("store/shop", root.join("current")).unwrap();
        set_mode("", 0o711);
        set_mode("open/own.key", 0);

        let find = |file: &str| without_privileges(|| closed_folder(&root.join(file)));
        assert_eq!(find("keys/shop/key"), None);
        for closed in ["store/shop", "store", "keys"] {
            set_mode(closed, 0o600);
            for (file, is_behind) in [
                ("keys/shop/key", true),
                ("current/1.key", closed != "keys"),
                ("open/own.key", false),
            ] {
                let expected = is_behind.then(|| root.join(closed));
                assert_eq!(find(file), expected, "{file}, while {closed} is closed");
            }
            set_mode(closed, 0o755);
        }
    }
}
