//! The state that a pick needs from the thread on which it runs.

use std::rc::Rc;
use std::sync::Arc;

use evenkeel_core::model::{AdminState, PoolName};
use evenkeel_core::sys::Rng;
use evenkeel_core::view::{NodeView, PickContext, PoolView, View};

/// The source of views and random numbers for picks: a worker, or the caller of a program.
pub(crate) trait PickSource {
    /// Calls the function `ask` with the current view of the nodes.
    fn with_view<T>(&self, ask: impl FnOnce(&View) -> T) -> T;

    fn with_rng<T>(&self, draw: impl FnOnce(&mut Rng) -> T) -> T;

    /// Returns the current state of the pool with this name.
    fn current_pool(&self, name: &PoolName) -> Option<Arc<PoolView>> {
        self.with_view(|view| view.pool(name).map(Arc::clone))
    }

    /// Returns true if a picked node may still get traffic: it is in the view, and it is not drained, or the session of
    /// this client may stay there.
    fn may_still_use(&self, node: &NodeView, ask: &PickContext) -> bool {
        let serves = |current: &NodeView| current.state.admin == AdminState::Enabled || ask.stays_at(current);
        self.with_view(|view| {
            view.node_by_key(node.key)
                .is_some_and(|(_, current)| Arc::ptr_eq(&current.live, &node.live) && serves(current))
        })
    }
}

impl<S: PickSource> PickSource for Rc<S> {
    fn with_view<T>(&self, ask: impl FnOnce(&View) -> T) -> T {
        S::with_view(self, ask)
    }

    fn with_rng<T>(&self, draw: impl FnOnce(&mut Rng) -> T) -> T {
        S::with_rng(self, draw)
    }
}
