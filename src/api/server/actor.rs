//! The API as a supervised child of the peer. Its actor lives on the cluster thread; its accept loop and all handlers
//! run on the service runtime, so that an expensive request never delays a heartbeat.

use std::sync::Arc;
use std::time::Duration;

use evenkeel_cluster::supervise::ChildSpec;
use evenkeel_core::sys;
use ractor::{Actor, ActorProcessingErr, ActorRef};
use tokio::runtime;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinHandle, JoinSet};

use super::router::create_router;
use super::{BoundApi, serve};
use crate::api::access::Authenticator;
use crate::api::operation::ApiState;
use crate::api::problems::finder::Problems;

/// Time that active API requests have to finish when the peer stops.
const STOP_TIMEOUT: Duration = Duration::from_secs(3);

/// Returns the specification of the supervised child that serves the API on `bound`, on the runtime `service`.
pub(crate) fn child(problems: Problems, bound: BoundApi, service: runtime::Handle) -> ChildSpec {
    let make = move || (ApiActor, (problems.clone(), bound.clone(), service.clone()));
    ChildSpec::new("api", make).stop_timeout(STOP_TIMEOUT)
}

struct ApiActor;

/// Message to the actor of the API that its accept loop has ended: it was stopped, or it failed.
struct AcceptLoopEnded;

struct ApiTask {
    stop: watch::Sender<()>,
    accept_loop: AbortHandle,
    /// Tasks that read earlier outages from the history, and serve the sites that show the dashboard.
    _background: JoinSet<()>,
    /// Task that ends when the accept loop has ended.
    watcher: JoinHandle<()>,
}

impl Drop for ApiTask {
    /// Stops the accept loop, so that an actor that is killed or fails does not go on serving beside its successor.
    fn drop(&mut self) {
        self.accept_loop.abort();
    }
}

impl Actor for ApiActor {
    type Msg = AcceptLoopEnded;
    type State = ApiTask;
    type Arguments = (Problems, BoundApi, runtime::Handle);

    /// Starts the accept loop and the background tasks of the API, and a task that tells the actor when the loop ends.
    async fn pre_start(
        &self,
        myself: ActorRef<AcceptLoopEnded>,
        (problems, bound, runtime): Self::Arguments,
    ) -> Result<ApiTask, ActorProcessingErr> {
        let listener = {
            // A socket must be registered on the runtime that uses it.
            let _runtime_guard = runtime.enter();
            bound.to_listener()?
        };

        let limiter = Arc::clone(&problems.handles().limits.limiter);
        let authenticator = Authenticator::new(Arc::clone(bound.settings()), Arc::clone(&limiter));

        let mut background = JoinSet::new();
        background.spawn_on(problems.clone().backdate_outages(), &runtime);
        let api = ApiState::new(problems, bound.shown_settings(), bound.restart_cell());
        #[cfg(feature = "dashboard")]
        background.spawn_on(
            super::dashboard_site::serve_sites(api.clone(), authenticator.clone()),
            &runtime,
        );

        let router = create_router(api, authenticator);
        let (stop, stopped) = watch::channel(());
        let serving = runtime.spawn(serve(listener, router, limiter, stopped));
        let accept_loop = serving.abort_handle();
        let watcher = sys::spawn(async move {
            let _ = serving.await;
            // Sending fails only if the actor has ended. In that case the actor itself stopped the loop.
            let _ = myself.send_message(AcceptLoopEnded);
        });

        Ok(ApiTask {
            stop,
            accept_loop,
            _background: background,
            watcher,
        })
    }

    async fn handle(
        &self,
        _myself: ActorRef<AcceptLoopEnded>,
        AcceptLoopEnded: AcceptLoopEnded,
        _: &mut ApiTask,
    ) -> Result<(), ActorProcessingErr> {
        Err("the API stopped accepting connections".into())
    }

    async fn post_stop(
        &self,
        _myself: ActorRef<AcceptLoopEnded>,
        serving: &mut ApiTask,
    ) -> Result<(), ActorProcessingErr> {
        let _ = serving.stop.send(());
        let _ = (&mut serving.watcher).await;
        Ok(())
    }
}
