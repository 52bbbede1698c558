//! The access log: one line for each request and each TCP connection, written by a thread of its own.
//!
//! A worker makes the line at the end of an exchange and queues it without waiting. If the queue is full, the line is
//! dropped and counted. Each line is valid UTF-8 without line breaks, whatever a client sent: see `escape`.
//!
//! `record.rs` collects the data of an exchange, `fields.rs` formats it as `format.rs` defines, and `output.rs` writes
//! it to a file or to syslog. Listeners with the same destination share one thread (`writer.rs`), which ends with the
//! last of them.

mod destination;
mod fields;
mod format;
mod output;
mod record;
mod sampling_rate;
mod writer;

use std::path::Path;
use std::sync::Arc;

use evenkeel_core::settings::{
    Bool, Choice, SectionReader, SettingType, Text, ValueOrigin, inline, parse_text, section,
};
use evenkeel_core::sys::{Obstacle, PathPurpose, Rng, SettingPath};

use self::destination::LOCAL_SYSLOG;
use super::listen::{BindError, OpenListener};
use super::settings::ListenerSettings;

pub use destination::{LogDestination, LogDestinationError, SyslogFacility};
pub(crate) use fields::{AccessLogRecord, LoggedRequest, TlsVersionName};
pub use format::{AccessLogFormat, AccessLogFormatError};
pub(crate) use record::{ExchangeEnd, ExchangeNote};
pub use sampling_rate::SamplingRate;
pub(crate) use writer::LogWriter;
pub use writer::{LogLineCounts, LogOpenError};

const FORMAT: Text<AccessLogFormat> = Text::new(
    "\"json\", \"common\", \"combined\", or a string with placeholders in braces: \"{client} {status}\"",
    parse_text,
    |format| format!("{:?}", format.to_string()),
);
const DESTINATION: Text<LogDestination> =
    Text::parsed("\"stdout\", \"file:/path\", \"syslog\", \"syslog:unix:/path\", \"syslog:udp://address:port\"");

section! {
    /// Access log settings of a listener.
    #[derive(Clone, Debug, PartialEq)]
    pub struct AccessLogSettings {
        /// Format of a line.
        format: AccessLogFormat = FORMAT.default("json"),
        /// The destination of the access log lines.
        to: LogDestination = inline(read_destination),
        /// Share of requests that are logged, chosen at random. Responses with a status of 500 or above are always
        /// logged.
        sample: SamplingRate = SamplingRate::SETTING.default(1),
        /// Makes `json`, `common` and `combined` include the queries of URLs and referers, and parameters of their
        /// paths such as `;jsessionid=`. Both often contain secrets.
        query: bool = Bool.default(false),
    }
    check: Self::check
}

section! {
    /// The keys from which a [`LogDestination`] is made.
    struct OutputKeys {
        /// Destination of the lines. Files are reopened on SIGUSR1 and SIGHUP. `syslog` is short for
        /// `syslog:unix:/dev/log`. Lines for the syslog of this machine have the format of the C library, others that
        /// of RFC 5424.
        to: LogDestination = DESTINATION.default("stdout"),
        /// Syslog facility.
        facility: Option<SyslogFacility> = Choice::new(&SyslogFacility::NAMES).optional("`local7`"),
    }
}

fn read_destination(s: &mut SectionReader<'_>) -> Option<LogDestination> {
    match OutputKeys::read(s)? {
        OutputKeys { to, facility: Some(_) } if !to.is_syslog() => s.reject(
            "facility",
            "only syslog uses a facility",
            "remove it, or set to = \"syslog\"",
        ),
        OutputKeys { to, facility } => confine(s, to.with_facility(facility.unwrap_or_default())),
    }
}

/// Keeps a destination from the catalog away from the other files and Unix sockets of the machine.
fn confine(s: &mut SectionReader<'_>, to: LogDestination) -> Option<LogDestination> {
    let is_shared = s.key_origin("to") == ValueOrigin::Catalog;
    match &to {
        LogDestination::File(file) => {
            SettingPath::from_key(s, "to", file.as_written(), PathPurpose::Logs).map(LogDestination::File)
        }
        LogDestination::SyslogUnix(socket, _) if is_shared && socket.as_path() != Path::new(LOCAL_SYSLOG) => s.reject(
            "to",
            "shared settings can name no other socket than /dev/log",
            "write \"syslog\" or a file in catalog.log_folders, or set this key in the settings file of the machine",
        ),
        LogDestination::Stdout | LogDestination::SyslogUnix(..) | LogDestination::SyslogUdp(..) => Some(to),
    }
}

impl AccessLogSettings {
    /// Warns if the log cannot be written at the moment.
    fn check(&self, s: &mut SectionReader<'_>) {
        match &self.to {
            LogDestination::File(file) => {
                if let Some(obstacle) = Obstacle::check_file(file.as_written()) {
                    obstacle.warn(s, "to", "the peer does not start");
                }
            }
            LogDestination::SyslogUnix(socket, _) if !socket.exists() => {
                let socket = socket.display();
                s.warn(
                    "to",
                    format!("there is no socket {socket}; lines are lost until a syslog server creates it"),
                );
            }
            LogDestination::Stdout | LogDestination::SyslogUnix(..) | LogDestination::SyslogUdp(..) => {}
        }
    }
}

/// The access log of a listener.
#[derive(Debug)]
pub struct AccessLog {
    pub(crate) settings: AccessLogSettings,
    pub(crate) writer: Arc<LogWriter>,
}

impl AccessLog {
    /// Opens an access log with a writer of its own.
    pub fn open(settings: AccessLogSettings) -> Result<Arc<Self>, LogOpenError> {
        let writer = LogWriter::open(&settings.to)?;
        Ok(Arc::new(Self { settings, writer }))
    }

    /// Logs a request or connection if it is sampled. Errors of the server are always logged.
    pub(crate) fn log_if_sampled(&self, record: &AccessLogRecord<'_>, rng: &mut Rng) {
        let AccessLogSettings {
            format, sample, query, ..
        } = &self.settings;
        let is_failure = record.note.server_error().is_some();
        if !is_failure && *sample != SamplingRate::ALL && rng.fraction() >= sample.get() {
            return;
        }

        let mut line = Vec::with_capacity(LINE_BYTES_USUAL);
        format.write(record, *query, &mut line);
        self.writer.queue_line(line);
    }

    /// Returns the destination of the access log, with the counters of its lines.
    pub fn counts(&self) -> (&LogDestination, &Arc<LogLineCounts>) {
        (&self.settings.to, self.writer.counts())
    }
}

/// Opens the access logs of these listeners. Logs with the same destination share one writer, also with the open
/// listeners in `open_listeners`.
pub(super) fn open_logs(
    listeners: &[ListenerSettings],
    open_listeners: &[Arc<OpenListener>],
) -> Vec<Result<Option<Arc<AccessLog>>, BindError>> {
    let mut writers: Vec<Arc<LogWriter>> = open_listeners
        .iter()
        .filter_map(|listener| listener.log.as_ref())
        .map(|log| Arc::clone(&log.writer))
        .collect();
    listeners
        .iter()
        .map(|listener| open_log(listener, &mut writers))
        .collect()
}

/// Opens the access log of a listener, if it has one. Uses one of `writers`, or adds a new one to them.
fn open_log(
    listener: &ListenerSettings,
    writers: &mut Vec<Arc<LogWriter>>,
) -> Result<Option<Arc<AccessLog>>, BindError> {
    let Some(settings) = &listener.access_log else {
        return Ok(None);
    };

    let settings = settings.clone();
    if let Some(writer) = writers.iter().find(|writer| writer.to == settings.to) {
        return Ok(Some(Arc::new(AccessLog {
            settings,
            writer: Arc::clone(writer),
        })));
    }

    let fail = |error| BindError::Log {
        name: listener.name.to_string(),
        error,
    };
    let log = AccessLog::open(settings).map_err(fail)?;
    writers.push(Arc::clone(&log.writer));
    Ok(Some(log))
}

const LINE_BYTES_USUAL: usize = 512;

#[cfg(test)]
mod tests;
