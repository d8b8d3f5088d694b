//! Calls to a single member, without the client library's retries.

use std::time::{Duration, Instant};

use lock_protocol::{KeepAlive, LockServiceClient, Refusal, Renewed};
use tarpc::client::RpcError;
use tarpc::context::Context;
use wire::{Endpoint, Hello};

/// Timeout for connecting and for each reply.
pub const CALL: Duration = Duration::from_secs(5);

/// Returns a context whose deadline no test reaches.
pub fn context() -> Context {
    let mut context = tarpc::context::current();
    context.deadline = Instant::now() + Duration::from_secs(3600);
    context
}

/// Waits for the reply to a call.
///
/// # Errors
/// Fails if the connection breaks, or if no reply arrives within [`CALL`].
pub async fn call<T>(answer: impl Future<Output = Result<T, RpcError>>) -> Result<T, String> {
    match tokio::time::timeout(CALL, answer).await {
        Ok(Ok(answer)) => Ok(answer),
        Ok(Err(error)) => Err(error.to_string()),
        Err(_) => Err("no answer in time".into()),
    }
}

/// Connects to a member as a client.
///
/// # Errors
/// Fails if the member does not welcome the client within [`CALL`].
pub async fn dial(endpoint: &Endpoint) -> Result<LockServiceClient, wire::DialError> {
    let hello = Hello { role: wire::Role::Client, cluster: 0, sender: 0, secret: 0 };
    let (connection, _, _) = wire::dial(None, endpoint, &hello, CALL).await?;
    Ok(LockServiceClient::new(tarpc::client::Config::default(), wire::transport(connection)).spawn())
}

/// Renews the lease of one session.
///
/// # Errors
/// Fails if the connection breaks.
pub async fn renew(service: &LockServiceClient, keep_alive: KeepAlive) -> Result<Result<Renewed, Refusal>, RpcError> {
    let answer = service.renew_waits(context(), vec![keep_alive]).await?;
    Ok(answer.and_then(|mut all| all.renewed.answers.pop().expect("one answer for each keep-alive").1))
}
