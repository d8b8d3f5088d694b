//! Output that is refreshed until the user quits.
//!
//! On a terminal, each update replaces the previous one on the alternate screen, and `q` quits. The terminal's modes
//! and previous content are restored on exit and while the process is suspended. In a file or pipe, each update is
//! appended.

use std::io::{IsTerminal, Read, stdin, stdout};
use std::time::Duration;

use rustix::process::{Signal, getpid, kill_process};
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetpgrp, tcgetwinsize, tcsetattr};
use tokio::signal::unix::{Signal as SignalStream, SignalKind, signal};
use tokio::sync::mpsc::{Receiver, channel};
use tokio::time::{MissedTickBehavior, interval};

use crate::options::arguments::Common;
use crate::output::failure::{Failure, exit};
use crate::output::{is_reader_gone, layout, print, say};
use crate::platform::command_processes::group_of;

/// Switches to the alternate screen and hides the cursor. [`LEAVE`] undoes both.
const ENTER: &str = "\x1b[?1049h\x1b[?25l";
const LEAVE: &str = "\x1b[?25h\x1b[?1049l";
/// Number of rows to assume if the terminal does not report its height.
const DEFAULT_ROWS: usize = 24;

/// The terminal, while it shows the alternate screen.
struct Screen {
    /// The original modes of standard input, or None if we are not reading keys.
    modes: Option<Termios>,
}

impl Screen {
    fn enter() -> Result<Self, Failure> {
        let can_read = stdin().is_terminal() && tcgetpgrp(stdin()).is_ok_and(|group| Some(group) == group_of(getpid()));
        let modes = if can_read { tcgetattr(stdin()).ok() } else { None };
        let screen = Screen { modes };
        screen.show()?;
        Ok(screen)
    }

    /// Keys are read one at a time, without echo.
    fn show(&self) -> Result<(), Failure> {
        if let Some(mut modes) = self.modes.clone() {
            modes.local_modes -= LocalModes::ICANON | LocalModes::ECHO;
            // If this fails, `q` only works when followed by Enter.
            tcsetattr(stdin(), OptionalActions::Now, &modes).ok();
        }
        print(ENTER)
    }

    fn hide(&self) {
        print(LEAVE).ok();
        if let Some(modes) = &self.modes {
            tcsetattr(stdin(), OptionalActions::Now, modes).ok();
        }
    }

    /// Handles Ctrl-Z by restoring the terminal for the shell until we are resumed.
    fn suspend(&self) -> Result<(), Failure> {
        self.hide();
        kill_process(getpid(), Signal::STOP).ok();
        self.show()
    }
}

impl Drop for Screen {
    fn drop(&mut self) {
        self.hide();
    }
}

/// The events that can end or interrupt a watch.
struct Events {
    interrupt: SignalStream,
    terminate: SignalStream,
    suspend: SignalStream,
    keys: Receiver<u8>,
}

enum Event {
    End,
    Suspend,
}

impl Events {
    fn listen(reads_keys: bool) -> std::io::Result<Self> {
        let (sender, keys) = channel(1);
        if reads_keys {
            // The thread runs until the process exits.
            std::thread::Builder::new().name("keys".to_owned()).spawn(move || {
                for key in stdin().lock().bytes().map_while(Result::ok) {
                    if sender.blocking_send(key).is_err() {
                        break;
                    }
                }
            })?;
        }
        Ok(Events {
            interrupt: signal(SignalKind::interrupt())?,
            terminate: signal(SignalKind::terminate())?,
            suspend: signal(SignalKind::from_raw(Signal::TSTP.as_raw()))?,
            keys,
        })
    }

    async fn next(&mut self) -> Event {
        loop {
            tokio::select! {
                _ = self.interrupt.recv() => return Event::End,
                _ = self.terminate.recv() => return Event::End,
                _ = self.suspend.recv() => return Event::Suspend,
                Some(key) = self.keys.recv() => if matches!(key, b'q' | b'Q') { return Event::End },
            }
        }
    }
}

/// Shows the result of `next_text` at each interval. Returns on `q`, Ctrl-C or SIGTERM, or when the output's reader has
/// gone away. If the cluster does not respond, shows that and retries.
pub(crate) async fn watch(
    every: Duration,
    common: &Common,
    mut next_text: impl AsyncFnMut() -> Result<String, Failure>,
) -> Result<u8, Failure> {
    let is_terminal = stdout().is_terminal() && !common.json;
    let screen = if is_terminal { Some(Screen::enter()?) } else { None };
    let reads_keys = screen.as_ref().is_some_and(|screen| screen.modes.is_some());
    let mut events =
        Events::listen(reads_keys).map_err(|error| Failure::system(format!("cannot listen for signals: {error}")))?;
    let mut ticks = interval(every);
    ticks.set_missed_tick_behavior(MissedTickBehavior::Delay);

    // Keep the latest text, so that the screen can be redrawn after Ctrl-Z.
    let mut text = String::new();
    loop {
        tokio::select! {
            event = events.next() => match (event, &screen) {
                (Event::End, _) => return Ok(exit::OK),
                (Event::Suspend, Some(screen)) => screen.suspend()?,
                (Event::Suspend, None) => {
                    // We handle SIGTSTP, so we have to stop ourselves. A file or pipe has already received the text.
                    kill_process(getpid(), Signal::STOP).ok();
                    continue;
                }
            },
            update = async { ticks.tick().await; next_text().await } => match update {
                Ok(new_text) => text = new_text,
                Err(failure) if failure.exit_status != exit::UNAVAILABLE => return Err(failure),
                Err(outage) if is_terminal => text = layout(false).wrap(&outage.line),
                Err(outage) => {
                    // Nothing is written to standard output in this case, so only this check can notice a closed pipe.
                    if is_reader_gone() {
                        return Ok(exit::OK);
                    }
                    say(&outage.line);
                    continue;
                }
            },
        }

        if is_terminal {
            let rows = tcgetwinsize(stdout()).map_or(DEFAULT_ROWS, |size| usize::from(size.ws_row));
            print(&frame(&text, rows))?;
        } else if common.json {
            print(&format!("{}\n", text.trim_end()))?;
        } else {
            print(&format!("{text}\n"))?;
        }
    }
}

/// Returns the output that draws `text` over the previous frame. If some lines do not fit, the last line says how many.
fn frame(text: &str, rows: usize) -> String {
    let rows = if rows == 0 { DEFAULT_ROWS } else { rows };
    let lines: Vec<&str> = text.lines().collect();
    let shown = if lines.len() < rows { lines.len() } else { rows.saturating_sub(2) };
    let mut frame = "\x1b[H".to_owned();
    for line in &lines[..shown] {
        frame += &format!("{line}\x1b[K\n");
    }
    if shown < lines.len() {
        frame += &format!("... {} more lines\x1b[K\n", lines.len() - shown);
    }
    frame + "\x1b[J"
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_shorter_frame_fully_erases_a_longer_one() {
        assert_eq!(frame("ab\nc\n", 24), "\x1b[Hab\x1b[K\nc\x1b[K\n\x1b[J");
    }

    #[test]
    fn a_frame_taller_than_the_screen_does_not_scroll() {
        let text = frame(&"line\n".repeat(100), 10);
        assert!(text.contains("... 92 more lines") && text.lines().count() == 10, "{text}");
    }
}
