//! Tasks outside the request path.

use std::pin::Pin;

use tokio::task::JoinHandle;

/// Starts a task like [`tokio::spawn`], for one more allocation. Tokio compiles its code for tasks again for each type
/// of future; boxed futures with the same output share that code.
pub fn spawn<T: Send + 'static>(task: impl Future<Output = T> + Send + 'static) -> JoinHandle<T> {
    let task: Pin<Box<dyn Future<Output = T> + Send>> = Box::pin(task);
    tokio::spawn(task)
}
