//! The log of the process: one line for each event, on standard error. A thread writes the lines, so that no other one
//! waits while nobody reads them.

use std::cell::Cell;
use std::io::{self, IsTerminal, Write};
use std::mem::take;
use std::sync::{Condvar, Mutex, MutexGuard, PoisonError};
use std::thread;
use std::time::Duration;

use tracing_subscriber::Layer;
use tracing_subscriber::filter::{LevelFilter, Targets};
use tracing_subscriber::layer::SubscriberExt;

use crate::model::bounds::LOG_BYTES_WAITING_MAX;
use crate::settings::{Choice, SettingType, section};

/// Maximum time that the end of the process waits until standard error has all lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(2);

/// The log lines of this process.
static LOG: LogQueue = LogQueue::new();

thread_local! {
    /// True on the thread that writes the lines.
    static IS_WRITER: Cell<bool> = const { Cell::new(false) };
}

const LEVEL: Choice<LogLevel> = Choice {
    words: &[
        ("trace", LogLevel::Trace),
        ("debug", LogLevel::Debug),
        ("info", LogLevel::Info),
        ("warn", LogLevel::Warn),
        ("error", LogLevel::Error),
    ],
    aliases: &[("warning", LogLevel::Warn), ("critical", LogLevel::Error)],
};

const FORMAT: Choice<LogFormat> = Choice::new(&[("text", LogFormat::Text), ("json", LogFormat::Json)]);

section! {
    /// Settings of the log.
    #[derive(Clone, Debug, Default, PartialEq, Eq)]
    pub struct LogSettings {
        /// Minimum level of the messages.
        level: LogLevel = LEVEL.default_value(LogLevel::default()),
        /// Format of the log: text for people, or one JSON object per line.
        format: LogFormat = FORMAT.default_value(LogFormat::default()),
    }
}

/// The minimum level of messages that are logged.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum LogLevel {
    /// All messages.
    Trace,
    /// Details for the analysis of problems.
    Debug,
    /// Normal events that operators may want to look up later.
    #[default]
    Info,
    /// Problems that operators should look at.
    Warn,
    /// Failures.
    Error,
}

/// The format of the log lines.
#[derive(Clone, Copy, Debug, Default, Eq, PartialEq)]
pub enum LogFormat {
    /// Text for people, with colors on a terminal.
    #[default]
    Text,
    /// One JSON object per line.
    Json,
}

/// The error for a process that already has a logger, which was set up earlier or by the program that embeds Evenkeel.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
#[error("logging is already set up in this process, for example by the program that embeds Evenkeel")]
pub struct LoggerError;

/// Sets up the logger of the process, which writes to standard error, and logs panics. Only the binary calls this,
/// because a program that embeds Evenkeel has its own logger.
pub fn init(settings: &LogSettings) -> Result<(), LoggerError> {
    let lines = tracing_subscriber::fmt::layer().with_writer(|| &LOG);
    let lines = match settings.format {
        // The layer itself respects NO_COLOR.
        LogFormat::Text if io::stderr().is_terminal() => lines.boxed(),
        LogFormat::Text => lines.with_ansi(false).boxed(),
        LogFormat::Json => lines.json().flatten_event(true).boxed(),
    };
    let subscriber = tracing_subscriber::registry().with(lines.with_filter(level_filter(settings.level)));
    tracing::subscriber::set_global_default(subscriber).map_err(|_| LoggerError)?;
    thread::spawn(|| LOG.write_lines(io::stderr()));

    std::panic::set_hook(Box::new(|panic| {
        let place = panic.location().map(ToString::to_string);
        let payload = panic.payload();
        let text = payload
            .downcast_ref::<&str>()
            .copied()
            .or(payload.downcast_ref::<String>().map(String::as_str));
        let text = text.unwrap_or("no message");
        tracing::error!(place, "A component of the peer panicked: {text}");
    }));
    Ok(())
}

/// Waits until all log lines are written. The process must call this before it ends. Returns false after a timeout,
/// because nobody reads standard error.
pub fn flush() -> bool {
    LOG.flush(FLUSH_TIMEOUT)
}

/// Log lines that wait for the thread that writes them.
struct LogQueue {
    waiting: Mutex<WaitingLines>,
    has_changed: Condvar,
}

struct WaitingLines {
    text: Vec<u8>,
    /// Number of lines after `text` that were dropped because there was no space for them.
    dropped: u64,
    /// The line that reports dropped ones. It is apart from `text`, which other threads may have filled again.
    report: Vec<u8>,
    /// True while the thread writes lines that it has taken.
    is_writing: bool,
}

impl WaitingLines {
    fn is_empty(&self) -> bool {
        self.text.is_empty() && self.dropped == 0
    }
}

impl LogQueue {
    const fn new() -> Self {
        let waiting = WaitingLines {
            text: Vec::new(),
            dropped: 0,
            report: Vec::new(),
            is_writing: false,
        };
        Self {
            waiting: Mutex::new(waiting),
            has_changed: Condvar::new(),
        }
    }

    fn lock(&self) -> MutexGuard<'_, WaitingLines> {
        self.waiting.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Writes the lines as they arrive, for as long as the process runs.
    fn write_lines(&self, mut output: impl Write) {
        IS_WRITER.set(true);
        loop {
            let waiting = self.has_changed.wait_while(self.lock(), |waiting| waiting.is_empty());
            let mut waiting = waiting.unwrap_or_else(PoisonError::into_inner);
            let mut text = take(&mut waiting.text);
            let dropped = take(&mut waiting.dropped);
            waiting.is_writing = true;
            drop(waiting);

            // The report stands where the lines are missing.
            if dropped > 0 {
                tracing::error!(lines = dropped, "Dropped log lines: nobody read standard error");
                text.append(&mut self.lock().report);
            }
            // There is no other place to report an error.
            let _ = output.write_all(&text);

            self.lock().is_writing = false;
            self.has_changed.notify_all();
        }
    }

    fn flush(&self, max_wait: Duration) -> bool {
        let is_busy = |waiting: &mut WaitingLines| waiting.is_writing || !waiting.is_empty();
        let waited = self.has_changed.wait_timeout_while(self.lock(), max_wait, is_busy);
        !waited.unwrap_or_else(PoisonError::into_inner).1.timed_out()
    }
}

impl Write for &LogQueue {
    /// Queues a line. Drops it if too many wait.
    fn write(&mut self, line: &[u8]) -> io::Result<usize> {
        let mut waiting = self.lock();
        if IS_WRITER.get() {
            waiting.report.extend_from_slice(line);
            return Ok(line.len());
        }

        // After a dropped line, the others are dropped too, until the thread can say how many.
        if waiting.dropped > 0 || waiting.text.len() + line.len() > LOG_BYTES_WAITING_MAX {
            waiting.dropped += 1;
        } else {
            waiting.text.extend_from_slice(line);
        }
        self.has_changed.notify_all();
        Ok(line.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

/// Creates the filter for log messages: those of Evenkeel from `level` on, and those of its dependencies only from
/// warnings on. With `trace`, it also includes debug messages of dependencies. Warnings of the gossip library are left
/// out: it warns about each peer again and again while a peer returns after a failure, though nothing is wrong.
fn level_filter(level: LogLevel) -> Targets {
    let level = match level {
        LogLevel::Trace => LevelFilter::TRACE,
        LogLevel::Debug => LevelFilter::DEBUG,
        LogLevel::Info => LevelFilter::INFO,
        LogLevel::Warn => LevelFilter::WARN,
        LogLevel::Error => LevelFilter::ERROR,
    };

    let dependency_level = if level == LevelFilter::TRACE {
        LevelFilter::DEBUG
    } else {
        level.min(LevelFilter::WARN)
    };
    let gossip_level = if level == LevelFilter::TRACE {
        LevelFilter::DEBUG
    } else {
        LevelFilter::ERROR
    };

    Targets::new()
        .with_default(dependency_level)
        .with_target("chitchat", gossip_level)
        .with_target("evenkeel", level)
}

#[cfg(test)]
mod tests {
    use std::io::BufRead;

    use super::*;

    #[test]
    fn dependencies_log_only_warnings_at_the_default_level() {
        for (level, own, of_dependencies) in [
            (LogLevel::Error, LevelFilter::ERROR, LevelFilter::ERROR),
            (LogLevel::Info, LevelFilter::INFO, LevelFilter::WARN),
            (LogLevel::Debug, LevelFilter::DEBUG, LevelFilter::WARN),
            (LogLevel::Trace, LevelFilter::TRACE, LevelFilter::DEBUG),
        ] {
            let filter = level_filter(level);
            for step in [
                tracing::Level::ERROR,
                tracing::Level::WARN,
                tracing::Level::INFO,
                tracing::Level::DEBUG,
            ] {
                assert_eq!(
                    filter.would_enable("evenkeel::proxy", &step),
                    step <= own,
                    "{level:?} {step}"
                );
                assert_eq!(
                    filter.would_enable("hyper", &step),
                    step <= of_dependencies,
                    "{level:?} {step}"
                );
                let is_warning = step == tracing::Level::WARN && level != LogLevel::Trace;
                let of_gossip = step <= of_dependencies && !is_warning;
                assert_eq!(
                    filter.would_enable("chitchat::state", &step),
                    of_gossip,
                    "{level:?} {step}"
                );
            }
        }
    }

    #[test]
    fn while_nobody_reads_the_log_nobody_waits_for_it_and_dropped_lines_are_counted() {
        static QUEUE: LogQueue = LogQueue::new();
        const LINES: usize = 100;
        let (reader, writer) = io::pipe().unwrap();
        let subscriber = tracing_subscriber::fmt()
            .with_writer(|| &QUEUE)
            .with_ansi(false)
            .finish();
        thread::spawn(|| tracing::subscriber::with_default(subscriber, || QUEUE.write_lines(writer)));
        let line = |number: usize| format!("{}{number}\n", "x".repeat(LOG_BYTES_WAITING_MAX / 40));
        for number in 0..LINES {
            (&QUEUE).write_all(line(number).as_bytes()).unwrap();
        }
        QUEUE.flush(Duration::from_millis(1));
        let mut lines = io::BufReader::new(reader).lines().map(|line| line.unwrap() + "\n");
        let (mut written, mut dropped) = (0, 0);
        while written + dropped < LINES {
            let read = lines.next().unwrap();
            if read == line(written + dropped) {
                written += 1;
            } else {
                let (_, count) = read
                    .split_once("Dropped log lines: nobody read standard error lines=")
                    .unwrap();
                dropped += count.trim().parse::<usize>().unwrap();
            }
        }
        assert!(dropped >= 20, "{dropped}");
        // The last line before the end of the process.
        (&QUEUE).write_all(b"end\n").unwrap();
        QUEUE.flush(FLUSH_TIMEOUT);
        assert_eq!(lines.next().unwrap(), "end\n");
    }

    #[test]
    fn a_line_that_is_longer_than_the_queue_is_reported_before_later_lines() {
        static QUEUE: LogQueue = LogQueue::new();
        let (reader, writer) = io::pipe().unwrap();
        // Another thread logs just before the report is ready.
        let interrupted_queue = || {
            thread::spawn(|| (&QUEUE).write_all(b"later\n").unwrap())
                .join()
                .unwrap();
            &QUEUE
        };
        let subscriber = tracing_subscriber::fmt()
            .with_writer(interrupted_queue)
            .with_ansi(false)
            .finish();
        thread::spawn(|| tracing::subscriber::with_default(subscriber, || QUEUE.write_lines(writer)));

        (&QUEUE).write_all(&vec![b'x'; LOG_BYTES_WAITING_MAX + 1]).unwrap();

        assert!(QUEUE.flush(Duration::from_secs(20)));
        assert_eq!(QUEUE.lock().dropped, 0);
        let mut lines = io::BufReader::new(reader).lines().map(Result::unwrap);
        let report = lines.next().unwrap();
        assert!(report.ends_with("nobody read standard error lines=1"), "{report}");
        assert_eq!(lines.next().unwrap(), "later");
    }
}
