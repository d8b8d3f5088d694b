//! Handlers for session requests.

use std::time::SystemTime;

use hyper::StatusCode;
use lock_client::{TransferError, period_of_call};
use serde_json::json;

use super::Api;
use crate::answers::{HttpAnswer, Problem, bad_request, json_answer, ok};
use crate::cluster::Held;
use crate::requests::{Acquire, Input, Once};
use crate::routes::SessionRoute;
use crate::service::AcquireResult;
use crate::sessions::{ChangeResult, Grant, GrantKind, Item, LostLock, Refusal, Sent, SessionKey, Wanted};

impl Api {
    pub(super) fn open_session(&self, input: Input<'_>) -> Result<HttpAnswer, Problem> {
        let new = input.new_session().map_err(bad_request)?;
        let lease_ms = new.lease.as_millis();
        let key = self.service.decide(|sessions, now| sessions.open(now, SessionKey(rand::random()), new))?;
        Ok(json_answer(StatusCode::CREATED, &json!({ "session": key.to_string(), "lease_ms": lease_ms })))
    }

    pub(super) async fn handle_session_request(
        &self,
        route: SessionRoute,
        key: SessionKey,
        sent: Sent,
        input: Input<'_>,
    ) -> Result<HttpAnswer, Problem> {
        match route {
            SessionRoute::Renew => {
                input.no_parameters().map_err(bad_request)?;
                ok(&self.service.decide(|sessions, now| sessions.renew(now, key, sent))?)
            }
            SessionRoute::Close => {
                input.no_parameters().map_err(bad_request)?;
                ok(&json!({ "lost": self.service.decide(|sessions, now| sessions.close(now, key, sent))? }))
            }
            SessionRoute::Acquire => self.acquire(key, sent, input.acquire().map_err(bad_request)?).await,
            SessionRoute::AcquirePermit => self.acquire(key, sent, input.acquire_permit().map_err(bad_request)?).await,
            SessionRoute::RunOnce => {
                self.acquire(key, sent, input.once().and_then(current_run).map_err(bad_request)?).await
            }
            SessionRoute::Claim => self.acquire(key, sent, input.claim(rand::random()).map_err(bad_request)?).await,
            SessionRoute::Transfer => self.transfer(key, sent, input).await,
            SessionRoute::Release => self.release(key, sent, &input.release().map_err(bad_request)?),
            SessionRoute::ReleasePermit => self.release(key, sent, &input.release_permit().map_err(bad_request)?),
            SessionRoute::Publish => {
                let (name, value) = input.publish().map_err(bad_request)?;
                let publish = |held: Held| async move { held.publish(value).await };
                self.change(key, sent, Item::Lock(name), publish).await
            }
            SessionRoute::EndRun => {
                let (name, outcome) = input.end_of_run().map_err(bad_request)?;
                let record = |held: Held| async move { held.end_run(outcome).await };
                self.change(key, sent, Item::Lock(name), record).await
            }
        }
    }

    async fn acquire(&self, key: SessionKey, sent: Sent, request: Acquire) -> Result<HttpAnswer, Problem> {
        match self.service.acquire(key, sent, &request).await? {
            AcquireResult::Held(locks) => ok(&json!({ "locks": locks })),
            AcquireResult::InUse(holders) => Ok(json_answer(StatusCode::CONFLICT, &json!({ "holders": holders }))),
        }
    }

    fn release(&self, key: SessionKey, sent: Sent, items: &[Item]) -> Result<HttpAnswer, Problem> {
        let lost = self.service.decide(|sessions, now| sessions.release(now, key, sent, items))?;
        let status = if lost.is_empty() { StatusCode::OK } else { StatusCode::GONE };
        Ok(json_answer(status, &json!({ "lost": lost })))
    }

    async fn transfer(&self, key: SessionKey, sent: Sent, input: Input<'_>) -> Result<HttpAnswer, Problem> {
        let (name, within) = input.transfer().map_err(bad_request)?;
        let item = Item::Lock(name);
        let begin = |held: &mut Held| held.begin_transfer(within);
        let Some(held) = self.service.decide(|sessions, now| sessions.transfer(now, key, sent, &item, begin))? else {
            let lost = self.service.decide(|sessions, now| sessions.release(now, key, sent, &[item]))?;
            return Ok(json_answer(StatusCode::GONE, &json!({ "lost": lost })));
        };
        let error = match held.transfer_result().await {
            Ok(ticket) => return ok(&json!({ "ticket": ticket })),
            Err(error) => error,
        };
        let reason = error.to_string();
        let (status, body) = match error {
            TransferError::NotHeld => (StatusCode::GONE, json!({ "lost": [LostLock { item, token: held.token() }] })),
            TransferError::Unknown(ticket) => {
                (StatusCode::SERVICE_UNAVAILABLE, json!({ "error": reason, "outcome": "unknown", "ticket": ticket }))
            }
            TransferError::Denied(_) => return Err(Refusal::Denied(reason).into()),
            TransferError::Limit(_) => return Err(Refusal::Limit(reason).into()),
            _ => return Err(Refusal::Unavailable(reason).into()),
        };
        Ok(json_answer(status, &body))
    }

    /// Changes a held lock, and responds as for a renewal. `change` returns false if the lock is lost.
    async fn change<F: Future<Output = Result<bool, Refusal>>>(
        &self,
        key: SessionKey,
        sent: Sent,
        item: Item,
        change: impl FnOnce(Held) -> F,
    ) -> Result<HttpAnswer, Problem> {
        let is_held = match self.service.decide(|sessions, now| sessions.change(now, key, sent, &item))? {
            ChangeResult::Held(held) => Box::pin(change(held)).await?,
            ChangeResult::Overtaken => true,
            ChangeResult::Lost => false,
        };
        let locks = self.service.decide(|sessions, now| sessions.renew(now, key, sent))?;
        Ok(json_answer(if is_held { StatusCode::OK } else { StatusCode::GONE }, &locks))
    }
}

/// The run for the period that a request counts towards, according to this host's clock.
fn current_run(Once { name, length, offset, retry }: Once) -> Result<Acquire, String> {
    let period = period_of_call(SystemTime::now(), length, offset).map_err(|error| error.to_string())?;
    Ok(Acquire { wanted: Wanted { items: vec![Item::Lock(name)], kind: GrantKind::Run { period, retry } }, wait: None })
}
