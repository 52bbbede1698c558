//! The package's template of the catalog on a machine that joins. Applying it would remove the sites of the cluster.

use std::fs;
use std::path::Path;

use aws_lc_rs::digest::{SHA256, digest};

use super::settings_file::{file_error, replace_content};
use crate::api::client::CliError;

/// The first half of the SHA-256 of `deploy/debian/catalog.toml` in versions 0.2 and 0.3. An upgrade keeps that file.
const TEMPLATE_HASHES: [u128; 2] = [0xc3fa94331946014dac8499383d135929, 0x265c092311ebce4f013283063836c837];
const TEMPLATE_BYTES_MAX: u64 = 16 * 1024;

/// The text in place of the template. It is still true after `evenkeel leave`.
const POINTER: &str = "\
# The catalog is not in this file: each peer stores it, with its comments. To change it, run:
#
#   sudo evenkeel edit
#
# To print it, run: sudo evenkeel catalog show --source
";

/// Replaces `catalog.toml` beside the settings file by a comment, if nobody has edited it.
pub(super) fn replace_if_unedited(settings: &Path) -> Result<(), CliError> {
    let path = settings.with_file_name("catalog.toml");
    if !is_template(&path) {
        return Ok(());
    }
    replace_content(&path, POINTER).map_err(|error| file_error("replace the template", &path, &error))
}

fn is_template(path: &Path) -> bool {
    // A link may lead to the package's own copy.
    let is_small_file = path
        .symlink_metadata()
        .is_ok_and(|found| found.is_file() && found.len() <= TEMPLATE_BYTES_MAX);
    if !is_small_file {
        return false;
    }

    let Ok(content) = fs::read(path) else { return false };
    let hash = digest(&SHA256, &content);
    TEMPLATE_HASHES
        .iter()
        .any(|known| hash.as_ref().starts_with(&known.to_be_bytes()))
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::PermissionsExt;

    use super::*;

    #[test]
    fn only_an_unedited_template_is_replaced() {
        let template = fs::read_to_string(concat!(env!("CARGO_MANIFEST_DIR"), "/deploy/debian/catalog.toml")).unwrap();
        let edited = format!("{template}# Mine\n");
        let folder = tempfile::tempdir().unwrap();
        let settings = folder.path().join("evenkeel.toml");
        let catalog = folder.path().join("catalog.toml");

        replace_if_unedited(&settings).unwrap();
        assert!(!catalog.exists());

        for (before, after) in [(&template, POINTER), (&edited, edited.as_str())] {
            fs::write(&catalog, before).unwrap();
            fs::set_permissions(&catalog, fs::Permissions::from_mode(0o640)).unwrap();
            replace_if_unedited(&settings).unwrap();

            assert_eq!(
                fs::read_to_string(&catalog).unwrap(),
                after,
                "TEMPLATE_HASHES needs each template"
            );
            assert_eq!(catalog.metadata().unwrap().permissions().mode() & 0o777, 0o640);
        }
    }
}
