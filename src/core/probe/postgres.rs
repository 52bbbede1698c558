//! PostgreSQL check: opens a session and queries the server's replication role.
//!
//! Every user may read whether a server is a primary, the timeline of a primary, and whether a replica has replayed
//! everything. After the timeline of a replica changes, the result is outdated for some minutes, unless the user may
//! read all statistics (`pg_monitor`).

use std::convert::Infallible;
use std::error::Error as _;
use std::io;
use std::str::FromStr;
use std::time::{Duration, Instant};

use tokio::runtime::Builder;
use tokio::sync::oneshot;
use tokio::time::timeout;
use tokio_postgres::config::SslMode;
use tokio_postgres::error::SqlState;
use tokio_postgres::{Config, NoTls, SimpleQueryMessage, SimpleQueryRow};

use super::connect::{ProbeConnection, open, with_deadline};
use super::error::{ProbeError, ProbePhase, sanitize_message};
use super::report::{ProbeMeasurements, ProbeSuccess};
use crate::model::{CheckTarget, PostgresCheck, PostgresRole, ReplicationState};
use crate::sys::{self, spawn_blocking};
use crate::tls::{InnerProtocol, NodeTls};

/// Maximum time to close the session of a PostgreSQL health check after the result is known.
const CLOSE_TIME_MAX: Duration = Duration::from_millis(100);

/// Query for the role of a PostgreSQL server. Its result is one row: whether the server is a replica; its timeline;
/// whether a replica is connected to its source and has replayed everything that it received; the age of the last
/// replayed transaction in milliseconds; the log position that is written or replayed; the system
/// identifier of the database.
///
/// The name of a log file begins with the timeline. The control file of a new primary has its timeline only after a
/// checkpoint. A user who may not read statistics sees only that a WAL receiver exists, without its details.
const QUESTION: &str = "SELECT r.is_replica, \
    CASE WHEN r.is_replica THEN greatest(w.received_tli, \
    (pg_control_checkpoint()).timeline_id, (pg_control_recovery()).min_recovery_end_timeline) \
    ELSE ('x' || substr(pg_walfile_name(pg_current_wal_lsn()), 1, 8))::bit(32)::int END, \
    w.pid IS NOT NULL AND coalesce(w.status, 'streaming') = 'streaming' \
    AND pg_last_wal_replay_lsn() >= pg_last_wal_receive_lsn(), \
    (extract(epoch FROM clock_timestamp() - pg_last_xact_replay_timestamp()) * 1000)::bigint, \
    (CASE WHEN r.is_replica THEN pg_last_wal_replay_lsn() ELSE pg_current_wal_lsn() END - '0/0'::pg_lsn)::bigint, \
    (pg_control_system()).system_identifier \
    FROM (SELECT pg_is_in_recovery() AS is_replica) r LEFT JOIN pg_stat_wal_receiver w ON true";

/// Runs a PostgreSQL health check. Returns the result and the time at which it was known.
pub(super) async fn check(
    target: &CheckTarget,
    check: &PostgresCheck,
    tls: &NodeTls,
    deadline: Instant,
    measurements: &mut ProbeMeasurements,
) -> (Result<ProbeSuccess, ProbeError>, Instant) {
    let connection = match open(target, tls, InnerProtocol::Postgres, deadline, measurements).await {
        Ok(connection) => connection,
        Err(error) => return (Err(error), sys::now()),
    };

    // Dropping `session_guard` ends the session, also if this check is canceled.
    let (session_guard, guard_dropped) = oneshot::channel::<Infallible>();
    let config = client_config(check);
    // A password is hashed thousands of times, as often as the server demands. This would block a thread that other
    // tasks need.
    let session = spawn_blocking(move || block_on_session(connection, &config, guard_dropped));

    let answer = with_deadline(deadline, ProbePhase::Answer, async {
        // Data from a server can make the library panic. The server counts as the cause.
        session
            .await
            .unwrap_or_else(|_| Err(ProbeError::Malformed("it cannot be read".to_owned())))
    })
    .await;
    drop(session_guard);

    match answer {
        Ok((result, decided_at)) => {
            if let PostgresResult::Replicates {
                replication,
                log_position,
                system_id,
            } = result
            {
                measurements.replication = Some(replication);
                measurements.log_position = log_position;
                measurements.system_id = system_id;
            }
            (Ok(result.into()), decided_at)
        }
        Err(error) => (Err(error), sys::now()),
    }
}

/// Runs [`run_session`] on the current thread, in a runtime of its own. Gives up when `canceled` loses its sender.
fn block_on_session(
    connection: ProbeConnection,
    config: &Config,
    canceled: oneshot::Receiver<Infallible>,
) -> Result<(PostgresResult, Instant), ProbeError> {
    let runtime = Builder::new_current_thread()
        .enable_time()
        .build()
        .map_err(|error| local_error(&error))?;
    runtime.block_on(async {
        tokio::select! {
            biased;
            _ = canceled => Err(ProbeError::TimedOut(ProbePhase::Answer)),
            answer = run_session(connection, config) => answer,
        }
    })
}

fn client_config(check: &PostgresCheck) -> Config {
    let mut config = Config::new();
    // The connection below already uses TLS, if the node does.
    config
        .user(&*check.user)
        .dbname(&*check.database)
        .application_name("evenkeel")
        .ssl_mode(SslMode::Disable);
    if let Some(password) = &check.password {
        config.password(password);
    }
    config
}

/// Result of a health check's session with a PostgreSQL server.
enum PostgresResult {
    Replicates {
        replication: ReplicationState,
        log_position: Option<u64>,
        system_id: Option<i64>,
    },
    /// The server accepts no more sessions, for the reason that it reports.
    Full(String),
}

impl From<PostgresResult> for ProbeSuccess {
    fn from(answered: PostgresResult) -> Self {
        match answered {
            PostgresResult::Replicates { replication, .. } => Self::Replicates(replication),
            PostgresResult::Full(why) => Self::Degraded(why),
        }
    }
}

/// Logs in, queries the server's replication state and logs out. Returns the result and the time at which it was known.
async fn run_session(connection: ProbeConnection, config: &Config) -> Result<(PostgresResult, Instant), ProbeError> {
    let (client, connection) = match config.connect_raw(connection, NoTls).await {
        Ok(session) => session,
        // The server runs, and serves its existing sessions.
        Err(error) if error.code() == Some(&SqlState::TOO_MANY_CONNECTIONS) => {
            return Ok((PostgresResult::Full(convert_error(&error).to_string()), sys::now()));
        }
        Err(error) => return Err(convert_error(&error)),
    };

    // If the connection breaks, the query fails only once `connection` is dropped. A task of its own drops it at once.
    // The task cannot leak, because it ends with the runtime of this session.
    let connection_task = tokio::spawn(connection);
    let answer = client.simple_query(QUESTION).await;
    let decided_at = sys::now();

    // Ends the session properly, so that the server logs no lost client.
    drop(client);
    let _ = timeout(CLOSE_TIME_MAX, connection_task).await;

    let messages = answer.map_err(|error| convert_error(&error))?;
    match parse_first_row(&messages) {
        Some(result) => Ok((result, decided_at)),
        None => Err(ProbeError::Malformed("it is not from a PostgreSQL server".to_owned())),
    }
}

/// Parses the response to [`QUESTION`]. Returns `None` if its row is missing or invalid.
fn parse_first_row(messages: &[SimpleQueryMessage]) -> Option<PostgresResult> {
    let row = messages.iter().find_map(|message| match message {
        SimpleQueryMessage::Row(row) => Some(row),
        _ => None,
    })?;
    Some(PostgresResult::Replicates {
        replication: parse_replication(row)?,
        log_position: parse_column(row, 4),
        system_id: parse_column(row, 5),
    })
}

fn parse_replication(row: &SimpleQueryRow) -> Option<ReplicationState> {
    let column = |at: usize| row.try_get(at).ok().flatten();
    let timeline = column(1)?.parse().ok()?;
    let role = match column(0)? {
        "f" => PostgresRole::Primary,
        "t" if column(2) == Some("t") => PostgresRole::Replica { lag_ms: Some(0) },
        // Clocks of two machines differ, so the age may be negative.
        "t" => PostgresRole::Replica {
            lag_ms: column(3)
                .and_then(|ms| ms.parse::<i64>().ok())
                .map(|ms| u32::try_from(ms.max(0)).unwrap_or(u32::MAX)),
        },
        _ => return None,
    };
    Some(ReplicationState { role, timeline })
}

fn parse_column<T: FromStr>(row: &SimpleQueryRow, at: usize) -> Option<T> {
    row.try_get(at).ok()??.parse().ok()
}

fn convert_error(error: &tokio_postgres::Error) -> ProbeError {
    if let Some(db_error) = error.as_db_error() {
        return ProbeError::Declined(sanitize_message(db_error.message()));
    }
    if let Some(broken) = error.source().and_then(|source| source.downcast_ref::<io::Error>()) {
        return ProbeError::from_io(broken, ProbePhase::Answer);
    }
    if error.is_closed() {
        return ProbeError::Closed(ProbePhase::Answer);
    }
    let why = error.source().map(|why| format!(": {why}")).unwrap_or_default();
    ProbeError::Declined(sanitize_message(format_args!("{error}{why}")))
}

fn local_error(error: &io::Error) -> ProbeError {
    ProbeError::Own(sanitize_message(error))
}
