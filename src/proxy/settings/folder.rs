//! `[[files]]`: folders on this machine whose files routes can serve.

use std::path::PathBuf;

use evenkeel_core::model::FolderName;
use evenkeel_core::settings::{ABSOLUTE_FOLDER, SectionReader, SettingType, section};
use evenkeel_core::sys::Obstacle;

section! {
    /// A folder whose files routes can serve.
    #[derive(Clone, Debug, Eq, PartialEq)]
    pub struct StaticFolder {
        /// Name of the folder, unique in the peer. Routes refer to it.
        name: FolderName = FolderName::SETTING.required("site").unique(),
        /// Absolute path of the folder. Links that lead out of it are not followed, and files whose names begin with a
        /// dot are not sent.
        root: PathBuf = ABSOLUTE_FOLDER.required("/srv/www"),
    }
    check: Self::check
}

impl StaticFolder {
    fn check(&self, s: &mut SectionReader<'_>) {
        if let Some(obstacle) = Obstacle::check_files_in(&self.root) {
            obstacle.warn(s, "root", "requests for its files get 404");
        }
    }
}
