//! Measurements from inside the container of a node. They use the same path as the traffic of the node, including any
//! VPN.

use std::net::{IpAddr, SocketAddr};

use evenkeel_core::model::{Host, NodeAddress};
use serde::{Deserialize, Serialize};

/// The quantity that is measured from inside of a container.
#[derive(Clone, Copy, Debug, Deserialize, Eq, PartialEq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum MeasurementKind {
    /// Time that a connection to the server takes.
    Latency,
    /// Speed of a download from the server.
    Download,
    /// Speed of an upload to the server.
    Upload,
}

/// A request for one measurement from inside of a container.
#[derive(Clone, Debug, Deserialize, Eq, PartialEq, Serialize)]
pub struct MeasurementRequest {
    /// The quantity to measure.
    pub what: MeasurementKind,
    /// Server to which the container connects.
    pub server: NodeAddress,
    /// Path and query of the URL.
    pub path: String,
    /// Address of the server. The requesting peer has resolved the name and checked that the address is allowed.
    pub at: IpAddr,
    /// Maximum amount of data to transfer, in bytes.
    pub bytes: u64,
    /// Time after which the measurement is stopped, in seconds.
    pub within_s: u32,
}

/// Decides if a peer allows a measurement from its machine. An error has the reason why not.
pub type MeasurementGuard = dyn Fn(&MeasurementRequest) -> Result<(), String> + Send + Sync;

/// The result of a measurement from inside of a container.
#[derive(Clone, Copy, Debug, Deserialize, PartialEq, Serialize)]
pub struct MeasurementResult {
    /// Time that the container needed to connect to the server, in milliseconds.
    pub connect_ms: f64,
    /// Amount of data that the container transferred, in bytes.
    pub bytes: u64,
    /// Duration of the transfer, in milliseconds.
    pub moved_ms: f64,
    /// Status code with which the server responded to the container; 0 if it did not respond.
    pub status: u16,
    /// True if the timeout ended the transfer.
    pub is_cut: bool,
}

/// The error of a measurement that could not connect.
pub const NO_CONNECTION: &str = "no connection stands";

/// The word that begins the line with the results in the output of the command.
const WORD: &str = "evenkeel-measured";
/// The error of curl when its output pipe is closed. By then, all requested bytes have arrived, but curl does not count
/// the last ones.
const READ_NO_MORE: &str = "curl: (23)";
/// The errors of curl that concern the path: it could not connect, or it timed out.
const NOT_CONNECTED: &str = "curl: (7)";
const TIMED_OUT: &str = "curl: (28)";

impl MeasurementRequest {
    /// Returns the address to connect to.
    pub fn target(&self) -> SocketAddr {
        let ip = match &self.server.host {
            Host::Ip(ip) => *ip,
            Host::Name(_) => self.at,
        };
        SocketAddr::new(ip, self.server.port)
    }

    /// Returns the command that measures: `curl`, with a shell if the number of bytes must be limited. Values from the
    /// settings are separate arguments and never part of the script.
    pub fn command(&self) -> Vec<String> {
        let mut curl = self.curl_command();
        let bytes = self.bytes;

        let script = match self.what {
            MeasurementKind::Latency => {
                curl.extend(["--head", "--output", "/dev/null"].map(str::to_owned));
                return curl;
            }
            // curl ends the download when `head` closes the pipe.
            MeasurementKind::Download => format!("\"$@\" | head -c {bytes} > /dev/null"),
            MeasurementKind::Upload => {
                format!("head -c {bytes} /dev/zero | \"$@\" --request POST --upload-file - --output /dev/null")
            }
        };

        let shell = ["/bin/sh", "-c", &script, "measure"].map(str::to_owned);
        shell.into_iter().chain(curl).collect()
    }

    /// Returns `curl` with the arguments that every kind of measurement needs.
    fn curl_command(&self) -> Vec<String> {
        let Self {
            server, path, at: ip, ..
        } = self;
        let size = if self.what == MeasurementKind::Upload {
            "size_upload"
        } else {
            "size_download"
        };
        let write_out = format!(
            "%{{stderr}}\\n{WORD} %{{time_namelookup}} %{{time_connect}} %{{time_pretransfer}} \
                %{{time_starttransfer}} %{{time_total}} %{{{size}}} %{{http_code}}\\n"
        );
        let max_time = self.within_s.to_string();
        let scheme = if server.tls { "https" } else { "http" };
        let url = format!("{scheme}://{}{path}", server.authority());

        // curl must ignore its configuration file and the proxy settings of the image, and must not expand patterns in
        // the URL.
        let mut curl = vec![
            "curl",
            "--disable",
            "--silent",
            "--show-error",
            "--globoff",
            "--noproxy",
            "*",
        ];
        curl.extend(["--proto", "=http,https"]);
        // Without this, curl would wait for `100 Continue`, which some servers never send.
        curl.extend(["--header", "Expect:"]);
        curl.extend(["--max-time", &max_time, "--write-out", &write_out]);

        let resolved_name = match &server.host {
            Host::Ip(_) => None,
            Host::Name(name) if ip.is_ipv6() => Some(format!("{name}:{}:[{ip}]", server.port)),
            Host::Name(name) => Some(format!("{name}:{}:{ip}", server.port)),
        };
        if let Some(resolved_name) = &resolved_name {
            curl.extend(["--resolve", resolved_name.as_str()]);
        }

        curl.push(&url);
        curl.into_iter().map(str::to_owned).collect()
    }

    /// Parses the output of the command. Returns an error if nothing was measured.
    pub fn read(&self, command_output: &str) -> Result<MeasurementResult, String> {
        let report = CurlReport::parse(command_output)?;

        let has_timed_out = command_output.contains(TIMED_OUT);
        if report.connected_at <= 0.0 {
            if has_timed_out || command_output.contains(NOT_CONNECTED) {
                return Err(NO_CONNECTION.to_owned());
            }
            let message = last_message(command_output).unwrap_or("curl did not connect");
            return Err(message.to_owned());
        }

        let transfer_start = if self.what == MeasurementKind::Upload {
            report.ready_to_send_at
        } else {
            report.first_byte_at
        };
        #[expect(
            clippy::cast_possible_truncation,
            clippy::cast_sign_loss,
            reason = "it saturates, and nothing is below 0"
        )]
        let (bytes, status) = (report.bytes as u64, report.status as u16);
        // The output pipe is closed once all requested bytes have arrived, and curl does not count the last ones.
        let has_received_all = self.what == MeasurementKind::Download && command_output.contains(READ_NO_MORE);
        let bytes = if has_received_all { bytes.max(self.bytes) } else { bytes };

        let ms = |seconds: f64| (seconds * 1e3).max(0.0);
        Ok(MeasurementResult {
            connect_ms: ms(report.connected_at - report.resolved_at),
            bytes,
            moved_ms: ms(report.ended_at - transfer_start),
            status,
            is_cut: has_timed_out,
        })
    }
}

/// The numbers that curl prints for `--write-out`. The times are seconds since the start.
struct CurlReport {
    resolved_at: f64,
    connected_at: f64,
    ready_to_send_at: f64,
    first_byte_at: f64,
    ended_at: f64,
    bytes: f64,
    status: f64,
}

impl CurlReport {
    /// Finds the line that begins with the marker [`WORD`], and parses its numbers.
    fn parse(command_output: &str) -> Result<Self, String> {
        let line = command_output.lines().find_map(|line| line.trim().strip_prefix(WORD));
        let Some(line) = line else {
            return Err(format!(
                "speed tests need curl and a shell in the container; the output was {:?}",
                last_message(command_output).unwrap_or("nothing")
            ));
        };

        // The numbers have the order of `--write-out`.
        let mut numbers = line
            .split_ascii_whitespace()
            .map_while(|word| word.replace(',', ".").parse::<f64>().ok());
        let mut next_number = || {
            numbers
                .next()
                .ok_or_else(|| format!("unexpected output of curl: {line:?}"))
        };
        Ok(Self {
            resolved_at: next_number()?,
            connected_at: next_number()?,
            ready_to_send_at: next_number()?,
            first_byte_at: next_number()?,
            ended_at: next_number()?,
            bytes: next_number()?,
            status: next_number()?,
        })
    }
}

/// Returns the last line of the output that is neither empty nor the line with the results.
fn last_message(command_output: &str) -> Option<&str> {
    command_output
        .lines()
        .map(str::trim)
        .rfind(|line| !line.is_empty() && !line.starts_with(WORD))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn measure(kind: MeasurementKind, server: &str, path: &str) -> MeasurementRequest {
        let (server, at) = (server.parse().unwrap(), "2001:db8::1".parse().unwrap());
        MeasurementRequest {
            what: kind,
            server,
            path: path.to_owned(),
            at,
            bytes: 1_000,
            within_s: 5,
        }
    }

    #[test]
    fn an_untrusted_path_is_a_single_argument_of_the_command() {
        for kind in [
            MeasurementKind::Latency,
            MeasurementKind::Download,
            MeasurementKind::Upload,
        ] {
            let command = measure(kind, "a.example:80", "/$(reboot)'; reboot").command();
            assert!(
                command.iter().any(|word| word.ends_with("/$(reboot)'; reboot")),
                "{command:?}"
            );
            assert!(
                command.contains(&"a.example:80:[2001:db8::1]".to_owned()),
                "{command:?}"
            );
            assert_eq!(
                command.iter().filter(|word| word.contains("reboot")).count(),
                1,
                "{command:?}"
            );
        }
        let of_ip = measure(MeasurementKind::Latency, "https://[2001:db8::1]:443", "/").command();
        assert!(
            !of_ip.contains(&"--resolve".to_owned()),
            "an IP address needs no --resolve: {of_ip:?}"
        );
        assert!(
            of_ip.iter().any(|word| word.starts_with("https://[2001:db8::1]")),
            "{of_ip:?}"
        );
    }

    #[test]
    fn the_output_of_curl_is_parsed_and_errors_are_reported() {
        let (down, up) = (
            measure(MeasurementKind::Download, "a.example:80", "/"),
            measure(MeasurementKind::Upload, "a.example:80", "/"),
        );
        let output = format!("some warning\n{WORD} 0.001 0.021 0.031 0.121 0.521 1000000 200\n");
        let measured = down.read(&output).unwrap();
        assert!((measured.connect_ms - 20.0).abs() < 1e-6 && (measured.moved_ms - 400.0).abs() < 1e-6);
        assert!((up.read(&output).unwrap().moved_ms - 490.0).abs() < 1e-6);
        assert_eq!(
            (measured.bytes, measured.status, measured.is_cut),
            (1_000_000, 200, false)
        );
        let cut = format!("{READ_NO_MORE} Failure writing output\n{WORD} 0.001 0.021 0.031 0.121 0.521 900 200\n");
        assert_eq!(
            (down.read(&cut).unwrap().bytes, up.read(&cut).unwrap().bytes),
            (1_000, 900)
        );
        let none = format!("{WORD} 0 0 0 0 5.0 0 000");
        for why in [NOT_CONNECTED, TIMED_OUT] {
            assert_eq!(down.read(&format!("{none}\n{why} because")).unwrap_err(), NO_CONNECTION);
        }
        // This error is not about the connection.
        assert!(
            down.read(&format!("{none}\ncurl: (49) no such form"))
                .unwrap_err()
                .contains("no such form")
        );
        let error = down
            .read("exec: \"curl\": executable file not found in $PATH")
            .unwrap_err();
        assert!(error.contains("need curl") && error.contains("not found"), "{error}");
    }
}
