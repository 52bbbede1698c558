//! `evenkeel top`: a live view of the cluster and its nodes. `data.rs` gets the data from the API, and `layout.rs`
//! draws it without I/O.

pub(crate) mod data;
pub(crate) mod layout;

use std::io::{self, IsTerminal};
use std::sync::mpsc::{Receiver, sync_channel};
use std::time::Duration;

use clap::Args;
use ratatui::crossterm::event::{self, Event, KeyCode, KeyEventKind, KeyModifiers};
use tokio::runtime;
use tokio::time::sleep;

use self::data::{TopSnapshot, fetch_snapshot};
use self::layout::Screen;
use super::client::transport::block_on;
use super::client::{CliError, RequestArgs};

#[derive(Clone, Debug, Args)]
#[command(after_help = "\
Keys: q quits, s changes the sort order, the arrow keys scroll.
With --json, it prints the current data once, as a JSON object with the fields cluster, leader, alerts, nodes, \
counters.")]
pub(crate) struct TopArgs {
    /// Refresh interval in seconds
    #[arg(long, value_name = "SECONDS", default_value_t = 1, value_parser = super::client::parse_interval)]
    every: u16,
    #[command(flatten)]
    request: RequestArgs,
}

/// Time to wait for a key before the screen is updated.
const KEY_WAITED_FOR: Duration = Duration::from_millis(100);

/// Runs `evenkeel top`: a background task polls the API, and this thread draws the screen until the user quits.
pub(crate) fn top(args: &TopArgs, color: bool) -> Result<(), CliError> {
    if args.request.json {
        let (_, json) = block_on(fetch_snapshot(&args.request.api))?;
        return args.request.print(&json, "");
    }
    if !io::stdout().is_terminal() || !io::stdin().is_terminal() {
        let hint =
            "With --json, it prints the same data once, for scripts. `evenkeel nodes` prints the nodes as a table.";
        return Err(CliError::new("`evenkeel top` needs a terminal", hint));
    }

    let runtime = runtime::Builder::new_multi_thread()
        .worker_threads(1)
        .enable_all()
        .build();
    let runtime =
        runtime.map_err(|error| CliError::new(error, "The system may be out of memory or file descriptors."))?;

    // The first request is made before the screen is taken over, so that a password prompt and error messages are
    // visible.
    let (first_snapshot, _) = runtime.block_on(fetch_snapshot(&args.request.api))?;

    let (sender, snapshots) = sync_channel(1);
    let api = args.request.api.clone();
    let refresh_interval = Duration::from_secs(args.every.into());
    runtime.spawn(async move {
        loop {
            sleep(refresh_interval).await;
            let fetched = fetch_snapshot(&api).await.map(|(snapshot, _json)| snapshot);
            let is_screen_closed = sender.send(fetched).is_err();
            if is_screen_closed {
                return;
            }
        }
    });

    let mut terminal = ratatui::try_init()?;
    let screen_result = run_screen(&mut terminal, Screen::new(first_snapshot, color), &snapshots);
    ratatui::try_restore()?;
    // A request that is still active is aborted.
    runtime.shutdown_background();
    Ok(screen_result?)
}

fn run_screen(
    terminal: &mut ratatui::DefaultTerminal,
    mut screen: Screen,
    snapshots: &Receiver<Result<TopSnapshot, CliError>>,
) -> io::Result<()> {
    loop {
        while let Ok(seen) = snapshots.try_recv() {
            screen.update(seen);
        }
        terminal.draw(|frame| screen.draw(frame))?;

        if !event::poll(KEY_WAITED_FOR)? {
            continue;
        }
        let Event::Key(key) = event::read()? else { continue };
        if key.kind != KeyEventKind::Press {
            continue;
        }

        match key.code {
            KeyCode::Char('q') | KeyCode::Esc => return Ok(()),
            KeyCode::Char('c') if key.modifiers.contains(KeyModifiers::CONTROL) => return Ok(()),
            KeyCode::Char('s') => screen.sort_by_next(),
            KeyCode::Up => screen.scroll(-1),
            KeyCode::Down => screen.scroll(1),
            KeyCode::PageUp => screen.scroll(-10),
            KeyCode::PageDown => screen.scroll(10),
            _ => {}
        }
    }
}
