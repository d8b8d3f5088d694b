//! A store that records requests, and pauses or fails them at break points.
//!
//! A break point has the form `ACTION MOMENT REQUEST TEXT`, for example `stop before put objects/b`. It fires once, on
//! the next request of that kind whose path contains the text.
//!
//! - `stop` prints "stopped" and waits for [`BreakPoints::resume`]. `fail` returns an error. `report`
//!   prints "passed".
//! - The moment is `before` or `after`.

use std::fmt;
use std::sync::Arc;

use async_trait::async_trait;
use futures::StreamExt;
use futures::stream::BoxStream;
use lock_journal::object_store::path::Path;
use lock_journal::object_store::{
    CopyOptions, Error, GetOptions, GetResult, ListResult, MultipartUpload, ObjectMeta, ObjectStore, ObjectStoreExt,
    PutMode, PutMultipartOptions, PutOptions, PutPayload, PutResult, Result,
};
use parking_lot::Mutex;
use tokio::sync::Notify;

/// How the store handles create-if-absent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Conditions {
    Atomic,
    /// Like Garage.
    Ignored,
    /// The check and the write are separate steps.
    CheckedFirst,
}

#[derive(Clone, Debug)]
pub(crate) struct BreakPoints {
    store: Arc<dyn ObjectStore>,
    pub(crate) conditions: Conditions,
    armed: Arc<Mutex<Vec<String>>>,
    requests: Arc<Mutex<Vec<String>>>,
    resumed: Arc<Notify>,
}

impl BreakPoints {
    pub(crate) fn new(store: Arc<dyn ObjectStore>) -> Self {
        BreakPoints {
            store,
            conditions: Conditions::Atomic,
            armed: Arc::default(),
            requests: Arc::default(),
            resumed: Arc::default(),
        }
    }

    pub(crate) fn arm(&self, point: &str) {
        self.armed.lock().push(point.to_owned());
    }

    pub(crate) fn disarm(&self) {
        self.armed.lock().clear();
    }

    pub(crate) fn resume(&self) {
        self.resumed.notify_waiters();
    }

    /// Returns the requests since the last call.
    pub(crate) fn take_requests(&self) -> Vec<String> {
        std::mem::take(&mut self.requests.lock())
    }

    fn record(&self, request: &str, path: &Path) {
        self.requests.lock().push(format!("{request} {path}"));
    }

    /// Removes the break point that matches this place, and returns its action.
    fn take(&self, place: &str, path: &Path) -> Option<String> {
        let applies =
            |point: &String| point.split_once(place).is_some_and(|(_, text)| path.as_ref().contains(text.trim()));
        let mut armed = self.armed.lock();
        let index = armed.iter().position(applies)?;
        armed.remove(index).split(' ').next().map(str::to_owned)
    }

    async fn perform_action(&self, action: Option<String>) -> Result<()> {
        match action.as_deref() {
            None => {}
            Some("report") => println!("passed"),
            Some("stop") => {
                let resumed = self.resumed.notified();
                println!("stopped");
                resumed.await;
            }
            Some("fail") => return Err(Error::Generic { store: "test", source: "failed at a break point".into() }),
            Some(other) => panic!("unknown action {other}"),
        }
        Ok(())
    }
}

impl fmt::Display for BreakPoints {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.store.fmt(f)
    }
}

#[async_trait]
impl ObjectStore for BreakPoints {
    async fn put_opts(&self, path: &Path, payload: PutPayload, mut options: PutOptions) -> Result<PutResult> {
        self.record("put", path);
        assert_eq!(options.mode, PutMode::Create, "the journal overwrites nothing");
        if self.conditions == Conditions::CheckedFirst && self.store.head(path).await.is_err() {
            tokio::time::sleep(std::time::Duration::from_millis(300)).await;
            options.mode = PutMode::Overwrite;
        }
        if self.conditions == Conditions::Ignored {
            options.mode = PutMode::Overwrite;
        }
        self.perform_action(self.take("before put", path)).await?;
        let result = self.store.put_opts(path, payload, options).await;
        self.perform_action(self.take("after put", path)).await?;
        result
    }

    async fn get_opts(&self, path: &Path, options: GetOptions) -> Result<GetResult> {
        self.record("get", path);
        self.store.get_opts(path, options).await
    }

    fn delete_stream(&self, paths: BoxStream<'static, Result<Path>>) -> BoxStream<'static, Result<Path>> {
        let this = self.clone();
        let delete = move |path: Result<Path>| {
            let this = this.clone();
            async move {
                let path = path?;
                this.record("delete", &path);
                let result = this.store.delete(&path).await;
                this.perform_action(this.take("after delete", &path)).await?;
                result.map(|()| path)
            }
        };
        paths.then(delete).boxed()
    }

    fn list(&self, prefix: Option<&Path>) -> BoxStream<'static, Result<ObjectMeta>> {
        self.record("list", prefix.expect("the journal lists only its own directories"));
        self.store.list(prefix)
    }

    async fn put_multipart_opts(&self, _: &Path, _: PutMultipartOptions) -> Result<Box<dyn MultipartUpload>> {
        unreachable!("the journal writes a file in one request")
    }

    async fn list_with_delimiter(&self, _: Option<&Path>) -> Result<ListResult> {
        unreachable!("the journal lists only files")
    }

    async fn copy_opts(&self, _: &Path, _: &Path, _: CopyOptions) -> Result<()> {
        unreachable!("the journal copies nothing")
    }
}
