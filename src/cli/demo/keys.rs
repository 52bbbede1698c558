//! Single key presses on a terminal, without Enter.

use std::io::{self, IsTerminal, Read};

use rustix::process::getpgrp;
use rustix::termios::{LocalModes, OptionalActions, Termios, tcgetattr, tcgetpgrp, tcsetattr};
use tokio::sync::mpsc;

/// The list of keys, for the help text and the screen.
pub(super) const KEYS: &str = "\
Keys:  1 2 3  kill or start a node's server    l  kill the leader    h  help
       a b c  kill or start a peer             r  kill a region      q  quit
       s      start all that was killed        d  double the load
       w      slow down or speed up web-1";

/// Action of a key press in the demo.
#[derive(Clone, Copy, Debug, Eq, PartialEq)]
pub(super) enum KeyAction {
    /// Kill the server of the node with this index, or start the killed servers of its region.
    Node(usize),
    /// Kill or start the peer with this index.
    Peer(usize),
    /// Kill the peer that is the leader.
    KillLeader,
    /// Kill the peer and the servers of a region.
    KillRegion,
    /// Start everything that was killed.
    StartAll,
    /// Slow down the servers of the first node, or give them their speed back.
    SlowNode,
    /// Double the rate of requests.
    DoubleLoad,
    /// List the keys.
    Help,
    /// End the demo.
    Quit,
}

impl KeyAction {
    fn from_byte(byte: u8) -> Option<Self> {
        match byte {
            b'1'..=b'3' => Some(Self::Node(usize::from(byte - b'1'))),
            b'a'..=b'c' => Some(Self::Peer(usize::from(byte - b'a'))),
            b'l' | b'L' => Some(Self::KillLeader),
            b'r' => Some(Self::KillRegion),
            b's' => Some(Self::StartAll),
            b'w' => Some(Self::SlowNode),
            b'd' => Some(Self::DoubleLoad),
            b'h' | b'?' => Some(Self::Help),
            b'q' | b'Q' => Some(Self::Quit),
            _ => None,
        }
    }
}

/// Reads the key presses of the user. Dropping it restores the terminal settings.
pub(super) struct KeyPresses {
    pressed: Option<mpsc::Receiver<u8>>,
    _unbuffered: Option<UnbufferedTerminal>,
}

impl KeyPresses {
    /// Creates a value that never returns a key press.
    pub(super) fn none() -> Self {
        Self {
            pressed: None,
            _unbuffered: None,
        }
    }

    /// Starts to read key presses from the terminal. Reads none if standard input is not a terminal, or if the process
    /// runs in the background, where the system would stop it for reading from the terminal.
    pub(super) fn listen() -> Self {
        if !io::stdin().is_terminal() || tcgetpgrp(io::stdin()).ok() != Some(getpgrp()) {
            return Self::none();
        }

        let (sender, pressed) = mpsc::channel(16);
        // This is a thread, because a read from a terminal cannot be canceled: a runtime would wait for the task on
        // shutdown.
        let reader = std::thread::Builder::new().name("demo-keys".into()).spawn(move || {
            for byte in io::stdin().lock().bytes().map_while(Result::ok) {
                if sender.blocking_send(byte).is_err() {
                    return;
                }
            }
        });

        Self {
            pressed: reader.is_ok().then_some(pressed),
            _unbuffered: UnbufferedTerminal::enable(),
        }
    }

    /// Returns true if key presses are read.
    pub(super) fn is_enabled(&self) -> bool {
        self.pressed.is_some()
    }

    /// Waits for the next key press that has an action; forever if key presses are not read.
    pub(super) async fn next(&mut self) -> KeyAction {
        while let Some(pressed) = &mut self.pressed {
            match pressed.recv().await {
                Some(byte) => {
                    if let Some(key) = KeyAction::from_byte(byte) {
                        return key;
                    }
                }
                None => self.pressed = None,
            }
        }
        std::future::pending().await
    }
}

/// A terminal without line buffering and echo. Ctrl-C still sends a signal.
struct UnbufferedTerminal(Termios);

impl UnbufferedTerminal {
    fn enable() -> Option<Self> {
        let before = tcgetattr(io::stdin()).ok()?;
        let mut now = before.clone();
        now.local_modes.remove(LocalModes::ICANON | LocalModes::ECHO);
        tcsetattr(io::stdin(), OptionalActions::Now, &now).ok()?;
        Some(Self(before))
    }
}

impl Drop for UnbufferedTerminal {
    fn drop(&mut self) {
        // This fails only if the terminal no longer exists.
        let _ = tcsetattr(io::stdin(), OptionalActions::Now, &self.0);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn unknown_keys_are_ignored() {
        let (sender, pressed) = mpsc::channel(16);
        let mut keys = KeyPresses {
            pressed: Some(pressed),
            _unbuffered: None,
        };
        for byte in *b"\nx1\nbq" {
            sender.send(byte).await.unwrap();
        }
        assert_eq!(
            [keys.next().await, keys.next().await, keys.next().await],
            [KeyAction::Node(0), KeyAction::Peer(1), KeyAction::Quit]
        );
    }

    #[tokio::test]
    async fn next_waits_forever_after_the_end_of_the_input() {
        let (sender, pressed) = mpsc::channel(1);
        let mut keys = KeyPresses {
            pressed: Some(pressed),
            _unbuffered: None,
        };
        drop(sender);
        let waiting = keys.next();
        tokio::select! {
            biased;
            key = waiting => panic!("{key:?}"),
            () = tokio::task::yield_now() => {}
        }
        assert!(!keys.is_enabled());
    }
}
