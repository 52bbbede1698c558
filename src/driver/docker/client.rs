//! Requests to a Docker engine, each with a timeout, and their errors as texts for people.

use std::error::Error;
use std::time::{Duration, Instant};

use evenkeel_core::http_client::{BoxError, RESPONSE_BYTES_MAX, ResponseBody, percent_encode};
use evenkeel_core::model::NodeId;
use evenkeel_core::sys;
use futures_util::{Stream, TryStreamExt, stream};
use hyper::{Method, StatusCode};
use serde::de::DeserializeOwned;
use serde_json::{Deserializer, Value, json};
use tokio::time::{timeout, timeout_at};

use super::api_types::{ContainerInspectResponse, ContainerStatsResponse, ContainerSummary, HostConfig};
use super::container::{Container, ContainerDetails, ContainerPhase, NODE_LABEL, is_container_id, truncate_line};
use super::wire::{DockerTransport, EngineError};
use crate::owner::ContainerOwner;

/// Newest API version that the driver knows, as major and minor number.
const API_VERSION_MAX: (u32, u32) = (1, 53);
/// Timeout of requests that change nothing.
const READ_TIMEOUT: Duration = Duration::from_secs(10);
/// Timeout to create, remove or connect a container. Some engines copy a whole image for that.
const CHANGE_TIME_MAX: Duration = Duration::from_secs(60);
/// Additional time for the request that stops a container, beyond the time that the container has.
const STOP_TIME_MORE: Duration = Duration::from_secs(10);
/// Timeout to pull an image.
const PULL_TIME_MAX: Duration = Duration::from_secs(600);
/// Maximum number of containers of one node, and of all nodes on one machine.
const CONTAINERS_PER_NODE_MAX: usize = 64;
pub(super) const CONTAINERS_MAX: usize = 512;
/// Maximum number of characters of an error message of the engine.
const WORDS_CHARS_MAX: usize = 400;
/// Maximum output of a program in a container, in bytes.
const PRINTED_BYTES_MAX: usize = 64 * 1024;
/// Maximum number of lines at the end of a container's log that are shown, and of their characters in total.
const LOG_LINES_MAX: usize = 8;
const LOG_CHARS_MAX: usize = 800;
/// The events of the start, end and removal of a container. The filters of Podman know only `died` and `remove`.
pub(super) const LIFE_EVENTS: [&str; 5] = ["start", "die", "died", "destroy", "remove"];
/// The highest type of a stream in the output of a program.
const STDERR: u8 = 2;

/// A client for an engine that has responded to a ping. Requests about the containers of nodes need a
/// [`ContainerScope`].
pub(super) struct DockerClient<'a, S = ContainerScope<'a>> {
    wire: &'a DockerTransport,
    version: (u32, u32),
    pub(super) is_podman: bool,
    scope: S,
}

/// The containers of a driver: their owner, and the port of the node inside each of them.
pub(super) struct ContainerScope<'a> {
    pub(super) port: u16,
    pub(super) owner: &'a ContainerOwner,
}

/// An event of a container.
#[derive(Debug)]
pub(super) struct ContainerEvent {
    pub(super) id: String,
    /// True if the container has stopped.
    pub(super) has_ended: bool,
    /// True if the container was removed.
    pub(super) is_removed: bool,
}

/// The error of a request to an engine.
#[derive(Debug, thiserror::Error)]
#[error("the Docker engine at {engine} {error}")]
pub(super) struct DockerError {
    engine: String,
    error: EngineError,
}

impl DockerError {
    fn status(&self) -> Option<u16> {
        match self.error {
            EngineError::Answered { status, .. } => Some(status),
            _ => None,
        }
    }

    /// Returns true if the container, image or network does not exist (404).
    pub(super) fn is_not_found(&self) -> bool {
        self.status() == Some(404)
    }

    /// Returns true if the request conflicts with the current state (409).
    pub(super) fn is_conflict(&self) -> bool {
        self.status() == Some(409)
    }
}

impl<'a, S: Sync> DockerClient<'a, S> {
    /// Connects to an engine and selects the newest API version that both support. Nothing is cached, so the engine may
    /// be upgraded at any time.
    pub(super) async fn connect(wire: &'a DockerTransport, scope: S) -> Result<Self, DockerError> {
        let client = Self {
            wire,
            version: API_VERSION_MAX,
            is_podman: false,
            scope,
        };
        let (version, is_podman) = client.with_timeout(READ_TIMEOUT, client.negotiate_version()).await?;
        Ok(Self {
            version,
            is_podman,
            ..client
        })
    }

    /// Returns the newest API version that both sides support, and true for Podman. A ping needs no version itself.
    async fn negotiate_version(&self) -> Result<((u32, u32), bool), BoxError> {
        let response = self.wire.send_request(Method::GET, "/_ping", None, None).await?;
        let status = response.status();
        if !status.is_success() {
            let message = "the ping failed; check that a Docker engine listens there".to_owned();
            return Err(EngineError::Answered {
                status: status.as_u16(),
                message,
            }
            .into());
        }

        let version = response
            .headers()
            .get("api-version")
            .and_then(|version| parse_version(version.to_str().ok()?));
        let version = version.ok_or("its API version is missing; check that a Docker engine listens there")?;
        let is_podman = response.headers().contains_key("libpod-api-version");
        Ok((version.min(API_VERSION_MAX), is_podman))
    }

    /// Returns the containers in any state that match the filters.
    pub(super) async fn list_summaries(&self, filters: &Value) -> Result<Vec<ContainerSummary>, DockerError> {
        self.read(&format!(
            "/containers/json?all=true&filters={}",
            encode_filters(filters)
        ))
        .await
    }

    /// Sends a request that changes nothing.
    pub(super) async fn read<T: DeserializeOwned>(&self, path: &str) -> Result<T, DockerError> {
        self.with_timeout(READ_TIMEOUT, self.get(path)).await
    }

    /// Streams the events that match a query. The stream ends with an error.
    pub(super) fn stream_events(&self, query: String) -> impl Stream<Item = Result<Value, DockerError>> {
        // The request is a part of the stream, because an engine may respond only when something happens.
        stream::try_unfold((query, None), move |(query, body)| async move {
            let (event, body) = self.next_event(&query, body).await.map_err(|error| self.error(error))?;
            Ok(Some((event, (query, Some(body)))))
        })
    }

    /// Waits for an event. Sends the request if there is no response yet.
    async fn next_event(&self, query: &str, body: Option<ResponseBody>) -> Result<(Value, ResponseBody), BoxError> {
        let mut body = match body {
            Some(body) => body,
            None => self.send(Method::GET, &format!("/events?{query}"), None).await?,
        };
        let line = body.next_line().await?.ok_or("the event stream ended")?;
        Ok((serde_json::from_slice(&line)?, body))
    }
}

impl DockerClient<'_> {
    /// Returns all containers of this node.
    pub(super) async fn list_node_containers(&self, node: &NodeId) -> Result<Vec<Container>, DockerError> {
        let filters = json!({ "label": [format!("{NODE_LABEL}={node}")] });
        let mut containers = self.list(&filters, CONTAINERS_PER_NODE_MAX).await?;
        containers.retain(|container| container.node == *node);
        if containers.len() > CONTAINERS_PER_NODE_MAX {
            let why = format!(
                "more than {CONTAINERS_PER_NODE_MAX} containers have the label {NODE_LABEL}={node}; remove old ones"
            );
            return Err(self.error(why.into()));
        }
        Ok(containers)
    }

    /// Returns the running containers of nodes, up to [`CONTAINERS_MAX`].
    pub(super) async fn list_running(&self) -> Result<Vec<Container>, DockerError> {
        let filters = json!({ "label": [NODE_LABEL], "status": ["running"] });
        let mut containers = self.list(&filters, CONTAINERS_MAX).await?;
        containers.retain(|container| container.state == ContainerPhase::Up);
        containers.truncate(CONTAINERS_MAX);
        Ok(containers)
    }

    /// Returns the containers of nodes in any state, up to [`CONTAINERS_MAX`].
    pub(super) async fn list_all(&self) -> Result<Vec<Container>, DockerError> {
        let mut containers = self.list(&json!({ "label": [NODE_LABEL] }), CONTAINERS_MAX).await?;
        containers.truncate(CONTAINERS_MAX);
        Ok(containers)
    }

    /// Streams the starts, ends and removals of the containers of nodes. An event without a container is `None`. The
    /// stream ends with an error.
    pub(super) fn events(&self) -> impl Stream<Item = Result<Option<ContainerEvent>, DockerError>> {
        let filters = json!({ "type": ["container"], "label": [NODE_LABEL], "event": LIFE_EVENTS });
        self.stream_events(format!("filters={}", encode_filters(&filters)))
            .map_ok(|event| {
                event["Actor"]["ID"].as_str().map(|id| ContainerEvent {
                    id: id.to_owned(),
                    has_ended: event["Action"] == "die",
                    is_removed: event["Action"] == "destroy" || event["Action"] == "remove",
                })
            })
    }

    async fn list(&self, filters: &Value, max: usize) -> Result<Vec<Container>, DockerError> {
        // The engine does not limit the number, because it would count the containers of other clusters, too.
        let summaries = self.list_summaries(filters).await?;
        Ok(summaries
            .into_iter()
            .filter_map(|summary| Container::from_summary(summary, self.scope.port, self.scope.owner))
            // One more than allowed, to detect that there are too many.
            .take(max + 1)
            .collect())
    }

    /// Returns the details of the container with this id or name, or `None` if it does not exist.
    pub(super) async fn inspect(&self, container: &str) -> Result<Option<ContainerDetails>, DockerError> {
        self.inspect_within(container, READ_TIMEOUT).await
    }

    /// Returns the details of a container, with a shorter timeout.
    pub(super) async fn inspect_within(
        &self,
        container: &str,
        limit: Duration,
    ) -> Result<Option<ContainerDetails>, DockerError> {
        let path = format!("/containers/{container}/json");
        match self.with_timeout(limit.min(READ_TIMEOUT), self.get(&path)).await {
            Ok(response) => {
                let read = ContainerDetails::from_response(response, self.scope.port, self.scope.owner);
                read.map(Some)
                    .ok_or_else(|| self.error("the details of a container are missing".into()))
            }
            Err(error) if error.is_not_found() => Ok(None),
            Err(error) => Err(error),
        }
    }

    /// Creates a container and returns its id.
    pub(super) async fn create(&self, name: &str, body: &Value) -> Result<String, DockerError> {
        let path = format!("/containers/create?name={}", percent_encode(name));
        let created = self.post_for_id(&path, body, "the id of the new container is missing");
        self.with_timeout(CHANGE_TIME_MAX, created).await
    }

    /// Returns true if the engine has this image.
    pub(super) async fn has_image(&self, image: &str) -> Result<bool, DockerError> {
        match self
            .send_within(READ_TIMEOUT, Method::GET, &format!("/images/{image}/json"), None)
            .await
        {
            Ok(()) => Ok(true),
            Err(error) if error.is_not_found() => Ok(false),
            Err(error) => Err(error),
        }
    }

    /// Pulls an image from its registry, with this login.
    pub(super) async fn pull(&self, image: &str, login: Option<&str>) -> Result<(), DockerError> {
        // Without a tag, the engine would pull all tags of the image.
        // Only the last segment can have a tag or digest: in `registry:5000/app`, the colon precedes a port.
        let last_segment = image.rsplit('/').next().unwrap_or(image);
        let has_tag_or_digest = last_segment.contains([':', '@']);
        let tag = if has_tag_or_digest { "" } else { "&tag=latest" };
        let path = format!("/images/create?fromImage={}{tag}", percent_encode(image));

        let fetching = async {
            let response = self.send_with_login(Method::POST, &path, None, login).await?;
            let progress = response.read_to_end(RESPONSE_BYTES_MAX).await?;
            // The status is a success even if the pull fails later.
            for step in Deserializer::from_slice(&progress).into_iter::<Value>() {
                let step = step?;
                if let Some(error) = step["errorDetail"]["message"].as_str().or(step["error"].as_str()) {
                    return Err(error.into());
                }
            }
            Ok(())
        };
        self.with_timeout(PULL_TIME_MAX, fetching).await
    }

    /// Creates a network.
    pub(super) async fn create_network(&self, body: &Value) -> Result<(), DockerError> {
        self.send_within(CHANGE_TIME_MAX, Method::POST, "/networks/create", Some(body))
            .await
    }

    /// Removes a network. Succeeds if it does not exist.
    pub(super) async fn remove_network(&self, name: &str) -> Result<(), DockerError> {
        let path = format!("/networks/{}", percent_encode(name));
        ignore_not_found(self.send_within(CHANGE_TIME_MAX, Method::DELETE, &path, None).await)
    }

    /// Connects a container to a network, unless it is already connected.
    pub(super) async fn connect_network(&self, network: &str, container: &str) -> Result<(), DockerError> {
        let path = format!("/networks/{}/connect", percent_encode(network));
        let body = json!({ "Container": container });
        match self
            .send_within(CHANGE_TIME_MAX, Method::POST, &path, Some(&body))
            .await
        {
            Err(DockerError {
                error: EngineError::Answered { status: 403, message },
                ..
            }) if message.contains("already exists in network") => Ok(()),
            result => result,
        }
    }

    /// Starts a container, unless it is already running.
    pub(super) async fn start(&self, container: &str, deadline: Instant) -> Result<(), DockerError> {
        let left = deadline.saturating_duration_since(sys::now());
        self.send_within(left, Method::POST, &format!("/containers/{container}/start"), None)
            .await
    }

    /// Stops a container, and kills it if it takes longer than `within`. Succeeds if the container has stopped or does
    /// not exist.
    pub(super) async fn stop(&self, container: &str, within: Duration) -> Result<(), DockerError> {
        let path = format!("/containers/{container}/stop?t={}", within.as_millis().div_ceil(1_000));
        ignore_not_found(
            self.send_within(within + STOP_TIME_MORE, Method::POST, &path, None)
                .await,
        )
    }

    /// Kills a container. Succeeds if the container has stopped or does not exist.
    pub(super) async fn kill(&self, container: &str) -> Result<(), DockerError> {
        let path = format!("/containers/{container}/kill");
        match ignore_not_found(self.send_within(READ_TIMEOUT, Method::POST, &path, None).await) {
            // The container is not running.
            Err(error) if error.is_conflict() => Ok(()),
            result => result,
        }
    }

    /// Removes a container in any state. `with_volumes` also removes its anonymous volumes.
    pub(super) async fn remove(&self, container: &str, with_volumes: bool) -> Result<(), DockerError> {
        let path = format!("/containers/{container}?force=true&v={with_volumes}");
        ignore_not_found(self.send_within(CHANGE_TIME_MAX, Method::DELETE, &path, None).await)
    }

    /// Returns the end of a container's log as one line. Returns `None` if the log is empty or unreadable.
    pub(super) async fn read_log_tail(&self, container: &str) -> Option<String> {
        let path = format!("/containers/{container}/logs?stdout=true&stderr=true&tail={LOG_LINES_MAX}");
        let deadline = sys::now() + READ_TIMEOUT;
        let mut body = timeout_at(deadline.into(), self.send(Method::GET, &path, None))
            .await
            .ok()?
            .ok()?;

        let reading = async {
            while body.buffer.len() < RESPONSE_BYTES_MAX {
                let has_more = matches!(body.fill_buffer().await, Ok(true));
                if !has_more {
                    break;
                }
            }
        };
        // After a timeout or an error, the part that was read is used.
        let _ = timeout_at(deadline.into(), reading).await;

        join_last_lines(&demultiplex_output(&body.buffer))
    }

    /// Returns the current resource usage of a container.
    pub(super) async fn stats(&self, container: &str, deadline: Instant) -> Option<ContainerStatsResponse> {
        // A single sample. The engine would otherwise wait for a second one to compare.
        let path = format!("/containers/{container}/stats?stream=false&one-shot=true");
        timeout_at(deadline.into(), self.get(&path)).await.ok()?.ok()
    }

    /// Returns the limits of a container, if the engine responds before the deadline.
    pub(super) async fn host_config(&self, container: &str, deadline: Instant) -> Option<HostConfig> {
        let path = format!("/containers/{container}/json");
        let request = self.get::<ContainerInspectResponse>(&path);
        timeout_at(deadline.into(), request).await.ok()?.ok()?.host_config
    }

    /// Runs a program in a container until it exits, and returns its output.
    pub(super) async fn run_command(
        &self,
        container: &str,
        command: &[String],
        limit: Duration,
    ) -> Result<String, DockerError> {
        let request = async {
            let path = format!("/containers/{container}/exec");
            let body = json!({ "AttachStdout": true, "AttachStderr": true, "Cmd": command });
            let id = self
                .post_for_id(&path, &body, "the id of the started command is missing")
                .await?;

            let path = format!("/exec/{id}/start");
            let body = json!({ "Detach": false, "Tty": false });
            self.send(Method::POST, &path, Some(&body))
                .await?
                .read_to_end(PRINTED_BYTES_MAX)
                .await
        };

        let printed = self.with_timeout(limit, request).await?;
        Ok(String::from_utf8_lossy(&demultiplex_output(&printed)).into_owned())
    }
}

impl<S: Sync> DockerClient<'_, S> {
    /// Sends a request, and returns the body of a successful response.
    async fn send(&self, method: Method, path: &str, body: Option<&Value>) -> Result<ResponseBody, BoxError> {
        self.send_with_login(method, path, body, None).await
    }

    async fn send_with_login(
        &self,
        method: Method,
        path: &str,
        body: Option<&Value>,
        login: Option<&str>,
    ) -> Result<ResponseBody, BoxError> {
        let (major, minor) = self.version;
        let response = self
            .wire
            .send_request(method, &format!("/v{major}.{minor}{path}"), body, login)
            .await?;

        let status = response.status();
        // A container that is already started or stopped is not modified.
        if status.is_success() || status == StatusCode::NOT_MODIFIED {
            return Ok(response.into_body());
        }

        let body = response.into_body().read_to_end(RESPONSE_BYTES_MAX).await?;
        let json = serde_json::from_slice::<Value>(&body).unwrap_or_default();
        let message = json["message"]
            .as_str()
            .map_or_else(|| String::from_utf8_lossy(&body), Into::into);
        let message = truncate_line(&message, WORDS_CHARS_MAX);
        Err(EngineError::Answered {
            status: status.as_u16(),
            message,
        }
        .into())
    }

    /// Sends a request whose response needs no content.
    async fn send_within(
        &self,
        limit: Duration,
        method: Method,
        path: &str,
        body: Option<&Value>,
    ) -> Result<(), DockerError> {
        self.with_timeout(limit, self.send(method, path, body)).await.map(drop)
    }

    async fn get<T: DeserializeOwned>(&self, path: &str) -> Result<T, BoxError> {
        let body = self
            .send(Method::GET, path, None)
            .await?
            .read_to_end(RESPONSE_BYTES_MAX)
            .await?;
        Ok(serde_json::from_slice(&body)?)
    }

    /// Creates something and returns its id. `missing` is the error for a response without a valid one.
    async fn post_for_id(&self, path: &str, body: &Value, missing: &'static str) -> Result<String, BoxError> {
        let created = self
            .send(Method::POST, path, Some(body))
            .await?
            .read_to_end(RESPONSE_BYTES_MAX)
            .await?;
        let created: Value = serde_json::from_slice(&created)?;
        let id = created["Id"].as_str().filter(|id| is_container_id(id));
        Ok(id.ok_or(missing)?.to_owned())
    }

    async fn with_timeout<T>(
        &self,
        limit: Duration,
        request: impl Future<Output = Result<T, BoxError>>,
    ) -> Result<T, DockerError> {
        let response = timeout(limit, request)
            .await
            .unwrap_or_else(|_| Err(EngineError::TimedOut(limit).into()));
        response.map_err(|error| self.error(error))
    }

    fn error(&self, error: BoxError) -> DockerError {
        let error = match error.downcast::<EngineError>() {
            Ok(engine_error) => *engine_error,
            Err(other) => EngineError::Odd(describe_error(&*other)),
        };
        DockerError {
            engine: self.wire.engine.to_string(),
            error,
        }
    }
}

/// Returns the last lines of a log as one line; `None` if they are empty.
fn join_last_lines(log: &[u8]) -> Option<String> {
    // A character has at most four bytes.
    let first_byte = log.len().saturating_sub(4 * LOG_CHARS_MAX);
    let end = String::from_utf8_lossy(&log[first_byte..]);
    let lines: Vec<String> = end
        .lines()
        .map(|line| truncate_line(line, LOG_CHARS_MAX))
        .filter(|line| !line.is_empty())
        .collect();
    if lines.is_empty() {
        return None;
    }

    let first_line = lines.len().saturating_sub(LOG_LINES_MAX);
    let joined = lines[first_line..].join(" / ");
    let surplus = joined.chars().count().saturating_sub(LOG_CHARS_MAX);
    Some(joined.chars().skip(surplus).collect())
}

fn ignore_not_found(outcome: Result<(), DockerError>) -> Result<(), DockerError> {
    match outcome {
        Err(error) if error.is_not_found() => Ok(()),
        result => result,
    }
}

fn parse_version(text: &str) -> Option<(u32, u32)> {
    let (major, minor) = text.split_once('.')?;
    Some((major.parse().ok()?, minor.parse().ok()?))
}

pub(super) fn encode_filters(filters: &Value) -> String {
    percent_encode(&filters.to_string())
}

/// Returns the message of an error with those of its sources.
fn describe_error(error: &dyn Error) -> String {
    let mut message = error.to_string();
    let mut source = error.source();
    while let Some(cause) = source {
        let more = cause.to_string();
        if !message.contains(&more) {
            message = format!("{message}: {more}");
        }
        source = cause.source();
    }
    truncate_line(&message, WORDS_CHARS_MAX)
}

/// Extracts the output of a program from the stream of the engine. Each frame has a header of eight bytes with the
/// stream type and the length. The output of a terminal has no frames.
fn demultiplex_output(mut parts: &[u8]) -> Vec<u8> {
    if parts.first().is_some_and(|&stream_type| stream_type > STDERR) {
        return parts.to_vec();
    }
    let mut printed = Vec::new();
    while let Some((&[_, _, _, _, a, b, c, d], rest)) = parts.split_first_chunk::<8>() {
        let length = usize::try_from(u32::from_be_bytes([a, b, c, d]))
            .unwrap_or(usize::MAX)
            .min(rest.len());
        printed.extend_from_slice(&rest[..length]);
        parts = &rest[length..];
    }
    printed
}
