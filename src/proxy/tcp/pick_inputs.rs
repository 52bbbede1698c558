//! The properties of a client that affect which node of a pool its connection gets.

use std::net::IpAddr;
use std::time::Duration;

use evenkeel_core::balance::hash;
use evenkeel_core::model::{HashKey, ListenerRole, PoolName, Sticky, Strategy};
use evenkeel_core::sys;
use evenkeel_core::view::{Affinity, PickContext, View};

use crate::buffer::BufferPool;
use crate::deadline_timer::DeadlineTimer;
use crate::first_bytes::read_ahead;
use crate::mqtt::{FirstPacket, parse_first_packet};
use crate::stream::{BufferedStream, Stream};
use crate::upstream_target::UpstreamTarget;
use crate::worker::Worker;

/// Maximum time for an MQTT client to send its client id. After that it is served without one.
const CLIENT_ID_TIMEOUT: Duration = Duration::from_secs(10);

/// The properties of a client that matter for the choice of a node.
#[derive(Clone, Copy)]
pub(crate) struct TcpPickInputs {
    pub(crate) client: IpAddr,
    /// The hash of the client's MQTT client id, if that is needed and was sent.
    pub(crate) client_id: Option<u64>,
    /// The PostgreSQL role of the listener that accepted the client.
    pub(crate) role: Option<ListenerRole>,
}

impl TcpPickInputs {
    /// Returns the properties of the client with this address, from a listener with this role. Reads the MQTT client id
    /// from its connection if the choice of a node depends on it.
    pub(super) async fn from_client(
        worker: &Worker,
        target: &UpstreamTarget<'_>,
        client: IpAddr,
        role: Option<ListenerRole>,
        stream: &mut BufferedStream<Stream>,
        timer: &mut DeadlineTimer,
    ) -> Self {
        let wants_client_id = worker.with_view(|view| needs_mqtt_client_id(view, target));
        let client_id = if wants_client_id {
            read_mqtt_client_id_hash(stream, timer, &worker.buffers).await
        } else {
            None
        };
        Self {
            client,
            client_id,
            role,
        }
    }

    /// Returns the properties that matter for the choice of a node in this pool.
    pub(crate) fn pick_context(self, pool: &PoolName, view: &View) -> PickContext {
        let Self { client, client_id, .. } = self;
        let Some(pool) = view.pool(pool).map(|pool| pool.settings()) else {
            return PickContext::of(client, sys::now());
        };

        let hash_of = |key: &HashKey| if *key == HashKey::MqttClientId { client_id } else { None };
        let stick = match pool.sticky_by() {
            Some(Sticky::Key(key)) => Affinity::Key(hash_of(key).unwrap_or_else(|| hash::hash_address(client))),
            // Cookies are not visible in a TCP connection.
            Some(Sticky::Cookie(_)) | None => Affinity::Free,
        };
        PickContext {
            hash: hash_of(&pool.hash),
            stick,
            ..PickContext::of(client, sys::now())
        }
    }
}

/// Returns true if the choice of a node depends on the MQTT client id.
fn needs_mqtt_client_id(view: &View, target: &UpstreamTarget<'_>) -> bool {
    let wants = |name: &PoolName| {
        let Some(pool) = view.pool(name).map(|pool| pool.settings()) else {
            return false;
        };
        pool.sticky_by() == Some(&Sticky::Key(HashKey::MqttClientId))
            || (pool.strategy == Strategy::ConsistentHash && pool.hash == HashKey::MqttClientId)
    };
    target.pools().any(wants)
}

/// Reads the client id of an MQTT client and returns its hash. The bytes stay in the input buffer for the node. `None`:
/// the client has sent none.
async fn read_mqtt_client_id_hash(
    client: &mut BufferedStream<Stream>,
    timer: &mut DeadlineTimer,
    buffers: &BufferPool,
) -> Option<u64> {
    let client_id = |bytes: &[u8]| match parse_first_packet(bytes) {
        FirstPacket::ClientId(hash) => Some(Some(hash)),
        FirstPacket::Other => Some(None),
        FirstPacket::More => None,
    };
    read_ahead(client, timer, buffers, CLIENT_ID_TIMEOUT, client_id)
        .await
        .ok()
        .flatten()
}
