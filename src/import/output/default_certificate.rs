//! The certificate for TLS clients that ask for no name, or for one that no certificate has.

use std::path::Path;

use evenkeel_core::tls::Certificate;

use super::table::TomlTable;
use crate::findings::{ImportReport, Note};
use crate::source::SourceFiles;

/// Makes a certificate the `default` in the `tls` of a listener. `certificate` is an element of its `certificates`.
pub(crate) fn set_default_certificate(
    tls: &mut TomlTable,
    certificate: Option<&TomlTable>,
    files: &mut SourceFiles,
    report: &mut ImportReport,
) {
    if let Some(name) = certificate.and_then(|certificate| first_name(certificate, files)) {
        tls.set("default", name);
        return;
    }

    let message = "A TLS client that asks for no name, or for an unknown one, is rejected, because the default \
                   certificate cannot be read here. Write one of its names as tls.default of the listener.";
    report.add(Note::of_default(message).change("status", "*", ""));
}

/// Returns a name by which a listener knows a certificate; `None` if its files cannot be read.
fn first_name(certificate: &TomlTable, files: &mut SourceFiles) -> Option<String> {
    let chain_path = certificate.text("certificate_file")?;
    let key_path = certificate.text("key_file").unwrap_or(chain_path);
    let chain = files.read_list(Path::new(chain_path))?;
    let key = files.read_list(Path::new(key_path))?;

    let certificates = Certificate::from_server_pem(chain.as_bytes(), key.as_bytes()).ok()?;
    Some(certificates.first()?.names().first()?.to_string())
}
