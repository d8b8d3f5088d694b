//! Standby connections: a client of revision 3 opens its next callback connection before the primary fails.
//!
//! ```text
//! client                          backup
//!   hello (see Hello::standby) ──▶
//!                              ◀── welcome
//!   ... any time ...
//!   one byte                   ──▶        in any order
//!                              ◀── welcome or refusal, as for a callback connection
//! ```
//!
//! The backup sends the second welcome when it reads the byte, or earlier if the cluster has a new
//! primary. The client sends the byte when it has left its primary, or when it has read the second
//! welcome. After both, the connection is a callback connection.

use std::io;
use std::pin::pin;

use futures::future::{Either, select};
use tokio::io::{AsyncReadExt, AsyncWriteExt};

use crate::{Connection, DialError, Hello, Role, Welcome};

/// First [`REVISION`](crate::REVISION) whose listeners know standby connections. Earlier ones accept
/// the hello, and treat the connection as one for requests.
pub const STANDBY_REVISION: u32 = 3;
/// The byte with which a client asks for the second welcome.
const ACTIVATE: u8 = 1;

impl Hello {
    /// The hello of a standby connection for this session. A member of another cluster refuses it.
    pub fn standby(cluster: u128, session: u64, nonce: u128) -> Hello {
        Hello { role: Role::Client, cluster, sender: session, secret: nonce }
    }

    /// If this is the hello of a standby connection, returns that of the callback connection that it
    /// can become.
    pub fn callback_of_standby(&self) -> Option<Hello> {
        (self.role == Role::Client && self.sender != 0).then_some(Hello { role: Role::Callback, ..*self })
    }
}

impl Connection {
    /// Waits for the second welcome of a standby connection, on the side that dialled. Asks for it
    /// when `is_wanted` resolves. There is no time limit.
    ///
    /// # Errors
    /// The connection broke, or the member refused it.
    pub async fn stand_by(mut self, is_wanted: impl Future) -> Result<Connection, DialError> {
        let (mut reading, mut writing) = tokio::io::split(&mut self);
        let mut activate = async || {
            writing.write_u8(ACTIVATE).await?;
            writing.flush().await
        };
        let (welcome, _) = match select(pin!(Welcome::read(&mut reading)), pin!(is_wanted)).await {
            Either::Left((welcome, _)) => {
                let welcome = welcome?;
                if matches!(welcome, (Welcome::Accepted { .. }, _)) {
                    activate().await?;
                }
                welcome
            }
            Either::Right((_, welcome)) => {
                activate().await?;
                welcome.await?
            }
        };
        match welcome {
            Welcome::Accepted { .. } => Ok(self),
            Welcome::Refused(reason) => Err(DialError::Refused(reason)),
        }
    }

    /// Waits for the client's byte on a standby connection, on the listening side. The caller may
    /// drop this future and wait again.
    ///
    /// # Errors
    /// The connection ended, or the client sent something else.
    pub async fn activation(&mut self) -> io::Result<()> {
        match self.read_u8().await? {
            ACTIVATE => Ok(()),
            _ => Err(io::ErrorKind::InvalidData.into()),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::future::{pending, ready};

    use tokio::net::UnixStream;

    use super::*;
    use crate::connection::Socket;

    const ACCEPTED: Welcome = Welcome::Accepted { cluster: 7, member: 2 };

    fn pair() -> (Connection, Connection) {
        let (client, member) = UnixStream::pair().expect("sockets");
        (Connection::plain(Socket::Unix(client)), Connection::plain(Socket::Unix(member)))
    }

    /// Each side reads the first byte that the other one sends afterwards.
    async fn assert_in_step(mut client: Connection, mut member: Connection) {
        client.write_u8(8).await.expect("written");
        member.write_u8(9).await.expect("written");
        assert_eq!((member.read_u8().await.ok(), client.read_u8().await.ok()), (Some(8), Some(9)));
    }

    #[tokio::test]
    async fn a_member_can_send_the_second_welcome_unasked() {
        let (client, mut member) = pair();
        member.welcome(&ACCEPTED).await.expect("written");
        let client = client.stand_by(pending::<()>()).await.expect("accepted");
        member.activation().await.expect("the client confirms");
        assert_in_step(client, member).await;
    }

    #[tokio::test]
    async fn a_client_can_ask_for_the_second_welcome() {
        let (client, mut member) = pair();
        let answer = async {
            member.activation().await.expect("the client asks");
            member.welcome(&ACCEPTED).await.expect("written");
        };
        let (client, ()) = tokio::join!(client.stand_by(ready(())), answer);
        assert_in_step(client.expect("accepted"), member).await;
    }

    #[tokio::test]
    async fn a_refusal_reaches_the_client_with_its_reason() {
        let (client, mut member) = pair();
        member.welcome(&Welcome::Refused("not the primary".into())).await.expect("written");
        drop(member);
        let error = client.stand_by(pending::<()>()).await.expect_err("refused");
        assert_eq!(error.to_string(), "refused: not the primary");
    }
}
