//! `[geoip]`: the database with the locations of client addresses.

use std::path::PathBuf;
use std::sync::Arc;

use evenkeel_core::geo::GeoDatabase;
use evenkeel_core::model::bounds::GEOIP_FILE_BYTES_MAX;
use evenkeel_core::settings::{FILE, SectionReader, SettingType, ValueError, section};
use evenkeel_core::sys::NamedFile;

section! {
    /// The keys of `[geoip]`.
    struct GeoKeys {
        /// A MaxMind DB with countries or cities, such as GeoLite2, GeoIP2 or DB-IP. Evenkeel does not include one.
        file: Option<PathBuf> = FILE.optional("none"),
    }
}

/// Reads the database; `None` if there is none, or if it is invalid, which is reported.
pub(super) fn read_geoip(s: &mut SectionReader<'_>) -> Option<Arc<GeoDatabase>> {
    let path = GeoKeys::read(s)?.file?;
    let file = NamedFile::new("file", &path);
    match GeoDatabase::new(file.read(s, GEOIP_FILE_BYTES_MAX)?) {
        Ok(database) => Some(Arc::new(database)),
        Err(error) => file.reject(
            s,
            ValueError::new(error.to_string()).with_hint("download the file again, for example with geoipupdate"),
        ),
    }
}

#[cfg(test)]
mod tests {
    use crate::config::{SettingsSources, read_text};

    const POOL: &str = r#"[[pool]]
name = "web"
node = [{ id = "web-1", address = "127.0.0.1:3000" }]
"#;

    #[test]
    fn a_geoip_file_is_loaded_and_an_invalid_one_is_rejected() {
        let fixture = concat!(env!("CARGO_MANIFEST_DIR"), "/src/core/geo/fixture.mmdb");
        let load = |file: &str| {
            let text = format!("{POOL}[geoip]\nfile = {file:?}\n");
            read_text(
                crate::config::FileKind::Settings,
                "evenkeel.toml",
                &text,
                None,
                &SettingsSources::default(),
            )
        };
        let geo = load(fixture)
            .unwrap_or_else(|error| panic!("{error}"))
            .settings
            .peer
            .geo
            .expect("a GeoIP database");
        assert_eq!(geo.type_and_build_time().0, "Test-Country");
        let errors = load("/nowhere.mmdb")
            .expect_err("the file does not exist")
            .faults
            .to_string();
        assert!(
            errors.contains("geoip.file") && errors.contains("there is no such file"),
            "{errors}"
        );
        let errors = load(concat!(env!("CARGO_MANIFEST_DIR"), "/Cargo.toml"))
            .expect_err("the file is not a database")
            .faults
            .to_string();
        assert!(errors.contains("it is not a MaxMind DB file"), "{errors}");
    }
}
