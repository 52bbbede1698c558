//! MQTT check: sends CONNECT and evaluates the CONNACK (MQTT 3.1.1, sections 3.1 and 3.2, which brokers of version 5
//! also support).

use std::time::{Duration, Instant};

use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::time::timeout;

use super::connect::{ProbeConnection, open, with_deadline};
use super::error::{ProbeError, ProbePhase};
use super::report::{ProbeMeasurements, ProbeSuccess};
use crate::model::{CheckTarget, MqttCheck};
use crate::sys::{self, Rng};
use crate::tls::{InnerProtocol, NodeTls};

/// MQTT packet types with their reserved flags (MQTT 3.1.1 section 2.2).
const CONNECT: u8 = 0x10;
const CONNACK: u8 = 0x20;
const DISCONNECT: [u8; 2] = [0xe0, 0];
/// Protocol level of MQTT 3.1.1 in a CONNECT packet (section 3.1.2.2).
const LEVEL: u8 = 4;
/// Flags of an MQTT CONNECT packet (MQTT 3.1.1 section 3.1.2.3).
const CLEAN_SESSION: u8 = 0x02;
const WITH_PASSWORD: u8 = 0x40;
const WITH_USER: u8 = 0x80;
/// Keep-alive interval of an MQTT health check, in seconds. It is short because the check closes its connection at
/// once.
const KEEP_ALIVE_S: u16 = 10;
/// Maximum time to close the connection of an MQTT health check after the result is known.
const CLOSE_TIME_MAX: Duration = Duration::from_millis(100);

/// Runs an MQTT health check. Returns the result and the time at which it was known.
pub(super) async fn check(
    target: &CheckTarget,
    check: &MqttCheck,
    tls: &NodeTls,
    deadline: Instant,
    measurements: &mut ProbeMeasurements,
) -> (Result<ProbeSuccess, ProbeError>, Instant) {
    let outcome = exchange(target, check, tls, deadline, measurements).await;
    let decided_at = sys::now();

    let outcome = match outcome {
        Ok(mut connection) => {
            // Without a DISCONNECT the broker would treat the client as lost.
            let goodbye = async {
                connection.write_all(&DISCONNECT).await?;
                connection.shutdown().await
            };
            let _ = timeout(CLOSE_TIME_MAX, goodbye).await;
            Ok(ProbeSuccess::Accepted)
        }
        Err(error) => Err(error),
    };
    (outcome, decided_at)
}

async fn exchange(
    target: &CheckTarget,
    check: &MqttCheck,
    tls: &NodeTls,
    deadline: Instant,
    measurements: &mut ProbeMeasurements,
) -> Result<ProbeConnection, ProbeError> {
    let hello = encode_connect(check, Rng::new().bits())?;
    let mut connection = open(target, tls, InnerProtocol::Bytes, deadline, measurements).await?;

    with_deadline(deadline, ProbePhase::Answer, async {
        let broken = |error: std::io::Error| ProbeError::from_io(&error, ProbePhase::Answer);
        connection.write_all(&hello).await.map_err(broken)?;
        connection.flush().await.map_err(broken)?;

        let mut answer = [0; 4];
        connection.read_exact(&mut answer).await.map_err(broken)?;
        check_connack(answer)?;
        Ok(connection)
    })
    .await
}

/// Encodes the MQTT CONNECT packet of a health check. Each check uses another client identifier, because a broker
/// closes the existing connection of a client that connects again.
fn encode_connect(check: &MqttCheck, number: u64) -> Result<Vec<u8>, ProbeError> {
    let client = format!("evenkeel-{:08x}", number & 0xffff_ffff);
    let user = check.user.as_deref().map(str::as_bytes);
    let password = user.and(check.password.as_deref());

    let mut flags = CLEAN_SESSION;
    if user.is_some() {
        flags |= WITH_USER;
    }
    if password.is_some() {
        flags |= WITH_PASSWORD;
    }

    let mut body = encode_string(b"MQTT")?;
    body.extend([LEVEL, flags]);
    body.extend(KEEP_ALIVE_S.to_be_bytes());
    for field in [Some(client.as_bytes()), user, password].into_iter().flatten() {
        body.extend(encode_string(field)?);
    }

    let mut packet = vec![CONNECT];
    packet.extend(encode_remaining_length(body.len()));
    packet.extend(body);
    Ok(packet)
}

/// Encodes a string in an MQTT packet: its length, and then its bytes (MQTT 3.1.1 section 1.5.3).
fn encode_string(bytes: &[u8]) -> Result<Vec<u8>, ProbeError> {
    let length = u16::try_from(bytes.len())
        .map_err(|_| ProbeError::Own("the user name or the password is longer than 65535 bytes".to_owned()))?;
    Ok([&length.to_be_bytes(), bytes].concat())
}

/// Encodes the remaining length of an MQTT packet: seven bits per byte, the lowest first (MQTT 3.1.1 section 2.2.3).
fn encode_remaining_length(mut length: usize) -> Vec<u8> {
    let mut bytes = Vec::new();
    loop {
        let low = u8::try_from(length & 0x7f).unwrap_or_default();
        length >>= 7;
        bytes.push(if length > 0 { low | 0x80 } else { low });
        if length == 0 {
            return bytes;
        }
    }
}

/// Checks an MQTT CONNACK packet, whose last two bytes are flags and the return code (MQTT 3.1.1 section 3.2.2.3).
fn check_connack([kind, length, _, code]: [u8; 4]) -> Result<(), ProbeError> {
    if (kind, length) != (CONNACK, 2) {
        return Err(ProbeError::Malformed("it is not an MQTT 3.1.1 CONNACK".to_owned()));
    }
    let why = match code {
        0 => return Ok(()),
        1 => "the broker does not support MQTT 3.1.1",
        2 => "the broker rejects the client identifier",
        3 => "the broker reports that it is unavailable",
        4 => "the user name or the password is wrong",
        5 => "the client is not allowed to connect",
        _ => "the broker rejects the connection with an unknown code",
    };
    Err(ProbeError::Declined(why.to_owned()))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn connect_packets_follow_the_standard() {
        let anonymous = encode_connect(&MqttCheck::default(), 0x1234).unwrap();
        let expected = b"\x10\x1d\0\x04MQTT\x04\x02\0\x0a\0\x11evenkeel-00001234";
        assert_eq!(anonymous, expected);
        let with_login = MqttCheck {
            user: Some("u".into()),
            password: Some(b"pw".as_slice().into()),
        };
        let connect = encode_connect(&with_login, 0x1234).unwrap();
        assert_eq!(connect[9], CLEAN_SESSION | WITH_USER | WITH_PASSWORD);
        assert!(connect.ends_with(b"\0\x01u\0\x02pw"), "{connect:?}");
        let only_password = MqttCheck {
            user: None,
            password: with_login.password,
        };
        assert_eq!(
            encode_connect(&only_password, 0x1234).unwrap(),
            expected,
            "a password without a user is not sent"
        );
    }

    #[test]
    fn lengths_are_encoded_with_seven_bits_per_byte() {
        for (length, bytes) in [
            (0, &[0][..]),
            (127, &[127]),
            (128, &[0x80, 1]),
            (16_383, &[0xff, 0x7f]),
            (16_384, &[0x80, 0x80, 1]),
        ] {
            assert_eq!(encode_remaining_length(length), bytes);
        }
    }

    #[test]
    fn rejected_connections_have_readable_errors() {
        assert_eq!(check_connack([0x20, 2, 0, 0]), Ok(()));
        assert_eq!(
            check_connack([0x20, 2, 1, 0]),
            Ok(()),
            "an existing session is accepted"
        );
        let error_text = |response| check_connack(response).unwrap_err().to_string();
        assert_eq!(
            error_text([0x20, 2, 0, 5]),
            "response: the client is not allowed to connect"
        );
        assert!(error_text([0x20, 2, 0, 99]).contains("unknown code"));
        assert!(error_text(*b"HTTP").contains("not an MQTT 3.1.1 CONNACK"));
    }
}
