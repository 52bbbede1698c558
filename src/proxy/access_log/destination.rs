//! The destinations of access log lines.

use std::fmt;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::str::FromStr;

use evenkeel_core::sys::SettingPath;

/// The destination of access log lines. Listeners with the same destination share one writer.
#[derive(Clone, Debug, Eq, PartialEq)]
pub enum LogDestination {
    /// Log lines go to standard output.
    Stdout,
    /// Log lines are appended to a file. SIGHUP reopens it.
    File(SettingPath),
    /// Log lines go to the syslog socket of this machine.
    SyslogUnix(PathBuf, SyslogFacility),
    /// Log lines go to a syslog server (RFC 5426).
    SyslogUdp(SocketAddr, SyslogFacility),
}

/// The default syslog socket.
pub(super) const LOCAL_SYSLOG: &str = "/dev/log";

/// The reason why a text is not a valid destination of access log lines.
#[derive(Clone, Copy, Debug, Eq, PartialEq, thiserror::Error)]
pub enum LogDestinationError {
    /// The text names an unknown kind of log destination.
    #[error("it is not a valid destination for log lines")]
    Unknown,
    /// The path is relative, and would depend on the working directory.
    #[error("its path does not begin with /")]
    Relative,
    /// The text is not an IP address with a port.
    #[error("it is not an IP address with a port")]
    Address,
}

impl FromStr for LogDestination {
    type Err = LogDestinationError;

    fn from_str(text: &str) -> Result<Self, LogDestinationError> {
        let absolute = |path: &str| {
            if path.starts_with('/') && path.len() > 1 {
                Ok(PathBuf::from(path))
            } else {
                Err(LogDestinationError::Relative)
            }
        };

        let facility = SyslogFacility::default();
        match text {
            "stdout" => Ok(Self::Stdout),
            "syslog" => Ok(Self::SyslogUnix(LOCAL_SYSLOG.into(), facility)),
            _ => {
                if let Some(path) = text.strip_prefix("file:") {
                    Ok(Self::File(SettingPath::unconfined(absolute(path)?)))
                } else if let Some(path) = text.strip_prefix("syslog:unix:") {
                    Ok(Self::SyslogUnix(absolute(path)?, facility))
                } else if let Some(address) = text.strip_prefix("syslog:udp://") {
                    let address = address.parse().map_err(|_| LogDestinationError::Address)?;
                    Ok(Self::SyslogUdp(address, facility))
                } else {
                    Err(LogDestinationError::Unknown)
                }
            }
        }
    }
}

impl fmt::Display for LogDestination {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Stdout => f.write_str("stdout"),
            Self::File(path) => write!(f, "file:{}", path.as_written().display()),
            Self::SyslogUnix(path, _) => write!(f, "syslog:unix:{}", path.display()),
            Self::SyslogUdp(address, _) => write!(f, "syslog:udp://{address}"),
        }
    }
}

impl LogDestination {
    /// Returns the same log destination with another syslog facility. Destinations other than syslog do not change.
    pub fn with_facility(self, facility: SyslogFacility) -> Self {
        match self {
            Self::SyslogUnix(path, _) => Self::SyslogUnix(path, facility),
            Self::SyslogUdp(address, _) => Self::SyslogUdp(address, facility),
            Self::Stdout | Self::File(_) => self,
        }
    }

    /// Returns true if the destination of the log is syslog.
    pub fn is_syslog(&self) -> bool {
        matches!(self, Self::SyslogUnix(..) | Self::SyslogUdp(..))
    }
}

/// A syslog facility (RFC 5424 section 6.2.1).
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub struct SyslogFacility(u8);

impl SyslogFacility {
    /// The facilities that a program outside of the operating system may use.
    pub const NAMES: [(&'static str, Self); 10] = [
        ("user", Self(1)),
        ("daemon", Self(3)),
        ("local0", Self(16)),
        ("local1", Self(17)),
        ("local2", Self(18)),
        ("local3", Self(19)),
        ("local4", Self(20)),
        ("local5", Self(21)),
        ("local6", Self(22)),
        ("local7", Self(23)),
    ];

    /// Returns the syslog priority of a log line, with severity informational (6).
    pub(super) fn priority(self) -> u8 {
        self.0 * 8 + 6
    }
}

impl Default for SyslogFacility {
    /// Returns the facility `local7`, which nginx uses by default too.
    fn default() -> Self {
        Self(23)
    }
}
