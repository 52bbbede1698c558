//! Writes access log lines to a file, standard output or syslog. The calls block, so only the thread of the log makes
//! them.

use std::fs::{self, File};
use std::io::{self, Write};
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::os::unix::net::UnixDatagram;
use std::time::Duration;

use evenkeel_core::sys::{self, SettingPath};
use jiff::Timestamp;
use jiff::tz::TimeZone;

use super::destination::{LogDestination, SyslogFacility};

/// The program name in syslog messages.
const TAG: &str = "evenkeel";
/// Maximum time to wait for a syslog that accepts nothing.
const SYSLOG_TIMEOUT: Duration = Duration::from_secs(1);
/// Maximum size in bytes of a log line in a syslog datagram, which leaves room for the header.
const DATAGRAM_LINE_BYTES_MAX: usize = 60_000;
/// Permissions of a new access log file: the owner writes, and the group reads.
const FILE_MODE: u32 = 0o640;

/// An open destination of access log lines.
pub(super) enum LogSink {
    Stdout {
        is_torn: bool,
    },
    File {
        path: SettingPath,
        file: File,
        is_torn: bool,
    },
    Syslog {
        to: LogDestination,
        socket: Option<SyslogSocket>,
        head: SyslogHeader,
    },
}

/// A connected syslog socket.
pub(super) enum SyslogSocket {
    Unix(UnixDatagram),
    Udp(UdpSocket),
}

/// The header of syslog messages.
pub(super) struct SyslogHeader {
    priority: u8,
    /// Time zone of the machine for a local syslog, which expects the format of the C library. `None`: the format is
    /// that of RFC 5424, for a remote server.
    local_zone: Option<TimeZone>,
    host: String,
    pid: u32,
}

impl LogSink {
    /// Opens a destination of access log lines. An unavailable syslog is no error, because it may start later.
    pub(super) fn open(to: &LogDestination) -> io::Result<Self> {
        Ok(match to {
            LogDestination::Stdout => Self::Stdout { is_torn: false },
            LogDestination::File(path) => Self::File {
                path: path.clone(),
                file: path.open_to_append(FILE_MODE)?,
                is_torn: false,
            },
            LogDestination::SyslogUnix(_, facility) => Self::open_syslog(to, *facility, Some(TimeZone::system())),
            LogDestination::SyslogUdp(_, facility) => Self::open_syslog(to, *facility, None),
        })
    }

    fn open_syslog(to: &LogDestination, facility: SyslogFacility, local_zone: Option<TimeZone>) -> Self {
        let host = fs::read_to_string("/proc/sys/kernel/hostname").unwrap_or_default();
        let host: String = host.trim().chars().filter(char::is_ascii_graphic).take(255).collect();
        let host = if host.is_empty() { "-".to_owned() } else { host };

        let head = SyslogHeader {
            priority: facility.priority(),
            local_zone,
            host,
            pid: std::process::id(),
        };
        Self::Syslog {
            to: to.clone(),
            socket: None,
            head,
        }
    }

    /// Reopens the log file at its path. If that fails, the old file stays in use.
    pub(super) fn reopen(&mut self) -> io::Result<()> {
        if let Self::File { path, file, is_torn } = self {
            *file = path.open_to_append(FILE_MODE)?;
            *is_torn = false;
        }
        Ok(())
    }

    /// Writes complete log lines with their line breaks. On failure returns the number of lost lines and the error.
    pub(super) fn write(&mut self, lines: &[u8]) -> Result<(), (u64, io::Error)> {
        match self {
            Self::Stdout { is_torn } => write_lines(&mut io::stdout().lock(), lines, is_torn),
            Self::File { file, is_torn, .. } => write_lines(file, lines, is_torn),
            Self::Syslog { to, socket, head } => {
                let mut lost_lines = 0;
                let mut last_error = None;
                for line in lines.split(|&byte| byte == b'\n').filter(|line| !line.is_empty()) {
                    if let Err(error) = send_datagram(to, socket, &head.format_datagram(line, sys::wall_timestamp())) {
                        lost_lines += 1;
                        last_error = Some(error);
                    }
                }

                match last_error {
                    Some(error) => Err((lost_lines, error)),
                    None => Ok(()),
                }
            }
        }
    }
}

/// Writes log lines to `out`. On failure returns the number of lost lines and the error.
///
/// `is_torn` records that the output ends within a line. The next call ends that line first, so its lines stay intact.
fn write_lines(out: &mut impl Write, lines: &[u8], is_torn: &mut bool) -> Result<(), (u64, io::Error)> {
    let count_lines = |unwritten: &[u8]| unwritten.iter().filter(|&&byte| byte == b'\n').count() as u64;
    if *is_torn {
        out.write_all(b"\n").map_err(|error| (count_lines(lines), error))?;
        *is_torn = false;
    }

    let mut unwritten = lines;
    while !unwritten.is_empty() {
        match out.write(unwritten) {
            Ok(0) => return Err((count_lines(unwritten), io::ErrorKind::WriteZero.into())),
            Ok(written) => {
                *is_torn = unwritten[written - 1] != b'\n';
                unwritten = &unwritten[written..];
            }
            Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
            Err(error) => return Err((count_lines(unwritten), error)),
        }
    }
    out.flush().map_err(|error| (0, error))
}

/// Sends a datagram to syslog. Connects again if syslog was restarted.
fn send_datagram(to: &LogDestination, socket: &mut Option<SyslogSocket>, datagram: &[u8]) -> io::Result<()> {
    if let Some(connected) = socket {
        match connected.send(datagram) {
            Ok(()) => return Ok(()),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => return Err(error),
            Err(_) => *socket = None,
        }
    }
    socket.insert(SyslogSocket::connect(to)?).send(datagram)
}

impl SyslogSocket {
    fn connect(to: &LogDestination) -> io::Result<Self> {
        match to {
            LogDestination::SyslogUdp(address, _) => {
                let any: SocketAddr = match address {
                    SocketAddr::V4(_) => (Ipv4Addr::UNSPECIFIED, 0).into(),
                    SocketAddr::V6(_) => (Ipv6Addr::UNSPECIFIED, 0).into(),
                };
                let socket = UdpSocket::bind(any)?;
                socket.connect(address)?;
                socket.set_write_timeout(Some(SYSLOG_TIMEOUT))?;
                Ok(Self::Udp(socket))
            }
            LogDestination::SyslogUnix(path, _) => {
                let socket = UnixDatagram::unbound()?;
                socket.connect(path)?;
                socket.set_write_timeout(Some(SYSLOG_TIMEOUT))?;
                Ok(Self::Unix(socket))
            }
            LogDestination::Stdout | LogDestination::File(_) => Err(io::ErrorKind::Unsupported.into()),
        }
    }

    fn send(&self, datagram: &[u8]) -> io::Result<()> {
        match self {
            Self::Unix(socket) => socket.send(datagram),
            Self::Udp(socket) => socket.send(datagram),
        }
        .map(drop)
    }
}

impl SyslogHeader {
    /// Returns the syslog header followed by `line`, which is cut to [`DATAGRAM_LINE_BYTES_MAX`].
    fn format_datagram(&self, line: &[u8], now: Timestamp) -> Vec<u8> {
        let Self {
            priority,
            local_zone,
            host,
            pid,
        } = self;
        let mut datagram = match local_zone {
            // A remote server gets the format of RFC 5424.
            None => format!("<{priority}>1 {now:.6} {host} {TAG} {pid} access - ").into_bytes(),
            // The local syslog expects the format of the C library, with local time.
            Some(zone) => {
                let now = now.to_zoned(zone.clone());
                format!("<{priority}>{} {TAG}[{pid}]: ", now.strftime("%b %e %H:%M:%S")).into_bytes()
            }
        };

        let mut end = line.len().min(DATAGRAM_LINE_BYTES_MAX);
        // A UTF-8 character must not be cut.
        let is_continuation_byte = |byte: u8| byte & 0b1100_0000 == 0b1000_0000;
        while end < line.len() && end > 0 && is_continuation_byte(line[end]) {
            end -= 1;
        }
        datagram.extend_from_slice(&line[..end]);
        datagram
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_local_syslog_gets_the_time_of_the_machine_and_a_remote_one_utc() {
        for (zone, expected) in [
            (Some("Asia/Kolkata"), "<134>Jan  2 03:34:05 evenkeel[7]: GET /"),
            (Some("America/New_York"), "<134>Jan  1 17:04:05 evenkeel[7]: GET /"),
            (None, "<134>1 2027-01-01T22:04:05.000000Z lb evenkeel 7 access - GET /"),
        ] {
            let local_zone = zone.map(|zone| TimeZone::get(zone).unwrap());
            let head = SyslogHeader {
                priority: 134,
                local_zone,
                host: "lb".to_owned(),
                pid: 7,
            };
            let datagram = head.format_datagram(b"GET /", "2027-01-01T22:04:05Z".parse().unwrap());
            assert_eq!(String::from_utf8(datagram).unwrap(), expected, "{zone:?}");
        }
    }
}
