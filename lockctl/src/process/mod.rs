//! This process's runtime, signals and open files.

pub(crate) mod descriptors;
pub(crate) mod signals;

use crate::output::failure::Failure;

/// Polls the future on this thread. All async work runs on the main thread, because the kernel kills a guarded command
/// when the thread that started it exits.
pub(crate) fn on_main_thread<R>(work: impl Future<Output = Result<R, Failure>>) -> Result<R, Failure> {
    let runtime = tokio::runtime::Builder::new_current_thread().enable_all().build();
    let runtime =
        runtime.map_err(|error| Failure::system(format!("cannot initialize lockctl's event loop: {error}")))?;
    let outcome = runtime.block_on(work);
    // Don't wait for a DNS lookup that may still be running.
    runtime.shutdown_background();
    outcome
}
