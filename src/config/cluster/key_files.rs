//! Files that determine which peers are trusted: a cluster key, or the files of a certificate authority.

use std::path::{Path, PathBuf};

use evenkeel_cluster::link::{AuthorityFiles, TrustError, TrustSource};
use evenkeel_core::keys::{KeyFileError, KeyRing};
use evenkeel_core::model::{ClusterName, PeerId};
use evenkeel_core::settings::{FILE, SectionReader, SettingType, ValueError, section};
use evenkeel_core::sys::{NamedFile, WatchedFile, file_stamp};
use evenkeel_proxy::certificate_files::warn_of_expiry;

/// Hint for a key file that has no key. `evenkeel keygen` does not overwrite files.
const COPY: &str = "copy the key file of another peer; for a new cluster, delete this file and create it with \
    `evenkeel keygen FILE`";

section! {
    /// The keys of `[cluster]` that name files.
    pub(super) struct KeyFiles {
        /// File with the cluster key, as written by `evenkeel keygen`. Whoever has the key can join the cluster. The
        /// file may have several keys, one per line: the first one issues certificates, and all are trusted.
        key_file: Option<PathBuf> = FILE.optional("none"),
        /// Certificates of your own certificate authority (PEM), instead of a cluster key. Requires `certificate_file`
        /// and `certificate_key_file`.
        authority_file: Option<PathBuf> = FILE.optional("none"),
        /// Certificate of this peer, followed by intermediate certificates (PEM). It must contain the names
        /// `<id>.peer.evenkeel` and `<cluster>.cluster.evenkeel`.
        certificate_file: Option<PathBuf> = FILE.optional("none"),
        /// Private key of this certificate (PEM).
        certificate_key_file: Option<PathBuf> = FILE.optional("none"),
        /// File with the key that signs the cookies of sticky sessions, as written by `evenkeel keygen`. Must be the
        /// same on every peer.
        cookie_key_file: Option<PathBuf> =
            FILE.optional("the cluster key; with `authority_file`, a key that the peers create and share"),
    }
}

impl KeyFiles {
    /// Returns the three files of a certificate authority, each with its key.
    fn authority_files(&self) -> [(&'static str, Option<NamedFile<'_>>); 3] {
        [
            ("authority_file", &self.authority_file),
            ("certificate_file", &self.certificate_file),
            ("certificate_key_file", &self.certificate_key_file),
        ]
        .map(|(key, path)| (key, path.as_deref().map(|path| NamedFile::new(key, path))))
    }

    /// Returns the files with their current versions. Returns none if one of them cannot be read twice, such as a pipe.
    pub(super) fn to_watched(&self) -> Vec<WatchedFile> {
        let paths = [
            ("key_file", &self.key_file),
            ("authority_file", &self.authority_file),
            ("certificate_file", &self.certificate_file),
            ("certificate_key_file", &self.certificate_key_file),
            ("cookie_key_file", &self.cookie_key_file),
        ];

        let mut files = Vec::new();
        for (key, path) in paths {
            let Some(path) = path else { continue };
            if !path.is_file() {
                return Vec::new();
            }
            files.push(WatchedFile {
                key,
                // A program may change its working directory.
                path: std::path::absolute(path).unwrap_or_else(|_| path.clone()),
                stamp: file_stamp(path),
            });
        }
        files
    }

    /// Returns true if files decide which peers are trusted.
    pub(super) fn has_trust(&self) -> bool {
        self.key_file.is_some() || self.authority_files().iter().any(|(_, file)| file.is_some())
    }

    /// Reads the cluster key or the certificates that authenticate peers. Returns `None` after reporting an error. With
    /// neither, all processes on this machine are trusted, so the caller must have refused addresses beyond loopback.
    pub(super) fn read_trust(&self, s: &mut SectionReader<'_>, cluster: &ClusterName) -> Option<TrustSource> {
        let authority_files = self.authority_files().map(|(_, file)| file);
        match (&self.key_file, authority_files) {
            (None, [None, None, None]) => Some(TrustSource::Keys(KeyRing::of_loopback(cluster))),
            (Some(path), [None, None, None]) => read_key_ring(s, "key_file", path).map(TrustSource::Keys),
            (Some(_), _) => {
                let hint = "remove key_file, or authority_file, certificate_file and certificate_key_file";
                s.reject(
                    "key_file",
                    "a cluster key and a certificate authority cannot be combined",
                    hint,
                )
            }
            (None, [Some(authority), Some(certificate), Some(private_key_file)]) => {
                // All files are read first, so that the errors of each are reported.
                let authorities = authority.read_secret(s);
                let certificate = certificate.read_secret(s);
                let key = private_key_file.read_secret(s);
                private_key_file.warn_if_world_readable(s);

                Some(TrustSource::Authority(AuthorityFiles {
                    authorities: authorities?.to_vec(),
                    certificate: certificate?.to_vec(),
                    key: key?,
                }))
            }
            (None, _) => {
                let (missing_setting, _) = self.authority_files().into_iter().find(|(_, file)| file.is_none())?;
                let hint = "a certificate authority needs three files: authority_file, certificate_file, \
                    certificate_key_file";
                s.reject(missing_setting, "it is missing", hint)
            }
        }
    }

    /// Checks that the peer `id` of `cluster` can start with `trust`, and warns of certificates that expire soon.
    pub(super) fn check_trust(
        &self,
        s: &mut SectionReader<'_>,
        trust: &TrustSource,
        cluster: &ClusterName,
        id: &PeerId,
    ) -> Option<()> {
        if let Err(error) = trust.check(cluster, id) {
            self.report_trust_error(s, &error);
            return None;
        }

        let files = self.authority_files().into_iter().filter_map(|(_, file)| file);
        for (file, validity) in files.zip(trust.validity()) {
            warn_of_expiry(s, file, validity);
        }
        Some(())
    }

    /// Reports an error at the key that has caused it.
    fn report_trust_error(&self, s: &mut SectionReader<'_>, error: &TrustError) {
        let key = match error {
            TrustError::Id(_) => {
                s.reader.error("peer.id", error.to_string(), "choose another id");
                return;
            }
            TrustError::Cluster(_) => "name",
            TrustError::Pem {
                what: "authority_file", ..
            } => "authority_file",
            TrustError::Setup(_) if self.authority_file.is_none() => "key_file",
            TrustError::Pem {
                what: "certificate_key_file",
                ..
            }
            | TrustError::Setup(_) => "certificate_key_file",
            TrustError::Pem { .. } | TrustError::NameMissing { .. } => "certificate_file",
        };

        s.report(s.fault(key, error.to_string()));
    }

    /// Reads the keys that sign session cookies, if there is a separate file for them.
    pub(super) fn read_cookie_keys(&self, s: &mut SectionReader<'_>) -> Option<Option<KeyRing>> {
        match &self.cookie_key_file {
            Some(path) => read_key_ring(s, "cookie_key_file", path).map(Some),
            None => Some(None),
        }
    }
}

fn read_key_ring(s: &mut SectionReader<'_>, key: &'static str, path: &Path) -> Option<KeyRing> {
    let missing_hint = "check the path, or create the file with `evenkeel keygen FILE` and copy it to every peer";
    let file = NamedFile::new(key, path).with_missing_hint(missing_hint);
    let bytes = file.read_secret(s)?;
    let Ok(text) = std::str::from_utf8(&bytes) else {
        return file.reject(s, ValueError::new("it is not a text file in UTF-8").with_hint(COPY));
    };

    match KeyRing::parse(text) {
        Ok(ring) => {
            file.warn_if_world_readable(s);
            Some(ring)
        }
        Err(error) => {
            let why = error.to_string();
            // The other errors say what to do.
            let hint = (error == KeyFileError::Empty).then(|| COPY.into());
            file.reject(s, ValueError { why, hint })
        }
    }
}
