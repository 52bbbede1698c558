//! The access log: one line for each request and each TCP connection, written by a thread of its own.
//!
//! A worker makes the line at the end of an exchange and queues it without waiting. If the queue is full, the line is
//! dropped and counted. Each line is valid UTF-8 without line breaks, whatever a client sent: see `escape`.
//!
//! `record.rs` collects the data of an exchange, `fields.rs` formats it as `format.rs` defines, and `output.rs` writes
//! it to a file or to syslog. Listeners with the same destination share one thread (`writer.rs`), which ends with the
//! last of them.

mod destination;
mod escape;
mod fields;
mod format;
mod output;
mod record;
mod writer;

use std::sync::Arc;

pub use destination::{LogDestination, LogDestinationError, SyslogFacility};
pub(crate) use fields::{AccessLogRecord, LoggedRequest, TlsVersionName};
pub use format::{AccessLogFormat, AccessLogFormatError};
pub(crate) use record::{ExchangeEnd, ExchangeNote};
pub(crate) use writer::LogWriter;
pub use writer::{LogLineCounts, LogOpenError};

use super::listen::{BindError, OpenListener};
use super::settings::ListenerSettings;
use crate::sys::Rng;

/// Access log settings of a listener.
#[derive(Clone, Debug, PartialEq)]
pub struct Settings {
    /// The format of the access log lines.
    pub format: AccessLogFormat,
    /// The destination of the access log lines.
    pub to: LogDestination,
    /// The share of requests and connections that is logged.
    pub sample: SamplingRate,
    /// True if the named formats log query strings, including those of referers.
    pub query: bool,
}

/// A sampling rate, above 0 and at most 1.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct SamplingRate(f64);

impl SamplingRate {
    /// The rate 1, which samples everything.
    pub const ALL: Self = Self(1.0);

    /// Creates a sampling rate. Returns `None` unless it is above 0 and at most 1.
    pub fn new(share: f64) -> Option<Self> {
        (share > 0.0 && share <= 1.0).then_some(Self(share))
    }

    /// Returns the sampling rate as a number.
    pub fn get(self) -> f64 {
        self.0
    }
}

/// The access log of a listener.
#[derive(Debug)]
pub struct AccessLog {
    pub(crate) settings: Settings,
    pub(crate) writer: Arc<LogWriter>,
}

impl AccessLog {
    /// Opens an access log with a writer of its own.
    pub fn open(settings: Settings) -> Result<Arc<Self>, LogOpenError> {
        let writer = LogWriter::open(&settings.to)?;
        Ok(Arc::new(Self { settings, writer }))
    }

    /// Logs a request or connection if it is sampled. Errors of the server are always logged.
    pub(crate) fn log_if_sampled(&self, record: &AccessLogRecord<'_>, rng: &mut Rng) {
        let Settings { format, sample, query, .. } = &self.settings;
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
    let mut writers: Vec<Arc<LogWriter>> =
        open_listeners.iter().filter_map(|listener| listener.log.as_ref()).map(|log| Arc::clone(&log.writer)).collect();
    let logs = listeners.iter().map(|listener| {
        let Some(settings) = &listener.access_log else { return Ok(None) };
        let settings = settings.clone();
        if let Some(writer) = writers.iter().find(|writer| writer.to == settings.to) {
            return Ok(Some(Arc::new(AccessLog { settings, writer: Arc::clone(writer) })));
        }
        let fail = |error| BindError::Log { name: listener.name.to_string(), error };
        let log = AccessLog::open(settings).map_err(fail)?;
        writers.push(Arc::clone(&log.writer));
        Ok(Some(log))
    });
    logs.collect()
}

const LINE_BYTES_USUAL: usize = 512;

#[cfg(test)]
mod tests;
