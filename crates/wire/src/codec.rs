//! tarpc messages as length-delimited postcard.

use std::io;
use std::marker::PhantomData;
use std::pin::Pin;

use bytes::{BufMut, Bytes, BytesMut};
use futures::{Stream, StreamExt};
use serde::{Deserialize, Serialize};
use tokio_util::codec::{Framed, FramedRead, LengthDelimitedCodec};

use crate::Connection;

/// Largest frame that a service sends or accepts, in bytes. tarpc closes the connection on a larger one, so services
/// split their responses into pages well below this size.
pub const MAX_FRAME_BYTES: usize = 4 << 20;
/// Initial capacity of a connection's two buffers, in bytes. They grow for larger frames, but start small because a
/// primary has thousands of connections.
const BUFFER_BYTES: usize = 2 << 10;
/// Initial capacity for an encoded message, in bytes. It is enough for a single-lock request.
const MESSAGE_BYTES: usize = 256;

/// [`postcard`] as a codec for tokio-serde.
#[derive(Debug)]
pub struct Postcard<In, Out>(PhantomData<fn(Out) -> In>);

impl<In, Out> Default for Postcard<In, Out> {
    fn default() -> Self {
        Postcard(PhantomData)
    }
}

impl<In, Out: Serialize> tokio_serde::Serializer<Out> for Postcard<In, Out> {
    type Error = io::Error;

    fn serialize(self: Pin<&mut Self>, item: &Out) -> io::Result<Bytes> {
        let mut bytes = Vec::with_capacity(MESSAGE_BYTES);
        postcard::to_extend(item, &mut bytes).map_err(io::Error::other)?;
        Ok(bytes.into())
    }
}

impl<In: for<'a> Deserialize<'a>, Out> tokio_serde::Deserializer<In> for Postcard<In, Out> {
    type Error = io::Error;

    fn deserialize(self: Pin<&mut Self>, frame: &BytesMut) -> io::Result<In> {
        decode(frame)
    }
}

/// Extracts the connection's error from a [`Transport`] error, where tarpc wraps it in errors that have no kind.
pub fn innermost(error: &io::Error) -> &io::Error {
    let mut inner = error;
    while let Some(cause) = inner.get_ref().and_then(|cause| cause.downcast_ref::<io::Error>()) {
        inner = cause;
    }
    inner
}

/// A stream of `In` and a sink of `Out`.
pub type Transport<In, Out> = tarpc::serde_transport::Transport<Connection, In, Out, Postcard<In, Out>>;

/// Wraps the connection in a tarpc transport. The hello exchange must be complete.
pub fn transport<In, Out>(connection: Connection) -> Transport<In, Out>
where
    In: for<'a> Deserialize<'a>,
    Out: Serialize,
{
    transport_after(connection, &[])
}

/// Like [`transport`], for a connection from which some bytes after the hello have already been read. `read` must not
/// contain a complete frame.
pub fn transport_after<In, Out>(connection: Connection, read: &[u8]) -> Transport<In, Out>
where
    In: for<'a> Deserialize<'a>,
    Out: Serialize,
{
    // An exhausted read buffer is replaced with one of its initial capacity. `Framed::from_parts` can leave that at
    // zero, which makes every frame take three reads.
    let mut framed = Framed::with_capacity(connection, framing(), BUFFER_BYTES);
    framed.read_buffer_mut().extend_from_slice(read);
    tarpc::serde_transport::new(framed, Postcard::default())
}

/// Appends this message as a frame, which [`messages`] can read. Does not allocate if `frames` has room. Do not `split`
/// that buffer, because `BytesMut` would then append byte by byte.
///
/// # Errors
/// Fails without appending anything if the message is too large for a frame.
pub fn add_frame(frames: &mut BytesMut, message: &impl Serialize) -> io::Result<()> {
    let start = frames.len();
    frames.put_u32(0);
    let encoded = postcard::to_extend(message, frames).map_err(io::Error::other);
    let bytes = frames.len() - start - 4;
    let result = match encoded {
        Ok(()) if bytes > MAX_FRAME_BYTES => {
            Err(io::Error::other(format!("the message is {bytes} bytes long, but the limit is {MAX_FRAME_BYTES}")))
        }
        other => other,
    };
    match result {
        Ok(()) => frames[start..start + 4].copy_from_slice(&(bytes as u32).to_be_bytes()),
        Err(_) => frames.truncate(start),
    }
    result
}

/// Reads one message per frame until the connection closes.
pub fn messages<Message: for<'a> Deserialize<'a>>(
    connection: Connection,
) -> impl Stream<Item = io::Result<Message>> + Unpin {
    FramedRead::new(connection, framing()).map(|frame| decode(&frame?))
}

/// Fails with `InvalidData`, the same error kind as for an oversized frame.
fn decode<Message: for<'a> Deserialize<'a>>(frame: &[u8]) -> io::Result<Message> {
    postcard::from_bytes(frame).map_err(|_| {
        io::Error::new(io::ErrorKind::InvalidData, format!("cannot decode a message of {} bytes", frame.len()))
    })
}

fn framing() -> LengthDelimitedCodec {
    LengthDelimitedCodec::builder().max_frame_length(MAX_FRAME_BYTES).new_codec()
}
