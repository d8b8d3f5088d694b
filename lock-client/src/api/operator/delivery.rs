//! Distinguishes a change that has failed from one whose outcome is unknown.
//!
//! An error alone is not enough: a timeout can occur before or after the request was sent, and a rejection can be the
//! reply to a retry whose first reply was lost. Each attempt at a change is therefore recorded here. The record is
//! task-local, so it also covers a caller that gives up and drops the call.

use std::cell::Cell;

use lock_protocol::Refusal;
use tarpc::client::RpcError;

use super::Operator;

tokio::task_local! {
    static DELIVERY: Cell<Delivery>;
}

/// What has become of the changes that a caller has requested.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Delivery {
    /// The last change may have reached a member and has had no definite reply, so it may still take effect.
    pub is_in_doubt: bool,
    /// A change was executed after an unanswered attempt, so it may have found its work already done.
    pub was_repeated: bool,
}

impl Operator {
    /// Runs `calls`, and reports on the delivery of any changes among them. The changes must be made sequentially.
    pub async fn track<T>(calls: impl Future<Output = T>) -> (T, Delivery) {
        DELIVERY.scope(Cell::default(), async { (calls.await, DELIVERY.with(Cell::get)) }).await
    }
}

/// Makes one attempt at a change, and records it if the caller is inside [`Operator::track`].
pub(super) async fn attempt<R>(
    call: impl Future<Output = Result<Result<R, Refusal>, RpcError>>,
) -> Result<Result<R, Refusal>, RpcError> {
    let Ok(before) = DELIVERY.try_with(Cell::get) else { return call.await };
    let record = |delivery| DELIVERY.with(|cell| cell.set(delivery));

    record(Delivery { is_in_doubt: true, ..before });
    let answer = call.await;
    match &answer {
        Ok(Ok(_)) => record(Delivery { is_in_doubt: false, was_repeated: before.was_repeated || before.is_in_doubt }),
        Ok(Err(Refusal::Unknown)) | Err(_) => {}
        // This attempt was not executed, which says nothing about an earlier one.
        Ok(Err(_)) => record(before),
    }
    answer
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use futures::FutureExt;

    use super::*;

    fn delivery_after(answers: &[Result<(), Refusal>]) -> (bool, bool) {
        let calls = async {
            for answer in answers {
                drop(attempt(ready(Ok(answer.clone()))).await);
            }
        };
        let ((), delivery) = Operator::track(calls).now_or_never().expect("nothing waits");
        (delivery.is_in_doubt, delivery.was_repeated)
    }

    #[test]
    fn only_an_executed_retry_settles_an_unanswered_attempt() {
        let lost = Err(Refusal::Unknown);
        let denied = Err(Refusal::Denied(String::new()));
        assert_eq!(delivery_after(&[]), (false, false));
        assert_eq!(delivery_after(&[Err(Refusal::ViewChanging), denied.clone()]), (false, false));
        assert_eq!(delivery_after(&[Err(Refusal::ViewChanging), Ok(())]), (false, false));
        assert_eq!(delivery_after(&[lost.clone(), Err(Refusal::ViewChanging), denied]), (true, false));
        assert_eq!(delivery_after(&[lost, Ok(())]), (false, true));
    }

    #[test]
    fn a_dropped_attempt_stays_in_doubt() {
        let calls = async { attempt::<()>(pending()).now_or_never().is_none() };
        let (was_dropped, delivery) = Operator::track(calls).now_or_never().expect("nothing waits");
        assert!(was_dropped && delivery.is_in_doubt);
    }
}
