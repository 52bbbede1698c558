//! MySQL check: a login without a password, also to MariaDB. These servers refuse all clients of an address from which
//! too many connections ended before a login, so this check completes the login.

use std::time::{Duration, Instant};

use tokio::io::{AsyncRead, AsyncReadExt, AsyncWrite, AsyncWriteExt};
use tokio::time::timeout;

use super::connect::{open, with_deadline};
use super::error::{ProbeError, ProbePhase, sanitize_message};
use super::report::{ProbeMeasurements, ProbeSuccess};
use crate::model::CheckTarget;
use crate::sys;
use crate::tls::{InnerProtocol, NodeTls};

/// First byte of the packets that a server sends until the login is complete.
const OK: u8 = 0;
const GREETING: u8 = 10;
const OTHER_METHOD: u8 = 0xfe;
const ERROR: u8 = 0xff;
/// Command that ends a session, as a whole packet.
const QUIT: [u8; 5] = [1, 0, 0, 0, 1];
/// Capabilities of the client: `CLIENT_PROTOCOL_41`, `CLIENT_SECURE_CONNECTION` and `CLIENT_PLUGIN_AUTH`.
const CAPABILITIES: u32 = 0x0200 | 0x8000 | 0x0008_0000;
/// Error of a server that has as many sessions as it allows.
const TOO_MANY_CONNECTIONS: u16 = 1040;
/// Maximum time to close the session after the result is known.
const CLOSE_TIME_MAX: Duration = Duration::from_millis(100);

/// Runs a MySQL health check. Returns the result and the time at which it was known.
pub(super) async fn check(
    target: &CheckTarget,
    user: &str,
    tls: &NodeTls,
    deadline: Instant,
    measurements: &mut ProbeMeasurements,
) -> (Result<ProbeSuccess, ProbeError>, Instant) {
    let mut connection = match open(target, tls, InnerProtocol::Bytes, deadline, measurements).await {
        Ok(connection) => connection,
        Err(error) => return (Err(error), sys::now()),
    };

    let outcome = with_deadline(deadline, ProbePhase::Answer, log_in(&mut connection, user)).await;
    let decided_at = sys::now();
    if outcome == Ok(ProbeSuccess::Accepted) {
        let _ = timeout(CLOSE_TIME_MAX, connection.write_all(&QUIT)).await;
    }
    (outcome, decided_at)
}

/// Logs in as `user` without a password: responds to each packet until the server accepts or rejects the login.
async fn log_in(
    connection: &mut (impl AsyncRead + AsyncWrite + Unpin),
    user: &str,
) -> Result<ProbeSuccess, ProbeError> {
    let broken = |error: std::io::Error| ProbeError::from_io(&error, ProbePhase::Answer);
    loop {
        let (sequence_number, packet) = read_packet(connection).await.map_err(broken)?;
        let response = match packet.first() {
            Some(&OK) => return Ok(ProbeSuccess::Accepted),
            Some(&ERROR) => return read_error(&packet),
            Some(&GREETING) => encode_login(user),
            // The server asks for another authentication method. Every method sends an empty password as no bytes.
            Some(&OTHER_METHOD) => Vec::new(),
            _ => return Err(ProbeError::Malformed("it is not from a MySQL server".to_owned())),
        };

        let response = encode_packet(sequence_number.wrapping_add(1), &response);
        connection.write_all(&response).await.map_err(broken)?;
        connection.flush().await.map_err(broken)?;
    }
}

/// Reads a packet, and returns its sequence number and its payload.
async fn read_packet(connection: &mut (impl AsyncRead + Unpin)) -> std::io::Result<(u8, Vec<u8>)> {
    // The head of a packet has three bytes for its length, and one for its sequence number.
    let head = connection.read_u32_le().await?;
    let length = head & 0x00ff_ffff;
    let [.., sequence_number] = head.to_le_bytes();

    let mut payload = Vec::new();
    connection.take(u64::from(length)).read_to_end(&mut payload).await?;
    Ok((sequence_number, payload))
}

/// Puts the head of a packet before `payload`: three bytes for the length, then the sequence number.
fn encode_packet(sequence_number: u8, payload: &[u8]) -> Vec<u8> {
    let mut head = u32::try_from(payload.len()).unwrap_or_default().to_le_bytes();
    head[3] = sequence_number;
    [head.as_slice(), payload].concat()
}

/// Encodes the response to the greeting of a server: capabilities, no limit for packets, UTF-8, 23 reserved bytes, the
/// user, an empty password, and the method of the login.
fn encode_login(user: &str) -> Vec<u8> {
    const UTF8: u8 = 33;
    let capabilities = CAPABILITIES.to_le_bytes();
    let reserved = [0; 23];
    [
        &capabilities,
        &[0; 4],
        &[UTF8][..],
        &reserved,
        user.as_bytes(),
        b"\0\0mysql_native_password\0",
    ]
    .concat()
}

/// Reads an error: its number in two bytes, the SQL state after a `#`, which is missing before the login, and a text.
fn read_error(packet: &[u8]) -> Result<ProbeSuccess, ProbeError> {
    let (number, text) = packet[1..].split_first_chunk().unwrap_or((&[0; 2], &[]));
    let text = if text.starts_with(b"#") {
        text.get(6..).unwrap_or_default()
    } else {
        text
    };
    let text = sanitize_message(String::from_utf8_lossy(text));
    // The server runs, and serves its existing sessions.
    let is_full = u16::from_le_bytes(*number) == TOO_MANY_CONNECTIONS;
    if is_full {
        Ok(ProbeSuccess::Degraded(text))
    } else {
        Err(ProbeError::Declined(text))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Encodes a packet with its number.
    fn packet(number: u8, content: &[u8]) -> Vec<u8> {
        [&[u8::try_from(content.len()).unwrap(), 0, 0, number], content].concat()
    }

    #[tokio::test]
    async fn a_login_has_a_user_and_no_password() {
        let greeting = packet(0, b"\x0a9.1.0\0 and more");
        let login = packet(1, &encode_login("probe"));
        let declined = |text: &str| Err(ProbeError::Declined(text.to_owned()));
        for (responses, result, sent_later) in [
            (vec![packet(2, b"\0\0\0\x02\0\0\0")], Ok(ProbeSuccess::Accepted), vec![]),
            (
                vec![
                    packet(2, b"\xfecaching_sha2_password\0salt"),
                    packet(4, b"\0\0\0\x02\0\0\0"),
                ],
                Ok(ProbeSuccess::Accepted),
                packet(3, b""),
            ),
            (
                vec![packet(2, b"\xff\x15\x04#28000Access denied")],
                declined("Access denied"),
                vec![],
            ),
            (
                vec![packet(2, b"\xff\x10\x04#08004Too many connections")],
                Ok(ProbeSuccess::Degraded("Too many connections".to_owned())),
                vec![],
            ),
        ] {
            let (mut client, mut server) = tokio::io::duplex(1_024);
            server
                .write_all(&[&greeting[..], &responses.concat()].concat())
                .await
                .unwrap();
            assert_eq!(log_in(&mut client, "probe").await, result);
            drop(client);
            let mut sent = Vec::new();
            server.read_to_end(&mut sent).await.unwrap();
            assert_eq!(sent, [&login[..], &sent_later].concat(), "{result:?}");
        }
        // This error comes instead of a greeting, and without an SQL state.
        let blocked = packet(0, b"\xff\x69\x04Host is blocked");
        assert_eq!(
            log_in(&mut tokio::io::join(&blocked[..], tokio::io::sink()), "").await,
            declined("Host is blocked")
        );
    }
}
