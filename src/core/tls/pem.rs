//! Reads the certificates and private keys of a PEM file (RFC 7468).
//!
//! Files are often joined without a newline between them: `-----END CERTIFICATE----------BEGIN CERTIFICATE-----`. The
//! parser of rustls expects each boundary on a line of its own, and skips the section that begins on such a line. This
//! module finds the boundaries wherever they are, and passes one section at a time to that parser. A section that
//! cannot be read is an error, so that no certificate is lost unnoticed.

use memchr::memmem;
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, PrivateKeyDer};
use zeroize::Zeroizing;

const BEGIN: &[u8] = b"-----BEGIN ";
const END: &[u8] = b"-----END ";
const DASHES: &[u8] = b"-----";
/// The header of a private key that is encrypted in the old format (RFC 1421).
const ENCRYPTED: &[u8] = b"Proc-Type: 4,ENCRYPTED";
/// Maximum length of a label. Longer texts may be a part of a key.
const LABEL_BYTES_MAX: usize = 32;

/// The certificates and private keys of a PEM file.
#[derive(Debug, Default)]
pub(super) struct PemContents {
    pub(super) certificates: Vec<CertificateDer<'static>>,
    pub(super) keys: Vec<PrivateKeyDer<'static>>,
    /// True if the file has a private key that is encrypted with a password. Such keys are not in `keys`.
    pub(super) has_encrypted_key: bool,
}

/// The reason why a PEM file cannot be read. The message does not quote the file, which may contain a private key.
#[derive(Clone, Debug, Eq, PartialEq, thiserror::Error)]
pub enum PemError {
    /// A boundary lacks a dash or its label, or there is an END without a BEGIN.
    #[error("the BEGIN or END in line {0} is damaged or unmatched")]
    Boundary(usize),
    /// A section has no END before the next boundary or the end of the file.
    #[error("the {label} that begins in line {line} has no END")]
    Unended {
        /// The label of the section, such as `CERTIFICATE`.
        label: String,
        /// Number of the line in which the section begins.
        line: usize,
    },
    /// The section is not valid base64.
    #[error("the {label} that begins in line {line} is damaged")]
    Damaged {
        /// Label of the damaged section, such as `CERTIFICATE`.
        label: String,
        /// Number of the line in which the section begins.
        line: usize,
    },
    /// The section has certificates in a format that TLS libraries do not read.
    #[error("the format of the {label} in line {line} is not supported; replace it with the output of `{command}`")]
    Format {
        /// Label of the section, such as `PKCS7`.
        label: String,
        /// Number of the line in which the section begins.
        line: usize,
        /// The command that converts it to a `CERTIFICATE`.
        command: String,
    },
}

impl PemContents {
    /// Reads a file. Sections of other types, such as parameters, and the text around sections are skipped.
    pub(super) fn read(pem: &[u8]) -> Result<Self, PemError> {
        let mut contents = Self::default();
        let sections = sections(pem)?;
        let is_single = sections.len() == 1;

        for section in &sections {
            match section.label {
                "CERTIFICATE" | "X509 CERTIFICATE" => contents.certificates.push(section.decode("CERTIFICATE")?),
                "TRUSTED CERTIFICATE" => return Err(section.format_error("openssl x509", is_single)),
                "PKCS7" => return Err(section.format_error("openssl pkcs7 -print_certs", is_single)),
                "ENCRYPTED PRIVATE KEY" => contents.has_encrypted_key = true,
                "PRIVATE KEY" | "RSA PRIVATE KEY" | "EC PRIVATE KEY" => {
                    if memmem::find(section.body, ENCRYPTED).is_some() {
                        contents.has_encrypted_key = true;
                    } else {
                        contents.keys.push(section.decode(section.label)?);
                    }
                }
                _ => {}
            }
        }
        Ok(contents)
    }
}

/// A section of a file.
struct PemSection<'p> {
    label: &'p str,
    /// The text between the boundaries.
    body: &'p [u8],
    /// The line of the BEGIN, starting at 1.
    line: usize,
}

impl PemSection<'_> {
    fn decode<T: PemObject>(&self, label: &str) -> Result<T, PemError> {
        let label = label.as_bytes();
        let text = [BEGIN, label, b"-----\n", self.body, b"\n", END, label, b"-----\n"].concat();
        T::from_pem_slice(&Zeroizing::new(text)).map_err(|_| PemError::Damaged {
            label: self.label.to_owned(),
            line: self.line,
        })
    }

    /// Returns the error for a section that `openssl_command` converts.
    fn format_error(&self, openssl_command: &str, is_single: bool) -> PemError {
        let line = self.line;
        let command = if is_single {
            format!("{openssl_command} -in FILE")
        } else {
            // openssl reads only the first section, and only if its BEGIN is at the start of a line.
            format!("sed -n 's/.*-----BEGIN/-----BEGIN/; {line},$p' FILE | {openssl_command}")
        };
        PemError::Format {
            label: self.label.to_owned(),
            line,
            command,
        }
    }
}

/// Splits a file into its sections.
fn sections(pem: &[u8]) -> Result<Vec<PemSection<'_>>, PemError> {
    let line_of = |offset: usize| 1 + memchr::memchr_iter(b'\n', &pem[..offset]).count();

    let mut sections = Vec::new();
    let mut from = 0;
    loop {
        let begin = find_from(pem, from, BEGIN);
        let between_sections = &pem[from..begin.unwrap_or(pem.len())];
        // A part of a boundary outside of all sections means that the boundary is damaged.
        let stray_boundary =
            memmem::find(between_sections, b"-BEGIN ").or_else(|| memmem::find(between_sections, b"-END "));
        if let Some(offset) = stray_boundary {
            return Err(PemError::Boundary(line_of(from + offset)));
        }
        let Some(begin) = begin else { return Ok(sections) };

        let (section, end) = read_section(pem, begin, line_of(begin))?;
        sections.push(section);
        from = end;
    }
}

/// Reads the section that starts at the offset `begin`, in `line`. Returns the section and the offset after its end.
fn read_section(pem: &[u8], begin: usize, line: usize) -> Result<(PemSection<'_>, usize), PemError> {
    let label_start = begin + BEGIN.len();
    let label_end = find_from(pem, label_start, DASHES).ok_or(PemError::Boundary(line))?;
    let label = parse_label(&pem[label_start..label_end]).ok_or(PemError::Boundary(line))?;

    let body_start = label_end + DASHES.len();
    let end_mark = format!("-----END {label}-----");
    let body_end = find_from(pem, body_start, DASHES)
        .filter(|&offset| pem[offset..].starts_with(end_mark.as_bytes()))
        .ok_or_else(|| PemError::Unended {
            label: label.to_owned(),
            line,
        })?;

    let body = &pem[body_start..body_end];
    Ok((PemSection { label, body, line }, body_end + end_mark.len()))
}

/// Returns the offset in `pem` of the first `mark` at or after `start`.
fn find_from(pem: &[u8], start: usize, mark: &[u8]) -> Option<usize> {
    memmem::find(&pem[start..], mark).map(|offset| start + offset)
}

fn parse_label(bytes: &[u8]) -> Option<&str> {
    let is_label = (1..=LABEL_BYTES_MAX).contains(&bytes.len())
        && bytes
            .iter()
            .all(|byte| byte.is_ascii_alphanumeric() || b" .".contains(byte));
    std::str::from_utf8(bytes)
        .ok()
        .filter(|label| is_label && label.trim() == *label)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Returns a certificate and its private key as PEM without a newline at the end.
    fn pair(name: &str) -> [String; 2] {
        let issued = rcgen::generate_simple_self_signed([name.to_owned()]).unwrap();
        [issued.cert.pem(), issued.signing_key.serialize_pem()].map(|pem| pem.trim_end().to_owned())
    }

    fn counts(text: &str) -> Result<(usize, usize), PemError> {
        PemContents::read(text.as_bytes()).map(|read| (read.certificates.len(), read.keys.len()))
    }

    #[test]
    fn sections_are_found_in_joined_files() {
        let [first, key] = pair("a.example");
        let [second, other_key] = pair("b.example");
        let lines = format!("{first}\n{key}\n{second}\n{other_key}\n");
        let expected = PemContents::read(lines.as_bytes()).unwrap();
        assert_eq!((expected.certificates.len(), expected.keys.len()), (2, 2));
        for (case, text) in [
            ("without newlines", format!("{first}{key}{second}{other_key}")),
            ("CRLF", lines.replace('\n', "\r\n")),
            ("CR", lines.replace('\n', "\r")),
            (
                "CRLF without newlines between",
                format!("{first}{key}{second}{other_key}").replace('\n', "\r\n"),
            ),
            (
                "text in front",
                format!("\u{feff}subject=CN = a{first}issuer=CN = b\n{key} # {second}--{other_key}"),
            ),
            ("indented", format!("  {}", lines.replace('\n', "\n  "))),
            (
                "parameters between",
                format!(
                    "{first}-----BEGIN EC PARAMETERS-----\nBggq\n-----END EC PARAMETERS-----{key}{second}{other_key}"
                ),
            ),
        ] {
            let read = PemContents::read(text.as_bytes()).unwrap_or_else(|error| panic!("{case}: {error}"));
            assert!(
                read.certificates == expected.certificates && read.keys == expected.keys,
                "{case}"
            );
        }
        assert_eq!(counts("no PEM at all"), Ok((0, 0)));
    }

    #[test]
    fn an_invalid_section_is_an_error_with_its_line() {
        let [first, key] = pair("a.example");
        let [second, _] = pair("b.example");
        let line = first.lines().count() + 1;
        let label = || "CERTIFICATE".to_owned();
        let without_end = second.replace("-----END CERTIFICATE-----", "");
        for (case, text, error) in [
            (
                "no END",
                format!("{first}\n{without_end}"),
                PemError::Unended { label: label(), line },
            ),
            (
                "no END before a key",
                format!("{first}\n{without_end}{key}"),
                PemError::Unended { label: label(), line },
            ),
            (
                "another END",
                format!("{first}\n{}", second.replace("END C", "END X509 C")),
                PemError::Unended { label: label(), line },
            ),
            (
                "a space",
                format!("{first}\n{}", second.replace("TE-----", "TE -----")),
                PemError::Boundary(line),
            ),
            (
                "four dashes",
                format!("{first}\n{}", &second[1..]),
                PemError::Boundary(line),
            ),
            (
                "no BEGIN",
                format!("{first}\nMIIB\n-----END CERTIFICATE-----"),
                PemError::Boundary(line + 1),
            ),
            (
                "no base64",
                format!("{first}\n{}", second.replace("MII", "M*I")),
                PemError::Damaged { label: label(), line },
            ),
        ] {
            assert_eq!(counts(&text), Err(error), "{case}");
        }
    }

    #[test]
    fn a_certificate_in_another_format_is_an_error_with_the_command_that_converts_it() {
        let [first, key] = pair("a.example");
        let [second, _] = pair("b.example");
        let line = first.lines().count() + 1;
        for (label, command) in [
            ("TRUSTED CERTIFICATE", "openssl x509"),
            ("PKCS7", "openssl pkcs7 -print_certs"),
        ] {
            let other = second.replace("CERTIFICATE", label);
            let from_line = |line: usize| format!("sed -n 's/.*-----BEGIN/-----BEGIN/; {line},$p' FILE | {command}");
            for (text, line, command) in [
                (other.clone(), 1, format!("{command} -in FILE")),
                (format!("{first}\n{other}\n{key}"), line, from_line(line)),
                (format!("{first}{other}"), line - 1, from_line(line - 1)),
                (format!("{other}\n{first}"), 1, from_line(1)),
            ] {
                let error = counts(&text).unwrap_err();
                assert_eq!(
                    error,
                    PemError::Format {
                        label: label.to_owned(),
                        line,
                        command
                    },
                    "{text}"
                );
                assert!(error.to_string().contains(label), "{error}");
            }
        }
    }

    #[test]
    fn errors_do_not_contain_a_damaged_key() {
        let [_, key] = pair("a.example");
        let secret = key.lines().nth(1).unwrap();
        for text in [
            key.replace("KEY-----\n", "KEY----"),
            key.replace('\n', "*\n"),
            key.replace("-----END", "END"),
            key.replace("KEY-----", "KEY "),
        ] {
            let error = counts(&text).unwrap_err();
            assert!(!format!("{error} {error:?}").contains(&secret[..8]), "{error}");
        }
    }

    #[test]
    fn an_encrypted_key_is_recognized_in_both_formats() {
        for key in [
            "-----BEGIN ENCRYPTED PRIVATE KEY-----\nMIIB\n-----END ENCRYPTED PRIVATE KEY-----",
            "-----BEGIN RSA PRIVATE KEY-----\r\nProc-Type: 4,ENCRYPTED\r\nDEK-Info: \
                AES-128-CBC,00\r\n\r\nMIIB\r\n-----END RSA PRIVATE KEY-----",
        ] {
            let read = PemContents::read(key.as_bytes()).unwrap();
            assert!(read.has_encrypted_key && read.keys.is_empty(), "{key}");
        }
    }
}
