//! Translates a configuration of nginx or HAProxy to a catalog, and to the settings of a machine.
//!
//! Whatever is not understood never becomes more open: its block refuses all requests. Each difference is a finding
//! that names the affected requests, so that a test can compare both programs and match what it sees.

mod directive_table;
mod findings;
#[cfg(any(test, fuzzing))]
pub mod fuzzing;
mod haproxy;
mod nginx;
mod output;
mod patterns;
mod source;

use std::io::Read;
use std::path::Path;

use serde::Serialize;

pub use findings::{BehaviorChange, DirectiveName, DirectiveVerdict, ImportFinding, RequestGroup};
use findings::{ImportReport, Note};
use output::ImportOutput;
use source::SourceFiles;
pub use source::{INPUT_BYTES_MAX, SourceLine};

/// The default port of the API.
const API_PORT: u16 = 8_080;

/// The program for which a configuration is written.
#[derive(Clone, Copy, Debug, Eq, PartialEq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum SourceProgram {
    /// nginx, or the output of `nginx -T`.
    Nginx,
    /// HAProxy.
    Haproxy,
}

impl SourceProgram {
    fn of_text(text: &str) -> Self {
        if haproxy::begins_with_section(text) {
            Self::Haproxy
        } else {
            Self::Nginx
        }
    }
}

impl std::fmt::Display for SourceProgram {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Nginx => "nginx",
            Self::Haproxy => "HAProxy",
        })
    }
}

/// A translated configuration.
#[derive(Clone, Debug)]
pub struct Translation {
    /// The program of the original.
    pub program: SourceProgram,
    /// Sites, pools and routes, in TOML.
    pub catalog: String,
    /// Listeners, folders and TLS profiles, in TOML.
    pub settings: String,
    /// The unsupported directives, and then the different ones.
    pub findings: Vec<ImportFinding>,
    /// The verdict on each directive.
    pub verdicts: Vec<(DirectiveName, DirectiveVerdict)>,
}

/// The reason why there is no translation at all.
#[derive(Debug, thiserror::Error)]
pub enum TranslationError {
    /// The file cannot be read, or is not text.
    #[error("{0}")]
    Unreadable(String),
    /// The original program would reject the file too.
    #[error("{place}: {message}")]
    Syntax {
        /// The line with the error.
        place: SourceLine,
        /// The mistake in that line.
        message: &'static str,
    },
    /// A file includes itself, directly or through others.
    #[error("{0}: this include leads back to a file that contains it")]
    IncludeCircle(SourceLine),
    /// The files have more than [`INPUT_BYTES_MAX`].
    #[error("with its includes, it has more than {} MiB", INPUT_BYTES_MAX >> 20)]
    TooLarge,
    /// The configuration has too many blocks of a kind.
    #[error("it has more than {max} {kind}")]
    TooMany {
        /// The things that are counted.
        kind: &'static str,
        /// The limit.
        max: usize,
    },
    /// The configuration accepts no connections.
    #[error("it has no server of nginx, and no frontend or listen section of HAProxy")]
    Empty,
}

impl TranslationError {
    fn syntax(place: &SourceLine, message: &'static str) -> Self {
        Self::Syntax {
            place: place.clone(),
            message,
        }
    }
}

/// Translates the configuration in `content`. The files that it names are read relative to `path`.
///
/// # Errors
///
/// Returns an error if the configuration cannot be parsed. Directives that cannot be translated are findings instead.
pub fn translate(path: &Path, content: impl Read) -> Result<Translation, TranslationError> {
    let bytes = source::read_limited(content).map_err(|error| TranslationError::Unreadable(error.to_string()))?;
    translate_bytes(path, &bytes, SourceFiles::on_disk())
}

fn translate_bytes(path: &Path, bytes: &[u8], mut files: SourceFiles) -> Result<Translation, TranslationError> {
    if bytes.len() > INPUT_BYTES_MAX {
        return Err(TranslationError::TooLarge);
    }
    let text = source::decode(bytes).map_err(|error| TranslationError::Unreadable(error.to_string()))?;

    let program = SourceProgram::of_text(&text);
    let mut output = ImportOutput::default();
    let mut report = ImportReport::default();
    let directives = match program {
        SourceProgram::Nginx => nginx::translate(path, &text, &mut files, &mut output, &mut report)?,
        SourceProgram::Haproxy => haproxy::translate(path, &text, &mut files, &mut output, &mut report)?,
    };

    output.report_loops(&mut report);
    if output.has_port(API_PORT) {
        report.requests = RequestGroup::of_port(API_PORT);
        report.add(Note::of_default(format!(
            "The API uses port {API_PORT} too. Give api.listen another one."
        )));
    }

    let (catalog, settings) = output.into_texts(&program.to_string());
    let (findings, verdicts) = report.finish(&directives);
    Ok(Translation {
        program,
        catalog,
        settings,
        findings,
        verdicts,
    })
}
