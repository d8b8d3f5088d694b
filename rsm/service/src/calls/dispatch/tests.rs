use std::time::Duration;

use tarpc::serde_transport::Transport;
use tokio::io::DuplexStream;
use tokio::sync::{Semaphore, mpsc};
use tokio::task::{JoinHandle, yield_now};
use wire::Postcard;

use super::*;

const LONG_TIMEOUT: Duration = Duration::from_secs(60);
/// A response of this size fills the transport and the pipe.
const LARGE_BYTES: usize = 64 << 10;
/// A call with this request has no future. The test gets its responder.
const WITHOUT_FUTURE: Option<usize> = Some(usize::MAX);
/// A call with this request is a long poll, which waits at the gate.
const LONG_POLL: Option<usize> = Some(1234);
const LONG_POLLS_MAX: usize = 1000;

/// A request gives the size of its response. With `None`, the call waits at the gate and gets an empty response.
type Message = ClientMessage<Option<usize>>;
type Answer = Response<String>;

struct Client {
    transport: Transport<DuplexStream, Answer, Message, Postcard<Answer, Message>>,
    /// Each call keeps a reference.
    gate: Arc<Semaphore>,
    responders: mpsc::UnboundedReceiver<Responder<String>>,
    server: JoinHandle<io::Result<()>>,
}

impl Client {
    fn new() -> Self {
        let (near, far) = tokio::io::duplex(32 << 10);
        let gate = Arc::new(Semaphore::new(0));
        let weak = Arc::downgrade(&gate);
        let (pass_on, responders) = mpsc::unbounded_channel();
        let start = move |request: Request<Option<usize>>, arrival: Arrival<'_, String>| {
            if request.message == WITHOUT_FUTURE {
                pass_on.send(arrival.responder()).expect("the client exists");
                return None;
            }
            let gate = weak.upgrade().expect("the client exists");
            Some(async move {
                if request.message.is_none() || request.message == LONG_POLL {
                    gate.acquire().await.expect("it stays open").forget();
                }
                let message = Ok("x".repeat(request.message.unwrap_or(0)));
                Some((Response { request_id: request.id, message }, gate))
            })
        };
        let long_polls = LongPolls { includes: |request| *request == LONG_POLL, max: LONG_POLLS_MAX };
        let server = tokio::spawn(dispatch(Transport::from((far, Postcard::default())), long_polls, start));
        Client { transport: Transport::from((near, Postcard::default())), gate, responders, server }
    }

    async fn call_without_future(&mut self, id: u64, time: Duration) -> Responder<String> {
        self.call(id, WITHOUT_FUTURE, time).await;
        self.responders.recv().await.expect("the call has arrived")
    }

    async fn call(&mut self, id: u64, message: Option<usize>, time: Duration) {
        let mut context = tarpc::context::current();
        context.deadline = Instant::now() + time;
        self.transport.send(ClientMessage::Request(Request { context, id, message })).await.expect("sent");
    }

    async fn cancel(&mut self, request_id: u64) {
        let cancel = ClientMessage::Cancel { trace_context: Default::default(), request_id };
        self.transport.send(cancel).await.expect("sent");
    }

    /// The id, and the size of the response unless the call was rejected.
    async fn answer(&mut self) -> (u64, Option<usize>) {
        let next = tokio::time::timeout(LONG_TIMEOUT / 4, self.transport.next()).await.expect("in time");
        let answer = next.expect("still open").expect("an answer");
        (answer.request_id, answer.message.ok().map(|text| text.len()))
    }

    async fn wait_until(&self, holds: impl Fn(&Self) -> bool) {
        let began = Instant::now();
        while !holds(self) {
            assert!(began.elapsed() < LONG_TIMEOUT / 4, "{} calls exist", self.calls());
            yield_now().await;
        }
    }

    fn calls(&self) -> usize {
        Arc::strong_count(&self.gate) - 1
    }
}

#[tokio::test]
async fn a_call_beyond_the_limit_is_refused_and_a_cancel_makes_room_at_once() {
    let mut client = Client::new();
    let most = CALLS_MAX as u64;
    for id in 0..=most {
        client.call(id, None, LONG_TIMEOUT).await;
    }
    client.cancel(7).await;
    client.call(7, Some(3), LONG_TIMEOUT).await;
    assert_eq!((client.answer().await, client.answer().await), ((most, None), (7, Some(3))));
    assert_eq!(client.calls(), CALLS_MAX - 1);
}

#[tokio::test]
async fn long_polls_have_a_limit_of_their_own_and_leave_room_for_other_calls() {
    let mut client = Client::new();
    let most = LONG_POLLS_MAX as u64;
    for id in 0..=most {
        client.call(id, LONG_POLL, LONG_TIMEOUT).await;
    }
    client.call(most + 1, Some(3), LONG_TIMEOUT).await;
    assert_eq!((client.answer().await, client.answer().await), ((most, None), (most + 1, Some(3))));
    assert_eq!(client.calls(), LONG_POLLS_MAX);
}

#[tokio::test]
async fn a_call_with_the_id_of_an_unanswered_one_is_ignored() {
    let mut client = Client::new();
    for (id, size) in [(1, None), (1, Some(5)), (2, Some(2))] {
        client.call(id, size, LONG_TIMEOUT).await;
    }
    assert_eq!(client.answer().await, (2, Some(2)));
    client.gate.add_permits(1);
    assert_eq!(client.answer().await, (1, Some(0)));
}

#[tokio::test]
async fn each_call_is_dropped_at_its_own_deadline() {
    let mut client = Client::new();
    for (id, ms) in [(1, 1 << 45), (2, 40), (3, 0), (4, 20)] {
        client.call(id, None, Duration::from_millis(ms)).await;
    }
    client.call(5, Some(1), LONG_TIMEOUT).await;
    assert_eq!(client.answer().await, (5, Some(1)));
    client.wait_until(|client| client.calls() == 1).await;
    client.gate.add_permits(1);
    assert_eq!(client.answer().await, (1, Some(0)));
}

#[tokio::test]
async fn calls_keep_running_within_the_limit_while_the_client_does_not_read() {
    let mut client = Client::new();
    let last = CALLS_MAX as u64 + 10;
    client.call(0, Some(LARGE_BYTES), LONG_TIMEOUT).await;
    client.call(1, Some(LARGE_BYTES), LONG_TIMEOUT).await;
    client.cancel(1).await;
    for id in 1..=last {
        client.call(id, None, LONG_TIMEOUT).await;
    }
    client.gate.add_permits(last as usize);
    client.wait_until(|client| client.gate.available_permits() == 10).await;
    assert_eq!(client.calls(), CALLS_MAX);
    assert_eq!(client.answer().await, (0, Some(LARGE_BYTES)));
    let mut answers = Vec::new();
    for _ in 1..=last {
        answers.push(client.answer().await);
    }
    answers.sort_unstable();
    assert_eq!(answers, Vec::from_iter((1..=last).map(|id| (id, Some(0)))));
}

#[tokio::test]
async fn a_client_that_has_closed_its_side_gets_all_answers() {
    let mut client = Client::new();
    client.call(1, None, LONG_TIMEOUT).await;
    client.call(2, Some(LARGE_BYTES), LONG_TIMEOUT).await;
    client.transport.close().await.expect("closed");
    assert_eq!(client.answer().await, (2, Some(LARGE_BYTES)));
    assert!(!client.server.is_finished());
    client.gate.add_permits(1);
    assert_eq!(client.answer().await, (1, Some(0)));
    client.server.await.expect("no panic").expect("a normal end");
}

#[tokio::test]
async fn the_late_answer_of_a_cancelled_call_does_not_reach_the_next_call_with_its_id() {
    let mut client = Client::new();
    let cancelled = client.call_without_future(1, LONG_TIMEOUT).await;
    client.cancel(1).await;
    let next = client.call_without_future(1, LONG_TIMEOUT).await;
    cancelled.send("x".into());
    next.send("xx".into());
    client.call(2, Some(3), LONG_TIMEOUT).await;
    assert_eq!((client.answer().await, client.answer().await), ((1, Some(2)), (2, Some(3))));
}

#[tokio::test]
async fn a_connection_closes_once_its_responders_have_answered_or_timed_out() {
    let mut client = Client::new();
    let answered = client.call_without_future(1, LONG_TIMEOUT).await;
    let _silent = client.call_without_future(2, Duration::from_millis(20)).await;
    client.transport.close().await.expect("closed");
    answered.send("x".into());
    assert_eq!(client.answer().await, (1, Some(1)));
    client.server.await.expect("no panic").expect("a normal end");
}

#[tokio::test]
async fn a_responder_wakes_an_idle_connection() {
    let mut client = Client::new();
    client.call_without_future(1, LONG_TIMEOUT).await.send("x".into());
    assert_eq!(client.answer().await, (1, Some(1)));
}
