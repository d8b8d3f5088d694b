//! Non-blocking standard output and standard error.
//!
//! A full pipe, a stopped terminal or a slow disk can block a write indefinitely. After [`start`], text is queued and
//! written by one thread per stream. A full queue drops its oldest lines, because a process's last lines say why it
//! exited. (The `tracing-appender` crate drops the newest.)
//!
//! Before [`start`], text is written directly, which is what a short-lived command needs.
//!
//! # Limits
//!
//! - Queued lines are lost if the process is killed, or exits without [`flush`].
//! - Ordering between the two streams is not preserved.
//! - The threads do not survive a fork.

use std::backtrace::{Backtrace, BacktraceStatus};
use std::collections::VecDeque;
use std::io::{self, Write};
use std::os::fd::{AsFd, BorrowedFd};
use std::panic::PanicHookInfo;
use std::sync::{Arc, OnceLock};
use std::time::{Duration, Instant};

use parking_lot::{Condvar, Mutex};
use rustix::event::{PollFd, PollFlags, poll};
use rustix::io::Errno;

/// How much text can be queued per stream: about 5000 log lines.
const QUEUE_MAX_BYTES: usize = 1 << 20;
/// How long to wait at exit for the whole queue to drain. The same timeout applies again to its last lines.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);
/// How much of the queue's tail a slow reader gets at exit, instead of the whole queue.
const LAST_LINES_MAX_BYTES: usize = 4 << 10;
/// How long to wait for a panic message to be written. The panic may take down the process, or just one task.
const PANIC_TIMEOUT: Duration = Duration::from_millis(100);

static STREAMS: OnceLock<Streams> = OnceLock::new();

struct Streams {
    stdout: Arc<Stream>,
    stderr: Arc<Stream>,
}

/// Makes all further output through this module non-blocking, including panic messages. Later calls have no effect.
pub fn start() {
    STREAMS.get_or_init(|| {
        std::panic::set_hook(Box::new(report_panic));
        Streams { stdout: Stream::start("stdout", io::stdout()), stderr: Stream::start("stderr", io::stderr()) }
    });
}

/// Returns whether [`start`] was called.
pub fn is_started() -> bool {
    STREAMS.get().is_some()
}

/// Writes complete, newline-terminated lines to standard output. Errors are ignored.
pub fn stdout(text: impl Into<Vec<u8>>) {
    match STREAMS.get() {
        Some(streams) => streams.stdout.push(text.into()),
        None => drop(io::stdout().write_all(&text.into())),
    }
}

/// Writes complete, newline-terminated lines to standard error. Errors are ignored.
pub fn stderr(text: impl Into<Vec<u8>>) {
    match STREAMS.get() {
        Some(streams) => streams.stderr.push(text.into()),
        None => drop(io::stderr().write_all(&text.into())),
    }
}

/// Returns the number of lines that were dropped since [`start`], on both streams.
pub fn dropped_lines() -> u64 {
    STREAMS.get().map_or(0, |streams| streams.stdout.dropped_lines() + streams.stderr.dropped_lines())
}

/// Waits until the queued lines are written, for at most 2 s. Call it before the process exits.
pub fn flush() {
    if let Some(streams) = STREAMS.get() {
        flush_all(&[&streams.stderr, &streams.stdout]);
    }
}

fn flush_all(streams: &[&Stream]) {
    let wait = |total| {
        let deadline = Instant::now() + FLUSH_TIMEOUT;
        for stream in streams {
            stream.wait_until_written(deadline, total);
        }
    };
    wait(FLUSH_TIMEOUT);
    for stream in streams {
        stream.queue.lock().shorten(LAST_LINES_MAX_BYTES);
    }
    wait(2 * FLUSH_TIMEOUT);
}

/// Collects one log line, and passes it to [`stderr`] when it is dropped. `LogLine::default` is a
/// writer for `tracing_subscriber::fmt`.
#[derive(Debug, Default)]
pub struct LogLine(Vec<u8>);

impl Write for LogLine {
    fn write(&mut self, text: &[u8]) -> io::Result<usize> {
        self.0.write(text)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl Drop for LogLine {
    fn drop(&mut self) {
        stderr(std::mem::take(&mut self.0));
    }
}

fn report_panic(panic: &PanicHookInfo<'_>) {
    let thread = std::thread::current();
    let backtrace = Backtrace::capture();
    let backtrace = if backtrace.status() == BacktraceStatus::Captured { backtrace.to_string() } else { String::new() };
    stderr(format!("thread '{}' {panic}\n{backtrace}", thread.name().unwrap_or("<unnamed>")));
    if let Some(Streams { stderr, .. }) = STREAMS.get() {
        stderr.wait_until_written(Instant::now() + PANIC_TIMEOUT, PANIC_TIMEOUT);
    }
}

/// The output queue for one file descriptor.
#[derive(Default)]
struct Stream {
    queue: Mutex<Queue>,
    has_text: Condvar,
    is_written: Condvar,
}

#[derive(Default)]
struct Queue {
    texts: VecDeque<Vec<u8>>,
    /// Total size of `texts`.
    bytes: usize,
    /// When the current write started.
    writing_since: Option<Instant>,
    /// How long callers have waited for that write.
    waited: Duration,
    dropped_lines: u64,
}

impl Queue {
    fn pop(&mut self) -> Option<Vec<u8>> {
        self.texts.pop_front().inspect(|text| self.bytes -= text.len())
    }

    /// Drops the oldest texts until the rest fits in `max_bytes`. The newest text is always kept.
    fn shorten(&mut self, max_bytes: usize) {
        while self.bytes > max_bytes && self.texts.len() > 1 {
            self.dropped_lines += self.pop().map_or(0, |text| line_count(&text));
        }
    }
}

impl Stream {
    /// If the thread cannot be spawned, the stream behaves as if it were blocked.
    fn start(name: &'static str, file: impl AsFd + Send + 'static) -> Arc<Stream> {
        let stream = Arc::new(Stream::default());
        let own = Arc::clone(&stream);
        drop(std::thread::Builder::new().name(name.into()).spawn(move || own.write_forever(name, file.as_fd())));
        stream
    }

    fn push(&self, text: Vec<u8>) {
        let mut queue = self.queue.lock();
        queue.bytes += text.len();
        queue.texts.extend((!text.is_empty()).then_some(text));
        queue.shorten(QUEUE_MAX_BYTES);
        self.has_text.notify_one();
    }

    fn dropped_lines(&self) -> u64 {
        self.queue.lock().dropped_lines
    }

    /// Waits until the queue is written or `deadline` passes. All waits for the same write share a budget of `total`,
    /// so a blocked stream does not delay every caller.
    fn wait_until_written(&self, deadline: Instant, total: Duration) {
        let mut queue = self.queue.lock();
        let begun = Instant::now();
        let deadline = deadline.min(begun + total.saturating_sub(queue.waited));
        let is_busy = |queue: &mut Queue| queue.writing_since.is_some() || !queue.texts.is_empty();
        self.is_written.wait_while_until(&mut queue, is_busy, deadline);
        let waited = queue.writing_since.map(|since| since.max(begun).elapsed());
        queue.waited += waited.unwrap_or_default();
    }

    fn write_forever(&self, name: &str, file: BorrowedFd<'_>) {
        let mut reported_lines = 0;
        loop {
            let text = self.next_text();
            let result = write_all(file, &text);
            let mut queue = self.queue.lock();
            if result.is_err() {
                queue.dropped_lines += line_count(&text);
            } else if queue.texts.is_empty() && queue.dropped_lines > reported_lines {
                let lines = queue.dropped_lines - reported_lines;
                reported_lines = queue.dropped_lines;
                drop(queue);
                tracing::warn!(
                    lines,
                    "some output was dropped because {name} was blocked or not writable; check the \
                     process or file that receives it"
                );
            }
        }
    }

    /// Marks the previous write as finished, and waits for more text.
    fn next_text(&self) -> Vec<u8> {
        let mut queue = self.queue.lock();
        queue.waited = Duration::ZERO;
        loop {
            if let Some(text) = queue.pop() {
                queue.writing_since = Some(Instant::now());
                return text;
            }
            queue.writing_since = None;
            self.is_written.notify_all();
            self.has_text.wait(&mut queue);
        }
    }
}

/// Writes without taking the standard library's lock, which other threads may need.
fn write_all(file: BorrowedFd<'_>, mut text: &[u8]) -> Result<(), Errno> {
    while !text.is_empty() {
        match rustix::io::write(file, text) {
            Ok(0) => return Err(Errno::IO),
            Ok(written) => text = &text[written..],
            // Another process has made the descriptor non-blocking.
            Err(Errno::AGAIN) => {
                rustix::io::retry_on_intr(|| poll(&mut [PollFd::new(&file, PollFlags::OUT)], None))?;
            }
            Err(Errno::INTR) => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

fn line_count(text: &[u8]) -> u64 {
    text.split_inclusive(|byte| *byte == b'\n').count() as u64
}

#[cfg(test)]
mod tests {
    use std::io::{BufRead, BufReader, PipeReader};

    use super::*;

    /// More than the pipe and the queue can hold together.
    const LINES: u64 = 20_000;

    fn overfilled_stream(is_blocking: bool) -> (Arc<Stream>, PipeReader) {
        let (reader, writer) = io::pipe().expect("a pipe");
        rustix::io::ioctl_fionbio(&writer, !is_blocking).expect("set");
        let stream = Stream::start("test", writer);
        for number in 1..=LINES {
            stream.push(format!("{number:099}\n").into());
        }
        (stream, reader)
    }

    /// Reads the numbers up to the last line.
    fn read_all(reader: PipeReader) -> Vec<u64> {
        let mut numbers = Vec::new();
        let mut lines = BufReader::new(reader).lines();
        while numbers.last() != Some(&LINES) {
            let line = lines.next().expect("a line").expect("text");
            assert_eq!(line.len(), 99, "{line}");
            numbers.push(line.parse().expect("a number"));
        }
        numbers
    }

    #[test]
    fn with_a_full_pipe_each_line_is_written_whole_and_in_order_or_counted_as_dropped() {
        for is_blocking in [true, false] {
            let (stream, reader) = overfilled_stream(is_blocking);
            assert!(stream.queue.lock().bytes <= QUEUE_MAX_BYTES);
            let numbers = read_all(reader);
            assert!(numbers.is_sorted() && stream.dropped_lines() > 0);
            assert_eq!(numbers.len() as u64 + stream.dropped_lines(), LINES);
        }
    }

    #[test]
    fn a_flush_of_a_blocked_stream_returns_and_moves_the_last_lines_to_the_front() {
        let (stream, reader) = overfilled_stream(true);
        flush_all(&[&stream]);
        assert!(stream.queue.lock().bytes <= LAST_LINES_MAX_BYTES);
        assert_eq!(read_all(reader).len() as u64 + stream.dropped_lines(), LINES);
    }

    #[test]
    fn lines_for_a_closed_pipe_are_counted() {
        let (_, writer) = io::pipe().expect("a pipe");
        let stream = Stream::start("test", writer);
        stream.push("one\ntwo\n".into());
        let long = Duration::from_secs(60);
        stream.wait_until_written(Instant::now() + long, long);
        assert_eq!(stream.dropped_lines(), 2);
    }
}
