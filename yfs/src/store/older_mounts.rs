//! Serves mounts that do not support patches, by having the primary read the patched blocks for them.

use bytes::Bytes;
use futures::future::try_join_all;

use crate::client::copies::Copies;
use crate::client::credentials::Credentials;
use crate::model::patches::Patched;
use crate::model::service::{Block, Refusal, StoreAnswer};

pub(super) struct OlderMounts {
    pub(super) copies: Copies,
    pub(super) credentials: Option<Credentials>,
}

impl OlderMounts {
    /// Replaces each patched block with its contents.
    pub(super) async fn apply_patches(&self, answers: &mut [StoreAnswer]) -> Result<(), Refusal> {
        if self.try_to_apply(answers).await.is_none() {
            // This discovers the bucket and the current members.
            drop(self.copies.refresh().await);
            drop(self.copies.use_bucket(self.credentials.as_ref()).inspect_err(|line| tracing::warn!("{line}")));
            self.try_to_apply(answers).await.ok_or(Refusal::Unavailable)?;
        }
        Ok(())
    }

    async fn try_to_apply(&self, answers: &mut [StoreAnswer]) -> Option<()> {
        let mut reads = Vec::new();
        for answer in answers {
            let StoreAnswer::Blocks(blocks) = answer else { continue };
            for (_, block) in blocks {
                if let Block::Patched(patched) = block.clone() {
                    reads.push(
                        async move { self.read(&patched).await.map(|bytes| *block = Block::Here(bytes)).ok_or(()) },
                    );
                }
            }
        }
        try_join_all(reads).await.ok().map(drop)
    }

    async fn read(&self, patched: &Patched) -> Option<Bytes> {
        Some(patched.patches.apply_to(&self.copies.get(patched.extent, patched.index, 1).await?))
    }
}
